//! Keeps the newest settled signature of every chain and key in memory, and its snapshots on disk.
//!
//! A restart reads the snapshot and reapplies the later log entries, so applying an entry needs no
//! fsync.

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, PoisonError, RwLock};

use cosigner_core::types::{ChainId, Hrs, KeyId};
use cosigner_engine::protocol::SettledSignature;
use cosigner_home::store::{Batch, Store};
use futures_util::{Stream, TryStreamExt as _};
use openraft::storage::{EntryResponder, RaftStateMachine};
use openraft::{EntryPayload, OptionalSend, RaftSnapshotBuilder};
use tokio::sync::watch;

use super::types::{
    Entry, LogId, META, Membership, SNAPSHOT, Snapshot, SnapshotData, SnapshotMeta, TypeConfig,
    decode, encode, read_meta,
};

const SNAPSHOT_META_KEY: &[u8] = b"snapshot";

#[derive(Default)]
struct AppliedState {
    last: Option<LogId>,
    membership: Membership,
    newest: BTreeMap<(ChainId, KeyId), (Hrs, SettledSignature)>,
}

/// A shared handle to the applied state.
#[derive(Clone, Default)]
pub(super) struct StateView(Arc<RwLock<AppliedState>>);

/// Implements both openraft's state machine and its snapshot builder.
#[derive(Clone)]
pub(super) struct StateMachine {
    pub(super) view: StateView,
    pub(super) disk: Arc<SnapshotStore>,
}

pub(super) struct SnapshotStore {
    store: Store,
    /// Held while a snapshot is written, so that an older snapshot never replaces a newer one.
    writing: tokio::sync::Mutex<()>,
    /// The first index that is not covered by a snapshot on disk.
    uncovered: watch::Sender<u64>,
}

impl AppliedState {
    fn apply_entry(&mut self, entry: Entry) {
        self.last = Some(entry.log_id);
        match entry.payload {
            EntryPayload::Blank => {}
            EntryPayload::Normal(batch) => {
                batch.into_iter().for_each(|settled| self.apply(settled))
            }
            EntryPayload::Membership(members) => {
                self.membership = Membership::new(Some(entry.log_id), members);
            }
        }
    }

    /// Keeps the signature with the highest height, round and step. On a tie, the first one stays.
    /// Ignores a signature whose sign bytes are not a vote or proposal for its chain, because
    /// entries are only hints and an invalid one must not stop Raft.
    fn apply(&mut self, settled: SettledSignature) {
        let Ok(hrs) = settled.hrs() else { return };
        let chain_and_key = (settled.chain.clone(), settled.key);
        match self.newest.get(&chain_and_key) {
            Some((current_hrs, _)) if hrs <= *current_hrs => {}
            _ => {
                self.newest.insert(chain_and_key, (hrs, settled));
            }
        }
    }

    fn contents(&self) -> Vec<SettledSignature> {
        self.newest.values().map(|(_, settled)| settled.clone()).collect()
    }
}

impl StateView {
    pub(super) fn settled(
        &self,
        chain: &ChainId,
        key: &KeyId,
        from: Option<Hrs>,
    ) -> Option<SettledSignature> {
        let applied = self.0.read().unwrap_or_else(PoisonError::into_inner);
        let (hrs, settled) = applied.newest.get(&(chain.clone(), *key))?;
        (Some(*hrs) >= from).then(|| settled.clone())
    }

    fn replace(&self, meta: &SnapshotMeta, contents: Vec<SettledSignature>) {
        let mut state = AppliedState {
            last: meta.last_log_id,
            membership: meta.last_membership.clone(),
            newest: BTreeMap::new(),
        };
        for settled in contents {
            state.apply(settled);
        }

        *self.0.write().unwrap_or_else(PoisonError::into_inner) = state;
    }
}

impl SnapshotStore {
    fn read(&self) -> io::Result<Option<Snapshot>> {
        let Some(meta) = read_meta(&self.store, SNAPSHOT_META_KEY)? else { return Ok(None) };
        let records = self.store.scan(SNAPSHOT, ..).map_err(io::Error::other)?;
        let contents: io::Result<Vec<SettledSignature>> =
            records.iter().map(|(_, record)| decode(record)).collect();
        Ok(Some(Snapshot { meta, snapshot: contents? }))
    }

    /// Replaces the snapshot in one commit, unless the one on disk is newer.
    pub(super) async fn write(
        &self,
        meta: &SnapshotMeta,
        contents: &[SettledSignature],
    ) -> io::Result<()> {
        let _write_guard = self.writing.lock().await;
        let stored: Option<SnapshotMeta> = read_meta(&self.store, SNAPSHOT_META_KEY)?;
        if stored.is_some_and(|stored| stored.last_log_id > meta.last_log_id) {
            return Ok(());
        }

        let mut batch =
            Batch::new().delete_range(SNAPSHOT, ..).put(META, SNAPSHOT_META_KEY, &encode(meta)?);
        for settled in contents {
            let key = snapshot_key(&settled.chain, &settled.key);
            batch = batch.put(SNAPSHOT, &key, &encode(settled)?);
        }

        self.store.commit(batch).await.map_err(io::Error::other)?;
        self.uncovered.send_replace(first_uncovered(meta));
        Ok(())
    }
}

pub(super) fn snapshot_key(chain: &ChainId, key: &KeyId) -> Vec<u8> {
    [key.as_bytes().as_slice(), chain.as_str().as_bytes()].concat()
}

fn first_uncovered(meta: &SnapshotMeta) -> u64 {
    meta.last_log_id.map_or(0, |id| id.index.saturating_add(1))
}

impl StateMachine {
    /// Loads the snapshot, if there is one. `uncovered` notifies the log store of the entries that
    /// it may purge.
    pub(super) fn open(store: Store, uncovered: watch::Sender<u64>) -> io::Result<Self> {
        let disk = SnapshotStore { store, writing: tokio::sync::Mutex::new(()), uncovered };
        let view = StateView::default();
        if let Some(snapshot) = disk.read()? {
            disk.uncovered.send_replace(first_uncovered(&snapshot.meta));
            view.replace(&snapshot.meta, snapshot.snapshot);
        }
        Ok(Self { view, disk: Arc::new(disk) })
    }
}

impl RaftStateMachine<TypeConfig> for StateMachine {
    type SnapshotData = SnapshotData;
    type SnapshotBuilder = Self;

    async fn applied_state(&mut self) -> io::Result<(Option<LogId>, Membership)> {
        let applied = self.view.0.read().unwrap_or_else(PoisonError::into_inner);
        Ok((applied.last, applied.membership.clone()))
    }

    async fn apply<S>(&mut self, mut entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<TypeConfig>>> + Unpin + OptionalSend,
    {
        while let Some((entry, responder)) = entries.try_next().await? {
            self.view.0.write().unwrap_or_else(PoisonError::into_inner).apply_entry(entry);
            if let Some(responder) = responder {
                responder.send(());
            }
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> Self {
        self.clone()
    }

    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMeta,
        snapshot: SnapshotData,
    ) -> io::Result<()> {
        self.disk.write(meta, &snapshot).await?;
        self.view.replace(meta, snapshot);
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<Snapshot>> {
        let _write_guard = self.disk.writing.lock().await;
        self.disk.read()
    }
}

impl RaftSnapshotBuilder<TypeConfig> for StateMachine {
    type SnapshotData = SnapshotData;

    async fn build_snapshot(&mut self) -> io::Result<Snapshot> {
        let (meta, contents) = {
            let applied = self.view.0.read().unwrap_or_else(PoisonError::into_inner);
            let last_log_id = applied.last;
            let last_membership = applied.membership.clone();
            (SnapshotMeta { last_log_id, last_membership }, applied.contents())
        };

        self.disk.write(&meta, &contents).await?;
        Ok(Snapshot { meta, snapshot: contents })
    }
}
