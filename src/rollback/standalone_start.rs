//! The start of a standalone signer (I8): refuses a stale disk, and marks the keys that it leaves out.

use std::collections::BTreeMap;

use cosigner_core::recovery::UnconfiguredChain;
use cosigner_core::state_current::{Start, WriteCounts};
use tracing::warn;

use super::boot_record_writer::BootRecordWriter;
use super::error::RollbackError;
use super::inventory::{Inventory, Keys, keys_of};
use super::notes::note_lost_writes;
use super::places::BootRecordPlaces;
use super::standalone::{BootRecords, Standalone};
use super::start_count::StartCount;
use super::watermarks::Watermarks;
use super::{OpenDisk, now};
use crate::home::{Home, LoadedChain};
use crate::types::ChainId;
use crate::watermark::{file_name, sequence_at};

/// Opens the disk of a standalone signer, unless a served watermark is stale.
pub fn start_standalone(
    home: &Home,
    chains: &BTreeMap<ChainId, LoadedChain>,
) -> Result<OpenDisk, RollbackError> {
    let places = BootRecordPlaces::of(home, None);
    let check = || {
        let judged = Standalone::judge(home, places.clone(), keys_of(chains))?;
        Ok::<_, RollbackError>((judged.lock()?, judged.receipt()?, judged))
    };
    // The commands that a refusal names have to see the same boot record.
    let (BootRecords { present, earlier }, receipt, judged) =
        check().inspect_err(|_| places.note_first(home))?;

    Ok(OpenDisk {
        start: Start::StateCurrent(receipt),
        unconfigured_chains: leave_out(&judged, |_| true)?,
        watermarks: Watermarks::after_verdict(home),
        boot_record: BootRecordWriter::new(present, earlier, home.watermarks()),
        places,
    })
}

/// Marks every key as left out, after the last chain was removed from the settings. The signer cannot
/// start then, and another signer may use its keys. Returns whether any key was active.
pub fn leave_out_all(home: &Home) -> Result<bool, RollbackError> {
    // A member whose `[node]` is gone, too: its boot record would not hear of the mark, and go on proving the disk from before.
    if home.cluster_toml().exists() {
        return Ok(false);
    }
    let _lock = home.lock().map_err(|why| RollbackError::keep(why.to_string()))?;
    let judged = Standalone::judge(home, BootRecordPlaces::of(home, None), Keys::new())?;
    Ok(!leave_out(&judged, is_active)?.is_empty())
}

fn is_active(file: &UnconfiguredChain) -> bool {
    file.record.state().is_active()
}

/// Marks the selected unserved keys as left out, so that no earlier copy of the disk brings them back,
/// and counts this start. Returns their records.
fn leave_out(
    judged: &Standalone,
    is_selected: impl Fn(&UnconfiguredChain) -> bool,
) -> Result<Vec<UnconfiguredChain>, RollbackError> {
    let Standalone { home, disk, .. } = judged;
    let inventory = Inventory::read(&home.watermarks())?;
    let mut files = inventory.unconfigured_chains(&disk.served);
    files.retain(is_selected);
    let name = |file: &UnconfiguredChain| file_name(&file.chain, &file.key);

    // A damaged file takes no mark, and may be readable again when its chain comes back. So it counts
    // as stale, which `state raise` ends as it ends a mark.
    note_lost_writes(home, inventory.counts_of_damaged()).map_err(RollbackError::keep)?;
    let stale = disk.notes_before_change(files.iter().map(name));
    note_lost_writes(home, stale.clone()).map_err(RollbackError::keep)?;

    // The boot record comes first, because this process may die right after a mark. Its count is
    // above that of every image, even a newer one.
    let mut counts = inventory.counts(0);
    for file in files.iter().filter(|file| is_active(file)) {
        let count = counts.entry(name(file)).or_default();
        *count = count.saturating_add(1).max(sequence_at(now()));
    }
    record_each(judged, &files, &counts)?;

    let watermarks = Watermarks::after_verdict(home);
    for file in files.iter_mut().filter(|file| is_active(file)) {
        watermarks.leave_out(file, stale.contains_key(&name(file)))?;
    }
    record_each(judged, &files, &judged.present_counts()?)?;
    count_start(judged);
    Ok(files)
}

/// Records each key separately, and only if no boot record has seen its count yet. Another home on
/// this machine may have signed with one of the keys since, and keeps its own boot record.
fn record_each(
    judged: &Standalone,
    files: &[UnconfiguredChain],
    counts: &WriteCounts,
) -> Result<(), RollbackError> {
    let required = judged.disk.required();
    for UnconfiguredChain { chain, key, .. } in files {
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

/// From now on, every earlier image of the disk lacks a start.
fn count_start(Standalone { home, places, .. }: &Standalone) {
    // A forgotten start that could not be noted has to stay visible.
    if StartCount::forgotten(home, places).is_some() {
        return;
    }
    if let Err(why) = StartCount::count(home, places, sequence_at(now())) {
        warn!(
            %why,
            "cannot record this start, so a rollback will be detected only for the chains that the \
             restored disk serves"
        );
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::path::Path;

    use super::super::places::note_boot_record;
    use super::super::standalone::owner_of;
    use super::*;
    use crate::types::{Height, KeyId, UnixMillis};
    use crate::watermark::{BootRecord, Record, Sharing, Tag, WatermarkFile, peek};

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
    fn a_node_alone_is_known_by_every_boot_record_of_its_files_whatever_chains_it_had() {
        let dir = tempfile::tempdir().unwrap();
        let memory = tempfile::tempdir_in("/dev/shm").unwrap();
        let home = Home::new(dir.path());
        let watermarks = home.watermarks();
        fs::create_dir_all(&watermarks).unwrap();
        let places = BootRecordPlaces { present: Some(memory.path().to_owned()), earlier: None };
        let key = KeyId::from_bytes([8; 32]);
        let [a, b, c] = ["a-1", "b-1", "c-1"].map(|name| ChainId::new(name).unwrap());
        let record = Record::never_signed(UnixMillis(1));
        WatermarkFile::create(&watermarks, &a, &key, &record).unwrap();
        WatermarkFile::create(&watermarks, &b, &key, &record).unwrap();
        let one = BTreeMap::from([(a.clone(), key)]);
        let two = BTreeMap::from([(a.clone(), key), (b, key)]);
        let begin = |keys: &BTreeMap<ChainId, KeyId>| {
            let boot_record = open_checked(&places, keys, &home)?.present.unwrap();
            let disk = boot_record.with_gone(Inventory::read(&watermarks)?.counts(0));
            boot_record.begin(&Tag::NOBODYS, &disk).unwrap();
            Ok::<_, RollbackError>(())
        };
        begin(&one).unwrap();
        let old = fs::read(watermarks.join(file_name(&a, &key))).unwrap();
        // It gets one chain more, and signs.
        begin(&two).unwrap();
        let (mut file, ..) = WatermarkFile::open(&watermarks, &a, &key).unwrap();
        file.write(&Record::floor(Height::new(9).unwrap(), UnixMillis(2))).unwrap();
        drop(file);
        begin(&two).unwrap();
        begin(&one).unwrap();
        begin(&two).unwrap();
        let (mut file, ..) = WatermarkFile::open(&watermarks, &a, &key).unwrap();
        let before = fs::read(watermarks.join(file_name(&a, &key))).unwrap();
        begin(&one).unwrap();
        file.write(&Record::floor(Height::new(10).unwrap(), UnixMillis(3))).unwrap();
        drop(file);
        begin(&two).unwrap();

        // A disk from before it had a chain that it serves.
        let taken = watermarks.join(file_name(&a, &key));
        fs::rename(&taken, taken.with_extension("taken")).unwrap();
        let refused = begin(&BTreeMap::from([(a.clone(), key), (c, key)]));
        assert!(matches!(refused, Err(RollbackError::RolledBack { .. })), "{refused:?}");

        // What was before is put back, settings and all: the boot record of its keys has seen no more.
        for old in [before, old] {
            fs::write(watermarks.join(file_name(&a, &key)), old).unwrap();
            for keys in [&one, &two] {
                let refused = begin(keys);
                assert!(matches!(refused, Err(RollbackError::RolledBack { .. })), "{refused:?}");
            }
        }
    }

    #[test]
    fn beside_a_home_that_signs_with_one_of_its_chains_the_others_are_left_out_all_the_same() {
        let dir = tempfile::tempdir().unwrap();
        let memory = tempfile::tempdir_in("/dev/shm").unwrap();
        let home = Home::new(dir.path());
        let watermarks = home.watermarks();
        fs::create_dir_all(&watermarks).unwrap();
        note_boot_record(&home, memory.path()).unwrap();
        let key = KeyId::from_bytes([8; 32]);
        let [b, a] = ["a-1", "b-1"].map(|name| ChainId::new(name).unwrap());
        for chain in [&a, &b] {
            WatermarkFile::create(&watermarks, chain, &key, &Record::never_signed(UnixMillis(1)))
                .unwrap();
            WatermarkFile::open(&watermarks, chain, &key).unwrap();
        }
        let signs = BootRecord::open(memory.path(), &[9; 32]).unwrap();
        signs.lock_file(&file_name(&b, &key), Sharing::Nobody).unwrap();

        let before = fs::read(watermarks.join(file_name(&a, &key))).unwrap();
        leave_out_each(&home);
        fs::write(watermarks.join(file_name(&a, &key)), before).unwrap();
        let places = BootRecordPlaces { present: Some(memory.path().to_owned()), earlier: None };
        let refused = open_checked(&places, &BTreeMap::from([(a, key)]), &home).map(drop);
        assert!(matches!(refused, Err(RollbackError::RolledBack { .. })), "{refused:?}");
    }

    /// Chain a with two keys, the former of which is not in use, in a home that notes its witness in memory.
    fn with_two_keys(home: &Home, memory: &Path) -> (ChainId, [KeyId; 2]) {
        let (chain, keys) =
            (ChainId::new("a-1").unwrap(), [3, 9].map(|it| KeyId::from_bytes([it; 32])));
        fs::create_dir_all(home.watermarks()).unwrap();
        note_boot_record(home, memory).unwrap();
        for key in &keys {
            let record = Record::never_signed(UnixMillis(1));
            WatermarkFile::create(&home.watermarks(), &chain, key, &record).unwrap();
        }
        (chain, keys)
    }

    fn leave_out_each(home: &Home) {
        let judged = Standalone::judge(home, BootRecordPlaces::of(home, None), Keys::new());
        leave_out(&judged.unwrap(), |_| true).unwrap();
    }

    #[test]
    fn every_key_of_a_chain_is_left_out_and_not_again_at_each_start() {
        let dir = tempfile::tempdir().unwrap();
        let memory = tempfile::tempdir_in("/dev/shm").unwrap();
        let home = Home::new(dir.path());
        let (chain, keys) = with_two_keys(&home, memory.path());
        leave_out_each(&home);
        for key in &keys {
            let stored = peek(&home.watermarks(), &chain, key).unwrap();
            assert!(!stored.record.state().is_active(), "{key:?}");
        }
        // Another home of this machine signs with one of them since, and the first one starts again.
        let served = BTreeMap::from([(chain.clone(), keys[0])]);
        let name = file_name(&chain, &keys[0]);
        let others = BootRecord::open(memory.path(), &owner_of(&served)).unwrap();
        others.begin(&Tag::ALONE, &BTreeMap::from([(name.clone(), u64::MAX - 9)])).unwrap();
        leave_out_each(&home);
        assert_eq!(
            BootRecord::writes_in(memory.path())
                .filter_map(|it| it.get(&name).copied())
                .max()
                .unwrap(),
            u64::MAX - 9
        );
    }

    #[test]
    fn leaving_out_a_stale_key_also_refutes_images_with_more_writes() {
        let dir = tempfile::tempdir().unwrap();
        let memory = tempfile::tempdir_in("/dev/shm").unwrap();
        let home = Home::new(dir.path());
        let (chain, [key, _]) = with_two_keys(&home, memory.path());
        let served = BTreeMap::from([(chain.clone(), key)]);
        let seen = BootRecord::open(memory.path(), &owner_of(&served)).unwrap();
        seen.begin(&Tag::ALONE, &BTreeMap::from([(file_name(&chain, &key), 9)])).unwrap();
        leave_out_each(&home);

        // An image from an earlier boot, in which the key is active.
        fs::remove_dir_all(home.state()).unwrap();
        fs::create_dir_all(home.watermarks()).unwrap();
        let active = Record::never_signed(UnixMillis(1));
        WatermarkFile::create_after(&home.watermarks(), &chain, &key, &active, 1000).unwrap();

        let places = BootRecordPlaces { present: Some(memory.path().to_owned()), earlier: None };
        let refused = open_checked(&places, &served, &home).map(drop);
        assert!(matches!(refused, Err(RollbackError::RolledBack { .. })), "{refused:?}");
    }

    #[test]
    fn an_older_file_stays_older_when_its_chain_is_left_out() {
        let dir = tempfile::tempdir().unwrap();
        let memory = tempfile::tempdir_in("/dev/shm").unwrap();
        let home = Home::new(dir.path());
        let (chain, keys) = with_two_keys(&home, memory.path());
        let served = BTreeMap::from([(chain.clone(), keys[0])]);
        let seen = BootRecord::open(memory.path(), &owner_of(&served)).unwrap();
        seen.begin(&Tag::ALONE, &BTreeMap::from([(file_name(&chain, &keys[0]), 9)])).unwrap();
        leave_out_each(&home);
        // After a reboot, the chain is back in the settings.
        let next = tempfile::tempdir_in("/dev/shm").unwrap();
        fs::remove_file(home.state().join("witness_dir")).unwrap();
        drop(memory);
        let places = BootRecordPlaces { present: Some(next.path().to_owned()), earlier: None };
        let refused = open_checked(&places, &served, &home).map(drop);
        assert!(matches!(refused, Err(RollbackError::RolledBack { .. })), "{refused:?}");
    }
}
