//! `state import`: raises or creates the watermark from another signer's state files.
//!
//! An import never lowers the watermark (I2), but it can activate a key that was staged or handed
//! over. The files cannot show that their signer has stopped, so the operator must ensure that.
//!
//! Invariant I2 is defined in `docs/internals/design.md`.

use std::fmt::Write as _;
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};

use cosigner_home::failure::{Exit, Failure};
use cosigner_home::{Home, LockedState, lock_state};
use zeroize::Zeroizing;

use super::history_check::{check_not_below_history, check_votes_seen};
use super::replicated::last_replicated;
use super::{
    HANDED_OVER_HINT, STATE_RECOVERY_NOTE, check_chain, check_unambiguous_chain, describe_hrs,
    describe_mark, if_in_cluster, is_valid_signature, now, open_disk, select_key,
    watermark_failure,
};
use crate::cli::Outcome;
use crate::cli::address::chain_id;
use crate::cli::common::files::read_text;
use crate::types::{ChainId, PublicKey};
use crate::watermark::{
    Dialect, Fault, KeyEvent, Mark, Record, Refusal, highest, list, peek, read_state, transition,
};

/// Tells the operator how to continue if a state file is refused.
const WITHOUT_FILE_HINT: &str = "To continue without the file, run `cosigner state raise --height H` \
     (`cosigner state init --height H` if there is no watermark). Use a height that the chain has \
     not reached, a few blocks above its latest block";

/// No supported signer writes a larger state file.
pub(super) const MAX_STATE_FILE_BYTES: usize = 65_536;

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

pub(super) fn run(home: &Home, args: &Args) -> Result<Outcome, Failure> {
    let locked = lock_state(home)?;
    let (chain, key) = select_key(&locked, args.chain_id.as_ref())?;
    super::check_not_recovered(home, chain, &key.id())?;
    let activates_key = peek(&home.watermarks(), chain, &key.id())
        .is_ok_and(|stored| !stored.record.state().is_active());
    check_unambiguous_chain(home, args.chain_id.as_ref(), chain, |_| activates_key)?;

    let mut text = String::new();
    let mut marks = Vec::new();
    for path in &args.files {
        let mark = read_state_file(home, path, args.from.into(), chain, key, WITHOUT_FILE_HINT)?;
        // Writing to a String does not fail.
        let _ = writeln!(text, "{}: {}", path.display(), describe_mark(mark.as_ref()));
        marks.push(mark);
    }

    let read_record = || peek(&home.watermarks(), chain, &key.id()).ok().map(|file| file.record);
    let before = read_record();
    let outcome = import(home, &locked, chain, key, highest(marks))?;
    let _ = writeln!(text, "chain {chain}: {outcome}");
    text.push_str("The signer that wrote these files must never sign with this key again.\n");
    text.push_str(if_in_cluster(
        &locked,
        "Import the same files into every other cosigner of the cluster.\n",
    ));
    Outcome::from_changed(read_record() != before).report(&text)
}

/// Reads the last sign state from a file, or from standard input if `path` is `-`. Returns `None`
/// if the file says that the key has never signed. `hint` explains how to continue without the
/// file.
pub(in crate::cli) fn read_state_file(
    home: &Home,
    path: &Path,
    dialect: Dialect,
    chain: &ChainId,
    key: &PublicKey,
    hint: &str,
) -> Result<Option<Mark>, Failure> {
    let shown = path.display();
    // Do not open /dev/stdin by path. A process of another user may read an inherited pipe, but may
    // not reopen it.
    let read_stdin = || {
        io::read_to_string(io::stdin().take(MAX_STATE_FILE_BYTES as u64 + 1)).map(Zeroizing::new)
    };
    let json = if path == Path::new("-") { read_stdin() } else { read_text(path) };
    let json = json.map_err(|error| Failure::usage(format!("cannot read {shown}: {error}")))?;
    if json.len() > MAX_STATE_FILE_BYTES {
        return Err(Failure::usage(format!(
            "{shown}: not a state file (larger than {MAX_STATE_FILE_BYTES} bytes)"
        )));
    }
    if json.trim().is_empty() {
        return Err(Failure::usage(format!(
            "{shown}: the state is empty. Check the file, or the command that should have printed \
             it"
        )));
    }

    let name = path.file_name().unwrap_or_default().to_string_lossy();
    let verify = |message: &[u8], signature: &[u8]| is_valid_signature(key, message, signature);
    let mark = read_state(dialect, &name, &json, chain, &verify).map_err(|error| {
        let exit = if error.is_foreign() { Exit::Refused } else { Exit::Usage };
        Failure::new(exit, format!("{shown}: {error}. {hint}"))
    })?;

    let watermarks = list(&home.watermarks()).into_iter().flatten().flatten();
    let known: Vec<ChainId> = watermarks.map(|stored| stored.chain).collect();
    check_chain(path, mark.as_ref(), chain, &known)?;
    Ok(mark)
}

/// Raises or creates the watermark, and returns a description of the outcome.
fn import(
    home: &Home,
    locked: &LockedState,
    chain: &ChainId,
    key: &PublicKey,
    imported_mark: Option<Mark>,
) -> Result<String, Failure> {
    let dir = home.watermarks();
    let id = key.id();
    let refused = |source| watermark_failure(home, chain, source);

    // The home directory's lock keeps other processes from writing between this read and the write.
    // Reading changes nothing, so a refusal leaves the disk untouched.
    let stored_record = match peek(&dir, chain, &id) {
        Ok(stored) => stored.record,
        Err(error) if matches!(error.fault, Fault::Missing) => {
            return create(home, locked, chain, key, imported_mark);
        }
        Err(error) => return Err(refused(error)),
    };

    let imported_hrs = imported_mark.as_ref().map(Mark::hrs);
    let next = match transition(
        Some(&stored_record),
        KeyEvent::Import(imported_mark.as_ref()),
        now(),
    ) {
        Err(Refusal::NotHigher(hrs)) => {
            return Err(Failure::refused(format!(
                "chain {chain}: this cosigner ({}) is ahead of the state files ({}). A watermark \
                 is never lowered. Nothing was imported",
                describe_hrs(Some(hrs)),
                describe_hrs(imported_hrs)
            )));
        }
        Err(Refusal::NeverSigned) => {
            return Err(Failure::refused(format!(
                "chain {chain}: {HANDED_OVER_HINT}. The files say that this key has never signed, but a \
                 node that used a remote signer also writes such a file. Use the state file of the \
                 signer that was used last, or run `cosigner state raise --height H` with a height \
                 that the chain has not reached. Nothing was changed"
            )));
        }
        next => next?,
    };

    let unchanged_message = format!("nothing to raise: {}", describe_mark(stored_record.mark()));
    if *next.record() == stored_record {
        return Ok(unchanged_message);
    }

    if !stored_record.state().is_active() {
        check_votes_seen(home, locked, (chain, &id), imported_hrs)?;
    }
    open_disk(home, locked)?.commit(chain, &id, &next)?;
    super::warn_of_confirmers(locked);

    if next.record().mark() == stored_record.mark() {
        return Ok(format!(
            "{unchanged_message}\n\
             This cosigner will sign again above this watermark. According to the files, nothing \
             was signed since the handover.\n\
             WARNING: if another signer has signed since, do NOT start this cosigner. Import that \
             signer's state file first. Permanently stop any signer that was set up to take over, \
             even if it has not signed yet.{}",
            recovery_note(locked)
        ));
    }

    let after = describe_mark(next.record().mark());
    let before = describe_mark(stored_record.mark());
    Ok(format!("raised\nbefore: {before}\nnow: {after}{}", recovery_note(locked)))
}

/// Creates a missing watermark, and returns a description of the outcome.
fn create(
    home: &Home,
    locked: &LockedState,
    chain: &ChainId,
    key: &PublicKey,
    imported_mark: Option<Mark>,
) -> Result<String, Failure> {
    let Some(mark) = imported_mark else {
        return Err(Failure::refused(format!(
            "chain {chain}: the files say that this key has never signed. If the key has signed, \
             these files were reset and you must find the real ones. If it really has never \
             signed, run `cosigner state init --never-signed`"
        )));
    };

    if let Some(later) =
        last_replicated(locked, chain, key).filter(|replicated| mark.hrs() < *replicated)
    {
        return Err(Failure::refused(format!(
            "chain {chain}: the files end at {}, but this disk has a later signature from the key, \
             at {later}. Start this cosigner so that it recovers its watermark from its peers. If \
             the other cosigners are lost, run `cosigner state init --height H` with a height that \
             the chain has not reached. Nothing was changed",
            mark.hrs()
        )));
    }
    check_not_below_history(home, locked, (chain, &key.id()), Some(mark.hrs()))?;

    let record = Record::imported(mark, now());
    open_disk(home, locked)?.create(chain, &key.id(), &record)?;
    Ok(format!("created {}{}", describe_mark(record.mark()), recovery_note(locked)))
}

fn recovery_note(locked: &LockedState) -> String {
    format!("\n{}", if_in_cluster(locked, STATE_RECOVERY_NOTE)).trim_end().to_owned()
}
