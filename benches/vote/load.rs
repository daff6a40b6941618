//! Background load: nodes that vote like a very fast chain while the cluster is being disrupted.

use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use support::mock_node::MockNode;

use crate::site::{nth_vote, vote, wait_for_signer};

pub(crate) const VOTE_INTERVAL: Duration = Duration::from_millis(5);

pub(crate) struct Load {
    /// One mock node per cosigner, in order of member ID.
    nodes: Vec<Mutex<MockNode>>,
    /// The members whose nodes send requests. Locked while a vote is in progress.
    active_members: Mutex<Vec<usize>>,
    /// The number of the next vote.
    next: AtomicI64,
}

/// A vote that all active nodes requested at once.
pub(crate) struct VoteResult {
    /// When the last node got its response.
    pub(crate) at: Instant,
    /// The slowest node's latency, or `None` if any node got no signature.
    pub(crate) took: Option<Duration>,
}

/// Stops a background load when dropped, even if the measurement panics.
pub(crate) struct StopGuard<'run>(pub(crate) &'run AtomicBool);

impl Drop for StopGuard<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

impl Load {
    /// The nodes must not have requested anything yet.
    pub(crate) fn new(nodes: Vec<MockNode>) -> Self {
        let nodes = nodes.into_iter().map(Mutex::new).collect();
        Self { nodes, active_members: Mutex::default(), next: AtomicI64::new(0) }
    }

    /// Makes only these members' nodes send requests, from the next vote on. When this returns, no
    /// request to another member is in progress.
    pub(crate) fn set_active_members(&self, members: &[usize]) {
        let before = self.active_members.lock().unwrap().clone();
        for member in members.iter().filter(|member| !before.contains(member)) {
            wait_for_signer(&mut self.nodes[*member - 1].lock().unwrap());
        }
        *self.active_members.lock().unwrap() = members.to_vec();
    }

    /// Keeps voting while `action` runs.
    pub(crate) fn during(&self, action: impl FnOnce()) -> Vec<VoteResult> {
        let has_ended = AtomicBool::new(false);
        thread::scope(|scope| {
            let votes = scope.spawn(|| self.vote_until(&has_ended));
            let guard = StopGuard(&has_ended);
            action();
            drop(guard);
            votes.join().unwrap()
        })
    }

    fn vote_until(&self, has_ended: &AtomicBool) -> Vec<VoteResult> {
        let mut votes = Vec::new();
        let mut due = Instant::now();
        while !has_ended.load(Ordering::Relaxed) {
            votes.push(self.vote());
            // A delayed chain resumes at its usual pace and does not catch up.
            due = (due + VOTE_INTERVAL).max(Instant::now());
            thread::sleep(due.saturating_duration_since(Instant::now()));
        }
        votes
    }

    fn vote(&self) -> VoteResult {
        let request = nth_vote(self.next.fetch_add(1, Ordering::Relaxed));
        let members = self.active_members.lock().unwrap();

        let latencies = thread::scope(|scope| {
            let spawn_vote = |member: &usize| {
                let node = &self.nodes[*member - 1];
                let request = &request;
                scope.spawn(move || vote(&mut node.lock().unwrap(), request))
            };
            let waiting: Vec<_> = members.iter().map(spawn_vote).collect();
            let results: Vec<_> =
                waiting.into_iter().map(|handle| handle.join().unwrap()).collect();
            results.into_iter().collect::<Option<Vec<Duration>>>()
        });

        let slowest = latencies.and_then(|latencies| latencies.into_iter().max());
        VoteResult { at: Instant::now(), took: slowest }
    }
}

/// The latencies of the signed votes.
pub(crate) fn signed_latencies(votes: &[VoteResult]) -> Vec<Duration> {
    votes.iter().filter_map(|vote| vote.took).collect()
}

/// The number of votes for which a node got no signature.
pub(crate) fn lost(votes: &[VoteResult]) -> u32 {
    u32::try_from(votes.iter().filter(|vote| vote.took.is_none()).count()).unwrap()
}

/// The longest time between two votes that were signed.
pub(crate) fn longest_gap(votes: &[VoteResult]) -> Duration {
    let signed: Vec<Instant> =
        votes.iter().filter(|vote| vote.took.is_some()).map(|vote| vote.at).collect();
    signed.windows(2).map(|pair| pair[1] - pair[0]).max().expect("votes before and after")
}
