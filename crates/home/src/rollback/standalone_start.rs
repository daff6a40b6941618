//! Starts a standalone signer, unless its disk is stale. A rolled-back disk must not sign (I8).
//!
//! A start also marks the keys of unconfigured chains as
//! [left out](cosigner_core::watermark::KeyState::LeftOut), because another signer may use them
//! from now on. The [boot records](cosigner_core::watermark::BootRecord) are updated before and
//! after the marking. A restored disk snapshot thus cannot make such a key active again. Boot
//! records last only until the next reboot.
//!
//! [`Standalone::judge`] runs the rollback check. Its result, `judged`, knows which files are stale
//! and which write count each must reach.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::DirBuilder;
use std::os::unix::fs::DirBuilderExt as _;

use cosigner_core::recovery::UnservedWatermark;
use cosigner_core::state_current::{Start, WriteCounts};
use cosigner_core::types::ChainId;
use cosigner_core::watermark::{WatermarkFile, file_name, sequence_at};
use cosigner_engine::log::warn;

use super::OpenDisk;
use super::boot_record_writer::BootRecordWriter;
use super::error::RollbackError;
use super::inventory::{Inventory, Keys, keys_of};
use super::notes::note_lost_writes;
use super::places::BootRecordPlaces;
use super::standalone::{BootRecords, Standalone};
use super::start_count::StartCount;
use super::watermarks::Watermarks;
use crate::directory::Home;
use crate::load::{LoadedChain, LoadedWatermark};

/// Opens the disk of a standalone signer, unless the watermark of a configured chain is stale.
pub fn start_standalone(
    home: &Home,
    chains: &mut BTreeMap<ChainId, LoadedChain>,
) -> Result<OpenDisk, RollbackError> {
    // Loading has shown that this is a new home for the gRPC service alone.
    if chains.is_empty() && !home.watermarks().exists() {
        DirBuilder::new().mode(0o700).create(home.watermarks()).map_err(|error| {
            RollbackError::persist(format!("could not create state/watermarks: {error}"))
        })?;
    }

    let places = BootRecordPlaces::locate(home, None);
    let check = || {
        let judged = Standalone::judge(home, places.clone(), keys_of(chains))?;
        Ok::<_, RollbackError>((judged.lock()?, judged.receipt()?, judged))
    };

    // If the start is refused, still save the boot record's location. The commands that the error
    // message suggests must find the same boot record.
    let (BootRecords { current, previous }, receipt, judged) =
        check().inspect_err(|_| places.save_if_unset(home))?;

    // A loaded file is locked, so release it while the approval of its pause is being removed.
    let ids: BTreeSet<_> = judged.disk.doubtful_pauses().map(|file| &file.chain).collect();
    let mut doubtful: Vec<_> = chains.iter_mut().filter(|(chain, _)| ids.contains(chain)).collect();
    doubtful.iter_mut().for_each(|(_, loaded)| loaded.watermark = LoadedWatermark::Absent);

    let unconfigured_chains = leave_out(&judged, |_| true)?;
    for (chain, loaded) in doubtful {
        let file = WatermarkFile::read(&home.watermarks(), chain, &loaded.public_key.id())?;
        loaded.watermark = LoadedWatermark::Intact(file);
    }

    Ok(OpenDisk {
        start: Start::StateCurrent(receipt),
        unconfigured_chains,
        watermarks: Watermarks::after_verdict(home),
        boot_record: BootRecordWriter::new(current, previous, home.clone()),
        places,
    })
}

/// Marks every key as left out, after the last chain was removed from the settings. The signer
/// cannot start then, and another signer may use its keys. Returns whether any key was active.
pub fn leave_out_all(home: &Home) -> Result<bool, RollbackError> {
    // This is a cluster member whose `[node]` section was also removed. Its boot record would miss
    // the change, and would still prove a snapshot from before it.
    if home.cluster_toml().exists() {
        return Ok(false);
    }

    let _lock = home.lock().map_err(|error| RollbackError::persist(error.to_string()))?;
    let judged = Standalone::judge(home, BootRecordPlaces::locate(home, None), Keys::new())?;
    Ok(!leave_out(&judged, is_active)?.is_empty())
}

fn is_active(file: &UnservedWatermark) -> bool {
    file.record.state().is_active()
}

/// Marks the selected keys of unconfigured chains as left out, so that no earlier copy of the disk
/// can make them active again. Also counts this start. Returns the records of those keys.
fn leave_out(
    judged: &Standalone,
    is_selected: impl Fn(&UnservedWatermark) -> bool,
) -> Result<Vec<UnservedWatermark>, RollbackError> {
    judged.doubt_pauses()?;

    let Standalone { home, disk, .. } = judged;
    let inventory = Inventory::read(&home.watermarks())?;
    let mut files = inventory.unconfigured_chains(&disk.served);
    files.retain(is_selected);
    let name = |file: &UnservedWatermark| file_name(&file.chain, &file.key);

    // A damaged file cannot be marked, and may be readable again when its chain is added back. It
    // is recorded as stale instead. `state raise` clears that, just as it activates a key that was
    // left out.
    note_lost_writes(home, inventory.counts_of_damaged(home.now()))
        .map_err(RollbackError::persist)?;
    let stale = disk.notes_before_change(files.iter().map(name));
    note_lost_writes(home, stale.clone()).map_err(RollbackError::persist)?;

    // Write the boot record first, because this process may die right after marking a key. The
    // recorded count is above the count in every snapshot, even a newer one.
    let mut counts = inventory.counts(0);
    for file in files.iter().filter(|file| is_active(file)) {
        let count = counts.entry(name(file)).or_default();
        *count = count.saturating_add(1).max(sequence_at(home.now()));
    }
    record_each(judged, &files, &counts)?;

    let watermarks = Watermarks::after_verdict(home);
    for file in files.iter_mut().filter(|file| is_active(file)) {
        watermarks.leave_out(file, stale.contains_key(&name(file)))?;
    }
    record_each(judged, &files, &judged.current_counts()?)?;

    count_start(judged);
    Ok(files)
}

/// Writes the count of each key to its own boot record, unless an equal or higher count is already
/// required. Keys are recorded separately because another home on this machine may have signed with
/// one of them since, and that home keeps its own boot record.
fn record_each(
    judged: &Standalone,
    files: &[UnservedWatermark],
    counts: &WriteCounts,
) -> Result<(), RollbackError> {
    let required = judged.disk.required();
    for UnservedWatermark { chain, key, .. } in files {
        let name = file_name(chain, key);
        if counts.get(&name) <= required.get(&name) {
            continue;
        }

        match judged.record(&Keys::from([(chain.clone(), *key)]), counts) {
            Err(RollbackError::Running(_)) => {}
            recorded => recorded?,
        }
    }
    Ok(())
}

/// Counts this start, so that every earlier snapshot of the disk can be recognised as lacking it.
fn count_start(Standalone { home, places, .. }: &Standalone) {
    // The disk still predates a start if recording that rollback failed. Counting would hide it.
    if StartCount::missing_from_disk(home, places).is_some() {
        return;
    }

    if let Err(error) = StartCount::record_start(home, places, sequence_at(home.now())) {
        warn!(
            why = %error,
            "cannot record this start, so a rollback will be detected only for the chains that the \
             restored disk serves"
        );
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::path::Path;

    use cosigner_core::types::{Height, KeyId, UnixMillis};
    use cosigner_core::watermark::{BootRecord, Record, Sharing, Tag, WatermarkFile, peek};

    use super::super::places::save_boot_record_dir;
    use super::super::standalone::owner_of;
    use super::*;

    fn open_checked(
        places: &BootRecordPlaces,
        keys: &Keys,
        home: &Home,
    ) -> Result<BootRecords, RollbackError> {
        let judged = Standalone::judge(home, places.clone(), keys.clone())?;
        judged.receipt()?;
        judged.lock()
    }

    #[test]
    fn standalone_rollback_is_detected_across_chain_list_changes() {
        let dir = tempfile::tempdir().unwrap();
        let boot_record_dir = tempfile::tempdir_in("/dev/shm").unwrap();
        let home = Home::new(dir.path());
        let watermarks = home.watermarks();
        fs::create_dir_all(&watermarks).unwrap();
        let places =
            BootRecordPlaces { current: Some(boot_record_dir.path().to_owned()), previous: None };

        let key = KeyId::from_bytes([8; 32]);
        let [a, b, c] = ["a-1", "b-1", "c-1"].map(|name| ChainId::new(name).unwrap());
        let record = Record::never_signed(UnixMillis(1));
        WatermarkFile::create(&watermarks, &a, &key, &record).unwrap();
        WatermarkFile::create(&watermarks, &b, &key, &record).unwrap();
        let one_chain = BTreeMap::from([(a.clone(), key)]);
        let two_chains = BTreeMap::from([(a.clone(), key), (b, key)]);

        let begin = |keys: &BTreeMap<ChainId, KeyId>| {
            let boot_record = open_checked(&places, keys, &home)?.current.unwrap();
            let disk = boot_record.merge_counts(Inventory::read(&watermarks)?.counts(0));
            boot_record.begin(&Tag::NONE, &disk).unwrap();
            Ok::<_, RollbackError>(())
        };

        begin(&one_chain).unwrap();
        let old = fs::read(watermarks.join(file_name(&a, &key))).unwrap();
        // The signer gets a second chain, and signs.
        begin(&two_chains).unwrap();
        let (mut file, ..) = WatermarkFile::open(&watermarks, &a, &key).unwrap();
        file.write(&Record::floor(Height::new(9).unwrap(), UnixMillis(2))).unwrap();
        drop(file);

        begin(&two_chains).unwrap();
        begin(&one_chain).unwrap();
        begin(&two_chains).unwrap();

        let (mut file, ..) = WatermarkFile::open(&watermarks, &a, &key).unwrap();
        let before = fs::read(watermarks.join(file_name(&a, &key))).unwrap();
        begin(&one_chain).unwrap();
        file.write(&Record::floor(Height::new(10).unwrap(), UnixMillis(3))).unwrap();
        drop(file);
        begin(&two_chains).unwrap();

        // Simulate a disk from before the signer had one of the chains that it serves.
        let watermark_path = watermarks.join(file_name(&a, &key));
        fs::rename(&watermark_path, watermark_path.with_extension("taken")).unwrap();
        let refused = begin(&BTreeMap::from([(a.clone(), key), (c, key)]));
        assert!(matches!(refused, Err(RollbackError::RolledBack { .. })), "{refused:?}");

        // Restore older files together with their settings. The boot record for those keys alone
        // has not seen the later writes.
        for old in [before, old] {
            fs::write(watermarks.join(file_name(&a, &key)), old).unwrap();
            for keys in [&one_chain, &two_chains] {
                let refused = begin(keys);
                assert!(matches!(refused, Err(RollbackError::RolledBack { .. })), "{refused:?}");
            }
        }
    }

    #[test]
    fn other_chains_are_left_out_while_another_home_signs_one_chain() {
        let dir = tempfile::tempdir().unwrap();
        let boot_record_dir = tempfile::tempdir_in("/dev/shm").unwrap();
        let home = Home::new(dir.path());
        let watermarks = home.watermarks();
        fs::create_dir_all(&watermarks).unwrap();
        save_boot_record_dir(&home, boot_record_dir.path()).unwrap();

        let key = KeyId::from_bytes([8; 32]);
        let [b, a] = ["a-1", "b-1"].map(|name| ChainId::new(name).unwrap());
        for chain in [&a, &b] {
            WatermarkFile::create(&watermarks, chain, &key, &Record::never_signed(UnixMillis(1)))
                .unwrap();
            WatermarkFile::open(&watermarks, chain, &key).unwrap();
        }

        let other_home_record = BootRecord::open(boot_record_dir.path(), &[9; 32]).unwrap();
        other_home_record.lock_file(&file_name(&b, &key), Sharing::Nobody).unwrap();

        let before = fs::read(watermarks.join(file_name(&a, &key))).unwrap();
        leave_out_each(&home);
        fs::write(watermarks.join(file_name(&a, &key)), before).unwrap();
        let places =
            BootRecordPlaces { current: Some(boot_record_dir.path().to_owned()), previous: None };
        let refused = open_checked(&places, &BTreeMap::from([(a, key)]), &home).map(drop);
        assert!(matches!(refused, Err(RollbackError::RolledBack { .. })), "{refused:?}");
    }

    /// Creates one chain with two keys, the earlier of which is not in use. The home keeps its boot
    /// record in `boot_record_dir`.
    fn with_two_keys(home: &Home, boot_record_dir: &Path) -> (ChainId, [KeyId; 2]) {
        let chain = ChainId::new("a-1").unwrap();
        let keys = [3, 9].map(|byte| KeyId::from_bytes([byte; 32]));
        fs::create_dir_all(home.watermarks()).unwrap();
        save_boot_record_dir(home, boot_record_dir).unwrap();
        for key in &keys {
            let record = Record::never_signed(UnixMillis(1));
            WatermarkFile::create(&home.watermarks(), &chain, key, &record).unwrap();
        }
        (chain, keys)
    }

    fn leave_out_each(home: &Home) {
        let judged = Standalone::judge(home, BootRecordPlaces::locate(home, None), Keys::new());
        leave_out(&judged.unwrap(), |_| true).unwrap();
    }

    #[test]
    fn all_keys_of_a_removed_chain_are_left_out_only_once() {
        let dir = tempfile::tempdir().unwrap();
        let boot_record_dir = tempfile::tempdir_in("/dev/shm").unwrap();
        let home = Home::new(dir.path());
        let (chain, keys) = with_two_keys(&home, boot_record_dir.path());

        leave_out_each(&home);
        for key in &keys {
            let stored = peek(&home.watermarks(), &chain, key).unwrap();
            assert!(!stored.record.state().is_active(), "{key:?}");
        }

        // Another home on this machine signs with one of the keys, and then the first home
        // restarts.
        let served = BTreeMap::from([(chain.clone(), keys[0])]);
        let name = file_name(&chain, &keys[0]);
        let others = BootRecord::open(boot_record_dir.path(), &owner_of(&served)).unwrap();
        others.begin(&Tag::STANDALONE, &BTreeMap::from([(name.clone(), u64::MAX - 9)])).unwrap();
        leave_out_each(&home);

        assert_eq!(
            BootRecord::writes_in(boot_record_dir.path())
                .filter_map(|counts| counts.get(&name).copied())
                .max()
                .unwrap(),
            u64::MAX - 9
        );
    }

    #[test]
    fn leaving_out_a_stale_key_also_rejects_images_with_more_writes() {
        let dir = tempfile::tempdir().unwrap();
        let boot_record_dir = tempfile::tempdir_in("/dev/shm").unwrap();
        let home = Home::new(dir.path());
        let (chain, [key, _]) = with_two_keys(&home, boot_record_dir.path());

        let served = BTreeMap::from([(chain.clone(), key)]);
        let earlier_record = BootRecord::open(boot_record_dir.path(), &owner_of(&served)).unwrap();
        earlier_record
            .begin(&Tag::STANDALONE, &BTreeMap::from([(file_name(&chain, &key), 9)]))
            .unwrap();
        leave_out_each(&home);

        // A snapshot from an earlier boot, in which the key is active.
        fs::remove_dir_all(home.state()).unwrap();
        fs::create_dir_all(home.watermarks()).unwrap();
        let active = Record::never_signed(UnixMillis(1));
        WatermarkFile::create_after(&home.watermarks(), &chain, &key, &active, 1000).unwrap();

        let places =
            BootRecordPlaces { current: Some(boot_record_dir.path().to_owned()), previous: None };
        let refused = open_checked(&places, &served, &home).map(drop);
        assert!(matches!(refused, Err(RollbackError::RolledBack { .. })), "{refused:?}");
    }

    #[test]
    fn rolled_back_file_stays_refused_after_its_chain_is_left_out() {
        let dir = tempfile::tempdir().unwrap();
        let boot_record_dir = tempfile::tempdir_in("/dev/shm").unwrap();
        let home = Home::new(dir.path());
        let (chain, keys) = with_two_keys(&home, boot_record_dir.path());
        let served = BTreeMap::from([(chain.clone(), keys[0])]);
        let earlier_record = BootRecord::open(boot_record_dir.path(), &owner_of(&served)).unwrap();
        earlier_record
            .begin(&Tag::STANDALONE, &BTreeMap::from([(file_name(&chain, &keys[0]), 9)]))
            .unwrap();
        leave_out_each(&home);

        // After a reboot, the chain is back in the settings.
        let next = tempfile::tempdir_in("/dev/shm").unwrap();
        fs::remove_file(home.state().join("witness_dir")).unwrap();
        drop(boot_record_dir);
        let places = BootRecordPlaces { current: Some(next.path().to_owned()), previous: None };
        let refused = open_checked(&places, &served, &home).map(drop);
        assert!(matches!(refused, Err(RollbackError::RolledBack { .. })), "{refused:?}");
    }
}
