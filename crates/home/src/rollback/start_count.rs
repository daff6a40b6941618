//! Counts a standalone signer's starts, to detect a rolled-back disk. Such a disk may have lost
//! signatures, so it must not sign (I8).
//!
//! Each start writes the count to the disk, and then to a directory in memory that a restore does
//! not affect. If the memory has a higher count than the disk, the disk was restored from an
//! earlier snapshot. Boot records, which are in the same directory, cover only the watermark files
//! that were written in this boot. The start count reveals a rollback regardless of which chains
//! the disk has.
//!
//! A reboot erases the count in memory, so a restore across a reboot is not detected.

use std::fs;
use std::io;
use std::os::unix::ffi::OsStrExt as _;
use std::path::PathBuf;

use sha2::{Digest as _, Sha256};

use super::notes::{replace_for_owner, write_note};
use super::places::BootRecordPlaces;
use crate::directory::Home;

/// The file in `state/` that holds the count and a random ID of the home. All snapshots of the home
/// share that ID.
const START_COUNT_FILE: &str = "last_start";

/// The latest start of a home. Each start raises the count to at least the current time, so that a
/// snapshot never has a higher count than a later start.
#[derive(Debug, PartialEq, Eq)]
pub struct StartCount {
    home_id: String,
    count: u64,
}

impl StartCount {
    /// The count of a new home, which has no snapshots yet.
    pub fn first() -> io::Result<Self> {
        let mut home_id = [0; 16];
        getrandom::fill(&mut home_id).map_err(io::Error::other)?;
        Ok(Self { home_id: hex::encode(home_id), count: 0 })
    }

    fn on_disk(home: &Home) -> Option<Self> {
        let text = fs::read_to_string(home.state().join(START_COUNT_FILE)).ok()?;
        let (home_id, count) = text.trim_end().split_once(' ')?;
        Some(Self { home_id: home_id.to_owned(), count: count.parse().ok()? })
    }

    /// Returns the count in memory if it is higher than the count on the disk. The disk was then
    /// rolled back to before a start in this boot.
    pub(super) fn missing_from_disk(home: &Home, places: &BootRecordPlaces) -> Option<Self> {
        let name = Self::on_disk(home)?.file_name(home);
        let read = |dir: PathBuf| fs::read_to_string(dir.join(&name)).ok()?.parse().ok();
        let count: u64 =
            places.all_for_current_user(home.machine()).into_iter().filter_map(read).max()?;

        // Read the disk again, because a concurrent start writes the disk before the memory.
        Self::on_disk(home)
            .filter(|stored| stored.count < count)
            .map(|stored| Self { count, ..stored })
    }

    /// Counts a start, and raises the count to at least `now`. This erases the evidence of a
    /// rollback, so the caller must first record any stale watermarks on the disk (see `notes`).
    pub(super) fn record_start(home: &Home, places: &BootRecordPlaces, now: u64) -> io::Result<()> {
        let last = Self::on_disk(home).map_or_else(Self::first, Ok)?;
        let next = Self { count: last.count.saturating_add(1).max(now), ..last };
        next.write(home)?;

        // If this start has no directory in memory, only the disk gets the count.
        let Some(dir) = &places.current else { return Ok(()) };
        replace_for_owner(&dir.join(next.file_name(home)), &next.count.to_string())
    }

    /// Writes the count to the disk, but not to memory.
    pub fn write(&self, home: &Home) -> io::Result<()> {
        write_note(home, START_COUNT_FILE, &format!("{} {}\n", self.home_id, self.count))
    }

    /// The name of the file in memory. It depends on the home's path, so that a copy at another
    /// path counts its own starts.
    fn file_name(&self, home: &Home) -> String {
        let path = home.root().canonicalize().unwrap_or_else(|_| home.root().to_owned());
        let hash = Sha256::new_with_prefix(&self.home_id).chain_update(path.as_os_str().as_bytes());
        format!("{}.start", hex::encode(hash.finalize()))
    }
}
