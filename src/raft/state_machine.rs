//! Keeps the newest settled signature of every chain and key in memory, and its snapshots on disk.
//!
//! A restart reads the snapshot and applies the later log entries again, so applying needs no
//! fsync.

use std::collections::BTreeMap;
use std::sync::{Arc, PoisonError, RwLock};

use openraft::storage::RaftStateMachine;
use openraft::{EntryPayload, OptionalSend, RaftSnapshotBuilder};
use tokio::sync::watch;

use super::Settled;
use super::types::{
    Entry, Fault, LogId, META, Membership, SNAPSHOT, Snapshot, SnapshotMeta, TypeConfig, decode,
    encode, read_error, read_meta, write_error,
};
use crate::store::{Batch, Store};
use crate::types::{ChainId, Hrs, KeyId};

const SNAPSHOT_META: &[u8] = b"snapshot";

#[derive(Default)]
struct Applied {
    last: Option<LogId>,
    membership: Membership,
    newest: BTreeMap<(ChainId, KeyId), (Hrs, Settled)>,
}

#[derive(Clone, Default)]
pub(super) struct View(Arc<RwLock<Applied>>);

/// openraft's state machine and its snapshot builder in one.
#[derive(Clone)]
pub(super) struct StateMachine {
    pub(super) view: View,
    pub(super) disk: Arc<Disk>,
}

pub(super) struct Disk {
    store: Store,
    /// Held while a snapshot is written, so that an older one never replaces a newer.
    writing: tokio::sync::Mutex<()>,
    /// The first index that is not covered by a snapshot on disk.
    uncovered: watch::Sender<u64>,
}

impl Applied {
    /// Keeps the entry with the highest height, round and step; of two equal ones the first.
    /// Ignores an entry that is no vote or proposal of its chain: entries are hints, and a bad one
    /// must not stop Raft.
    fn apply(&mut self, settled: Settled) {
        let Ok(hrs) = settled.hrs() else { return };
        let place = (settled.chain.clone(), settled.key);
        match self.newest.get(&place) {
            Some((present, _)) if hrs <= *present => {}
            _ => {
                self.newest.insert(place, (hrs, settled));
            }
        }
    }

    fn contents(&self) -> Vec<Settled> {
        self.newest.values().map(|(_, settled)| settled.clone()).collect()
    }
}

impl View {
    pub(super) fn settled(
        &self,
        chain: &ChainId,
        key: &KeyId,
        from: Option<Hrs>,
    ) -> Option<Settled> {
        let applied = self.0.read().unwrap_or_else(PoisonError::into_inner);
        let (hrs, settled) = applied.newest.get(&(chain.clone(), *key))?;
        (Some(*hrs) >= from).then(|| settled.clone())
    }

    fn replace(&self, meta: &SnapshotMeta, contents: Vec<Settled>) {
        let mut fresh = Applied {
            last: meta.last_log_id,
            membership: meta.last_membership.clone(),
            newest: BTreeMap::new(),
        };
        for settled in contents {
            fresh.apply(settled);
        }
        *self.0.write().unwrap_or_else(PoisonError::into_inner) = fresh;
    }
}

impl Disk {
    fn read(&self) -> Result<Option<Snapshot>, Fault> {
        let Some(meta) = read_meta(&self.store, SNAPSHOT_META)? else { return Ok(None) };
        let records = self.store.scan(SNAPSHOT, ..).map_err(|error| read_error(&error))?;
        let contents: Result<Vec<Settled>, Fault> =
            records.iter().map(|(_, record)| decode(record)).collect();
        Ok(Some(Snapshot { meta, snapshot: Box::new(contents?) }))
    }

    /// Replaces the snapshot in one commit, unless the one on disk is newer.
    pub(super) async fn write(
        &self,
        meta: &SnapshotMeta,
        contents: &[Settled],
    ) -> Result<(), Fault> {
        let _one_at_a_time = self.writing.lock().await;
        let present: Option<SnapshotMeta> = read_meta(&self.store, SNAPSHOT_META)?;
        if present.is_some_and(|present| present.last_log_id > meta.last_log_id) {
            return Ok(());
        }
        let mut batch =
            Batch::new().delete_range(SNAPSHOT, ..).put(META, SNAPSHOT_META, &encode(meta)?);
        for settled in contents {
            let place = snapshot_key(&settled.chain, &settled.key);
            batch = batch.put(SNAPSHOT, &place, &encode(settled)?);
        }
        self.store.commit(batch).await.map_err(|error| write_error(&error))?;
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
    /// Reads the snapshot, if there is one. `uncovered` tells the log store which entries it may
    /// purge.
    pub(super) fn open(store: Store, uncovered: watch::Sender<u64>) -> Result<Self, Fault> {
        let disk = Disk { store, writing: tokio::sync::Mutex::new(()), uncovered };
        let view = View::default();
        if let Some(snapshot) = disk.read()? {
            disk.uncovered.send_replace(first_uncovered(&snapshot.meta));
            view.replace(&snapshot.meta, *snapshot.snapshot);
        }
        Ok(Self { view, disk: Arc::new(disk) })
    }
}

impl RaftStateMachine<TypeConfig> for StateMachine {
    type SnapshotBuilder = Self;

    async fn applied_state(&mut self) -> Result<(Option<LogId>, Membership), Fault> {
        let applied = self.view.0.read().unwrap_or_else(PoisonError::into_inner);
        Ok((applied.last, applied.membership.clone()))
    }

    async fn apply<I>(&mut self, entries: I) -> Result<Vec<()>, Fault>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let mut applied = self.view.0.write().unwrap_or_else(PoisonError::into_inner);
        let mut answers = Vec::new();
        for entry in entries {
            applied.last = Some(entry.log_id);
            match entry.payload {
                EntryPayload::Blank => {}
                EntryPayload::Normal(all) => all.into_iter().for_each(|it| applied.apply(it)),
                EntryPayload::Membership(members) => {
                    applied.membership = Membership::new(Some(entry.log_id), members);
                }
            }
            answers.push(());
        }
        Ok(answers)
    }

    async fn get_snapshot_builder(&mut self) -> Self {
        self.clone()
    }

    async fn begin_receiving_snapshot(&mut self) -> Result<Box<Vec<Settled>>, Fault> {
        Ok(Box::default())
    }

    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMeta,
        snapshot: Box<Vec<Settled>>,
    ) -> Result<(), Fault> {
        self.disk.write(meta, &snapshot).await?;
        self.view.replace(meta, *snapshot);
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> Result<Option<Snapshot>, Fault> {
        let _none_being_written = self.disk.writing.lock().await;
        self.disk.read()
    }
}

impl RaftSnapshotBuilder<TypeConfig> for StateMachine {
    async fn build_snapshot(&mut self) -> Result<Snapshot, Fault> {
        let (meta, contents) = {
            let applied = self.view.0.read().unwrap_or_else(PoisonError::into_inner);
            let last_log_id = applied.last;
            let snapshot_id = last_log_id.map_or_else(String::new, |id| id.to_string());
            let last_membership = applied.membership.clone();
            (SnapshotMeta { last_log_id, last_membership, snapshot_id }, applied.contents())
        };
        self.disk.write(&meta, &contents).await?;
        Ok(Snapshot { meta, snapshot: Box::new(contents) })
    }
}
