//! How often a node alone has started, on its disk and in memory (I8). Boot records know only the files that were written in this
//! boot; this count shows an older disk whichever chains it has.

use std::fs;
use std::io;
use std::os::unix::ffi::OsStrExt as _;
use std::path::PathBuf;

use sha2::{Digest as _, Sha256};

use super::notes::write_note;
use super::places::BootRecordPlaces;
use crate::fs::replace_private;
use crate::home::Home;

/// In `state/`: a random name of the home, which its images share, and the count.
const NOTE: &str = "last_start";

/// The last start of a home. The count goes on from the time, so that an image never has a higher one than a later start.
#[derive(Debug, PartialEq, Eq)]
pub struct StartCount {
    home: String,
    count: u64,
}

impl StartCount {
    /// That of a home which has no images yet.
    pub fn first() -> io::Result<Self> {
        let mut name = [0; 16];
        getrandom::fill(&mut name).map_err(io::Error::other)?;
        Ok(Self { home: hex::encode(name), count: 0 })
    }

    fn on_disk(home: &Home) -> Option<Self> {
        let text = fs::read_to_string(home.state().join(NOTE)).ok()?;
        let (name, count) = text.trim_end().split_once(' ')?;
        Some(Self { home: name.to_owned(), count: count.parse().ok()? })
    }

    /// A start in this boot that the disk does not know of.
    pub(super) fn forgotten(home: &Home, places: &BootRecordPlaces) -> Option<Self> {
        let name = Self::on_disk(home)?.file_name(home);
        let read = |dir: PathBuf| fs::read_to_string(dir.join(&name)).ok()?.parse().ok();
        let count: u64 = places.all_of_this_user().into_iter().filter_map(read).max()?;
        // Once more: a start writes the disk first.
        Self::on_disk(home).filter(|it| it.count < count).map(|it| Self { count, ..it })
    }

    /// Counts a start, at least up to `now`. What the disk had forgotten must be noted before.
    pub(super) fn count(home: &Home, places: &BootRecordPlaces, now: u64) -> io::Result<()> {
        let last = Self::on_disk(home).map_or_else(Self::first, Ok)?;
        let next = Self { count: last.count.saturating_add(1).max(now), ..last };
        next.write(home)?;
        let Some(dir) = &places.present else { return Ok(()) };
        replace_private(&dir.join(next.file_name(home)), next.count.to_string().as_bytes())
    }

    /// To the disk only.
    pub fn write(&self, home: &Home) -> io::Result<()> {
        write_note(home, NOTE, &format!("{} {}\n", self.home, self.count))
    }

    /// A copy of the home at another path counts its own starts.
    fn file_name(&self, home: &Home) -> String {
        let path = home.root().canonicalize().unwrap_or_else(|_| home.root().to_owned());
        let hash = Sha256::new_with_prefix(&self.home).chain_update(path.as_os_str().as_bytes());
        format!("{}.start", hex::encode(hash.finalize()))
    }
}
