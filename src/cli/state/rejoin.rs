//! `state rejoin`: replaces a lost `state/` with an empty one, which state recovery then fills.

use cosigner_home::{Home, identity_of};

use super::{confirm, now};
use crate::cli::provision::write_empty_state;
use crate::cli::{Failure, Outcome};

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
    let path = home.state();
    if path.exists() {
        return Err(Failure::refused(format!(
            "{}: the state already exists. If it is intact and belongs to this cosigner, just \
             start the cosigner, which runs state recovery automatically. If it is unusable, move \
             it out of the home directory, never put it back, and run this command again",
            path.display()
        )));
    }
    let Some((me, certificate)) = identity_of(home)? else {
        return Err(Failure::refused(
            "this is a standalone signer, so no other cosigner knows what it has signed. Create a \
             new home directory with `cosigner restore` or `cosigner init`, and set --state-height \
             to a height that the chain has not reached",
        ));
    };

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
    )?;

    write_empty_state(home, me, certificate, now())?;
    Outcome::Changed.report(&format!(
        "Cosigner {me} has a new state. Start it now. It signs once enough other cosigners have \
         answered.\n"
    ))
}
