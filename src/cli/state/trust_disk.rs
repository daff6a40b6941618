//! `state trust-disk`: lets the next start skip state recovery.
//!
//! The operator's word then replaces the peers' answers as proof that the disk is current (I8). The
//! command refuses a disk that is known to be lost, damaged or rolled back, but it cannot detect
//! every rollback.

use cosigner_home::rollback::{DiskVerdict, StoppedDisk};
use cosigner_home::{Home, LockedState, lock_state};

use super::confirm;
use crate::cli::{Failure, Outcome};
use crate::watermark::{FileError, list, peek};

const CONFIRMATION_WORD: &str = "trust";

const NOTHING_TO_TRUST: &str = "there is nothing to trust, because `cosigner state rejoin` created \
     this state empty. Start this cosigner so that it recovers its watermarks from its peers. If \
     they cannot answer, see `cosigner state recover-cluster --help`";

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

/// Refuses a state that was recreated empty, or that has an unreadable watermark.
fn check_intact(home: &Home, locked: &LockedState) -> Result<(), Failure> {
    if locked.incarnations.as_ref().is_some_and(|incarnations| incarnations.lost) {
        return Err(Failure::refused(NOTHING_TO_TRUST));
    }

    let unreadable = |error: FileError| {
        Failure::refused(format!(
            "{error}. An unreadable watermark cannot be trusted. Start this cosigner so that it \
             recovers the watermark from its peers, or run `cosigner state raise --height H` with \
             a height that the chain has not reached"
        ))
    };
    let dir = home.watermarks();
    for chain in &locked.settings.chains {
        let Some(key) = locked.keys.get(&chain.id) else { continue };
        peek(&dir, &chain.id, &key.id()).map_err(unreadable)?;
    }

    // Also check chains that are not in the settings, because the peers' state recovery relies on
    // their watermarks.
    let all = list(&dir).map_err(unreadable)?;
    all.into_iter().try_for_each(|file| file.map(drop).map_err(unreadable))
}

pub(super) fn run(home: &Home, _: &Args) -> Result<Outcome, Failure> {
    let locked = lock_state(home)?;
    if locked.state.is_none() {
        return Outcome::Unchanged.report(
            "This is a standalone signer. It has no peers to ask, so it always relies on its own \
             disk. Nothing was changed.\n",
        );
    }

    check_intact(home, &locked)?;
    let disk = StoppedDisk::open(home, &locked)?;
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
    )?;

    match disk.vouch()? {
        DiskVerdict::Current => {}
        DiskVerdict::RolledBack(reason) => {
            return Err(Failure::refused(format!(
                "this disk was rolled back and must not be trusted: {reason}. Start the other \
                 cosigners so that this cosigner can recover its watermarks from them, or see \
                 `cosigner state recover-cluster --help`. Nothing was changed"
            )));
        }
        DiskVerdict::Lost => return Err(Failure::refused(NOTHING_TO_TRUST)),
        DiskVerdict::Unverified { .. } => {
            return Err(Failure::refused(
                "there is no in-memory directory for the override, and on disk a restored snapshot \
                 could re-enable it. Set witness_dir under [node] in cosigner.toml to a tmpfs \
                 directory that the cosigner can also reach when it starts. Nothing was changed",
            ));
        }
    }

    Outcome::Changed.report(
        "The next start will trust this disk, unless the machine reboots first. The override \
         applies only once. After a later reboot, the cosigner runs state recovery again.\n\
         Restore no image of this disk until each other cosigner has reconnected or restarted.\n",
    )
}
