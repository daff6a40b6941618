//! Requests a stream of votes while a test changes the cluster.

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use super::cluster::{Cluster, ClusterSpec};
use super::mock_node::{Kind, MockNode, NodeRequest, SignOutcome};
use super::wait::TIMEOUT;

/// The delay between two votes. It is short enough that votes fall into every step of a change.
const VOTE_INTERVAL: Duration = Duration::from_millis(20);

/// Stops the votes when dropped, so that they also stop if the test panics.
pub struct Stop<'f>(pub &'f AtomicBool);

impl Drop for Stop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// When a vote was requested, and how long it took.
pub type Vote = (Instant, Duration);

/// Requests precommits at consecutive heights until `stopped` is set. Each one must be signed.
pub fn vote_until(stopped: &AtomicBool, node: &mut MockNode) -> Vec<Vote> {
    let mut votes = Vec::new();
    while !stopped.load(Ordering::Relaxed) {
        let height = votes.len() as i64 + 1;
        let started_at = Instant::now();
        let outcome = node.ask(&NodeRequest::new(Kind::Precommit, height, [7; 32]), TIMEOUT);
        assert!(matches!(outcome, SignOutcome::Signed(_)), "height {height} is lost: {outcome:?}");
        votes.push((started_at, started_at.elapsed()));
        thread::sleep(VOTE_INTERVAL);
    }

    assert!(!votes.is_empty(), "stopped before the first vote");
    votes
}

/// Starts a cluster whose cosigners all dial one node, and has it sign height 1.
pub fn started(spec: ClusterSpec) -> (Cluster, MockNode) {
    let mut node = MockNode::listen();
    let mut cluster = Cluster::new(spec.shared_node(&node.address()));
    node.verify_with(cluster.public_key());
    cluster.start_all();
    signs(&mut node, 1);
    cluster.wait_all_ready();
    (cluster, node)
}

/// Asserts that a precommit at this height is signed.
#[track_caller]
pub fn signs(node: &mut MockNode, height: i64) {
    let outcome = node.ask(&NodeRequest::new(Kind::Precommit, height, [1; 32]), TIMEOUT);
    assert!(matches!(outcome, SignOutcome::Signed(_)), "height {height}: {outcome:?}");
}

/// Runs `action` while consecutive heights from 2 are being signed. Returns the next height.
pub fn while_voting(node: &mut MockNode, action: impl FnOnce()) -> i64 {
    let is_done = AtomicBool::new(false);
    thread::scope(|scope| {
        let voting = scope.spawn(|| {
            let heights = (2..).take_while(|_| !is_done.load(Ordering::Relaxed));
            let sign_block = |height: &i64| {
                signs(node, *height);
                // The block interval.
                thread::sleep(Duration::from_millis(50));
            };
            heights.inspect(sign_block).last().unwrap_or(1) + 1
        });

        let stop = Stop(&is_done);
        action();
        drop(stop);
        voting.join().unwrap()
    })
}
