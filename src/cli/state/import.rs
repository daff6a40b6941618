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
const OTHERWISE: &str = "To continue without the file, run `cosigner state raise --height H` \
     (`cosigner state init --height H` if there is no watermark). Use a height that the chain has \
     not reached, a few blocks above its latest block";

/// No state file of any program is longer.
const LONGEST_FILE_BYTES: usize = 65_536;

/// Import the watermark from another signer's state files
///
/// Use this command on a stopped cosigner. To activate a staged key on a running cosigner, use
/// `cosigner begin` instead.
///
/// If you pass several files, the highest state is used. For Horcrux, pass the files of all its
/// cosigners. The watermark only goes up, so a state below the current watermark is refused. A
/// missing watermark is created. If the files have no sign bytes, or different sign bytes for the
/// same height, round and step, that step is never signed again.
///
/// A file with sign bytes for another chain or a signature from another key is refused. A file with
/// neither, such as a tmkms state file, is refused only if its path names another chain.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Files:
  cometbft   data/priv_validator_state.json, or the output of `cosigner state export`
  horcrux    state/CHAIN_priv_validator_state.json and state/CHAIN_share_sign_state.json,
             from every Horcrux cosigner
  tmkms      CHAIN_priv_validator_state.json (chain.state_file)
  cometkms   priv/priv_validator_state.json, from every CometKMS instance
  kms        state/CHAIN.json (chains[].state_file)
  gno        secrets/priv_validator_state.json, from gnoland

Examples:
  cosigner state import --from cometbft --home /var/lib/cosigner ~/.gaia/data/priv_validator_state.json
  cosigner state import --from tmkms /opt/tmkms/state/cosmoshub-4-consensus.json
  cosigner state import --from horcrux --chain-id cosmoshub-4 cosigner-*/state/cosmoshub-4_*_state.json

Permanently stop the old signer BEFORE you copy its files. Stop this cosigner too. In a cluster,
import the same files into every cosigner. See docs/migrate.md for the steps for each signer.")]
pub(in crate::cli) struct Args {
    /// Select the chain (optional if the home directory has only one)
    #[arg(long, value_name = "CHAIN", value_parser = chain_id)]
    chain_id: Option<ChainId>,
    /// Name the signer that wrote the files
    #[arg(long, value_name = "PROGRAM")]
    from: Program,
    /// Read the old signer's state from these files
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
    text.push_str("The signer that wrote these files must never sign with this key again.\n");
    text.push_str(if_member(
        &taken,
        "Import the same files into every other cosigner of the cluster.\n",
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
    let json = json.map_err(|why| Failure::usage(format!("cannot read {shown}: {why}")))?;
    if json.len() > LONGEST_FILE_BYTES {
        return Err(Failure::usage(format!(
            "{shown}: not a state file (larger than {LONGEST_FILE_BYTES} bytes)"
        )));
    }
    if json.trim().is_empty() {
        return Err(Failure::usage(format!(
            "{shown}: the state is empty. Check the file, or the command that should have printed \
             it"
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
                "chain {chain}: this cosigner ({}) is ahead of the state files ({}). A watermark \
                 is never lowered. Nothing was imported",
                words(Some(hrs)),
                words(at)
            )));
        }
        Err(Refusal::NeverSigned) => {
            return Err(Failure::refused(format!(
                "chain {chain}: {HANDED_OVER}. The files say that this key has never signed, but a \
                 node that used a remote signer also writes such a file. Use the state file of the \
                 signer that was used last, or run `cosigner state raise --height H` with a height \
                 that the chain has not reached. Nothing was changed"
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
            "{nothing}\n\
             This cosigner will sign again above this watermark. According to the files, nothing \
             was signed since the handover.\n\
             WARNING: if another signer has signed since, do NOT start this cosigner. Import that \
             signer's state file first. Permanently stop any signer that was set up to take over, \
             even if it has not signed yet.{}",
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
            "chain {chain}: the files say that this key has never signed. If the key has signed, \
             these files were reset and you must find the real ones. If it really has never \
             signed, run `cosigner state init --never-signed`"
        )));
    };
    if let Some(later) = last_replicated(taken, chain, key).filter(|it| mark.hrs() < *it) {
        return Err(Failure::refused(format!(
            "chain {chain}: the files end at {}, but this disk has a later signature from the key, \
             at {later}. Start this cosigner so that it recovers its watermark from its peers. If \
             the other cosigners are lost, run `cosigner state init --height H` with a height that \
             the chain has not reached. Nothing was changed",
            mark.hrs()
        )));
    }
    check_written(home, taken, (chain, &key.id()), Some(mark.hrs()))?;
    let record = Record::moved_in(mark, now());
    open_disk(home, taken)?.create(chain, &key.id(), &record)?;
    Ok(format!("created {}{}", described(record.mark()), asks_next(taken)))
}

fn asks_next(taken: &TakenState) -> String {
    format!("\n{}", if_member(taken, ASKS_NEXT)).trim_end().to_owned()
}
