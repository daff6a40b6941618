//! A durable key-value store on top of sled.
//!
//! sled's own `flush` reaches the kernel but not the drive, so a power cut can lose acknowledged
//! writes. Every commit here is therefore one atomic sled batch, then `flush`, then `fdatasync` on
//! the database file. A single writer thread performs all commits, and no sled type leaves this
//! module.
//!
//! Durability depends on a drive that honours `fdatasync`.

mod batch;
mod buffers;
mod cached_log;
mod database;
mod directory;
#[cfg(test)]
mod power_cut;
mod record;
mod replacement;
mod writer;

use std::fs::File;
use std::io;
use std::ops::RangeBounds;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use cosigner_core::fs::shell_quote;
use sled::Db;

use buffers::FreeBuffersOnDrop;
use cached_log::CachedLog;
use writer::Writer;

pub use batch::Batch;
use database::Sled;
pub use database::{CommitCallback, Database, Entries};
pub use record::{MAX_KEY_BYTES, MAX_VALUE_BYTES, StoredRange};
pub use replacement::remove_spare;

/// The size of sled's page cache.
const CACHE_BYTES: u64 = 16 << 20;
/// sled moves a tree node that is larger than a quarter of a segment into a file that it never
/// syncs. A node holds up to 20 values, and 20 values of [`MAX_VALUE_BYTES`] stay below that limit.
const SEGMENT_BYTES: usize = 2 << 20;
/// How long to wait for the database lock. sled's background threads keep the file open for a
/// moment after the database is dropped.
const LOCK_TIMEOUT: Duration = Duration::from_millis(500);
const LOCK_RETRY_INTERVAL: Duration = Duration::from_millis(10);
const FORMAT_NAMESPACE: &str = "store";
const FORMAT_KEY: &[u8] = b"format";
const FORMAT: &[u8] = b"cosigner store 1";

pub type Entry = (Vec<u8>, Vec<u8>);

/// Makes the writes to a file durable. It is a parameter so that tests can simulate the drive.
pub(crate) type SyncFile = Box<dyn FnMut(&File) -> io::Result<()> + Send>;

/// A durable, ordered key-value store in its own directory. Clones share the store, and dropping
/// the last clone waits for the queued writes.
#[derive(Clone)]
pub struct Store {
    database: Arc<dyn Database>,
}

impl Store {
    /// A store on any database.
    pub const fn on(database: Arc<dyn Database>) -> Self {
        Self { database }
    }

    /// Creates an empty store in a directory that is empty or does not exist yet. Fails if the
    /// directory contains anything, or on an I/O error.
    pub fn create(path: &Path) -> Result<Self, StoreError> {
        Self::create_with(path, Box::new(File::sync_data))
    }

    /// Opens an existing store. Never creates one, because a missing store means that state was
    /// lost (I2). Fails if the store is missing, readable by other users, in use or damaged, or on
    /// an I/O error.
    pub fn open(path: &Path) -> Result<Self, StoreError> {
        Self::open_with(path, Box::new(File::sync_data))
    }

    pub fn create_with(path: &Path, sync: SyncFile) -> Result<Self, StoreError> {
        directory::create_empty(path)?;
        let store = Self::start(path, Box::new(File::sync_data))?;
        store.commit_blocking(Batch::new().put(FORMAT_NAMESPACE, FORMAT_KEY, FORMAT))?;
        drop(store);
        directory::sync_new(path)?;

        // Reopen the database, because sled's recovery preallocates and syncs the file.
        // Measurements show that this protects the first writes to a new database.
        Self::open_with(path, sync)
    }

    pub(crate) fn open_with(path: &Path, sync: SyncFile) -> Result<Self, StoreError> {
        directory::check(path)?;
        let log = directory::database_file(path);
        let _cached = CachedLog::read(&log).map_err(|error| StoreError::io("read", &log, error))?;
        let store = Self::start(path, sync)?;

        match store.get(FORMAT_NAMESPACE, FORMAT_KEY)? {
            Some(format) if format == FORMAT => Ok(store),
            Some(format) => Err(StoreError::Invalid(format!(
                "the database at {} has format {:?}, but this release reads {:?}",
                path.display(),
                String::from_utf8_lossy(&format),
                String::from_utf8_lossy(FORMAT)
            ))),
            None => Err(StoreError::Invalid(format!(
                "the database at {} has no format record, so it is damaged or was never fully \
                 created",
                path.display()
            ))),
        }
    }

    fn start(path: &Path, sync: SyncFile) -> Result<Self, StoreError> {
        let db = open_db(path)?;

        // The previous process may have been killed between a write and its sync, so sled may have
        // recovered data that is only in the page cache. Make it durable before any caller acts on
        // it.
        db.flush().map_err(|error| StoreError::engine("flush after opening", &error))?;
        let file = directory::open_database_file(path)?;
        file.sync_data()
            .map_err(|source| StoreError::io("sync the database file in", path, source))?;

        let writer = Writer::start(db.clone(), file, path, sync)?;
        Ok(Self::on(Arc::new(Sled { writer, db, _buffers: FreeBuffersOnDrop })))
    }

    /// Returns the value of a key.
    ///
    /// A value may become visible just before its commit is durable, but a partial commit is never
    /// visible. Fails with [`StoreError::Invalid`] if the value's checksum does not match. After a
    /// write has failed, every read returns the error of that write.
    pub fn get(&self, namespace: &str, key: &[u8]) -> Result<Option<Vec<u8>>, StoreError> {
        let stored_key = record::key(namespace, key)?;
        let value = self.database.get(&stored_key)?;
        value.map(|value| record::open_value(&stored_key, &value)).transpose()
    }

    /// All keys of a range with their values, in ascending order of the keys' bytes.
    pub fn scan<'k>(
        &self,
        namespace: &str,
        keys: impl RangeBounds<&'k [u8]>,
    ) -> Result<Vec<Entry>, StoreError> {
        self.range(namespace, keys)?.collect()
    }

    /// Returns every entry with its namespace, except the format record.
    pub fn all_entries(&self) -> Result<Vec<(String, Entry)>, StoreError> {
        let mut all = Vec::new();
        for item in self.database.entries(None)? {
            let (stored_key, value) = item?;
            let value = record::open_value(&stored_key, &value)?;
            let (namespace, key) = record::split(&stored_key)?;
            // Every store writes its own format record.
            if namespace != FORMAT_NAMESPACE {
                all.push((namespace, (key, value)));
            }
        }

        Ok(all)
    }

    pub fn last(&self, namespace: &str) -> Result<Option<Entry>, StoreError> {
        self.range(namespace, ..)?.next_back().transpose()
    }

    fn range<'k>(
        &self,
        namespace: &str,
        keys: impl RangeBounds<&'k [u8]>,
    ) -> Result<impl DoubleEndedIterator<Item = Result<Entry, StoreError>>, StoreError> {
        let range = record::range(namespace, keys)?;

        Ok(self.database.entries(Some(range))?.map(move |item| {
            let (stored_key, value) = item?;
            let value = record::open_value(&stored_key, &value)?;
            Ok((record::strip(namespace, &stored_key)?, value))
        }))
    }

    /// Queues a batch immediately, in call order. The future completes when the batch is durable.
    /// Dropping the future does not cancel the write.
    ///
    /// Fails without writing anything if a key or value is too large. If the write itself fails,
    /// the store is poisoned, and every later call fails with the same error.
    pub fn commit(
        &self,
        batch: Batch,
    ) -> impl Future<Output = Result<(), StoreError>> + Send + 'static {
        let (sender, receiver) = tokio::sync::oneshot::channel();
        let queued = self.database.submit(
            batch,
            Box::new(move |result| {
                // The caller may have stopped waiting, which does not undo the write.
                let _ = sender.send(result);
            }),
        );

        async move {
            queued?;
            receiver.await.unwrap_or(Err(StoreError::WriterDied))
        }
    }

    /// Like [`Self::commit`], for callers outside a runtime. Returns when the batch is durable.
    pub fn commit_blocking(&self, batch: Batch) -> Result<(), StoreError> {
        let (sender, receiver) = std::sync::mpsc::sync_channel(1);
        self.database.submit(
            batch,
            Box::new(move |result| {
                let _ = sender.send(result);
            }),
        )?;
        receiver.recv().unwrap_or(Err(StoreError::WriterDied))
    }
}

impl std::fmt::Debug for Store {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Store").finish_non_exhaustive()
    }
}

/// Opens sled. Retries only while another process holds sled's lock.
fn open_db(path: &Path) -> Result<Db, StoreError> {
    let config = sled::Config::new()
        .path(path)
        .cache_capacity(CACHE_BYTES)
        .segment_size(SEGMENT_BYTES)
        .flush_every_ms(None);

    wait_until_free(path, || {
        let _lock = directory::lock(path)?;
        directory::remove_unfinished_snapshots(path)?;
        match config.open() {
            Ok(db) => Ok(Some(db)),
            Err(error) if is_lock_error(&error) => Ok(None),
            Err(error) => Err(StoreError::engine("open", &error)),
        }
    })
}

/// Repeats `attempt` while it returns `None`, which means that the store is locked.
fn wait_until_free<T>(
    path: &Path,
    mut attempt: impl FnMut() -> Result<Option<T>, StoreError>,
) -> Result<T, StoreError> {
    let started = Instant::now();
    loop {
        if let Some(result) = attempt()? {
            return Ok(result);
        }
        if started.elapsed() >= LOCK_TIMEOUT {
            return Err(StoreError::InUse { path: path.to_owned() });
        }
        thread::sleep(LOCK_RETRY_INTERVAL);
    }
}

/// sled has no error variant for a held lock (`config.rs`, `try_lock`).
fn is_lock_error(error: &sled::Error) -> bool {
    matches!(error, sled::Error::Io(io) if io.to_string().starts_with("could not acquire lock"))
}

#[cfg(test)]
mod tests;

/// An error in creating, opening, reading or writing a store.
///
/// It is `Clone` because every call after a failed write returns that write's error.
#[derive(Clone, Debug, thiserror::Error)]
pub enum StoreError {
    /// The store is missing, incomplete, damaged or in another format, or the directory for a new
    /// store is not empty. Also used for a key, value or namespace with an invalid length.
    #[error("{0}")]
    Invalid(String),
    #[error(
        "{} has permissions {mode:04o}, but at most 0700 is allowed; run: chmod 700 {}",
        path.display(),
        shell_quote(&path.display())
    )]
    LooseMode { path: PathBuf, mode: u32 },
    #[error(
        "the database at {} is in use by another process; stop that process first",
        path.display()
    )]
    InUse { path: PathBuf },
    #[error("could not {doing} {}: {source}", path.display())]
    Io { doing: &'static str, path: PathBuf, source: Arc<io::Error> },
    #[error(
        "the database could not {doing} because the disk is full. No data was lost. Free up disk \
         space and restart the cosigner"
    )]
    Full { doing: &'static str },
    #[error("the database could not {doing}: {error}")]
    Refused { doing: &'static str, error: String },
    #[error("the database could not {doing}: {error}")]
    Engine { doing: &'static str, error: String },
    #[error("the database writer thread has died; restart the cosigner")]
    WriterDied,
}

impl StoreError {
    fn io(doing: &'static str, path: &Path, source: io::Error) -> Self {
        Self::Io { doing, path: path.to_owned(), source: Arc::new(source) }
    }

    fn engine(doing: &'static str, error: &sled::Error) -> Self {
        match error {
            sled::Error::Io(source) if source.kind() == io::ErrorKind::StorageFull => {
                Self::Full { doing }
            }
            // An OS error does not mean that the stored data is damaged. Typical causes are
            // permissions, the open file limit or an unresponsive disk.
            sled::Error::Io(source) if source.raw_os_error().is_some() => {
                Self::Refused { doing, error: source.to_string() }
            }
            _ => Self::Engine { doing, error: error.to_string() },
        }
    }
}
