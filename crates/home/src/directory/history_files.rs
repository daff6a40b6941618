//! Stores a cosigner's vote history for the next process. The history may lack the newest votes, so
//! it can show that a watermark is stale, but never that one is current.
//!
//! Two files are written in turn, without a sync or a rename. Some file systems sync a replaced
//! file immediately, which would delay the next watermark write.

use std::fs::{self, OpenOptions};
use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::PathBuf;
use std::time::{Duration, SystemTime};

use cosigner_core::fs::remove_if_exists;

use super::Home;

const NAMES: [&str; 2] = ["history-1", "history-2"];
/// With less free space than this, the history is not written, to leave room for the watermarks.
const MIN_FREE_BYTES: u64 = 256 << 20;
/// Some file systems store times in whole seconds.
const FILE_TIME_STEP: Duration = Duration::from_secs(1);

/// Returns the stored histories, newest first. A crash may have left one incomplete.
pub fn read_histories(home: &Home) -> Vec<Vec<u8>> {
    files(home).into_iter().rev().filter_map(|(_, path)| fs::read(path).ok()).collect()
}

/// Replaces the oldest stored history. Also fails if the disk is nearly full.
pub fn write_history(home: &Home, history: &[u8]) -> io::Result<()> {
    if home.free_bytes().is_some_and(|free| free < MIN_FREE_BYTES) {
        return Err(io::ErrorKind::StorageFull.into());
    }

    let [(_, oldest), (previous_time, _)] = files(home);
    remove_if_exists(&oldest)?;
    let mut file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(&oldest)?;
    file.write_all(history).inspect_err(|_| drop(remove_if_exists(&oldest)))?;

    // The times order the files, but file times are coarse, and the clock may have been set back.
    let time = file.metadata()?.modified()?;
    let previous_time = previous_time.filter(|previous| *previous >= time);
    match previous_time.and_then(|previous| previous.checked_add(FILE_TIME_STEP)) {
        Some(later) => file.set_modified(later),
        None => Ok(()),
    }
}

/// Lists the history files from oldest to newest. A missing file comes first.
fn files(home: &Home) -> [(Option<SystemTime>, PathBuf); 2] {
    let file = |name| {
        let path = home.state().join(name);
        (fs::metadata(&path).and_then(|metadata| metadata.modified()).ok(), path)
    };
    let mut files = NAMES.map(file);
    files.sort();
    files
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn newer_history_file_is_read_first() {
        let dir = tempfile::tempdir_in("/dev/shm").unwrap();
        let home = Home::new(dir.path());
        fs::create_dir(home.state()).unwrap();
        assert_eq!(read_histories(&home), Vec::<Vec<u8>>::new());
        for number in 1..=3_u8 {
            write_history(&home, &[number]).unwrap();
            let read = read_histories(&home);
            assert!(read[0] == [number] && read.len() == usize::from(number.min(2)), "{read:?}");
        }
    }

    #[test]
    fn newer_history_file_is_read_first_after_the_clock_was_set_back() {
        let dir = tempfile::tempdir_in("/dev/shm").unwrap();
        let home = Home::new(dir.path());
        fs::create_dir(home.state()).unwrap();
        write_history(&home, &[1]).unwrap();
        let first = fs::File::open(home.state().join(NAMES[0])).unwrap();
        first.set_modified(SystemTime::now() + Duration::from_secs(3600)).unwrap();

        write_history(&home, &[2]).unwrap();
        write_history(&home, &[3]).unwrap();
        assert_eq!(read_histories(&home), [[3], [2]]);
    }
}
