//! One vote after the other, while something else is done to the cluster.

use super::wait::TIMEOUT;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use super::asker::{Ask, Asker, Ending, Kind};
use super::cluster::{Cluster, Shape};

/// Between two votes. Short enough that votes fall into every step of a change.
const PAUSE: Duration = Duration::from_millis(20);

/// Ends the votes, also when the test fails.
pub struct Stop<'f>(pub &'f AtomicBool);

impl Drop for Stop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// When a vote was asked for, and how long it took.
pub type Vote = (Instant, Duration);

/// Has one height after the other signed, each of them.
pub fn vote_until(stopped: &AtomicBool, validator: &mut Asker) -> Vec<Vote> {
    let mut votes = Vec::new();
    while !stopped.load(Ordering::Relaxed) {
        let (height, begun) = (votes.len() as i64 + 1, Instant::now());
        let ending = validator.ask(&Ask::new(Kind::Precommit, height, [7; 32]), TIMEOUT);
        assert!(matches!(ending, Ending::Signed(_)), "height {height} is lost: {ending:?}");
        votes.push((begun, begun.elapsed()));
        thread::sleep(PAUSE);
    }
    assert!(!votes.is_empty(), "stopped before the first vote");
    votes
}

/// Starts a cluster whose members all dial one node, and has height 1 signed.
pub fn started(shape: Shape) -> (Cluster, Asker) {
    let mut asker = Asker::listen();
    let mut cluster = Cluster::new(shape.validator_of_all(&asker.address()));
    asker.verify_with(cluster.public_key());
    cluster.start_all();
    signs(&mut asker, 1);
    cluster.wait_all_ready();
    (cluster, asker)
}

/// Asserts that a precommit at this height is signed.
#[track_caller]
pub fn signs(asker: &mut Asker, height: i64) {
    let ending = asker.ask(&Ask::new(Kind::Precommit, height, [1; 32]), TIMEOUT);
    assert!(matches!(ending, Ending::Signed(_)), "height {height}: {ending:?}");
}

/// Has one height after the other signed meanwhile. Returns the next one.
pub fn while_voting(asker: &mut Asker, action: impl FnOnce()) -> i64 {
    let is_done = AtomicBool::new(false);
    thread::scope(|scope| {
        let voting = scope.spawn(|| {
            let heights = (2..).take_while(|_| !is_done.load(Ordering::Relaxed));
            let block = |height: &i64| {
                signs(asker, *height);
                // The time of a block.
                thread::sleep(Duration::from_millis(50));
            };
            heights.inspect(block).last().unwrap_or(1) + 1
        });
        let stop = Stop(&is_done);
        action();
        drop(stop);
        voting.join().unwrap()
    })
}
