//! `state rejoin`: the prompt and the report. [`rejoin`] decides.

use cosigner_home::Home;
use cosigner_home::commands::state::rejoin;

use super::confirm;
use crate::cli::common::hooks::HOOKS;
use crate::cli::run::supervisor::start_command;
use crate::cli::{Failure, Outcome};
use crate::types::MemberId;

const CONFIRMATION_WORD: &str = "rejoin";

/// Recreate a lost state/ directory and recover its contents from the other cosigners
///
/// The home directory must contain cosigner.toml, cluster.toml and keys/, but no state/. Run this
/// command, then start the cosigner. It asks its peers what it has signed and adopts the highest
/// watermark. It signs nothing until enough peers have answered. `/readyz` lists the missing ones.
///
/// If the whole disk or machine is lost, use `cosigner restore` instead. If your backup consists of
/// single files, copy them into the home directory and run this command.
///
/// WARNING: permanently stop the old machine first. If another cosigner's state is lost or rolled
/// back too, the others may not know everything that was signed. In that case, run `cosigner state
/// recover-cluster` before you start any of them.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Example:
  cosigner state rejoin --home /var/lib/cosigner")]
pub(in crate::cli) struct Args {}

pub(super) fn run(home: &Home, _: &Args) -> Result<Outcome, Failure> {
    let me = rejoin(home, confirm_rejoin, HOOKS)?;
    Outcome::Changed.report(&format!(
        "Cosigner {me} has a new state.\n\
         If another cosigner has lost its state too, start none of them, and see \
         docs/recovery.md#recover-the-cluster.\n\
         Otherwise start it to recover its state from its peers: {}\n",
        start_command()
    ))
}

fn confirm_rejoin(me: MemberId) -> Result<(), Failure> {
    confirm(
        format_args!(
            "Cosigner {me} will get an empty state and recover its watermarks from its peers when \
             it starts.\n\
             This can cause a DOUBLE SIGN unless both of these are true:\n  - The old machine and \
             every copy of this home directory are permanently stopped.\n  - No other cosigner's \
             state is lost or rolled back, or you will run `cosigner state recover-cluster` next.\n\
             Are both true? Type {CONFIRMATION_WORD} to confirm: "
        ),
        CONFIRMATION_WORD,
    )
}
