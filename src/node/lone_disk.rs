//! The disk of a node alone. It has nobody to ask what it signed: it trusts its disk, unless a boot record of this boot, or its own
//! history, saw it further (I8).

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use tracing::warn;

use super::clock::wall;
use super::error::{KeepError, NodeError};
use super::kept_history::history_of;
use super::lost_writes::LostWrites;
use super::watermark_files::{Files, hand_over, to_hand_over, unreadable};
use crate::home::{
    BootRecordPlaces, Home, Loaded, LoadedChain, StartCount, note_lost_writes, noted_lost_writes,
};
use crate::signing::UnconfiguredChain;
use crate::types::{ChainId, KeyId, PublicKey};
use crate::watermark::{
    BootRecord, BootRecordError, Fault, FileError, Sharing, Stored, WatermarkFile, file_name, peek,
    sequence_at,
};
use cosigner_core::state_current::{INCARNATIONS, StateCurrent};

/// More than it takes to write a mark into a watermark file.
const WRITES_OF_A_MARK: u64 = 8;

/// Refuses the disk of a node alone if it has gone back in time since this machine booted. Run this
/// before a command writes to the disk, because a write makes an old disk look new.
/// Fails with [`NodeError::DiskWentBack`], or an error if the boot record or the disk cannot be read.
pub fn check_lone_disk(keys: &BTreeMap<ChainId, PublicKey>, home: &Home) -> Result<(), NodeError> {
    open_lone(&BootRecordPlaces::of(home, None), &ids(keys), home).map(drop)
}

/// Notes what the disk of a node alone has forgotten, where a start or a command ends before it looks, whatever its settings say.
/// Returns whether it has forgotten anything.
pub fn note_older_disk(home: &Home) -> bool {
    if home.cluster_toml().exists() {
        return false;
    }
    let written = writes_known(&BootRecordPlaces::of(home, None), home);
    let Ok(files) = Files::read(&home.watermarks()) else { return false };
    let disk = files.sequences(0);
    let files = files.unconfigured_chains(&BTreeMap::new()).into_iter();
    // Another home of this machine may have what is marked here. But a key that waits would be begun a second time.
    let own = files.filter(|it| it.record.state().is_active() || it.record.awaits_begin());
    let judged =
        own.map(|file| judge(&BTreeMap::from([(file.chain, file.key)]), &written, &disk, home));
    judged.filter(Result::is_err).count() > 0
}

/// What a start would say of this disk, if this node signs alone.
pub fn check_disk_of(loaded: &Loaded) -> Result<(), NodeError> {
    if loaded.membership.is_some() {
        return Ok(());
    }
    let key = |(chain, it): (&ChainId, &LoadedChain)| (chain.clone(), it.public_key.clone());
    check_lone_disk(&loaded.chains.iter().map(key).collect(), &loaded.home)
}

/// Updates the boot record after a command has written to the disk of a node alone, so that a later
/// start refuses every other copy of that disk. What had gone back in time before is still refused.
/// Fails if a boot record would still prove an older disk.
pub fn record_lone_disk(keys: &BTreeMap<ChainId, PublicKey>, home: &Home) -> Result<(), NodeError> {
    record(&ids(keys), home, &Files::read(&home.watermarks())?.sequences(0))
}

/// The same for a disk that was current before the command: its files are written once more, so that every copy from before
/// counts as older. They do not go on above the time, as at a start: this user may not see the boot record that refutes the disk.
pub fn renew_lone_disk(keys: &BTreeMap<ChainId, PublicKey>, home: &Home) -> Result<(), NodeError> {
    for (chain, key) in ids(keys) {
        match WatermarkFile::read(&home.watermarks(), &chain, &key) {
            Err(FileError { fault: Fault::Missing, .. }) => {}
            file => drop(file?.begin()?),
        }
    }
    record_lone_disk(keys, home)
}

/// `disk` is how often each file there was written. What had gone back in time there goes on counting as such.
fn record(
    keys: &BTreeMap<ChainId, KeyId>,
    home: &Home,
    disk: &BTreeMap<String, u64>,
) -> Result<(), NodeError> {
    for dir in BootRecordPlaces::of(home, None).all() {
        let Some(boot_record) = open(dir, keys)? else { continue };
        let (tag, disk) = (boot_record.tag_kept(), boot_record.with_gone(disk.clone()));
        // Any other failure leaves no boot record that could prove an older disk.
        if let Err(why @ BootRecordError::StillProves { .. }) = boot_record.begin(&tag, &disk) {
            return Err(KeepError::from(why).into());
        }
    }
    Ok(())
}

/// The last chain of a node alone was taken out of its settings: it does not start, and another signer may sign with its keys
/// meanwhile. So all its chains count as left out, as one does that is taken out beside others. Returns whether any was served.
pub fn leave_out_all(home: &Home) -> Result<bool, NodeError> {
    // A member whose `[node]` is gone, too: its boot record would not hear of the mark, and go on proving the disk from before.
    if home.cluster_toml().exists() {
        return Ok(false);
    }
    let _lock = home.lock().map_err(|why| KeepError::from(why.to_string()))?;
    let mut files = Files::read(&home.watermarks())?.unconfigured_chains(&BTreeMap::new());
    files.retain(|file| file.record.state().is_active());
    let keys: BTreeSet<_> = files.iter().map(|file| (file.chain.clone(), file.key)).collect();
    leave_out(&keys, home, &mut files)?;
    Ok(!keys.is_empty())
}

/// Writes down that a node alone does not serve these chains any more, and updates the boot record: no copy of its disk from
/// before brings them back, and what had gone back in time is still refused when it is served, or exported. Every start comes here,
/// also one that leaves nothing out, and is counted at the end.
pub(super) fn leave_out(
    keys: &BTreeSet<(ChainId, KeyId)>,
    home: &Home,
    files: &mut [UnconfiguredChain],
) -> Result<(), NodeError> {
    note_unreadable(home)?;
    let written = writes_known(&BootRecordPlaces::of(home, None), home);
    let mut disk = Files::read(&home.watermarks())?.sequences(0);
    let left_out = files.iter().filter(|file| keys.contains(&(file.chain.clone(), file.key)));
    let older = left_out.filter_map(|file| {
        let name = file_name(&file.chain, &file.key);
        let known = written.get(&name).copied().filter(|known| disk.get(&name) < Some(known))?;
        Some((name, known))
    });
    let older: BTreeMap<String, u64> = older.collect();
    if !older.is_empty() {
        // Before the mark is written, which makes the files newer.
        let noted = older
            .iter()
            .map(|(name, known)| (name.clone(), known.saturating_add(WRITES_OF_A_MARK)));
        note_lost_writes(home, noted.collect()).map_err(|why| KeepError::from(why.to_string()))?;
    }
    // Above every image, also a newer one; and before the mark, after which this process may die. What was marked earlier may be
    // another home's by now.
    for file in to_hand_over(keys, files) {
        let seq = disk.entry(file_name(&file.chain, &file.key)).or_default();
        *seq = seq.saturating_add(1).max(sequence_at(wall()));
    }
    record_each(keys, home, &disk, &written)?;
    hand_over(&home.watermarks(), keys, files, &older.into_keys().collect())?;
    record_each(keys, home, &Files::read(&home.watermarks())?.sequences(0), &written)?;
    count_start(home);
    Ok(())
}

/// Records only what no boot record has seen `written` yet: another home of this machine may sign with a key since, and write its own.
fn record_each(
    keys: &BTreeSet<(ChainId, KeyId)>,
    home: &Home,
    disk: &BTreeMap<String, u64>,
    written: &BTreeMap<String, u64>,
) -> Result<(), NodeError> {
    for (chain, key) in keys {
        let name = file_name(chain, key);
        if disk.get(&name) <= written.get(&name) {
            continue;
        }
        match record(&BTreeMap::from([(chain.clone(), *key)]), home, disk) {
            Err(NodeError::Running(_)) => {}
            recorded => recorded?,
        }
    }
    Ok(())
}

/// A file that cannot be read takes no mark, and may be readable again when its chain comes back. It counts as older from now on,
/// which `state raise` ends as it ends a mark.
fn note_unreadable(home: &Home) -> Result<(), NodeError> {
    let noted = unreadable(&home.watermarks())?;
    if noted.is_empty() {
        return Ok(());
    }
    Ok(note_lost_writes(home, noted).map_err(|why| KeepError::from(why.to_string()))?)
}

/// A sequence number above all that the disk of a node alone may have forgotten.
pub fn above_lone_writes(home: &Home, chain: &ChainId, key: &KeyId) -> u64 {
    let mut known = writes_known(&BootRecordPlaces::of(home, None), home);
    known.remove(&file_name(chain, key)).unwrap_or(0).max(sequence_at(wall()))
}

/// Whether a node alone has started with this chain since the machine did: only then is its disk known to be current.
pub fn has_started_alone(home: &Home, chain: &ChainId, key: &KeyId) -> bool {
    let name = file_name(chain, key);
    let places = BootRecordPlaces::of(home, None).all_of_this_user();
    places.iter().any(|dir| BootRecord::has_started_in(dir, &name))
}

/// Whether a start or a command has written the watermark of a chain in this boot. A note on the disk may be of any boot.
pub fn is_written_in_this_boot(home: &Home, chain: &ChainId, key: &KeyId) -> bool {
    let seen = writes_seen(&BootRecordPlaces::of(home, None), BTreeMap::new());
    seen.get(&file_name(chain, key)).is_some_and(|seq| *seq > 0)
}

/// How often each watermark file was written, as far as anything on this machine knows.
fn writes_known(places: &BootRecordPlaces, home: &Home) -> BTreeMap<String, u64> {
    let mut writes = writes_seen(places, noted_lost_writes(home));
    if let Some(start) = StartCount::forgotten(home, places) {
        note_all_as_older(home, &start, &mut writes);
    }
    writes
}

/// Raises these counts to what the boot records have seen.
fn writes_seen(
    places: &BootRecordPlaces,
    mut writes: BTreeMap<String, u64>,
) -> BTreeMap<String, u64> {
    for dir in places.all_of_this_user() {
        // A member that keeps its boot record elsewhere is another signer, not an earlier start of this one.
        let is_own_place = places.contains(&dir);
        for seen in BootRecord::writes_in(&dir) {
            let is_of_a_member = seen.get(INCARNATIONS).is_some_and(|seq| *seq > 0);
            if is_of_a_member && !is_own_place {
                continue;
            }
            for (name, seq) in seen {
                // A member may count its writes from 0, a node alone always from the time of its start.
                let shared = BootRecord::shared_since(&dir, &name).filter(|_| is_of_a_member);
                let seq = seq.max(shared.map_or(0, |since| sequence_at(since.into())));
                let known = writes.entry(name).or_default();
                *known = seq.max(*known);
            }
        }
    }
    writes
}

/// The disk is from before a start in this boot. So each of its watermarks may have forgotten signatures, also one of a chain that
/// this start did not serve, or had never heard of.
fn note_all_as_older(home: &Home, start: &StartCount, writes: &mut BTreeMap<String, u64>) {
    let Ok(files) = Files::read(&home.watermarks()) else { return };
    let mut lost = files.sequences(0);
    lost.remove(INCARNATIONS);
    for (name, seq) in &mut lost {
        *seq = seq.saturating_add(WRITES_OF_A_MARK).max(writes.get(name).copied().unwrap_or(0));
    }
    writes.extend(lost.clone());
    // From then on the notes refuse the disk, until each chain is raised.
    if let Err(why) = note_lost_writes(home, lost).and_then(|()| start.write(home)) {
        warn!(%why, "after a reboot, nothing will know that this disk has gone back in time");
    }
}

/// Every image of the disk from before is an older one from now on. Call it when the chains that are not served have their marks.
fn count_start(home: &Home) {
    let places = BootRecordPlaces::of(home, None);
    // What could not be noted must go on showing.
    if !home.watermarks().is_dir() || StartCount::forgotten(home, &places).is_some() {
        return;
    }
    if let Err(why) = StartCount::count(home, &places, sequence_at(wall())) {
        warn!(%why, "this start was not counted: an older disk is noticed only for the chains that it serves");
    }
}

/// Refuses if a node alone signs with one of these keys, and keeps its boot record elsewhere. The own locks are taken first: of
/// two that start at once, at least one sees the other.
fn check_no_other_home(
    places: &BootRecordPlaces,
    keys: &BTreeMap<ChainId, KeyId>,
) -> Result<(), NodeError> {
    for dir in places.all_of_this_user().iter().filter(|dir| !places.contains(dir)) {
        for (chain, key) in keys {
            BootRecord::check_unlocked_in(dir, &file_name(chain, key))
                .map_err(NodeError::Running)?;
        }
    }
    Ok(())
}

fn open(dir: &Path, keys: &BTreeMap<ChainId, KeyId>) -> Result<Option<BootRecord>, NodeError> {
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
fn if_kept<T>(opened: Result<T, BootRecordError>) -> Result<Option<T>, NodeError> {
    match opened {
        Ok(opened) => Ok(Some(opened)),
        Err(why @ BootRecordError::InUse { .. }) => Err(NodeError::Running(why)),
        Err(why) if why.is_of_another_user() => Err(NodeError::BootRecordOfAnotherUser(why)),
        Err(why) => {
            warn!(%why, "no witness can be kept: nothing notices if this disk goes back in time");
            Ok(None)
        }
    }
}

/// The boot records of a node alone: of this start, and where the last one had its own.
pub(super) struct LoneBootRecords {
    pub(super) present: Option<BootRecord>,
    pub(super) earlier: Option<BootRecord>,
}

/// Opens the boot records of a node alone, and refuses the disk if any boot record in these places contradicts it.
pub(super) fn open_lone(
    places: &BootRecordPlaces,
    keys: &BTreeMap<ChainId, KeyId>,
    home: &Home,
) -> Result<(LoneBootRecords, StateCurrent), NodeError> {
    let mut written = writes_known(places, home);
    for (name, seq) in keys.iter().filter_map(|(chain, key)| behind_history(home, chain, key)) {
        let known = written.entry(name).or_default();
        *known = seq.max(*known);
    }
    // A home for the gRPC service alone may have no directory for watermarks.
    let disk = match keys.is_empty() {
        true => BTreeMap::new(),
        false => Files::read(&home.watermarks())?.sequences(0),
    };
    let disk = judge(keys, &written, &disk, home);
    // A node without chains signs for none, and there may be others like it on this machine.
    let open_in = |dir: &Option<PathBuf>| {
        dir.as_ref().filter(|_| !keys.is_empty()).map_or(Ok(None), |dir| open(dir, keys))
    };
    let found =
        LoneBootRecords { present: open_in(&places.present)?, earlier: open_in(&places.earlier)? };
    check_no_other_home(places, keys)?;
    Ok((found, disk.map_err(NodeError::DiskWentBack)?))
}

/// If the history is newer than a watermark file: the name of that file, and a count of writes that makes it count as older. After a
/// reboot nothing else shows that it was put back.
fn behind_history(home: &Home, chain: &ChainId, key: &KeyId) -> Option<(String, u64)> {
    if has_started_alone(home, chain, key) {
        return None;
    }
    let history = history_of(home, chain, key).ok()?;
    let Stored { record, seq, .. } = peek(&home.watermarks(), chain, key).ok()?;
    // `state reset` leaves a watermark that is lower than the history, but newer.
    let is_older = history.written_above(chain, record.hrs())?.at >= record.at().0;
    is_older.then(|| (file_name(chain, key), seq.saturating_add(WRITES_OF_A_MARK)))
}

/// Whether the disk has forgotten something of these chains, which is then noted on it. What is not served signs nothing, and counts
/// as left out from this start on. Read `written` before `disk`: a process that runs writes in the other order.
fn judge(
    keys: &BTreeMap<ChainId, KeyId>,
    written: &BTreeMap<String, u64>,
    disk: &BTreeMap<String, u64>,
    home: &Home,
) -> Result<StateCurrent, LostWrites> {
    let lost = |chains| LostWrites { home: home.root().to_owned(), chains };
    StateCurrent::alone(keys, written, disk).map_err(lost).inspect_err(|lost| lost.note(home))
}

fn ids(keys: &BTreeMap<ChainId, PublicKey>) -> BTreeMap<ChainId, KeyId> {
    keys.iter().map(|(chain, key)| (chain.clone(), key.id())).collect()
}

/// Identifies a node alone by its keys, wherever its home is. If two such nodes run on one machine,
/// one of them is a copy.
fn owner_of(keys: &BTreeMap<ChainId, KeyId>) -> [u8; 32] {
    use sha2::{Digest as _, Sha256};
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
    use crate::home::note_boot_record;
    use crate::types::{Height, UnixMillis};
    use crate::watermark::{Record, Tag};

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
            let boot_record = open_lone(&places, keys, &home)?.0.present.unwrap();
            let disk = boot_record.with_gone(Files::read(&watermarks)?.sequences(0));
            boot_record.begin(&Tag::NOBODYS, &disk).unwrap();
            Ok::<_, NodeError>(())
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
        assert!(matches!(refused, Err(NodeError::DiskWentBack { .. })), "{refused:?}");

        // What was before is put back, settings and all: the boot record of its keys has seen no more.
        for old in [before, old] {
            fs::write(watermarks.join(file_name(&a, &key)), old).unwrap();
            for keys in [&one, &two] {
                let refused = begin(keys);
                assert!(matches!(refused, Err(NodeError::DiskWentBack { .. })), "{refused:?}");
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
        let keys = BTreeSet::from([(a.clone(), key), (b, key)]);
        let mut files = Files::read(&watermarks).unwrap().unconfigured_chains(&BTreeMap::new());
        leave_out(&keys, &home, &mut files).unwrap();
        fs::write(watermarks.join(file_name(&a, &key)), before).unwrap();
        let places = BootRecordPlaces { present: Some(memory.path().to_owned()), earlier: None };
        let refused = open_lone(&places, &BTreeMap::from([(a, key)]), &home).map(drop);
        assert!(matches!(refused, Err(NodeError::DiskWentBack { .. })), "{refused:?}");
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

    fn leave_out_each(home: &Home, chain: &ChainId, keys: [KeyId; 2]) {
        let mut files =
            Files::read(&home.watermarks()).unwrap().unconfigured_chains(&BTreeMap::new());
        leave_out(&keys.map(|key| (chain.clone(), key)).into(), home, &mut files).unwrap();
    }

    #[test]
    fn every_key_of_a_chain_is_left_out_and_not_again_at_each_start() {
        let dir = tempfile::tempdir().unwrap();
        let memory = tempfile::tempdir_in("/dev/shm").unwrap();
        let home = Home::new(dir.path());
        let (chain, keys) = with_two_keys(&home, memory.path());
        leave_out_each(&home, &chain, keys);
        for key in &keys {
            let stored = peek(&home.watermarks(), &chain, key).unwrap();
            assert!(!stored.record.state().is_active(), "{key:?}");
        }
        // Another home of this machine signs with one of them since, and the first one starts again.
        let served = BTreeMap::from([(chain.clone(), keys[0])]);
        let name = file_name(&chain, &keys[0]);
        let others = BootRecord::open(memory.path(), &owner_of(&served)).unwrap();
        others.begin(&Tag::ALONE, &BTreeMap::from([(name.clone(), u64::MAX - 9)])).unwrap();
        leave_out_each(&home, &chain, keys);
        assert_eq!(
            BootRecord::writes_in(memory.path())
                .filter_map(|it| it.get(&name).copied())
                .max()
                .unwrap(),
            u64::MAX - 9
        );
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
        leave_out_each(&home, &chain, keys);
        // After a reboot, the chain is back in the settings.
        let next = tempfile::tempdir_in("/dev/shm").unwrap();
        fs::remove_file(home.state().join("witness_dir")).unwrap();
        drop(memory);
        let places = BootRecordPlaces { present: Some(next.path().to_owned()), earlier: None };
        let refused = open_lone(&places, &served, &home).map(drop);
        assert!(matches!(refused, Err(NodeError::DiskWentBack { .. })), "{refused:?}");
    }
}
