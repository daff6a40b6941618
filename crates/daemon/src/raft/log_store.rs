//! Stores Raft's vote and log on disk. Any error stops Raft on this cosigner.

use std::collections::BTreeSet;
use std::fmt::Debug;
use std::io;
use std::ops::{Bound, RangeBounds};
use std::sync::{Arc, Mutex, PoisonError};

use cosigner_home::store::{Batch, Store};
use openraft::impls::leader_id_adv::LeaderId;
use openraft::storage::{IOFlushed, RaftLogStorage};
use openraft::{EntryPayload, LogState, Membership, OptionalSend, RaftLogReader};
use tokio::sync::watch;

use super::types::{Entry, LOG, LogId, META, TypeConfig, Vote, decode, encode, read_meta};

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
    pub(super) fn open(store: Store, uncovered: watch::Receiver<u64>) -> io::Result<Self> {
        let committed = read_meta(&store, COMMITTED_KEY)?;
        Ok(Self { store, committed: Arc::new(Mutex::new(committed)), uncovered })
    }

    /// Writes the first membership, unless there is already a vote or a log. All members write the
    /// same entry, so their logs agree regardless of which is elected.
    ///
    /// openraft's own `initialize` would start an election without a pre-vote. A member that starts
    /// late could then unseat the leader.
    pub(super) async fn create_cluster(&mut self, voters: BTreeSet<u64>) -> io::Result<()> {
        if self.read_vote().await?.is_some() || self.get_log_state().await?.last_log_id.is_some() {
            return Ok(());
        }

        self.commit(put_first_entry(Batch::new(), voters)?).await
    }

    /// Writes the commit index, so that a restart applies everything that is applied now.
    pub(super) async fn write_committed(&self) -> io::Result<()> {
        let batch = self.with_committed(Batch::new())?;
        self.commit(batch).await
    }

    fn with_committed(&self, batch: Batch) -> io::Result<Batch> {
        let committed = *self.committed.lock().unwrap_or_else(PoisonError::into_inner);
        match committed {
            Some(id) => Ok(batch.put(META, COMMITTED_KEY, &encode(&id)?)),
            None => Ok(batch),
        }
    }

    async fn commit(&self, batch: Batch) -> io::Result<()> {
        self.store.commit(batch).await.map_err(io::Error::other)
    }
}

pub(super) fn put_first_entry(batch: Batch, voters: BTreeSet<u64>) -> io::Result<Batch> {
    let log_id = LogId::new(LeaderId { term: 0, node_id: 0 }, 0);
    let payload = EntryPayload::Membership(Membership::new_with_defaults(vec![voters], []));
    Ok(batch.put(LOG, &log_id.index.to_be_bytes(), &encode(&Entry { log_id, payload })?))
}

fn key_bound(index: Bound<&u64>) -> Bound<[u8; 8]> {
    index.map(|index| index.to_be_bytes())
}

impl RaftLogReader<TypeConfig> for LogStore {
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: RB,
    ) -> io::Result<Vec<Entry>> {
        let start = key_bound(range.start_bound());
        let end = key_bound(range.end_bound());
        let keys = (start.as_ref().map(<[u8; 8]>::as_slice), end.as_ref().map(<[u8; 8]>::as_slice));
        let entries = self.store.scan(LOG, keys).map_err(io::Error::other)?;
        entries.iter().map(|(_, entry)| decode(entry)).collect()
    }

    async fn read_vote(&mut self) -> io::Result<Option<Vote>> {
        read_meta(&self.store, VOTE_KEY)
    }
}

impl RaftLogStorage<TypeConfig> for LogStore {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> io::Result<LogState<TypeConfig>> {
        let last_purged_log_id: Option<LogId> = read_meta(&self.store, PURGED_KEY)?;
        let last = self.store.last(LOG).map_err(io::Error::other)?;
        let last: Option<Entry> = last.map(|(_, entry)| decode(&entry)).transpose()?;
        let last_log_id = last.map(|entry| entry.log_id).or(last_purged_log_id);
        Ok(LogState { last_purged_log_id, last_log_id })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> io::Result<()> {
        self.commit(Batch::new().put(META, VOTE_KEY, &encode(vote)?)).await
    }

    async fn save_committed(&mut self, committed: Option<LogId>) -> io::Result<()> {
        *self.committed.lock().unwrap_or_else(PoisonError::into_inner) = committed;
        Ok(())
    }

    async fn read_committed(&mut self) -> io::Result<Option<LogId>> {
        Ok(*self.committed.lock().unwrap_or_else(PoisonError::into_inner))
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<TypeConfig>) -> io::Result<()>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let mut batch = self.with_committed(Batch::new())?;
        for entry in entries {
            batch = batch.put(LOG, &entry.log_id.index.to_be_bytes(), &encode(&entry)?);
        }

        // The entries must be readable when this returns, which they are only after the commit.
        let result = self.commit(batch).await;
        callback.io_completed(
            result.as_ref().copied().map_err(|error| io::Error::other(error.to_string())),
        );
        result
    }

    async fn truncate_after(&mut self, last_kept: Option<LogId>) -> io::Result<()> {
        let from = last_kept.map_or(0, |id| id.index.saturating_add(1)).to_be_bytes();
        self.commit(Batch::new().delete_range(LOG, from.as_slice()..)).await
    }

    /// Removes old entries. openraft may request this before the snapshot that replaces them is on
    /// disk. A crash would then lose both, so this waits for the snapshot first.
    async fn purge(&mut self, log_id: LogId) -> io::Result<()> {
        let is_covered = |uncovered: &u64| *uncovered > log_id.index;
        self.uncovered.wait_for(is_covered).await.map(drop).map_err(io::Error::other)?;

        let last_key = log_id.index.to_be_bytes();
        let batch = Batch::new()
            .put(META, PURGED_KEY, &encode(&log_id)?)
            .delete_range(LOG, ..=last_key.as_slice());
        self.commit(batch).await
    }
}
