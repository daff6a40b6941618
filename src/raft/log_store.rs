//! Stores Raft's vote and log on disk.

use std::fmt::Debug;
use std::io;
use std::ops::{Bound, RangeBounds};
use std::sync::{Arc, Mutex, PoisonError};

use openraft::storage::{LogFlushed, RaftLogStorage};
use openraft::{AnyError, LogState, OptionalSend, RaftLogReader, StorageIOError};
use tokio::sync::watch;

use super::types::{
    Entry, LOG, LogId, META, RaftStorageError, TypeConfig, Vote, decode, encode, read_error,
    read_meta, write_error,
};
use crate::store::{Batch, Store};

const VOTE_KEY: &[u8] = b"vote";
const PURGED_KEY: &[u8] = b"purged";
const COMMITTED_KEY: &[u8] = b"committed";

/// openraft's log storage. All writes go through the store's single writer thread in openraft's
/// order, so votes and entries are never reordered.
#[derive(Clone)]
pub(super) struct LogStore {
    store: Store,
    /// The commit index. It is written with the next append, which saves an fsync. If it is lost,
    /// the next start takes a moment longer.
    committed: Arc<Mutex<Option<LogId>>>,
    /// The first index that is not covered by a snapshot on disk.
    uncovered: watch::Receiver<u64>,
}

impl LogStore {
    /// Opens the log. The state machine updates `uncovered` after each durable snapshot.
    pub(super) fn open(
        store: Store,
        uncovered: watch::Receiver<u64>,
    ) -> Result<Self, RaftStorageError> {
        let committed = read_meta(&store, COMMITTED_KEY)?;
        Ok(Self { store, committed: Arc::new(Mutex::new(committed)), uncovered })
    }

    /// Writes the commit index, so that a restart applies everything that is applied now.
    pub(super) async fn write_committed(&self) -> Result<(), RaftStorageError> {
        let batch = self.with_committed(Batch::new())?;
        self.commit(batch).await
    }

    fn with_committed(&self, batch: Batch) -> Result<Batch, RaftStorageError> {
        let committed = *self.committed.lock().unwrap_or_else(PoisonError::into_inner);
        match committed {
            Some(id) => Ok(batch.put(META, COMMITTED_KEY, &encode(&id)?)),
            None => Ok(batch),
        }
    }

    async fn commit(&self, batch: Batch) -> Result<(), RaftStorageError> {
        self.store.commit(batch).await.map_err(|error| write_error(&error))
    }
}

fn key_bound(index: Bound<&u64>) -> Bound<[u8; 8]> {
    index.map(|index| index.to_be_bytes())
}

impl RaftLogReader<TypeConfig> for LogStore {
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: RB,
    ) -> Result<Vec<Entry>, RaftStorageError> {
        let start = key_bound(range.start_bound());
        let end = key_bound(range.end_bound());
        let keys = (start.as_ref().map(<[u8; 8]>::as_slice), end.as_ref().map(<[u8; 8]>::as_slice));
        let entries = self.store.scan(LOG, keys).map_err(|error| read_error(&error))?;
        entries.iter().map(|(_, entry)| decode(entry)).collect()
    }
}

impl RaftLogStorage<TypeConfig> for LogStore {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> Result<LogState<TypeConfig>, RaftStorageError> {
        let last_purged_log_id: Option<LogId> = read_meta(&self.store, PURGED_KEY)?;
        let last = self.store.last(LOG).map_err(|error| read_error(&error))?;
        let last: Option<Entry> = last.map(|(_, entry)| decode(&entry)).transpose()?;
        let last_log_id = last.map(|entry| entry.log_id).or(last_purged_log_id);
        Ok(LogState { last_purged_log_id, last_log_id })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> Result<(), RaftStorageError> {
        self.commit(Batch::new().put(META, VOTE_KEY, &encode(vote)?)).await
    }

    async fn read_vote(&mut self) -> Result<Option<Vote>, RaftStorageError> {
        read_meta(&self.store, VOTE_KEY)
    }

    async fn save_committed(&mut self, committed: Option<LogId>) -> Result<(), RaftStorageError> {
        *self.committed.lock().unwrap_or_else(PoisonError::into_inner) = committed;
        Ok(())
    }

    async fn read_committed(&mut self) -> Result<Option<LogId>, RaftStorageError> {
        Ok(*self.committed.lock().unwrap_or_else(PoisonError::into_inner))
    }

    async fn append<I>(
        &mut self,
        entries: I,
        callback: LogFlushed<TypeConfig>,
    ) -> Result<(), RaftStorageError>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let mut batch = self.with_committed(Batch::new())?;
        for entry in entries {
            batch = batch.put(LOG, &entry.log_id.index.to_be_bytes(), &encode(&entry)?);
        }

        // openraft 0.9 waits for the callback before it does anything else, so returning before the
        // entries are durable would not help.
        let result = self.commit(batch).await;
        callback.log_io_completed(
            result.as_ref().copied().map_err(|error| io::Error::other(error.to_string())),
        );
        result
    }

    async fn truncate(&mut self, log_id: LogId) -> Result<(), RaftStorageError> {
        let from = log_id.index.to_be_bytes();
        self.commit(Batch::new().delete_range(LOG, from.as_slice()..)).await
    }

    /// Removes old entries. openraft may request this before the snapshot that replaces them is on
    /// disk. A crash would then lose both, so this waits for the snapshot first.
    async fn purge(&mut self, log_id: LogId) -> Result<(), RaftStorageError> {
        let covered =
            self.uncovered.wait_for(|uncovered| *uncovered > log_id.index).await.map(|_| ());
        if let Err(error) = covered {
            return Err(StorageIOError::write_logs(AnyError::new(&error)).into());
        }

        let last_key = log_id.index.to_be_bytes();
        let batch = Batch::new()
            .put(META, PURGED_KEY, &encode(&log_id)?)
            .delete_range(LOG, ..=last_key.as_slice());
        self.commit(batch).await
    }
}
