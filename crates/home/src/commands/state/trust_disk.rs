//! `state trust-disk`: lets the next start skip state recovery.
//!
//! The operator's word then replaces the peers' answers as proof that the disk is current (I8). The
//! command refuses a disk that is known to be lost, damaged or rolled back, but it cannot detect
//! every rollback.

use cosigner_core::watermark::{FileError, list, peek};

use super::StoppedHome;
use crate::directory::Home;
use crate::failure::Failure;
use crate::load::LockedState;
use crate::rollback::{DiskVerdict, StoppedDisk};

const NOTHING_TO_TRUST: &str = "there is nothing to trust, because `cosigner state rejoin` created \
     this state empty. Start this cosigner so that it recovers its watermarks from its peers. If \
     they cannot answer, see `cosigner state recover-cluster --help`";

/// Returns `false` for a standalone signer, which always relies on its own disk.
pub fn trust_disk(
    stopped: StoppedHome<'_>,
    confirm: impl FnOnce() -> Result<(), Failure>,
) -> Result<bool, Failure> {
    let StoppedHome { home, locked, .. } = stopped;
    if locked.state.is_none() {
        return Ok(false);
    }

    check_intact(home, locked)?;
    let disk = StoppedDisk::open(home, locked)?;
    confirm()?;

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
    Ok(true)
}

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
