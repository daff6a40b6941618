//! Tests for the store's ordering, atomicity and refusal of damaged or unsafe state.

use std::os::unix::fs::PermissionsExt as _;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::{fs, io};

use super::*;

fn temp_store_path() -> (tempfile::TempDir, PathBuf) {
    let temp = tempfile::tempdir().unwrap();
    let path = temp.path().join("state");
    (temp, path)
}

#[track_caller]
fn assert_refused<T: std::fmt::Debug>(result: Result<T, StoreError>, expected: &str) {
    let message = result.unwrap_err().to_string();
    assert!(message.contains(expected), "{message}");
}

#[test]
fn committed_data_survives_reopening_the_store() {
    let (_temp, path) = temp_store_path();
    let store = Store::create(&path).unwrap();
    store
        .commit_blocking(
            Batch::new().put("a", b"1", b"one").put("a", b"2", b"two").put("b", b"1", b"other"),
        )
        .unwrap();
    store.commit_blocking(Batch::new().delete("a", b"2")).unwrap();
    drop(store);

    let store = Store::open(&path).unwrap();
    assert_eq!(store.get("a", b"1").unwrap().unwrap(), b"one");
    assert_eq!(store.get("a", b"2").unwrap(), None);
    assert_eq!(store.get("b", b"1").unwrap().unwrap(), b"other");
}

#[test]
fn scans_one_namespace_in_order() {
    let (_temp, path) = temp_store_path();
    let store = Store::create(&path).unwrap();
    let mut batch = Batch::new();
    for number in (0..300_u64).rev() {
        batch = batch.put("log", &number.to_be_bytes(), b"x").put("lof", &[0xff; 9], b"y");
    }
    store.commit_blocking(batch.put("loh", b"", b"z")).unwrap();

    let all = store.scan("log", ..).unwrap();
    let numbers: Vec<u64> =
        all.iter().map(|(key, _)| u64::from_be_bytes(key.as_slice().try_into().unwrap())).collect();
    assert_eq!(numbers, (0..300).collect::<Vec<_>>());

    let from = 5_u64.to_be_bytes();
    let to = 8_u64.to_be_bytes();
    assert_eq!(store.scan("log", from.as_slice()..to.as_slice()).unwrap().len(), 3);
    assert_eq!(store.scan("log", to.as_slice()..from.as_slice()).unwrap().len(), 0);
    assert_eq!(store.last("log").unwrap().unwrap().0, 299_u64.to_be_bytes());
}

#[test]
fn all_entries_omits_the_format_record() {
    let (_temp, path) = temp_store_path();
    let store = Store::create(&path).unwrap();
    assert!(store.all_entries().unwrap().is_empty());
    store.commit_blocking(Batch::new().put("b", b"", b"one").put("a", b"2", b"")).unwrap();
    let entry = |namespace: &str, key: &[u8], value: &[u8]| {
        (namespace.to_owned(), (key.to_vec(), value.to_vec()))
    };
    assert_eq!(store.all_entries().unwrap(), [entry("a", b"2", b""), entry("b", b"", b"one")]);
}

#[test]
fn a_batch_is_applied_in_the_order_it_was_written() {
    let (_temp, path) = temp_store_path();
    let store = Store::create(&path).unwrap();
    store.commit_blocking(Batch::new().put("n", b"a", b"old").put("n", b"z", b"kept")).unwrap();

    let from = b"a".as_slice();
    let to = b"y".as_slice();
    let batch = Batch::new()
        .put("n", b"b", b"put before the range")
        .delete_range("n", from..to)
        .put("n", b"c", b"put after the range");
    store.commit_blocking(batch).unwrap();

    let left: Vec<Vec<u8>> = store.scan("n", ..).unwrap().into_iter().map(|(key, _)| key).collect();
    assert_eq!(left, [b"c".to_vec(), b"z".to_vec()]);
}

#[tokio::test]
async fn commits_are_applied_in_call_order_even_if_not_awaited() {
    let (_temp, path) = temp_store_path();
    let store = Store::create(&path).unwrap();
    let mut last = None;
    for number in 0..20_u64 {
        last = Some(store.commit(Batch::new().put("n", b"k", &number.to_be_bytes())));
    }
    last.unwrap().await.unwrap();
    assert_eq!(store.get("n", b"k").unwrap().unwrap(), 19_u64.to_be_bytes());
}

#[test]
fn oversized_keys_and_values_are_refused_and_the_store_stays_usable() {
    let (_temp, path) = temp_store_path();
    let store = Store::create(&path).unwrap();

    let too_long = vec![0; MAX_VALUE_BYTES + 1];
    let batch = Batch::new().put("n", b"first", b"").put("n", b"k", &too_long);
    assert_refused(store.commit_blocking(batch), "a value of 16385 bytes");
    assert_eq!(store.get("n", b"first").unwrap(), None, "half a batch was written");

    let batch = Batch::new().put("n", &[0; MAX_KEY_BYTES], b"");
    assert_refused(store.commit_blocking(batch), "a key of 514 bytes");

    store.commit_blocking(Batch::new().put("n", b"k", &too_long[1..])).unwrap();
}

/// sled never syncs its blob files, so nothing may ever become one.
#[test]
fn the_largest_values_stay_inside_the_synced_file() {
    let (_temp, path) = temp_store_path();
    let store = Store::create(&path).unwrap();
    let value = vec![7; MAX_VALUE_BYTES];
    let mut random = power_cut::Random(7);
    for round in 0..150 {
        let mut key = [0; MAX_KEY_BYTES - 2];
        key[0] = u8::try_from(random.below(60)).unwrap();
        let batch = Batch::new();
        let batch = if random.below(3) == 0 {
            batch.delete("n", &key)
        } else {
            batch.put("n", &key, &value)
        };
        store.commit_blocking(batch).unwrap();
        let blobs = fs::read_dir(path.join("blobs")).unwrap().count();
        assert_eq!(blobs, 0, "round {round}");
    }
}

#[test]
fn create_requires_an_empty_directory_and_open_an_existing_database() {
    let (_temp, path) = temp_store_path();
    assert_refused(Store::open(&path), "there is no database");
    assert!(!path.exists(), "opening made something");

    drop(Store::create(&path).unwrap());
    assert_refused(Store::create(&path), "is not empty");

    fs::remove_file(path.join("db")).unwrap();
    assert_refused(Store::open(&path), "there is no database");
    fs::write(path.join("db"), b"").unwrap();
    assert!(Store::open(&path).is_err(), "an emptied database was opened");

    for entry in fs::read_dir(&path).unwrap() {
        let entry = entry.unwrap();
        if entry.file_name().to_string_lossy().starts_with("snap") {
            fs::remove_file(entry.path()).unwrap();
        }
    }
    assert_refused(Store::open(&path), "has no format record");
}

#[test]
fn store_refuses_a_directory_with_insecure_permissions() {
    let (_temp, path) = temp_store_path();
    drop(Store::create(&path).unwrap());
    assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o700);
    fs::set_permissions(&path, fs::Permissions::from_mode(0o755)).unwrap();
    let refused = Store::open(&path).unwrap_err();
    assert!(matches!(refused, StoreError::LooseMode { mode: 0o755, .. }));
    assert!(refused.to_string().contains(&format!("chmod 700 {}", path.display())));
}

#[test]
fn refuses_a_store_that_is_open_elsewhere() {
    let (_temp, path) = temp_store_path();
    let store = Store::create(&path).unwrap();
    assert!(matches!(Store::open(&path), Err(StoreError::InUse { .. })));
    drop(store);
    Store::open(&path).unwrap();
}

#[test]
fn corrupted_value_is_reported_instead_of_returned() {
    let (_temp, path) = temp_store_path();
    let store = Store::create(&path).unwrap();
    store.commit_blocking(Batch::new().put("n", b"k", b"value")).unwrap();

    let stored_key = record::key("n", b"k").unwrap();
    let mut sealed = store.database.get(&stored_key).unwrap().unwrap();
    *sealed.last_mut().unwrap() ^= 1;
    store.commit_blocking(Batch::new().put_sealed(stored_key, sealed)).unwrap();

    assert_refused(store.get("n", b"k"), "is damaged");
    assert_refused(store.scan("n", ..), "is damaged");
}

#[test]
fn failed_sync_disables_the_store_permanently() {
    let (_temp, path) = temp_store_path();
    let failing = Arc::new(AtomicBool::new(false));
    let fails = failing.clone();
    let sync: SyncFile = Box::new(move |file| {
        if fails.swap(false, Ordering::SeqCst) {
            return Err(io::Error::other("the drive said no"));
        }
        file.sync_data()
    });

    let store = Store::create_with(&path, sync).unwrap();
    store.commit_blocking(Batch::new().put("n", b"k", b"1")).unwrap();

    failing.store(true, Ordering::SeqCst);
    for value in [b"2", b"3"] {
        let error = store.commit_blocking(Batch::new().put("n", b"k", value)).unwrap_err();
        assert!(error.to_string().contains("the drive said no"), "{error}");
    }
    assert!(!failing.load(Ordering::SeqCst));
    assert!(store.get("n", b"k").is_err(), "a value that may not be durable was shown");
}

/// The start was interrupted by a kill, a power cut or a full disk while sled was writing a
/// snapshot.
#[test]
fn open_removes_an_unfinished_snapshot_and_keeps_the_data() {
    for left in [b"".as_slice(), b"half of a snap", &[0; 115]] {
        let (_temp, path) = temp_store_path();
        let store = Store::create(&path).unwrap();
        store.commit_blocking(Batch::new().put("n", b"k", b"kept")).unwrap();
        drop(store);

        let unfinished = path.join("snap.00000000FFFFFFFF.generating");
        fs::write(&unfinished, left).unwrap();
        let store = Store::open(&path).unwrap();
        assert_eq!(store.get("n", b"k").unwrap().unwrap(), b"kept");
        assert!(!unfinished.exists());
    }
}

#[test]
fn open_keeps_the_unfinished_snapshot_of_a_store_in_use() {
    let (_temp, path) = temp_store_path();
    let _store = Store::create(&path).unwrap();
    let unfinished = path.join("snap.00000000FFFFFFFF.generating");
    fs::write(&unfinished, b"").unwrap();
    assert!(matches!(Store::open(&path), Err(StoreError::InUse { .. })));
    assert!(unfinished.exists());
}

#[test]
fn full_disk_error_suggests_freeing_space() {
    let full = sled::Error::Io(io::Error::from(io::ErrorKind::StorageFull));
    let message = StoreError::engine("open", &full).to_string();
    assert!(
        message.contains("the disk is full") && message.contains("Free up disk space"),
        "{message}"
    );
}
