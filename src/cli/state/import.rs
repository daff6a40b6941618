//! `state import`: the arguments and the report. [`import`] decides and writes.

use std::fmt::Write as _;
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};

use cosigner_daemon::commands::stopped_home;
use cosigner_home::Home;
use cosigner_home::commands::state::file::{self, MAX_STATE_FILE_BYTES, Reader, StateFiles};
use cosigner_home::commands::state::{Import, ImportEffect, import};
use cosigner_home::failure::Failure;
use cosigner_home::load::{LockedState, lock_state};
use zeroize::Zeroizing;

use super::{STATE_RECOVERY_NOTE, describe_mark, if_in_cluster};
use crate::cli::address::chain_id;
use crate::cli::common::files::read_text;
use crate::cli::{Outcome, note};
use crate::types::{ChainId, PublicKey};
use crate::watermark::{Dialect, Mark};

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
    let stopped = stopped_home(home, &locked, note);
    let files = state_files(&args.files, args.from);
    let Import { chain, marks, effect, is_changed } =
        import(stopped, args.chain_id.as_ref(), files)?;

    let mut text = String::new();
    for (path, mark) in args.files.iter().zip(&marks) {
        // Writing to a String does not fail.
        let _ = writeln!(text, "{}: {}", path.display(), describe_mark(mark.as_ref()));
    }

    let outcome = describe_effect(&locked, &effect);
    let _ = writeln!(text, "chain {chain}: {outcome}");
    text.push_str("The signer that wrote these files must never sign with this key again.\n");
    text.push_str(if_in_cluster(
        &locked,
        "Import the same files into every other cosigner of the cluster.\n",
    ));
    Outcome::from_changed(is_changed).report(&text)
}

pub(in crate::cli) fn state_files(paths: &[PathBuf], from: Program) -> StateFiles<'_> {
    StateFiles { paths, reader: reader(from.into()) }
}

pub(in crate::cli) fn read_state_file(
    home: &Home,
    path: &Path,
    dialect: Dialect,
    chain: &ChainId,
    key: &PublicKey,
    hint: &str,
) -> Result<Option<Mark>, Failure> {
    file::read_state_file(home, path, reader(dialect), chain, key, hint)
}

fn reader(dialect: Dialect) -> Reader {
    Reader { dialect, read_text: read_input, note }
}

/// Reads a file, or standard input if `path` is `-`.
fn read_input(path: &Path) -> io::Result<Zeroizing<String>> {
    // Do not open /dev/stdin by path. A process of another user may read an inherited pipe, but may
    // not reopen it.
    let read_stdin = || {
        io::read_to_string(io::stdin().take(MAX_STATE_FILE_BYTES as u64 + 1)).map(Zeroizing::new)
    };
    if path == Path::new("-") { read_stdin() } else { read_text(path) }
}

fn describe_effect(locked: &LockedState, effect: &ImportEffect) -> String {
    let describe = |mark: &Option<Mark>| describe_mark(mark.as_ref());
    let recovery = recovery_note(locked);
    match effect {
        ImportEffect::Unchanged(mark) => format!("nothing to raise: {}", describe(mark)),
        ImportEffect::Created(mark) => format!("created {}{recovery}", describe(mark)),
        ImportEffect::TakenBack(mark) => format!(
            "nothing to raise: {}\n\
             This cosigner will sign again above this watermark. According to the files, nothing \
             was signed since the handover.\n\
             WARNING: if another signer has signed since, do NOT start this cosigner. Import that \
             signer's state file first. Permanently stop any signer that was set up to take over, \
             even if it has not signed yet.{recovery}",
            describe(mark)
        ),
        ImportEffect::Raised { before, after } => {
            format!("raised\nbefore: {}\nnow: {}{recovery}", describe(before), describe(after))
        }
    }
}

fn recovery_note(locked: &LockedState) -> String {
    format!("\n{}", if_in_cluster(locked, STATE_RECOVERY_NOTE)).trim_end().to_owned()
}
