//! Reads the evidence about the disk of a standalone signer, and records which watermarks are
//! stale. A rolled-back disk must not sign (I8).
//!
//! A [`BootRecord`] keeps the write count of each watermark file, so a lower count on the disk
//! shows a rollback.
//!
//! A standalone signer has no peers to ask. The evidence is therefore local: the boot records of
//! this boot, the start count, the notes of earlier verdicts and the stored history. Stale
//! watermarks are noted on the disk, so that the verdict survives a reboot. Locks in the boot
//! record directory stop two homes on one machine from using the same key.
//!
//! A disk that is restored across a reboot leaves no evidence, except in its own history.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use cosigner_core::state_current::{INCARNATIONS, StandaloneDisk, StateCurrent, WriteCounts};
use cosigner_core::types::ChainId;
use cosigner_core::watermark::{
    BootRecord, BootRecordError, Sharing, Stored, doubt_pause, file_name, sequence_at,
};
use cosigner_engine::log::warn;
use sha2::{Digest as _, Sha256};

use super::error::{RollbackError, StaleWatermarks};
use super::history::is_behind_history;
use super::inventory::{Inventory, Keys, keys_of};
use super::notes::{note_lost_writes, noted_lost_writes};
use super::places::BootRecordPlaces;
use super::start_count::StartCount;
use super::watermarks::Watermarks;
use crate::directory::Home;
use crate::load::LoadedChain;

/// Records a rollback of a standalone signer's disk, without its settings or its lock. A start or a
/// command that fails before its verdict calls this, because a reboot would erase the evidence.
/// Returns whether a watermark is stale.
pub fn record_rollback(home: &Home) -> bool {
    let judge = || Standalone::judge(home, BootRecordPlaces::locate(home, None), Keys::new());
    !home.cluster_toml().exists()
        && judge().is_ok_and(|standalone| !standalone.disk.notes().is_empty())
}

/// Fails as a start would if the disk is refused.
pub(super) fn check_disk(
    home: &Home,
    chains: &BTreeMap<ChainId, LoadedChain>,
) -> Result<(), RollbackError> {
    let standalone =
        Standalone::judge(home, BootRecordPlaces::locate(home, None), keys_of(chains))?;
    standalone.lock()?;
    standalone.receipt().map(drop)
}

/// The disk of a standalone signer, with its verdict recorded.
pub(super) struct Standalone {
    pub(super) home: Home,
    pub(super) places: BootRecordPlaces,
    pub(super) disk: StandaloneDisk,
}

/// The boot records of a standalone signer, locked.
pub(super) struct BootRecords {
    pub(super) current: Option<BootRecord>,
    /// The boot record of the previous start, if that start used another directory.
    pub(super) previous: Option<BootRecord>,
}

impl Standalone {
    /// Reads the evidence, and notes stale watermarks on the disk. `served` holds the configured
    /// keys.
    pub(super) fn judge(
        home: &Home,
        places: BootRecordPlaces,
        served: Keys,
    ) -> Result<Self, RollbackError> {
        let noted = noted_lost_writes(home);
        let seen = counts_in_boot_records(home, &places);
        let missing_start = StartCount::missing_from_disk(home, &places);

        // A home for the gRPC service alone may have no directory for watermarks.
        let files = match Inventory::read(&home.watermarks()) {
            Err(_) if served.is_empty() => return Ok(Self::without_files(home, places)),
            inventory => inventory?.readable,
        };

        let started = served_in_this_boot(home, &places, &served);
        // After a reboot, only the history can show that a watermark was rolled back.
        let is_first_use_in_this_boot = |file: &&Stored| {
            served.get(&file.chain) == Some(&file.key) && !started.contains(&file.chain)
        };
        let behind = files
            .iter()
            .filter(is_first_use_in_this_boot)
            .filter(|file| is_behind_history(home, file));
        let behind_history = behind.map(Stored::file_name).collect();

        let disk = StandaloneDisk {
            served,
            files,
            seen,
            noted,
            started,
            behind_history,
            predates_a_start: missing_start.is_some(),
        };

        // Writing the start count erases the evidence that the disk predates a start, so write the
        // notes first.
        let recorded = note_lost_writes(home, disk.notes())
            .and_then(|()| missing_start.map_or(Ok(()), |start| start.write(home)));
        if let Err(error) = recorded {
            warn!(
                why = %error,
                "cannot record that this disk was rolled back, so the rollback will not be \
                 detected after a reboot"
            );
        }

        Ok(Self { home: home.clone(), places, disk })
    }

    fn without_files(home: &Home, places: BootRecordPlaces) -> Self {
        Self { home: home.clone(), places, disk: StandaloneDisk::default() }
    }

    /// Returns the token that permits signing. Fails if the watermark of a configured key is stale.
    #[expect(clippy::disallowed_methods, reason = "receipt source: the evidence was just read")]
    pub(super) fn receipt(&self) -> Result<StateCurrent, RollbackError> {
        let stale = |chains| StaleWatermarks { home: self.home.root().to_owned(), chains };
        self.disk.start().map_err(stale).map_err(RollbackError::RolledBack)
    }

    /// Locks the boot records. Fails if another process on this machine is using one of the keys.
    pub(super) fn lock(&self) -> Result<BootRecords, RollbackError> {
        let keys = &self.disk.served;
        // A signer without chains needs no boot record, and several may run on one machine.
        let open_in = |dir: &Option<PathBuf>| match dir {
            Some(dir) if !keys.is_empty() => open(dir, keys),
            _ => Ok(None),
        };
        let current = open_in(&self.places.current)?;
        let previous = open_in(&self.places.previous)?;

        self.check_no_other_home()?;
        Ok(BootRecords { current, previous })
    }

    /// Fails if another standalone signer is using one of the keys and keeps its boot record in
    /// another directory. The caller must take its own locks first, so that when two signers start
    /// at once, at least one sees the other.
    fn check_no_other_home(&self) -> Result<(), RollbackError> {
        let dirs = self.places.all_for_current_user(self.home.machine());
        for dir in dirs.iter().filter(|dir| !self.places.contains(dir)) {
            for (chain, key) in &self.disk.served {
                BootRecord::check_unlocked_in(dir, &file_name(chain, key))
                    .map_err(RollbackError::Running)?;
            }
        }
        Ok(())
    }

    /// Ends the approval of each pause that a restore may have brought back, so that it pages.
    /// Call this before a boot record counts the files.
    pub(super) fn doubt_pauses(&self) -> Result<(), RollbackError> {
        let watermarks = Watermarks::after_verdict(&self.home);
        for Stored { chain, key, record, .. } in self.disk.doubtful_pauses() {
            watermarks.commit(chain, key, &doubt_pause(record))?;
        }
        Ok(())
    }

    /// Writes `counts` to the boot records of `keys`, so that every other copy of the disk is
    /// refused. A file that a boot record shows to be stale remains stale.
    pub(super) fn record(&self, keys: &Keys, counts: &WriteCounts) -> Result<(), RollbackError> {
        for dir in self.places.all() {
            let Some(boot_record) = open(dir, keys)? else { continue };
            let tag = boot_record.preserved_tag();
            let counts = boot_record.merge_counts(counts.clone());

            // Any other failure leaves no boot record that could prove an older disk.
            if let Err(error @ BootRecordError::StillProves { .. }) =
                boot_record.begin(&tag, &counts)
            {
                return Err(RollbackError::persist(error));
            }
        }
        Ok(())
    }

    /// The current write counts of the files.
    pub(super) fn current_counts(&self) -> Result<WriteCounts, RollbackError> {
        Ok(Inventory::read(&self.home.watermarks())?.counts(0))
    }
}

/// The highest write count of each file in any boot record of this user.
fn counts_in_boot_records(home: &Home, places: &BootRecordPlaces) -> WriteCounts {
    let mut counts = WriteCounts::new();
    for dir in places.all_for_current_user(home.machine()) {
        // A cluster member that keeps its boot record in another directory is a different signer,
        // not an earlier start of this signer.
        let is_own_dir = places.contains(&dir);
        for record_counts in BootRecord::writes_in(&dir) {
            // Only a cluster member writes incarnation records.
            let is_from_member = record_counts.get(INCARNATIONS).is_some_and(|count| *count > 0);
            if is_from_member && !is_own_dir {
                continue;
            }

            for (name, count) in record_counts {
                // A standalone signer's write counts start at the current time, but a cluster
                // member's may start at 0. To make them comparable, raise a member's count to the
                // time at which it began to sign.
                let shared = BootRecord::shared_since(&dir, &name).filter(|_| is_from_member);
                let count = count.max(shared.map_or(0, |since| sequence_at(since.into())));
                let highest = counts.entry(name).or_default();
                *highest = count.max(*highest);
            }
        }
    }
    counts
}

fn served_in_this_boot(home: &Home, places: &BootRecordPlaces, served: &Keys) -> BTreeSet<ChainId> {
    let dirs = places.all_for_current_user(home.machine());
    let has_started = |name: String| dirs.iter().any(|dir| BootRecord::has_started_in(dir, &name));
    let started = served.iter().filter(|(chain, key)| has_started(file_name(chain, key)));
    started.map(|(chain, _)| chain.clone()).collect()
}

fn open(dir: &Path, keys: &Keys) -> Result<Option<BootRecord>, RollbackError> {
    let Some(boot_record) = none_if_unavailable(BootRecord::open(dir, &owner_of(keys)))? else {
        return Ok(None);
    };

    // Another home may have one of these keys along with other chains, and so use a different boot
    // record. Lock each key as well.
    for (chain, key) in keys {
        none_if_unavailable(boot_record.lock_file(&file_name(chain, key), Sharing::Nobody))?;
    }
    Ok(Some(boot_record))
}

/// Returns the opened boot record or lock, or `None` if none can be kept. Fails if another process
/// holds it. Also fails if only another user can read it, because it may record signatures that
/// this disk has lost.
fn none_if_unavailable<T>(opened: Result<T, BootRecordError>) -> Result<Option<T>, RollbackError> {
    match opened {
        Ok(opened) => Ok(Some(opened)),
        Err(error @ BootRecordError::InUse { .. }) => Err(RollbackError::Running(error)),
        Err(error) if error.is_of_another_user() => {
            Err(RollbackError::BootRecordOfAnotherUser(error))
        }
        Err(error) => {
            warn!(
                why = %error,
                "cannot keep a boot record, so a rollback of this disk will not be detected"
            );
            Ok(None)
        }
    }
}

/// Identifies a standalone signer by its keys, wherever its home is. If two signers with the same
/// keys run on one machine, one of them is a copy.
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
    fn standalone_signer_refuses_an_inaccessible_boot_record() {
        let dir = tempfile::tempdir_in("/dev/shm").unwrap();
        let path = dir.path().join("witness");
        let opened = || {
            let source = std::io::ErrorKind::PermissionDenied.into();
            none_if_unavailable::<()>(Err(BootRecordError::Io {
                path: path.clone(),
                action: "open",
                source,
            }))
        };

        assert!(matches!(opened(), Ok(None)), "a missing boot record must not be an error");

        fs::write(&path, "").unwrap();
        let refused = opened().unwrap_err();
        assert!(refused.is_refusal() && refused.to_string().contains("chown"), "{refused}");
    }
}
