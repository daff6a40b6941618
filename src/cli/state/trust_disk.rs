//! `state trust-disk`: the prompt and the report. [`trust_disk`] decides and writes.

use cosigner_daemon::commands::stopped_home;
use cosigner_home::Home;
use cosigner_home::commands::state::trust_disk;
use cosigner_home::load::lock_state;

use super::confirm;
use crate::cli::{Failure, Outcome, note};

const CONFIRMATION_WORD: &str = "trust";

/// Let the next start sign without waiting for state recovery
///
/// A cosigner signs only when it knows that its disk is current. A restored backup or snapshot is
/// missing later signatures, and the cosigner could sign those heights again. After a restart of
/// the process, the cosigner verifies the disk by itself. After a reboot, it asks its peers and
/// signs nothing until enough of them have answered (`/readyz` reports state_fenced).
///
/// Use this command only if those peers are lost or offline for too long, and you are certain that
/// this disk has not been restored, copied or rolled back since this cosigner last signed. The
/// command asks you to type `trust`.
///
/// WARNING: if you are wrong, this cosigner can take part in a double sign, and the validator is
/// slashed and tombstoned.
///
/// The override applies to one start, and a reboot cancels it. It is held only in memory, so
/// restoring a snapshot of the disk cannot re-enable it.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Example:
  cosigner state trust-disk --home /var/lib/cosigner

It is safer to start the missing cosigners. /readyz lists them.")]
pub(in crate::cli) struct Args {}

pub(super) fn run(home: &Home, _: &Args) -> Result<Outcome, Failure> {
    let locked = lock_state(home)?;
    if !trust_disk(stopped_home(home, &locked, note), confirm_trust)? {
        return Outcome::Unchanged.report(
            "This is a standalone signer. It has no peers to ask, so it always relies on its own \
             disk. Nothing was changed.\n",
        );
    }

    Outcome::Changed.report(
        "The next start will trust this disk, unless the machine reboots first. The override \
         applies only once. After a later reboot, the cosigner runs state recovery again.\n\
         Restore no image of this disk until each other cosigner has reconnected or restarted.\n",
    )
}

fn confirm_trust() -> Result<(), Failure> {
    confirm(
        format_args!(
            "At its next start, this cosigner will sign without waiting for state recovery.\n\
             This can cause a DOUBLE SIGN, which permanently tombstones the validator, unless both \
             of these are true:\n  - This disk has not been restored, copied or rolled back since \
             this cosigner last signed.\n  - No lost watermark was recreated below the height of \
             the chain.\n\
             Are both true? Type {CONFIRMATION_WORD} to confirm: "
        ),
        CONFIRMATION_WORD,
    )
}
