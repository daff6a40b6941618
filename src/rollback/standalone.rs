//! Reads the evidence about the disk of a standalone signer, and records the verdict (I8).

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use cosigner_core::state_current::{INCARNATIONS, StandaloneDisk, StateCurrent, WriteCounts};
use sha2::{Digest as _, Sha256};
use tracing::warn;

use super::error::{RollbackError, StaleWatermarks};
use super::history::is_behind_history;
use super::inventory::{Inventory, Keys, keys_of};
use super::notes::{note_lost_writes, noted_lost_writes};
use super::places::BootRecordPlaces;
use super::start_count::StartCount;
use crate::home::{Home, Loaded};
use crate::types::ChainId;
use crate::watermark::{BootRecord, BootRecordError, Sharing, Stored, file_name, sequence_at};

/// Records a rollback of a standalone signer's disk, without its settings or its lock. A start or a
/// command that fails before its verdict calls this, because a reboot would erase the evidence.
/// Returns whether a watermark is stale.
pub fn record_rollback(home: &Home) -> bool {
    let judge = || Standalone::judge(home, BootRecordPlaces::of(home, None), Keys::new());
    !home.cluster_toml().exists() && judge().is_ok_and(|judged| !judged.disk.notes().is_empty())
}

/// Fails as a start would, if this is a standalone signer whose disk is refused.
pub fn check_disk_of(loaded: &Loaded) -> Result<(), RollbackError> {
    if loaded.membership.is_some() {
        return Ok(());
    }
    let places = BootRecordPlaces::of(&loaded.home, None);
    let judged = Standalone::judge(&loaded.home, places, keys_of(&loaded.chains))?;
    judged.lock()?;
    judged.receipt().map(drop)
}

/// The disk of a standalone signer, with its verdict recorded.
pub(super) struct Standalone {
    pub(super) home: Home,
    pub(super) places: BootRecordPlaces,
    pub(super) disk: StandaloneDisk,
}

/// The boot records of a standalone signer, locked.
pub(super) struct BootRecords {
    pub(super) present: Option<BootRecord>,
    /// That of the last start, if it was in another place.
    pub(super) earlier: Option<BootRecord>,
}

impl Standalone {
    /// Reads the evidence, and notes stale watermarks on the disk.
    pub(super) fn judge(
        home: &Home,
        places: BootRecordPlaces,
        served: Keys,
    ) -> Result<Self, RollbackError> {
        let (noted, seen) = (noted_lost_writes(home), counts_in_boot_records(&places));
        let forgotten_start = StartCount::forgotten(home, &places);
        // A home for the gRPC service alone may have no directory for watermarks.
        let files = match Inventory::read(&home.watermarks()) {
            Err(_) if served.is_empty() => return Ok(Self::without_files(home, places)),
            inventory => inventory?.readable,
        };

        let started = served_in_this_boot(&places, &served);
        // After a reboot, only the history can show that a watermark was put back.
        let is_unseen = |file: &&Stored| {
            served.get(&file.chain) == Some(&file.key) && !started.contains(&file.chain)
        };
        let behind = files.iter().filter(is_unseen).filter(|file| is_behind_history(home, file));
        let behind_history = behind.map(Stored::file_name).collect();

        let lacks_a_start = forgotten_start.is_some();
        let disk =
            StandaloneDisk { served, files, seen, noted, started, behind_history, lacks_a_start };

        // The notes take the place of the forgotten start, so they are written first.
        let recorded = note_lost_writes(home, disk.notes())
            .and_then(|()| forgotten_start.map_or(Ok(()), |start| start.write(home)));
        if let Err(why) = recorded {
            warn!(
                %why,
                "cannot record that this disk was rolled back, so the rollback will not be \
                 detected after a reboot"
            );
        }
        Ok(Self { home: home.clone(), places, disk })
    }

    fn without_files(home: &Home, places: BootRecordPlaces) -> Self {
        Self { home: home.clone(), places, disk: StandaloneDisk::default() }
    }

    /// The receipt for a disk on which no served watermark is stale.
    pub(super) fn receipt(&self) -> Result<StateCurrent, RollbackError> {
        let stale = |chains| StaleWatermarks { home: self.home.root().to_owned(), chains };
        self.disk.start().map_err(stale).map_err(RollbackError::RolledBack)
    }

    /// Locks the boot records. Refuses if another process on this machine uses one of the keys.
    pub(super) fn lock(&self) -> Result<BootRecords, RollbackError> {
        let keys = &self.disk.served;
        // A signer without chains needs no boot record, and there may be several on this machine.
        let open_in = |dir: &Option<PathBuf>| {
            dir.as_ref().filter(|_| !keys.is_empty()).map_or(Ok(None), |dir| open(dir, keys))
        };
        let (present, earlier) = (open_in(&self.places.present)?, open_in(&self.places.earlier)?);
        check_no_other_home(&self.places, keys)?;
        Ok(BootRecords { present, earlier })
    }

    /// Writes these counts to the boot records of these keys, so that every other copy of the disk is
    /// refused. A file that is stale there stays so.
    pub(super) fn record(&self, keys: &Keys, counts: &WriteCounts) -> Result<(), RollbackError> {
        for dir in self.places.all() {
            let Some(boot_record) = open(dir, keys)? else { continue };
            let (tag, counts) = (boot_record.tag_kept(), boot_record.with_gone(counts.clone()));
            // Any other failure leaves no boot record that could prove an older disk.
            if let Err(why @ BootRecordError::StillProves { .. }) = boot_record.begin(&tag, &counts)
            {
                return Err(RollbackError::keep(why));
            }
        }
        Ok(())
    }

    /// The write counts that the files have now.
    pub(super) fn present_counts(&self) -> Result<WriteCounts, RollbackError> {
        Ok(Inventory::read(&self.home.watermarks())?.counts(0))
    }
}

/// The highest count of each file in any boot record that this user can have.
fn counts_in_boot_records(places: &BootRecordPlaces) -> WriteCounts {
    let mut counts = WriteCounts::new();
    for dir in places.all_of_this_user() {
        // A member that keeps its boot record elsewhere is another signer, not an earlier start of this one.
        let is_own_place = places.contains(&dir);
        for seen in BootRecord::writes_in(&dir) {
            let is_of_a_member = seen.get(INCARNATIONS).is_some_and(|count| *count > 0);
            if is_of_a_member && !is_own_place {
                continue;
            }
            for (name, count) in seen {
                // A member may count its writes from 0, a standalone signer always from the time of its start.
                let shared = BootRecord::shared_since(&dir, &name).filter(|_| is_of_a_member);
                let count = count.max(shared.map_or(0, |since| sequence_at(since.into())));
                let highest = counts.entry(name).or_default();
                *highest = count.max(*highest);
            }
        }
    }
    counts
}

fn served_in_this_boot(places: &BootRecordPlaces, served: &Keys) -> BTreeSet<ChainId> {
    let dirs = places.all_of_this_user();
    let has_started = |name: String| dirs.iter().any(|dir| BootRecord::has_started_in(dir, &name));
    let started = served.iter().filter(|(chain, key)| has_started(file_name(chain, key)));
    started.map(|(chain, _)| chain.clone()).collect()
}

/// Refuses if a standalone signer signs with one of these keys, and keeps its boot record elsewhere. The own locks are taken first: of
/// two that start at once, at least one sees the other.
fn check_no_other_home(places: &BootRecordPlaces, keys: &Keys) -> Result<(), RollbackError> {
    for dir in places.all_of_this_user().iter().filter(|dir| !places.contains(dir)) {
        for (chain, key) in keys {
            BootRecord::check_unlocked_in(dir, &file_name(chain, key))
                .map_err(RollbackError::Running)?;
        }
    }
    Ok(())
}

fn open(dir: &Path, keys: &Keys) -> Result<Option<BootRecord>, RollbackError> {
    let Some(boot_record) = if_kept(BootRecord::open(dir, &owner_of(keys)))? else {
        return Ok(None);
    };
    // Another home may have one of these keys, and other chains besides.
    for (chain, key) in keys {
        if_kept(boot_record.lock_file(&file_name(chain, key), Sharing::Nobody))?;
    }
    Ok(Some(boot_record))
}

/// A boot record or a lock, if one can be kept. Refuses if another process holds it, or if there is one that only another user can
/// read: it may know of signatures that this disk has forgotten.
fn if_kept<T>(opened: Result<T, BootRecordError>) -> Result<Option<T>, RollbackError> {
    match opened {
        Ok(opened) => Ok(Some(opened)),
        Err(why @ BootRecordError::InUse { .. }) => Err(RollbackError::Running(why)),
        Err(why) if why.is_of_another_user() => Err(RollbackError::BootRecordOfAnotherUser(why)),
        Err(why) => {
            warn!(
                %why,
                "cannot keep a boot record, so a rollback of this disk will not be detected"
            );
            Ok(None)
        }
    }
}

/// Identifies a standalone signer by its keys, wherever its home is. If two with the same keys run on
/// one machine, one of them is a copy.
pub(super) fn owner_of(keys: &Keys) -> [u8; 32] {
    let mut hash = Sha256::new();
    for (chain, key) in keys {
        hash.update(file_name(chain, key));
        hash.update([0]);
    }
    hash.finalize().into()
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn a_node_alone_does_not_start_beside_a_boot_record_that_it_may_not_read() {
        let dir = tempfile::tempdir_in("/dev/shm").unwrap();
        let path = dir.path().join("witness");
        let opened = || {
            let source = std::io::ErrorKind::PermissionDenied.into();
            if_kept::<()>(Err(BootRecordError::Io { path: path.clone(), action: "open", source }))
        };
        assert!(matches!(opened(), Ok(None)), "there is none");
        fs::write(&path, "").unwrap();
        let refused = opened().unwrap_err();
        assert!(refused.is_refusal() && refused.to_string().contains("chown"), "{refused}");
    }
}
