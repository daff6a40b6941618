//! Tests the power-cut model of a disk with short sequences of system calls.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use support::rng::Rng;
use support::trace::{FileOperation, Trace, TraceEvent};

use crate::chaos::drive::{Cut, Drive};

fn root() -> PathBuf {
    PathBuf::from("/disk")
}

fn write(name: &str, at: u64, data: Vec<u8>, durable: bool) -> FileOperation {
    FileOperation::Write { fd: 3, path: root().join(name), at: Some(at), data, durable }
}

/// Returns a disk that started with one file of 1024 zeros and then saw these calls. The last call
/// is still in progress unless `last_returns` is set.
fn drive_after(operations: Vec<FileOperation>, last_returns: bool) -> Drive {
    let before = tempfile::tempdir().unwrap();
    fs::write(before.path().join("file"), [0; 1024]).unwrap();
    let mut drive = Drive::load(before.path(), &root(), false);

    let trace = Trace { operations, events: Vec::new() };
    for call in 0..trace.operations.len() {
        drive.replay(&trace, TraceEvent::Begin(call));
        if last_returns || call + 1 < trace.operations.len() {
            drive.replay(&trace, TraceEvent::End(call, 0));
        }
    }
    drive
}

/// Returns the content of a file after a power cut, or `None` if the file does not exist then.
fn content_after_cut(drive: &Drive, cut: Cut, rng: &mut Rng, name: &str) -> Option<Vec<u8>> {
    let to = tempfile::tempdir().unwrap();
    drive.cut(cut, rng, to.path());
    fs::read(to.path().join(name)).ok()
}

#[test]
fn durable_write_survives_a_power_cut_once_it_has_returned() {
    let mut rng = Rng::from_environment();
    let durable_write = || vec![write("file", 0, vec![1; 1024], true)];
    assert_eq!(
        content_after_cut(&drive_after(durable_write(), true), Cut::Nothing, &mut rng, "file")
            .unwrap(),
        [1; 1024]
    );
    assert_eq!(
        content_after_cut(&drive_after(durable_write(), false), Cut::Nothing, &mut rng, "file")
            .unwrap(),
        [0; 1024]
    );
    assert_eq!(
        content_after_cut(&drive_after(durable_write(), false), Cut::All, &mut rng, "file")
            .unwrap(),
        [1; 1024]
    );
}

#[test]
fn completed_sync_preserves_earlier_writes() {
    let mut rng = Rng::from_environment();
    let file = root().join("file");
    let operations =
        || vec![write("file", 0, vec![1; 512], false), FileOperation::Sync { path: file.clone() }];
    let kept = content_after_cut(&drive_after(operations(), true), Cut::Nothing, &mut rng, "file")
        .unwrap();
    assert_eq!((&kept[..512], &kept[512..]), ([1; 512].as_slice(), [0; 512].as_slice()));
    let lost = content_after_cut(&drive_after(operations(), false), Cut::Nothing, &mut rng, "file")
        .unwrap();
    assert_eq!(lost, [0; 1024], "an unfinished sync must not make the write durable");
}

#[test]
fn torn_write_leaves_any_combination_of_whole_sectors() {
    let mut rng = Rng::from_environment();
    let drive = drive_after(vec![write("file", 0, vec![1; 1024], false)], true);
    let mut outcomes = BTreeSet::new();
    for _ in 0..200 {
        let content = content_after_cut(&drive, Cut::Torn, &mut rng, "file").unwrap();
        let sectors: Vec<u8> = content.chunks(512).map(|sector| sector[0]).collect();
        assert!(content.chunks(512).all(|sector| sector.iter().all(|byte| *byte == sector[0])));
        outcomes.insert(sectors);
    }
    assert_eq!(outcomes, BTreeSet::from([vec![0, 0], vec![0, 1], vec![1, 0], vec![1, 1]]));
}

/// A created or renamed file survives a power cut for certain only after its directory is synced.
#[test]
fn directory_entry_is_durable_only_after_a_directory_sync() {
    let mut rng = Rng::from_environment();
    let new = root().join("new");
    let create = || FileOperation::Open {
        path: new.clone(),
        creates: true,
        truncates: false,
        appends: false,
    };

    let drive = drive_after(vec![create()], true);
    assert_eq!(content_after_cut(&drive, Cut::Nothing, &mut rng, "new"), None);
    assert_eq!(content_after_cut(&drive, Cut::All, &mut rng, "new"), Some(Vec::new()));

    let drive = drive_after(vec![create(), FileOperation::Sync { path: root() }], true);
    assert_eq!(content_after_cut(&drive, Cut::Nothing, &mut rng, "new"), Some(Vec::new()));

    let to = Path::new("/disk/file").to_owned();
    let operations = vec![
        create(),
        FileOperation::Sync { path: root() },
        FileOperation::Rename { from: new.clone(), to },
    ];
    let drive = drive_after(operations, true);
    assert_eq!(content_after_cut(&drive, Cut::Nothing, &mut rng, "file"), Some(vec![0; 1024]));
    assert_eq!(content_after_cut(&drive, Cut::All, &mut rng, "file"), Some(Vec::new()));
    assert_eq!(content_after_cut(&drive, Cut::All, &mut rng, "new"), None);
}
