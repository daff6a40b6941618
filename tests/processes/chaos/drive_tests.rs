//! The model of a disk in a power cut, tried on a few calls.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use crate::chaos::drive::{Cut, Drive};
use crate::support::rng::Rng;
use crate::support::trace::{Act, Moment, Trace};

fn root() -> PathBuf {
    PathBuf::from("/disk")
}

fn write(name: &str, at: u64, data: Vec<u8>, durable: bool) -> Act {
    Act::Write { fd: 3, path: root().join(name), at: Some(at), data, durable }
}

/// A disk with one file of 1024 zeros, after these calls, the last of which may not have returned.
fn after(acts: Vec<Act>, last_returns: bool) -> Drive {
    let before = tempfile::tempdir().unwrap();
    fs::write(before.path().join("file"), [0; 1024]).unwrap();
    let mut drive = Drive::load(before.path(), &root(), false);
    let trace = Trace { acts, moments: Vec::new() };
    for call in 0..trace.acts.len() {
        drive.goes_on(&trace, Moment::Begin(call));
        if last_returns || call + 1 < trace.acts.len() {
            drive.goes_on(&trace, Moment::End(call, 0));
        }
    }
    drive
}

/// What a power cut leaves of a file; `None` if there is none.
fn left(drive: &Drive, cut: Cut, rng: &mut Rng, name: &str) -> Option<Vec<u8>> {
    let to = tempfile::tempdir().unwrap();
    drive.cut(cut, rng, to.path());
    fs::read(to.path().join(name)).ok()
}

#[test]
fn a_durable_write_is_there_once_it_has_returned_and_may_be_lost_before() {
    let mut rng = Rng::from_environment();
    let act = || vec![write("file", 0, vec![1; 1024], true)];
    assert_eq!(left(&after(act(), true), Cut::Nothing, &mut rng, "file").unwrap(), [1; 1024]);
    assert_eq!(left(&after(act(), false), Cut::Nothing, &mut rng, "file").unwrap(), [0; 1024]);
    assert_eq!(left(&after(act(), false), Cut::All, &mut rng, "file").unwrap(), [1; 1024]);
}

#[test]
fn a_sync_keeps_what_had_been_written_before_it() {
    let mut rng = Rng::from_environment();
    let file = root().join("file");
    let acts = || vec![write("file", 0, vec![1; 512], false), Act::Sync { path: file.clone() }];
    let kept = left(&after(acts(), true), Cut::Nothing, &mut rng, "file").unwrap();
    assert_eq!((&kept[..512], &kept[512..]), ([1; 512].as_slice(), [0; 512].as_slice()));
    let lost = left(&after(acts(), false), Cut::Nothing, &mut rng, "file").unwrap();
    assert_eq!(lost, [0; 1024], "the sync had not returned");
}

#[test]
fn a_torn_write_leaves_every_mixture_of_whole_sectors_and_no_other() {
    let mut rng = Rng::from_environment();
    let drive = after(vec![write("file", 0, vec![1; 1024], false)], true);
    let mut seen = BTreeSet::new();
    for _ in 0..200 {
        let content = left(&drive, Cut::Torn, &mut rng, "file").unwrap();
        let sectors: Vec<u8> = content.chunks(512).map(|sector| sector[0]).collect();
        assert!(content.chunks(512).all(|sector| sector.iter().all(|byte| *byte == sector[0])));
        seen.insert(sectors);
    }
    assert_eq!(seen, BTreeSet::from([vec![0, 0], vec![0, 1], vec![1, 0], vec![1, 1]]));
}

#[test]
fn a_name_is_certain_only_when_its_directory_was_synced() {
    let mut rng = Rng::from_environment();
    let new = root().join("new");
    let made = || Act::Open { path: new.clone(), creates: true, truncates: false, appends: false };
    let drive = after(vec![made()], true);
    assert_eq!(left(&drive, Cut::Nothing, &mut rng, "new"), None);
    assert_eq!(left(&drive, Cut::All, &mut rng, "new"), Some(Vec::new()));
    let drive = after(vec![made(), Act::Sync { path: root() }], true);
    assert_eq!(left(&drive, Cut::Nothing, &mut rng, "new"), Some(Vec::new()));
    let to = Path::new("/disk/file").to_owned();
    let acts = vec![made(), Act::Sync { path: root() }, Act::Rename { from: new.clone(), to }];
    let drive = after(acts, true);
    assert_eq!(left(&drive, Cut::Nothing, &mut rng, "file"), Some(vec![0; 1024]));
    assert_eq!(left(&drive, Cut::All, &mut rng, "file"), Some(Vec::new()));
    assert_eq!(left(&drive, Cut::All, &mut rng, "new"), None);
}
