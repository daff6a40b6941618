//! What can go wrong with a store.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// Why a store could not be made, opened, read or written.
///
/// Clonable, because the first write error is the answer to everything that comes after it.
#[derive(Clone, Debug, thiserror::Error)]
pub enum StoreError {
    /// There is no store, or one is in the way; it is unfinished, of another format, or damaged; or a key, a value or a
    /// namespace has another length than allowed.
    #[error("{0}")]
    Unfit(String),
    #[error("{} has mode {mode:04o}, allowed is at most 0700; run: chmod 700 {}", path.display(), path.display())]
    LooseMode { path: PathBuf, mode: u32 },
    #[error("the store at {} is in use by another process; stop that one first", path.display())]
    InUse { path: PathBuf },
    #[error("could not {doing} {}: {source}", path.display())]
    Io { doing: &'static str, path: PathBuf, source: Arc<io::Error> },
    #[error(
        "the disk is full: the database could not {doing}; make room, and start again: nothing is lost"
    )]
    Full { doing: &'static str },
    #[error("the database could not {doing}: {error}")]
    Refused { doing: &'static str, error: String },
    #[error("the database could not {doing}: {error}")]
    Engine { doing: &'static str, error: String },
    #[error("the thread that writes the store has died; restart the cosigner")]
    WriterDied,
}

impl StoreError {
    pub(super) fn io(doing: &'static str, path: &Path, source: io::Error) -> Self {
        Self::Io { doing, path: path.to_owned(), source: Arc::new(source) }
    }

    pub(super) fn engine(doing: &'static str, error: &sled::Error) -> Self {
        match error {
            sled::Error::Io(source) if source.kind() == io::ErrorKind::StorageFull => {
                Self::Full { doing }
            }
            // Neither is a word about what is stored: no rights, no more files, a disk that does not answer.
            sled::Error::Io(source) if source.raw_os_error().is_some() => {
                Self::Refused { doing, error: source.to_string() }
            }
            _ => Self::Engine { doing, error: error.to_string() },
        }
    }
}
