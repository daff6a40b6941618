use std::io::Read as _;

use super::super::{Batch, MAX_VALUE_BYTES};
use super::*;

const OLD: &[u8] = b"the old value";
const NEW: &[u8] = b"the new value";

fn create(path: &Path, value: &[u8]) -> Result<(), StoreError> {
    Store::create(path)?.commit_blocking(Batch::new().put("test", b"key", value))
}

/// A store with the value `OLD`, which has been opened often enough to have a longer log and a later
/// snapshot than its replacement.
fn old_store() -> (tempfile::TempDir, PathBuf) {
    let parent = tempfile::tempdir().unwrap();
    let path = parent.path().join("keys");
    create(&path, OLD).unwrap();
    for round in 0..3 {
        let batch = Batch::new().put("other", &[round], &[round; 500]);
        Store::open(&path).unwrap().commit_blocking(batch).unwrap();
    }
    (parent, path)
}

fn value(path: &Path) -> Vec<u8> {
    Store::open(path).unwrap().get("test", b"key").unwrap().unwrap()
}

fn write(new: &Path) -> Result<(), StoreError> {
    create(new, NEW)
}

fn verify(new: &Path) -> Result<(), StoreError> {
    assert!(!names(new).iter().any(|name| name.starts_with("snap.")), "as after the exchange");
    assert_eq!(value(new), NEW);
    Ok(())
}

fn names(directory: &Path) -> Vec<String> {
    let entries = fs::read_dir(directory).unwrap();
    entries.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect()
}

#[track_caller]
fn assert_zeroed(mut file: fs::File) {
    let mut content = Vec::new();
    file.read_to_end(&mut content).unwrap();
    assert!(!content.is_empty() && content.iter().all(|byte| *byte == 0));
}

#[test]
fn replacement_keeps_the_directory_and_overwrites_the_old_log() {
    let (parent, path) = old_store();
    let inode = || std::os::unix::fs::MetadataExt::ino(&fs::metadata(&path).unwrap());
    let (before, old_log) = (inode(), fs::File::open(database_file(&path)).unwrap());

    Store::open(&path).unwrap().replace(&path, write, verify).unwrap();

    assert!(names(&path).iter().any(|name| name.starts_with("snap.")));
    assert_eq!(value(&path), NEW);
    assert_eq!(inode(), before, "a mount point cannot be replaced");
    assert_zeroed(old_log);
    assert_eq!(names(parent.path()), ["keys"]);
    assert!(!path.join(SPARE).exists());
}

#[test]
fn file_system_without_exchange_also_overwrites_the_old_log() {
    let (_parent, path) = old_store();
    let old_log = fs::File::open(database_file(&path)).unwrap();
    Store::open(&path).unwrap().prepare(&path, write, verify).unwrap();

    rename_and_overwrite(&database_file(&new_store(&path)), &database_file(&path)).unwrap();
    remove_spare(&path).unwrap();

    assert_eq!(value(&path), NEW);
    assert_zeroed(old_log);
}

#[test]
fn replacement_survives_a_crash_at_every_step() {
    fn prepare(path: &Path) {
        Store::open(path).unwrap().prepare(path, write, verify).unwrap();
    }
    fn swap(path: &Path) {
        prepare(path);
        exchange(path).unwrap();
    }

    type Steps = fn(&Path);
    let crashes: [(&str, &[u8], Steps); 6] = [
        ("the spare directory is made", OLD, |path| fs::create_dir(path.join(SPARE)).unwrap()),
        ("the new store is written", OLD, |path| {
            fs::create_dir(path.join(SPARE)).unwrap();
            write(&new_store(path)).unwrap();
        }),
        ("the snapshots are removed", OLD, prepare),
        ("the logs are exchanged", NEW, swap),
        ("the old log is overwritten", NEW, |path| {
            swap(path);
            overwrite_all(&path.join(SPARE)).unwrap();
        }),
        ("the old log is removed", NEW, |path| {
            swap(path);
            fs::remove_file(database_file(&new_store(path))).unwrap();
        }),
    ];

    for (step, expected, crash_after) in crashes {
        for is_replaced_next in [false, true] {
            let (_parent, path) = old_store();
            crash_after(&path);
            assert!(path.join(SPARE).exists(), "{step}");
            assert_eq!(value(&path), expected, "{step}");

            if is_replaced_next {
                Store::open(&path).unwrap().replace(&path, write, verify).unwrap();
                assert_eq!(value(&path), NEW, "{step}");
            } else {
                remove_spare(&path).unwrap();
                assert_eq!(value(&path), expected, "{step}");
            }
            assert!(!path.join(SPARE).exists(), "{step}");
        }
    }
}

#[test]
fn log_whose_segments_were_reused_can_be_replaced() {
    let (_parent, path) = old_store();
    for round in 0..8 {
        let store = Store::open(&path).unwrap();
        for key in 0..80 {
            let batch = Batch::new().put("other", &[key], &[round; MAX_VALUE_BYTES]);
            store.commit_blocking(batch).unwrap();
        }
    }

    Store::open(&path).unwrap().replace(&path, write, verify).unwrap();

    assert_eq!(value(&path), NEW);
}

#[test]
fn failed_verification_keeps_the_old_store() {
    let (_parent, path) = old_store();
    let fail = |_: &Path| Err(StoreError::Invalid("differs".to_owned()));

    let refused = Store::open(&path).unwrap().replace(&path, write, fail).unwrap_err();

    assert_eq!(refused.to_string(), "differs");
    assert_eq!(value(&path), OLD);
    assert!(!path.join(SPARE).exists());
}

/// The snapshot must stay then, because a crash before the exchange would lose entries.
#[test]
fn log_that_is_incomplete_without_its_snapshot_is_not_replaced() {
    let (_parent, path) = old_store();
    let earlier_log = fs::read(database_file(&path)).unwrap();
    let store = Store::open(&path).unwrap();
    store.commit_blocking(Batch::new().put("test", b"later", b"entry")).unwrap();
    // The open store keeps its own file.
    cosigner_core::fs::replace(&database_file(&path), &earlier_log).unwrap();

    let refused = store.replace(&path, write, verify).unwrap_err().to_string();

    assert!(refused.contains("is incomplete without its snapshot"), "{refused}");
    assert!(names(&path).iter().any(|name| name.starts_with("snap.")));
}

/// It could otherwise open the old log, and then write that log's snapshot beside the new one.
#[test]
fn store_cannot_be_opened_during_a_replacement() {
    let (_parent, path) = old_store();
    let lock = directory::lock(&path).unwrap();
    assert!(matches!(Store::open(&path), Err(StoreError::InUse { .. })));
    drop(lock);

    let is_locked = |new: &Path| {
        assert!(fs::File::open(&path).unwrap().try_lock().is_err());
        verify(new)
    };
    Store::open(&path).unwrap().replace(&path, write, is_locked).unwrap();
}

#[test]
fn spare_directories_of_all_releases_are_removed_through_a_symlink() {
    let (_disk, target) = old_store();
    let spares = [target.join("to-be-removed"), target.with_file_name("keys.to-be-removed")];
    spares.iter().for_each(|spare| fs::create_dir(spare).unwrap());
    let home = tempfile::tempdir().unwrap();
    let link = home.path().join("keys");
    std::os::unix::fs::symlink(&target, &link).unwrap();

    remove_spare(&link).unwrap();

    assert!(!spares.iter().any(|spare| spare.exists()));
    assert_eq!(value(&link), OLD);
}

#[test]
fn spare_database_is_kept_if_there_is_no_other() {
    let home = tempfile::tempdir().unwrap();
    let path = home.path().join("keys");
    fs::create_dir_all(path.join(SPARE)).unwrap();

    remove_spare(&path).unwrap();

    assert!(path.join(SPARE).exists());
}
