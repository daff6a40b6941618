//! Tests the boot record across restarts, reboots, copies and rolled-back disks.
//!
//! It must prove a disk only if the boot and the tag match and no file is older, and must
//! contradict a disk with an older or missing file.

use std::fs::{self, Permissions};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, symlink};
use std::path::PathBuf;

use tempfile::TempDir;

use super::format::ENTRY_BYTES;
use super::*;

const OWNER: [u8; 32] = [0xab; 32];
const BOOT: BootId = BootId([1; 16]);
const TAG: Tag = Tag([2; 16]);

type Files = BTreeMap<String, u64>;

fn files(files: &[(&str, u64)]) -> Files {
    files.iter().map(|(name, seq)| ((*name).to_owned(), *seq)).collect()
}

/// A directory in memory, like `/run/cosigner`.
struct RunDir(TempDir);

impl RunDir {
    fn new() -> Self {
        Self(tempfile::tempdir_in("/dev/shm").unwrap())
    }

    /// The directory as a process leaves it after it has recorded these files and exited.
    fn left_with(files: &Files) -> Self {
        let run = Self::new();
        run.open().begin(&TAG, files).unwrap();
        run
    }

    fn try_open(&self) -> Result<BootRecord, BootRecordError> {
        BootRecord::open_in_boot(self.0.path(), &OWNER, BOOT)
    }

    fn open(&self) -> BootRecord {
        self.try_open().unwrap()
    }

    fn path(&self) -> PathBuf {
        self.0.path().join("cosigner-abababababababab.witness")
    }

    fn content(&self) -> Vec<u8> {
        fs::read(self.path()).unwrap()
    }

    fn proves(&self, disk: &[(&str, u64)]) -> Result<(), Unproven> {
        self.open().proves(&TAG, &files(disk))
    }
}

#[test]
fn a_restart_in_the_same_boot_is_proven_and_a_first_start_is_not() {
    let run = RunDir::new();
    assert_eq!(run.proves(&[]), Err(Unproven::NoWitness));
    let (lock, mut slots) = run.open().begin(&TAG, &files(&[("a", 4), ("b", 9)])).unwrap();
    slots.get_mut("a").unwrap().note(5).unwrap();
    slots.get_mut("a").unwrap().note(6).unwrap();
    drop((lock, slots));

    assert_eq!(run.proves(&[("a", 6), ("b", 9)]), Ok(()));
    let expected = Unproven::Lower { name: "a".to_owned(), witness: 6, disk: 5 };
    assert_eq!(run.proves(&[("a", 5), ("b", 9)]), Err(expected));
}

#[test]
fn a_disk_that_is_ahead_of_its_boot_record_is_current() {
    let run = RunDir::left_with(&files(&[("a", 4), ("b", 9)]));
    assert_eq!(run.proves(&[("a", 5), ("b", 9)]), Ok(()), "killed before the boot record update");
    assert_eq!(run.proves(&[("a", 4), ("b", 900)]), Ok(()), "raised offline");
    assert_eq!(run.proves(&[("a", 4), ("b", 9), ("c", 1)]), Ok(()), "a chain was added");
}

#[test]
fn boot_record_checks_the_sequence_number_of_each_file() {
    let run = RunDir::left_with(&files(&[("a", 4), ("b", 9), ("incarnations", 2)]));
    for (disk, name, recorded, lower) in [
        ([("a", 40), ("b", 8), ("incarnations", 2)], "b", 9, 8),
        ([("a", 3), ("b", 90), ("incarnations", 20)], "a", 4, 3),
        ([("a", 40), ("b", 90), ("incarnations", 1)], "incarnations", 2, 1),
    ] {
        let expected = Unproven::Lower { name: name.to_owned(), witness: recorded, disk: lower };
        assert_eq!(run.proves(&disk), Err(expected.clone()));
        assert_eq!(run.open().contradicts(&files(&disk)), Some(expected));
    }

    let gone = Unproven::Gone { name: "b".to_owned(), witness: 9 };
    assert_eq!(run.proves(&[("a", 4), ("c", 9), ("incarnations", 2)]), Err(gone));
}

#[test]
fn boot_record_is_ignored_after_a_reboot() {
    let run = RunDir::left_with(&files(&[("a", 4)]));
    let present = BootId([9; 16]);
    let rebooted = BootRecord::open_in_boot(run.0.path(), &OWNER, present).unwrap();
    let expected = Unproven::OtherBoot { witness: BOOT, present };
    assert_eq!(rebooted.proves(&TAG, &files(&[("a", 4)])), Err(expected));
    assert_eq!(rebooted.contradicts(&files(&[("a", 3)])), None);
    assert!(!rebooted.is_of_this_boot() && !RunDir::new().open().is_of_this_boot());

    drop(rebooted);
    assert!(run.open().is_of_this_boot());
}

#[test]
fn boot_record_proves_only_the_most_recently_started_disk_copy() {
    let disk = files(&[("a", 4)]);
    let run = RunDir::left_with(&disk);
    let new_tag = Tag([3; 16]);
    run.open().begin(&new_tag, &disk).unwrap();
    let expected = Unproven::OtherTag { witness: new_tag, disk: TAG };
    assert_eq!(run.open().proves(&TAG, &disk), Err(expected));
    assert_eq!(run.open().proves(&new_tag, &disk), Ok(()));
}

#[test]
fn boot_record_stays_locked_until_all_writers_are_dropped() {
    let in_use = |run: &RunDir| matches!(run.try_open(), Err(BootRecordError::InUse { .. }));
    let run = RunDir::new();
    let boot_record = run.open();
    assert!(in_use(&run));

    let (lock, mut slots) = boot_record.begin(&TAG, &files(&[("a", 4), ("b", 9)])).unwrap();
    assert!(in_use(&run));
    drop(lock);
    assert!(in_use(&run));
    slots.remove("a");
    assert!(in_use(&run));
    slots.remove("b");
    run.open();
}

#[test]
fn reading_the_boot_record_does_not_modify_it() {
    let run = RunDir::left_with(&files(&[("a", 4)]));
    let before = run.content();
    run.proves(&[("a", 3)]).unwrap_err();
    drop(BootRecord::open_in_boot(run.0.path(), &OWNER, BootId([9; 16])).unwrap());
    assert_eq!(run.content(), before);
    run.proves(&[("a", 3)]).unwrap_err();
}

#[test]
fn disowned_boot_record_proves_nothing_but_detects_rollback() {
    let run = RunDir::left_with(&files(&[("a", 4), ("b", 9)]));
    run.open().disown().unwrap();
    let disk = [("a", 4), ("b", 9)];
    let expected = Unproven::OtherTag { witness: Tag::NONE, disk: TAG };
    assert_eq!(run.proves(&disk), Err(expected), "even the original disk must be unproven");
    assert_eq!(run.open().contradicts(&files(&disk)), None);
    let older = Unproven::Lower { name: "a".to_owned(), witness: 4, disk: 3 };
    assert_eq!(run.open().contradicts(&files(&[("a", 3), ("b", 9)])), Some(older));

    let empty = RunDir::new();
    empty.open().disown().unwrap();
    assert_eq!(empty.proves(&[]), Err(Unproven::NoWitness));
}

#[test]
fn boot_record_for_other_files_replaces_the_previous_one_in_one_step() {
    let run = RunDir::left_with(&files(&[("a", 4), ("b", 9)]));
    let (old, opened_before) = (run.content(), File::open(run.path()).unwrap());
    fs::write(run.path().with_extension("next"), [1; 5 * ENTRY_BYTES]).unwrap();
    fs::set_permissions(run.path().with_extension("next"), Permissions::from_mode(0o600)).unwrap();

    let running = run.open().begin(&TAG, &files(&[("c", 1)])).unwrap();
    assert_eq!(place::read(&opened_before).unwrap(), old);
    assert!(opened_before.try_lock().is_err());
    assert!(matches!(run.try_open(), Err(BootRecordError::InUse { .. })));

    drop(running);
    assert_eq!(run.proves(&[("c", 1)]), Ok(()));
    assert_eq!(run.content().len(), 2 * ENTRY_BYTES);
}

#[test]
fn boot_record_for_the_same_files_needs_no_new_file() {
    let run = RunDir::left_with(&files(&[("a", 4), ("b", 9)]));
    fs::create_dir(run.path().with_extension("next")).unwrap();

    run.open().begin(&TAG, &files(&[("a", 5), ("b", 9)])).unwrap();
    assert_eq!(run.proves(&[("a", 5), ("b", 9)]), Ok(()));
    assert!(run.open().contradicts(&files(&[("a", 4), ("b", 9)])).is_some());
}

#[test]
fn failed_boot_record_setup_proves_nothing_but_detects_rollback() {
    let disk = files(&[("a", 4)]);
    let run = RunDir::left_with(&disk);
    for wrong in [String::new(), "x".repeat(65)] {
        let failed = run.open().begin(&TAG, &files(&[(&wrong, 1)]));
        assert!(matches!(failed, Err(BootRecordError::Name { name }) if name == wrong));
    }

    let many: Files = (0..65_536).map(|number| (number.to_string(), 1)).collect();
    for (kind, tag) in [("kept", TAG), ("new", Tag([0x5a; 16]))] {
        run.open().begin(&TAG, &disk).unwrap();
        let failed = run.open().begin(&tag, &many);
        assert!(matches!(failed, Err(BootRecordError::TooMany { found: 65_536, .. })));

        let cleared = Unproven::OtherTag { witness: Tag::NONE, disk: TAG };
        assert_eq!(run.proves(&[("a", 4)]), Err(cleared), "a failed setup with a {kind} tag");
        assert!(run.open().contradicts(&files(&[("a", 3)])).is_some());
    }

    let longest = "x".repeat(64);
    run.open().begin(&TAG, &files(&[(&longest, u64::MAX)])).unwrap();
    assert_eq!(run.proves(&[(&longest, u64::MAX)]), Ok(()));
}

#[test]
fn corrupt_boot_record_is_treated_as_missing() {
    let run = RunDir::left_with(&files(&[("a", 4), ("b", 9)]));
    let intact = run.content();
    assert!(format::from_bytes(&intact, &OWNER).is_some());

    for byte in 0..intact.len() {
        let mut content = intact.clone();
        content[byte] ^= 0x20;
        assert_eq!(format::from_bytes(&content, &OWNER), None, "byte {byte}");
        assert_eq!(format::from_bytes(&intact[..byte], &OWNER), None, "{byte} bytes");
    }

    let doubled = [&intact[..256], &intact[128..256]].concat();
    assert_eq!(format::from_bytes(&doubled, &OWNER), None);
    assert_eq!(format::from_bytes(&[&intact[..], &[0]].concat(), &OWNER), None);
    let mut other_owner = OWNER;
    other_owner[31] ^= 1;
    assert_eq!(format::from_bytes(&intact, &other_owner), None);

    fs::write(run.path(), "nonsense").unwrap();
    assert_eq!(run.proves(&[("a", 4), ("b", 9)]), Err(Unproven::NoWitness));
    run.open().begin(&TAG, &files(&[("a", 4)])).unwrap();
    assert_eq!(run.proves(&[("a", 4)]), Ok(()));
}

#[test]
fn boot_record_slot_never_decreases_or_changes_other_slots() {
    let run = RunDir::new();
    let (_lock, mut slots) = run.open().begin(&TAG, &files(&[("a", 4), ("b", 9)])).unwrap();
    let a = slots.get_mut("a").unwrap();
    assert_eq!(a.name(), "a");

    let before = run.content();
    assert!(a.note(3).unwrap_err().to_string().contains("a was at write 4, not at 3"));
    a.note(4).unwrap();
    assert_eq!(run.content(), before);

    a.note(u64::MAX).unwrap();
    let after = run.content();
    assert_eq!((&after[..128], &after[256..]), (&before[..128], &before[256..]));
    let content = format::from_bytes(&after, &OWNER).unwrap();
    assert_eq!(content.files, files(&[("a", u64::MAX), ("b", 9)]));
}

#[test]
fn concurrent_boot_record_writes_allocate_no_extra_space() {
    let run = RunDir::new();
    let names: Vec<String> = (0..200).map(|number| format!("file-{number}")).collect();
    let disk: Files = names.iter().map(|name| (name.clone(), 1)).collect();
    let (_lock, slots) = run.open().begin(&TAG, &disk).unwrap();

    let length_and_blocks = |run: &RunDir| {
        let metadata = fs::metadata(run.path()).unwrap();
        (metadata.len(), metadata.blocks())
    };

    let initial_size = length_and_blocks(&run);
    assert!(
        initial_size.0 == 201 * 128 && initial_size.1 * 512 >= initial_size.0,
        "{initial_size:?}"
    );

    std::thread::scope(|scope| {
        for mut slot in slots.into_values() {
            scope.spawn(move || (2..50).for_each(|seq| slot.note(seq).unwrap()));
        }
    });

    assert_eq!(length_and_blocks(&run), initial_size);
    let content = format::from_bytes(&run.content(), &OWNER).unwrap();
    assert!(content.files.values().all(|seq| *seq == 49) && content.files.len() == 200);
}

#[test]
fn boot_record_contradicts_only_a_stale_or_missing_file() {
    let run = RunDir::left_with(&files(&[("a", 4), ("b", 9)]));
    let contradicts = |disk: &[(&str, u64)]| run.open().contradicts(&files(disk)).is_some();
    assert!(!contradicts(&[("a", 4), ("b", 9)]));
    assert!(!contradicts(&[("a", 5), ("b", 9), ("c", 1)]));
    assert!(contradicts(&[("a", 3), ("b", 9)]));
    assert!(contradicts(&[("b", 9)]));
}

#[test]
fn write_counts_are_read_from_all_boot_records_of_this_boot() {
    let dirs = [(); 2].map(|()| tempfile::tempdir_in("/dev/shm").unwrap());
    let present = BootId::present().unwrap();

    for (run_dir, owner, boot, written) in [
        (0, 1, present, [("a", 4), ("b", 1)]),
        (0, 2, present, [("a", 6), ("c", 1)]),
        (1, 1, present, [("a", 5), ("d", 3)]),
        (1, 2, BOOT, [("a", 9), ("b", 9)]),
    ] {
        let previous = BootRecord::open_in_boot(dirs[run_dir].path(), &[owner; 32], boot).unwrap();
        previous.begin(&TAG, &files(&written)).unwrap();
    }

    let written = dirs.iter().flat_map(|run_dir| BootRecord::writes_in(run_dir.path()));
    let mut written: Vec<_> = written.collect();
    written.sort();
    let of_this_boot = [[("a", 4), ("b", 1)], [("a", 5), ("d", 3)], [("a", 6), ("c", 1)]];
    assert_eq!(written, of_this_boot.map(|written| files(&written)));
}

#[test]
fn boot_record_remembers_a_missing_file_until_it_returns() {
    let run = RunDir::left_with(&files(&[("a", 4), ("b", 9)]));
    assert_eq!(run.open().merge_counts(files(&[("a", 5)])), files(&[("a", 5), ("b", 9)]));
    assert_eq!(
        run.open().merge_counts(files(&[("a", 5), ("b", 2)])),
        files(&[("a", 5), ("b", 10)])
    );
}

#[test]
fn key_lock_is_shared_only_within_one_cluster() {
    let run = RunDir::new();
    let open = |owner: u8| BootRecord::open_in_boot(run.0.path(), &[owner; 32], BOOT).unwrap();
    let [one, two, other, standalone] = [1, 2, 3, 4].map(open);
    let our_cluster = Sharing::MembersOf([7; 32]);
    let their_cluster = Sharing::MembersOf([8; 32]);
    let is_refused = |boot_record: &BootRecord, sharing| {
        matches!(boot_record.lock_file("a", sharing), Err(BootRecordError::InUse { .. }))
    };

    one.lock_file("a", our_cluster).unwrap();
    two.lock_file("a", our_cluster).unwrap();
    assert!(is_refused(&other, their_cluster) && is_refused(&standalone, Sharing::Nobody));

    drop((one, two));
    other.lock_file("a", their_cluster).unwrap();
    drop(other);
    standalone.lock_file("a", Sharing::Nobody).unwrap();
    assert!(is_refused(&open(1), our_cluster));
}

#[test]
fn deleted_boot_record_is_recreated_with_its_lock() {
    let run = RunDir::new();
    let boot_record = run.open();
    boot_record.lock_file("a", Sharing::Nobody).unwrap();
    let (_lock, mut slots) = boot_record.begin(&TAG, &files(&[("a", 4), ("b", 9)])).unwrap();

    let lock = run.path().with_file_name("a.lock");
    for gone in [run.path(), lock.clone()] {
        fs::remove_file(gone).unwrap();
    }

    slots.get_mut("a").unwrap().note(5).unwrap();
    assert!(matches!(run.try_open(), Err(BootRecordError::InUse { .. })));
    assert!(File::open(lock).unwrap().try_lock().is_err());
    let content = format::from_bytes(&run.content(), &OWNER).unwrap();
    assert_eq!(content.files, files(&[("a", 5), ("b", 9)]));

    // Another process has created the file first, so further writes fail.
    fs::remove_file(run.path()).unwrap();
    let _other = run.open();
    assert!(slots.get_mut("a").unwrap().note(6).is_err());
}

#[test]
fn boot_record_holds_hundreds_of_files() {
    let disk: Files = (1..=600).map(|number| (number.to_string(), number)).collect();
    let run = RunDir::left_with(&disk);
    assert_eq!(run.open().proves(&TAG, &disk), Ok(()));
}

#[test]
fn boot_record_directory_must_be_on_a_memory_filesystem() {
    let refused = BootRecord::open_in_boot(Path::new("/proc/self"), &OWNER, BOOT).unwrap_err();
    let BootRecordError::NotInMemory { path, found } = &refused else { panic!("{refused}") };
    assert_eq!((path.as_path(), *found), (Path::new("/proc/self"), 0x9fa0));
}

#[test]
fn boot_record_and_its_directory_have_owner_only_permissions() {
    let run = RunDir::new();
    let mode = |path: &Path| fs::metadata(path).unwrap().permissions().mode() & 0o7777;
    let dir = run.0.path().join("cosigner");
    BootRecord::open(&dir, &OWNER).unwrap();
    assert_eq!(mode(&dir), 0o700);

    let file = dir.join("cosigner-abababababababab.witness");
    assert_eq!(mode(&file), 0o600);

    for (target, allowed_mode, wrong) in
        [(&dir, 0o755, [0o775, 0o757, 0o1777]), (&file, 0o600, [0o640, 0o604, 0o620])]
    {
        for wrong in wrong {
            fs::set_permissions(target, Permissions::from_mode(wrong)).unwrap();
            let refused = BootRecord::open(&dir, &OWNER).unwrap_err();
            let BootRecordError::Mode { path, mode, .. } = &refused else { panic!("{refused}") };
            assert_eq!((path, *mode), (target, wrong));
            let chmod = format!("chmod {allowed_mode:o} {}", target.display());
            assert!(refused.to_string().contains(&chmod), "{refused}");
        }
        fs::set_permissions(target, Permissions::from_mode(allowed_mode)).unwrap();
        BootRecord::open(&dir, &OWNER).unwrap();
    }
}

#[test]
fn boot_record_path_must_not_be_a_link_or_directory() {
    let run = RunDir::left_with(&files(&[("a", 4)]));
    let other = run.0.path().join("other");
    fs::hard_link(run.path(), &other).unwrap();
    assert!(matches!(run.try_open(), Err(BootRecordError::NotPlain { .. })));

    fs::remove_file(run.path()).unwrap();
    symlink(&other, run.path()).unwrap();
    assert!(matches!(run.try_open(), Err(BootRecordError::Io { action: "open", .. })));

    fs::remove_file(run.path()).unwrap();
    fs::create_dir(run.path()).unwrap();
    assert!(matches!(run.try_open(), Err(BootRecordError::Io { action: "open", .. })));
    fs::remove_dir(run.path()).unwrap();
    run.open();
}
