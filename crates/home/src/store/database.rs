//! The ordered map beneath a [`Store`](super::Store): sled, or a file of the simulation.

use sled::Db;

use super::buffers::FreeBuffersOnDrop;
use super::record::StoredRange;
use super::writer::Writer;
use super::{Batch, Entry, StoreError};

/// Called when a batch is durable or has failed.
pub type CommitCallback = Box<dyn FnOnce(Result<(), StoreError>) + Send>;

pub type Entries<'d> = Box<dyn DoubleEndedIterator<Item = Result<Entry, StoreError>> + 'd>;

/// Holds keys with their namespaces, and values with their checksums.
pub trait Database: Send + Sync {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, StoreError>;

    /// The entries of a range, or all entries, in ascending order.
    fn entries(&self, range: Option<StoredRange>) -> Result<Entries<'_>, StoreError>;

    /// Queues a batch. Batches are written atomically, and in call order.
    fn submit(&self, batch: Batch, callback: CommitCallback) -> Result<(), StoreError>;

    /// Finishes the writes that the database has begun by itself.
    fn flush(&self) -> Result<(), StoreError>;
}

pub(super) struct Sled {
    // Declared first, so that the thread is joined before the database handle is dropped.
    pub(super) writer: Writer,
    pub(super) db: Db,
    // Declared last, so that it follows the database's own cleanup.
    pub(super) _buffers: FreeBuffersOnDrop,
}

impl Database for Sled {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, StoreError> {
        self.writer.poison.check()?;
        let value = self.db.get(key).map_err(|error| StoreError::engine("read", &error))?;
        Ok(value.map(|value| value.to_vec()))
    }

    fn entries(&self, range: Option<StoredRange>) -> Result<Entries<'_>, StoreError> {
        self.writer.poison.check()?;
        let found = match range {
            Some(range) => (!range.is_empty()).then(|| self.db.range(range)),
            None => Some(self.db.iter()),
        };
        Ok(Box::new(found.into_iter().flatten().map(|item| {
            let (key, value) = item.map_err(|error| StoreError::engine("read", &error))?;
            Ok((key.to_vec(), value.to_vec()))
        })))
    }

    fn submit(&self, batch: Batch, callback: CommitCallback) -> Result<(), StoreError> {
        self.writer.submit(batch, callback)
    }

    fn flush(&self) -> Result<(), StoreError> {
        self.db.flush().map(drop).map_err(|error| StoreError::engine("flush", &error))
    }
}
