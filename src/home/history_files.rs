//! Where a node keeps what it remembers of its votes for the next process. It may lack the newest: it can show that a watermark is
//! too old, never that one is current.
//!
//! Two files in turn, written without a sync and never renamed: a file system that makes a replaced file durable at once would
//! have the next watermark wait for it.

use std::fs::{self, OpenOptions};
use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::PathBuf;
use std::time::SystemTime;

use super::directory::Home;
use crate::fs::remove_if_there;

const NAMES: [&str; 2] = ["history-1", "history-2"];
/// With less room, the watermarks need it more.
const LITTLE_SPACE: u64 = 256 << 20;

/// What was stored, the newest first. A crash can have left one that is not whole.
pub fn read_histories(home: &Home) -> Vec<Vec<u8>> {
    files(home).into_iter().rev().filter_map(|(_, path)| fs::read(path).ok()).collect()
}

/// Stores it in the place of the oldest.
/// Fails also where there is little room.
pub fn write_history(home: &Home, history: &[u8]) -> io::Result<()> {
    if home.free_bytes().is_some_and(|free| free < LITTLE_SPACE) {
        return Err(io::ErrorKind::StorageFull.into());
    }
    let Some((_, oldest)) = files(home).into_iter().next() else { return Ok(()) };
    remove_if_there(&oldest)?;
    let mut file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(&oldest)?;
    file.write_all(history).inspect_err(|_| drop(remove_if_there(&oldest)))
}

/// The oldest first, and before it one that is not there.
fn files(home: &Home) -> Vec<(Option<SystemTime>, PathBuf)> {
    let file = |name| {
        let path = home.state().join(name);
        (fs::metadata(&path).and_then(|it| it.modified()).ok(), path)
    };
    let mut files: Vec<_> = NAMES.map(file).into();
    files.sort();
    files
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_newest_of_two_is_read_first() {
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
}
