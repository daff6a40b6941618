//! `state import`.

use std::fmt::Write as _;
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};

use zeroize::Zeroizing;

use super::export::last_replicated;
use super::remembered::{check_votes_seen, check_written};
use super::{
    ASKS_NEXT, HANDED_OVER, check_chain, check_meant, described, if_member, key_of, now, open_disk,
    refused, verifies, words,
};
use crate::cli::address::chain_id;
use crate::cli::failure::{Exit, Failure};
use crate::fs::read_text;
use crate::home::{Home, TakenState, take_state};
use crate::types::{ChainId, PublicKey};
use crate::watermark::{
    Dialect, Event, Fault, Mark, Record, Refusal, highest, list, peek, read_state, transition,
};

/// How to do without a file that is refused.
const OTHERWISE: &str = "`cosigner state raise --height H` does without the file (`cosigner state init --height H` in a home without \
     a watermark): give a height that the chain has not reached, some blocks above its latest one";

/// No state file of any program is longer.
const LONGEST_FILE_BYTES: usize = 65_536;

/// Take over the watermark from the state files of another program
///
/// This is for a stopped node; a running one whose key waits takes them by `cosigner begin`.
/// Of several files the highest counts; for Horcrux give the files of all its cosigners. The watermark
/// only goes up: files that are lower than the watermark of this home are refused. A home without a watermark
/// for the chain gets one. If files have different sign bytes for the same height, round and step,
/// or none, nothing is signed at that step again.
///
/// Sign bytes of another chain, and signatures of another key, are refused. A file without them, as that of tmkms, is refused only if
/// its path names another chain.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Files:
  cometbft   data/priv_validator_state.json, also what `cosigner state export` writes
  horcrux    state/CHAIN_priv_validator_state.json and state/CHAIN_share_sign_state.json, of all cosigners
  tmkms      CHAIN_priv_validator_state.json (chain.state_file)
  cometkms   priv/priv_validator_state.json, of all nodes
  kms        state/CHAIN.json (chains[].state_file)
  gno        secrets/priv_validator_state.json of gnoland

Examples:
  cosigner state import --from cometbft --home /var/lib/cosigner ~/.gaia/data/priv_validator_state.json
  cosigner state import --from tmkms /opt/tmkms/state/cosmoshub-4-consensus.json
  cosigner state import --from horcrux --chain-id cosmoshub-4 cosigner-*/state/cosmoshub-4_*_state.json

Stop the other program for good first, then copy its files. Stop this node, too. Import the same files
into every cosigner of a cluster. Step by step for each program: docs/migrate.md")]
pub(in crate::cli) struct Args {
    /// The chain; may be left out if this home has only one
    #[arg(long, value_name = "CHAIN", value_parser = chain_id)]
    chain_id: Option<ChainId>,
    /// The program that wrote the files
    #[arg(long, value_name = "PROGRAM")]
    from: Program,
    /// Its state files
    #[arg(value_name = "FILE", required = true)]
    files: Vec<PathBuf>,
}

#[derive(Clone, Copy, Debug, clap::ValueEnum)]
pub(in crate::cli) enum Program {
    Cometbft,
    Horcrux,
    Tmkms,
    Cometkms,
    Kms,
    Gno,
}

impl From<Program> for Dialect {
    fn from(program: Program) -> Self {
        match program {
            Program::Cometbft => Self::CometBft,
            Program::Horcrux => Self::Horcrux,
            Program::Tmkms => Self::Tmkms,
            Program::Cometkms => Self::CometKms,
            Program::Kms => Self::Kms,
            Program::Gno => Self::Gno,
        }
    }
}

pub(super) fn run(home: &Home, args: &Args) -> Result<(), Failure> {
    let taken = take_state(home)?;
    let (chain, key) = key_of(&taken, args.chain_id.as_ref())?;
    let takes_back =
        peek(&home.watermarks(), chain, &key.id()).is_ok_and(|it| !it.record.state().is_active());
    check_meant(home, args.chain_id.as_ref(), chain, |_| takes_back)?;
    let mut text = String::new();
    let mut marks = Vec::new();
    for path in &args.files {
        let mark = read_state_file(home, path, args.from.into(), chain, key, OTHERWISE)?;
        // Writing to a String does not fail.
        let _ = writeln!(text, "{}: {}", path.display(), described(mark.as_ref()));
        marks.push(mark);
    }
    let outcome = import(home, &taken, chain, key, highest(marks))?;
    let _ = writeln!(text, "chain {chain}: {outcome}");
    text.push_str("The program that wrote these files must never sign with this key again.\n");
    text.push_str(if_member(
        &taken,
        "Import the same files into the other cosigners of this cluster, too.\n",
    ));
    crate::cli::print(&text)
}

/// The last signature in a state file, or on standard input for `-`. `otherwise` says how to do without the file.
pub(in crate::cli) fn read_state_file(
    home: &Home,
    path: &Path,
    dialect: Dialect,
    chain: &ChainId,
    key: &PublicKey,
    otherwise: &str,
) -> Result<Option<Mark>, Failure> {
    let shown = path.display();
    // Not by its path: another user may not open the pipe that he was given.
    let from_input =
        || io::read_to_string(io::stdin().take(LONGEST_FILE_BYTES as u64 + 1)).map(Zeroizing::new);
    let json = if path == Path::new("-") { from_input() } else { read_text(path) };
    let json = json.map_err(|why| Failure::usage(format!("{shown}: cannot be read: {why}")))?;
    if json.len() > LONGEST_FILE_BYTES {
        return Err(Failure::usage(format!(
            "{shown}: longer than {LONGEST_FILE_BYTES} bytes, so it is not a state file"
        )));
    }
    if json.trim().is_empty() {
        return Err(Failure::usage(format!(
            "{shown}: the state is empty. Check the file, or the command that was to print it"
        )));
    }
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    let verify = |message: &[u8], signature: &[u8]| verifies(key, message, signature);
    let mark = read_state(dialect, &name, &json, chain, &verify).map_err(|why| {
        let exit = if why.is_foreign() { Exit::Refused } else { Exit::Usage };
        Failure::new(exit, format!("{shown}: {why}. {otherwise}"))
    })?;
    let watermarks = list(&home.watermarks()).into_iter().flatten().flatten();
    let known: Vec<ChainId> = watermarks.map(|it| it.chain).collect();
    check_chain(path, mark.as_ref(), chain, &known)?;
    Ok(mark)
}

/// Raises the watermark, or makes it; says what was done.
fn import(
    home: &Home,
    taken: &TakenState,
    chain: &ChainId,
    key: &PublicKey,
    found: Option<Mark>,
) -> Result<String, Failure> {
    let (dir, id) = (home.watermarks(), key.id());
    let refused = |source| refused(home, chain, source);
    // The lock keeps other processes from writing between this look and the write. A look alone
    // changes nothing, so neither does a refusal.
    let recorded = match peek(&dir, chain, &id) {
        Ok(stored) => stored.record,
        Err(error) if matches!(error.fault, Fault::Missing) => {
            return create(home, taken, chain, key, found);
        }
        Err(error) => return Err(refused(error)),
    };
    let at = found.as_ref().map(Mark::hrs);
    let next = match transition(Some(&recorded), Event::Import(found.as_ref()), now()) {
        Err(Refusal::NotHigher(hrs)) => {
            return Err(Failure::refused(format!(
                "chain {chain}: this home has: {}; the files say: {}. That is lower, and the watermark never goes down: \
                 nothing is imported",
                words(Some(hrs)),
                words(at)
            )));
        }
        Err(Refusal::NeverSigned) => {
            return Err(Failure::refused(format!(
                "chain {chain}: {HANDED_OVER}. The files say that this key has never signed; a node that had a remote signer makes such a \
                 file, too. Give the file of the signer that was used last, or run `cosigner state raise` with a height that the chain \
                 has not reached. Nothing was changed"
            )));
        }
        next => next?,
    };
    let nothing = format!("nothing to raise: {}", described(recorded.mark()));
    if *next.record() == recorded {
        return Ok(nothing);
    }

    if !recorded.state().is_active() {
        check_votes_seen(home, taken, (chain, &id), at)?;
    }
    open_disk(home, taken)?.commit(chain, &id, &next)?;

    if next.record().mark() == recorded.mark() {
        return Ok(format!(
            "{nothing}; this cosigner goes on above it{}. By this file nobody has signed since it was handed over. If another signer \
             has: do not start this cosigner, and import the file of that signer. One that was set up to take over must be stopped for \
             good, also if it has not signed yet",
            asks_next(taken)
        ));
    }
    let after = described(next.record().mark());
    let before = described(recorded.mark());
    Ok(format!("raised\nbefore: {before}\nnow: {after}{}", asks_next(taken)))
}

/// Makes the watermark of a chain that has none here; says what was done.
fn create(
    home: &Home,
    taken: &TakenState,
    chain: &ChainId,
    key: &PublicKey,
    found: Option<Mark>,
) -> Result<String, Failure> {
    let Some(mark) = found else {
        return Err(Failure::refused(format!(
            "chain {chain}: the files say that this key has never signed; if that is really so, run \
             `cosigner state init --never-signed`. If it has signed, they were reset: find the real ones"
        )));
    };
    if let Some(later) = last_replicated(taken, chain, key).filter(|it| mark.hrs() < *it) {
        return Err(Failure::refused(format!(
            "chain {chain}: the files end at {}, and this disk has a signature of the key at {later}. Start this cosigner: the \
             others tell it what it has signed. If they are gone, run `cosigner state init --height H`, with a height that the \
             chain has not reached. Nothing was changed",
            mark.hrs()
        )));
    }
    check_written(home, taken, (chain, &key.id()), Some(mark.hrs()))?;
    let record = Record::moved_in(mark, now());
    open_disk(home, taken)?.create(chain, &key.id(), &record)?;
    Ok(format!("began with {}{}", described(record.mark()), asks_next(taken)))
}

fn asks_next(taken: &TakenState) -> String {
    format!("\n{}", if_member(taken, ASKS_NEXT)).trim_end().to_owned()
}
