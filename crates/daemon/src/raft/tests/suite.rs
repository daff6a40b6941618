//! Tests of the log store and the state machine, including openraft's conformance suite.

use cosigner_home::store::Store;
use futures_util::future::poll_immediate;
use openraft::entry::RaftEntry as _;
use openraft::storage::RaftStateMachine as _;
use openraft::testing::log::{StoreBuilder, Suite};
use openraft::{EntryPayload, RaftSnapshotBuilder as _, StorageError};
use tokio::sync::watch;

use super::*;
use crate::raft::log_store::LogStore;
use crate::raft::state_machine::StateMachine;
use crate::raft::types::{Entry, TypeConfig};

struct Builder;

impl StoreBuilder<TypeConfig, LogStore, StateMachine, tempfile::TempDir> for Builder {
    async fn build(
        &self,
    ) -> Result<(tempfile::TempDir, LogStore, StateMachine), StorageError<TypeConfig>> {
        let temp = tempfile::tempdir().unwrap();
        let store = Store::create(&temp.path().join("state")).unwrap();
        let machine = StateMachine::open(store.clone(), watch::channel(0).0).unwrap();
        // The suite purges without snapshots, which openraft itself never does.
        let log = LogStore::open(store, watch::channel(u64::MAX).1).unwrap();
        Ok((temp, log, machine))
    }
}

#[tokio::test]
async fn passes_the_conformance_suite_of_openraft() {
    Suite::test_all(Builder).await.unwrap();
}

async fn apply(machine: &mut StateMachine, entries: impl IntoIterator<Item = Entry>) {
    let entries: Vec<_> = entries.into_iter().map(|entry| Ok((entry, None))).collect();
    machine.apply(futures_util::stream::iter(entries)).await.unwrap();
}

fn entry(index: u64, settled: SettledSignature) -> Entry {
    let mut entry = Entry::new_blank(log_id(1, 0x101, index));
    entry.payload = EntryPayload::Normal(SignatureBatch::pack([settled]).remove(0));
    entry
}

#[tokio::test]
async fn state_machine_keeps_the_highest_signature_and_the_first_on_a_tie() {
    let temp = tempfile::tempdir().unwrap();
    let store = Store::create(&temp.path().join("state")).unwrap();
    let mut machine = StateMachine::open(store, watch::channel(0).0).unwrap();
    let view = machine.view.clone();

    let first = settled("chain-1", 7, 1);
    let second = settled("chain-1", 7, 2);
    let older = settled("chain-1", 6, 3);
    let other = settled("chain-2", 1, 4);
    let garbage = SettledSignature { sign_bytes: vec![1], ..settled("chain-1", 9, 5) };
    let log = [&first, &second, &older, &other, &garbage];

    let entries: Vec<Entry> =
        (1..).zip(log).map(|(index, settled)| entry(index, settled.clone())).collect();
    apply(&mut machine, entries).await;

    assert_eq!(view.settled(&first.chain, &key(), None), Some(first.clone()));
    assert_eq!(view.settled(&first.chain, &key(), first.hrs().ok()), Some(first.clone()));
    assert_eq!(view.settled(&first.chain, &key(), settled("chain-1", 99, 5).hrs().ok()), None);
    assert_eq!(view.settled(&other.chain, &key(), None), Some(other));
    assert_eq!(view.settled(&first.chain, &KeyId::from_bytes([6; 32]), None), None);
    assert_eq!(machine.applied_state().await.unwrap().0.unwrap().index, 5);
}

#[tokio::test]
async fn an_older_snapshot_never_replaces_a_newer_one() {
    let temp = tempfile::tempdir().unwrap();
    let store = Store::create(&temp.path().join("state")).unwrap();
    let mut machine = StateMachine::open(store.clone(), watch::channel(0).0).unwrap();

    apply(&mut machine, [entry(1, settled("chain-1", 1, 1))]).await;
    let old = machine.build_snapshot().await.unwrap();
    apply(&mut machine, [entry(2, settled("chain-1", 2, 1))]).await;
    let new = machine.build_snapshot().await.unwrap();

    // Simulate a slow snapshot builder that finishes after the newer one.
    machine.disk.write(&old.meta, &old.snapshot).await.unwrap();
    let kept = machine.get_current_snapshot().await.unwrap().unwrap();
    assert_eq!(kept.meta, new.meta);
    assert_eq!(kept.snapshot, new.snapshot);

    let reopened = StateMachine::open(store, watch::channel(0).0).unwrap();
    let chain = ChainId::new("chain-1").unwrap();
    assert_eq!(reopened.view.settled(&chain, &key(), None), Some(settled("chain-1", 2, 1)));
}

/// openraft requests the purge and the snapshot write concurrently when it installs a snapshot.
#[tokio::test]
async fn the_log_is_only_purged_when_a_snapshot_on_disk_covers_it() {
    use openraft::storage::RaftLogStorage as _;

    let temp = tempfile::tempdir().unwrap();
    let store = Store::create(&temp.path().join("state")).unwrap();
    let (uncovered_sender, uncovered) = watch::channel(0);
    let mut machine = StateMachine::open(store.clone(), uncovered_sender).unwrap();
    let mut log = LogStore::open(store, uncovered).unwrap();
    apply(&mut machine, [entry(4, settled("chain-1", 1, 1))]).await;

    let mut purging = Box::pin(async move {
        log.purge(log_id(1, 0x101, 4)).await.unwrap();
        log.get_log_state().await.unwrap().last_purged_log_id
    });
    assert!(poll_immediate(&mut purging).await.is_none(), "purged before there was a snapshot");

    machine.build_snapshot().await.unwrap();
    assert_eq!(purging.await, Some(log_id(1, 0x101, 4)));
}
