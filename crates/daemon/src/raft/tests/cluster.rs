//! A test cluster of three members in one process, each with its own disk, and its basic tests.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, DirBuilder};
use std::future::pending;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use cosigner_core::types::MemberId;
use cosigner_home::store::Store;
use futures_util::future::select_all;
use openraft::async_runtime::WatchReceiver as _;
use tokio::time::{sleep, timeout};

use super::*;

/// Longer than any step should take, so that a test that hangs fails.
pub(super) const TEST_TIMEOUT: Duration = Duration::from_secs(30);

/// Shorter elections than the default, and no snapshots.
pub(super) const TIMING: Timing = Timing {
    heartbeat: Duration::from_millis(100),
    election_min: Duration::from_millis(400),
    election_max: Duration::from_millis(800),
    snapshot_after: 5_000,
    keep_entries: 300,
};

pub(super) fn id(number: u64) -> MemberId {
    MemberId::new(number).unwrap()
}

#[derive(Default)]
struct TestNetwork {
    members: Mutex<BTreeMap<MemberId, Raft>>,
    /// The requests that each member does not know, by their names in JSON.
    unknown_requests: Mutex<BTreeMap<MemberId, &'static [&'static str]>>,
    round_trip: Mutex<Duration>,
}

/// An in-memory transport that passes payloads to the receiver's `handle`.
#[derive(Clone)]
pub(super) struct TestTransport {
    wires: Arc<TestNetwork>,
    from: MemberId,
}

impl Transport for TestTransport {
    async fn call(
        &self,
        to: MemberId,
        payload: Vec<u8>,
        _deadline: Duration,
    ) -> Result<Vec<u8>, TransportError> {
        let one_way = *self.wires.round_trip.lock().unwrap() / 2;
        if !one_way.is_zero() {
            sleep(one_way).await;
        }

        let receiver = {
            let members = self.wires.members.lock().unwrap();
            members.get(&to).cloned().filter(|_| members.contains_key(&self.from))
        };
        let unknown = self.wires.unknown_requests.lock().unwrap().get(&to).copied();
        let text = String::from_utf8_lossy(&payload).into_owned();
        let is_unknown = unknown.into_iter().flatten().any(|name| text.contains(name));

        match receiver {
            Some(raft) => {
                let payload = if is_unknown { b"{}".to_vec() } else { payload };
                let reply = raft.handle(self.from, payload).await;
                if !one_way.is_zero() {
                    sleep(one_way).await;
                }
                Ok(reply)
            }
            None => Err(TransportError::Unreachable { to, reason: "unplugged".to_owned() }),
        }
    }
}

/// The cluster's disks and its connected members.
pub(super) struct Cluster {
    temp: tempfile::TempDir,
    wires: Arc<TestNetwork>,
    timing: Timing,
}

impl Cluster {
    pub(super) fn new(timing: Timing) -> Self {
        let cluster = Self { temp: tempfile::tempdir().unwrap(), wires: Arc::default(), timing };
        for number in 1..=3 {
            let store = Store::create(&cluster.path(number)).unwrap();
            create_state(&store, 1).unwrap();
        }
        cluster
    }

    fn path(&self, number: u64) -> PathBuf {
        self.temp.path().join(number.to_string())
    }

    pub(super) fn transport(&self, number: u64) -> TestTransport {
        TestTransport { wires: self.wires.clone(), from: id(number) }
    }

    pub(super) async fn start_with(&self, number: u64, store: Store) -> Raft {
        let members: BTreeSet<MemberId> = (1..=3).map(id).collect();
        let transport = self.transport(number);
        let raft = Raft::start(id(number), &members, store, transport, self.timing).await.unwrap();
        self.plug(number, &raft);
        raft
    }

    pub(super) async fn start(&self, number: u64) -> Raft {
        let store = self.store(number).await;
        self.start_with(number, store).await
    }

    /// Backs up a stopped member's disk, or restores that backup if `restore` is set.
    pub(super) async fn copy_disk(&self, number: u64, restore: bool) {
        // Opening the store waits until the stopped member has released its files.
        drop(self.store(number).await);

        let copy = self.temp.path().join(format!("copy-{number}"));
        let (from, to) =
            if restore { (copy, self.path(number)) } else { (self.path(number), copy) };
        if to.exists() {
            fs::remove_dir_all(&to).unwrap();
        }
        copy_all(&from, &to);
    }

    pub(super) async fn store(&self, number: u64) -> Store {
        let path = self.path(number);
        // A stopped member's tasks release its files after a short delay.
        let open = move || Store::open(&path).unwrap();
        tokio::task::spawn_blocking(open).await.unwrap()
    }

    pub(super) async fn start_all(&self) -> Vec<Raft> {
        let mut rafts = Vec::new();
        for number in 1..=3 {
            rafts.push(self.start(number).await);
        }
        rafts
    }

    pub(super) fn plug(&self, number: u64, raft: &Raft) {
        self.wires.members.lock().unwrap().insert(id(number), raft.clone());
    }

    pub(super) fn unplug(&self, number: u64) {
        self.wires.members.lock().unwrap().remove(&id(number));
    }

    /// Makes a member refuse the requests with these names.
    pub(super) fn forget_requests(&self, member: MemberId, names: &'static [&'static str]) {
        self.wires.unknown_requests.lock().unwrap().insert(member, names);
    }

    pub(super) fn set_round_trip(&self, round_trip: Duration) {
        *self.wires.round_trip.lock().unwrap() = round_trip;
    }

    pub(super) async fn stop(&self, number: u64, raft: Raft) {
        self.unplug(number);
        raft.shutdown().await;
    }
}

impl Drop for Cluster {
    /// Breaks the reference cycle between the members and the network.
    fn drop(&mut self) {
        if let Ok(mut members) = self.wires.members.lock() {
            members.clear();
        }
    }
}

fn copy_all(from: &Path, to: &Path) {
    DirBuilder::new().mode(0o700).create(to).unwrap();
    for entry in fs::read_dir(from).unwrap() {
        let entry = entry.unwrap();
        let from = entry.path();
        let to = to.join(entry.file_name());
        if entry.file_type().unwrap().is_dir() {
            copy_all(&from, &to);
        } else {
            fs::copy(from, to).unwrap();
        }
    }
}

/// Waits until `raft` sees a leader other than `excluded`.
pub(super) async fn wait_for_leader(raft: &Raft, excluded: Option<MemberId>) -> MemberId {
    let mut leadership = raft.leadership();
    let seen = leadership.wait_for(|state| state.leader.is_some() && state.leader != excluded);
    timeout(TEST_TIMEOUT, seen).await.expect("no leader").unwrap().leader.unwrap()
}

/// Replicates an entry through the current leader, retrying on failure, and returns that leader.
pub(super) async fn replicate(rafts: &[Raft], entry: &SettledSignature) -> MemberId {
    let attempts = async {
        loop {
            let leading = rafts.iter().map(|raft| {
                Box::pin(async move {
                    if raft.leadership().wait_for(|now| now.is_leader()).await.is_err() {
                        // A stopped member never becomes the leader.
                        pending::<()>().await;
                    }
                    raft
                })
            });

            let (raft, ..) = select_all(leading).await;
            if raft.replicate(vec![entry.clone()]).await.is_ok() {
                return raft.id();
            }
            // A leader refuses entries until a majority has acknowledged it.
            sleep(TIMING.heartbeat).await;
        }
    };

    timeout(TEST_TIMEOUT, attempts).await.expect("not replicated")
}

/// Waits until a member's metrics satisfy `reached`.
async fn wait_for_status(raft: &Raft, reached: impl Fn(RaftStatus) -> bool) -> RaftStatus {
    let mut metrics = raft.metrics_for_test();
    let seen = async {
        loop {
            let status = RaftStatus::from_metrics(&metrics.borrow_and_update());
            if reached(status) {
                return status;
            }
            metrics.changed().await.unwrap();
        }
    };
    timeout(TEST_TIMEOUT, seen).await.expect("not reached")
}

pub(super) async fn wait_for_entry(raft: &Raft, entry: &SettledSignature) {
    wait_for_status(raft, |_| raft.settled(&entry.chain, &entry.key, None).as_ref() == Some(entry))
        .await;
}

#[tokio::test]
async fn replicated_entries_survive_a_leader_failure() {
    let cluster = Cluster::new(TIMING);
    let rafts = cluster.start_all().await;
    let entry = settled("chain-1", 7, 1);
    let first = replicate(&rafts, &entry).await;

    cluster.unplug(first.get().into());
    let alive: Vec<Raft> = (1..)
        .zip(&rafts)
        .filter(|(number, _)| id(*number) != first)
        .map(|(_, raft)| raft.clone())
        .collect();
    let second = wait_for_leader(&alive[0], Some(first)).await;
    assert_ne!(second, first);
    for raft in &alive {
        wait_for_entry(raft, &entry).await;
    }

    let next = settled("chain-1", 8, 1);
    assert_ne!(replicate(&alive, &next).await, first);
    wait_for_entry(&alive[0], &next).await;
    wait_for_entry(&alive[1], &next).await;
}

#[tokio::test]
async fn a_follower_refuses_entries_and_names_the_leader() {
    let cluster = Cluster::new(TIMING);
    let rafts = cluster.start_all().await;
    let chosen = replicate(&rafts, &settled("chain-1", 1, 1)).await;
    let follower = rafts.iter().find(|raft| !raft.leadership().borrow().is_leader()).unwrap();
    wait_for_leader(follower, None).await;

    let refused = follower.replicate(vec![settled("chain-1", 2, 1)]).await;
    assert!(matches!(refused, Err(RaftError::NotLeader { leader }) if leader == Some(chosen)));

    let garbage = SettledSignature { sign_bytes: vec![1], ..settled("chain-1", 2, 1) };
    assert!(matches!(rafts[0].replicate(vec![garbage]).await, Err(RaftError::Entry(_))));
}

#[tokio::test]
async fn a_restart_keeps_vote_log_and_signatures() {
    let cluster = Cluster::new(TIMING);
    let rafts = cluster.start_all().await;
    let entries: Vec<SettledSignature> =
        (1..=5).map(|height| settled("chain-1", height, 1)).collect();
    for entry in &entries {
        replicate(&rafts, entry).await;
    }

    let mut before = Vec::new();
    for raft in &rafts {
        wait_for_entry(raft, &entries[4]).await;
        before.push(raft.status());
    }

    for (number, raft) in (1..).zip(rafts) {
        cluster.stop(number, raft).await;
    }

    // Restart only one member, so that its state cannot come from a peer.
    let raft = cluster.start(1).await;
    let after = raft.status();
    assert_eq!(raft.settled(&entries[4].chain, &key(), None), Some(entries[4].clone()));
    assert!(after.term >= before[0].term, "{after:?} after {before:?}");
    assert!(after.last_log >= before[0].last_log, "{after:?} after {before:?}");

    let restarted = vec![raft, cluster.start(2).await, cluster.start(3).await];
    replicate(&restarted, &settled("chain-1", 6, 1)).await;
}

#[tokio::test]
async fn lagging_follower_catches_up_from_a_snapshot() {
    let cluster = Cluster::new(Timing { snapshot_after: 20, keep_entries: 3, ..TIMING });
    let mut rafts = cluster.start_all().await;
    replicate(&rafts, &settled("chain-1", 1, 1)).await;
    let late = rafts.pop().unwrap();
    cluster.stop(3, late).await;

    let other_chain = settled("chain-2", 1, 9);
    replicate(&rafts, &other_chain).await;
    for height in 2..=60 {
        replicate(&rafts, &settled("chain-1", height, 1)).await;
    }
    for raft in &rafts {
        let status = wait_for_status(raft, |status| status.purged >= Some(30)).await;
        assert!(status.snapshot >= Some(40), "{status:?}");
    }

    let late = cluster.start(3).await;
    wait_for_entry(&late, &settled("chain-1", 60, 1)).await;
    wait_for_entry(&late, &other_chain).await;
    let status = late.status();
    assert!(status.snapshot >= Some(40), "not by snapshot: {status:?}");

    // The snapshot must also be on the follower's disk.
    cluster.stop(3, late).await;
    for number in [1, 2] {
        cluster.unplug(number);
    }
    let late = cluster.start(3).await;
    assert_eq!(late.settled(&other_chain.chain, &key(), None), Some(other_chain));
}

#[tokio::test]
async fn leadership_changes_each_time_the_leader_steps_down() {
    let cluster = Cluster::new(TIMING);
    let rafts = cluster.start_all().await;
    let mut previous_leader = replicate(&rafts, &settled("chain-1", 1, 1)).await;

    for height in 2..=4 {
        rafts[usize::from(previous_leader.get()) - 1].step_down(None);
        for raft in &rafts {
            assert_ne!(wait_for_leader(raft, Some(previous_leader)).await, previous_leader);
        }
        previous_leader = replicate(&rafts, &settled("chain-1", height, 1)).await;
    }
}

#[tokio::test]
async fn member_that_lost_its_state_votes_again_only_under_a_new_raft_id() {
    let cluster = Cluster::new(TIMING);
    let mut rafts = cluster.start_all().await;
    let entry = settled("chain-1", 1, 1);
    replicate(&rafts, &entry).await;
    let lost = rafts.pop().unwrap();
    cluster.stop(3, lost).await;
    replicate(&rafts, &settled("chain-1", 2, 1)).await;

    let store = Store::create(&cluster.path(33)).unwrap();
    create_state(&store, 2).unwrap();
    let readded = cluster.start_with(3, store).await;

    let leading = &rafts[0];
    let following = &rafts[1];
    let (leading, following) = if leading.leadership().borrow().is_leader() {
        (leading, following)
    } else {
        (following, leading)
    };

    assert!(matches!(following.admit(id(3), 2).await, Err(RaftError::NotLeader { .. })));
    leading.admit(id(3), 2).await.unwrap();
    leading.admit(id(3), 2).await.unwrap();
    assert!(matches!(
        leading.admit(id(3), 1).await,
        Err(RaftError::OldGeneration { known: 2, .. })
    ));
    wait_for_entry(&readded, &settled("chain-1", 2, 1)).await;

    // The re-added member's vote and log count: it forms a majority without the other follower.
    let number = if rafts[0].leadership().borrow().is_leader() { 2 } else { 1 };
    cluster.unplug(number);
    let last = settled("chain-1", 3, 1);
    let pair = [rafts[usize::try_from(2 - number).unwrap()].clone(), readded.clone()];
    replicate(&pair, &last).await;
    wait_for_entry(&readded, &last).await;
}
