//! A mock node that votes in the background, at the pace of a chain.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use cosigner::types::Timestamp;

use super::mock_node::{Kind, MockNode, NodeRequest, SignOutcome};
use super::node::{MAX_ATTEMPTS, RETRY_INTERVAL};
use super::rpc::{Chain, SignedVote};
use super::wait::{self, TIMEOUT};

/// A chain that advances with the clock, whether or not our validator votes.
#[derive(Clone, Copy)]
pub struct Pace {
    started_at: Instant,
    first_height: i64,
    block_interval: Duration,
}

impl Pace {
    /// A chain whose `first_height` starts now.
    pub fn new(first_height: i64, block_interval: Duration) -> Self {
        Self { started_at: Instant::now(), first_height, block_interval }
    }

    fn height(&self) -> i64 {
        let blocks = self.started_at.elapsed().as_nanos() / self.block_interval.as_nanos();
        self.first_height + i64::try_from(blocks).unwrap()
    }

    fn time_until(&self, height: i64) -> Duration {
        let blocks = u32::try_from(height - self.first_height).unwrap();
        (self.block_interval * blocks).saturating_sub(self.started_at.elapsed())
    }
}

/// One vote that the node requested.
#[derive(Clone, Copy, Debug)]
pub struct Vote {
    pub height: i64,
    pub kind: Kind,
    pub requested_at: Instant,
    /// The latency including retries, or `None` if the vote was not signed.
    pub took: Option<Duration>,
    /// How many connections the node had accepted when the request ended.
    pub connections: u32,
}

/// Runs one height as CometBFT does: a prevote, a precommit, and a request for the public key.
pub fn run_height(node: &mut MockNode, height: i64) -> [Vote; 2] {
    run_height_on(node, height, None)
}

/// Like [`run_height`]. The signed precommit goes into the newest block of `chain`.
fn run_height_on(node: &mut MockNode, height: i64, chain: Option<&Mutex<Chain>>) -> [Vote; 2] {
    let votes = [Kind::Prevote, Kind::Precommit].map(|kind| {
        let requested_at = Instant::now();
        let request = NodeRequest::new(kind, height, [5; 32]);
        let took = match node.ask(&request, TIMEOUT) {
            SignOutcome::Signed(signed) => {
                if let Some(chain) = chain.filter(|_| kind == Kind::Precommit) {
                    let time = signed.timestamp.unwrap();
                    let time = Timestamp::new(time.seconds, time.nanos).unwrap();
                    let fields = request.fields.with_timestamp(time);
                    let mut chain = chain.lock().unwrap();
                    chain.commit(SignedVote { fields, signature: signed.signature });
                    // The commit becomes final with the next height.
                    chain.letters.pop();
                }
                Some(node.took())
            }
            SignOutcome::Invalid(reason) => panic!("height {height}: {reason}"),
            SignOutcome::Refused(_) | SignOutcome::Silent => None,
        };
        Vote { height, kind, requested_at, took, connections: node.accepted() }
    });

    for _ in 0..MAX_ATTEMPTS {
        if node.ask_public_key(TIMEOUT).is_some() {
            break;
        }
        thread::sleep(RETRY_INTERVAL);
    }
    votes
}

/// A node that votes until it is dropped. If it falls behind, it skips to the chain's height.
pub struct PacedNode {
    address: String,
    pace: Pace,
    votes: Arc<Mutex<Vec<Vote>>>,
    is_stopped: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

impl PacedNode {
    pub fn start(node: MockNode, pace: Pace) -> Self {
        Self::spawn(node, pace, None)
    }

    /// A node whose precommits go into the blocks of `chain`.
    pub fn committing(node: MockNode, pace: Pace, chain: Arc<Mutex<Chain>>) -> Self {
        Self::spawn(node, pace, Some(chain))
    }

    fn spawn(mut node: MockNode, pace: Pace, chain: Option<Arc<Mutex<Chain>>>) -> Self {
        let address = node.address();
        let votes = Arc::new(Mutex::new(Vec::new()));
        let is_stopped = Arc::new(AtomicBool::new(false));

        let (record, stop) = (votes.clone(), is_stopped.clone());
        let thread = thread::spawn(move || {
            while !stop.load(Ordering::Relaxed) {
                let height = pace.height();
                let votes = run_height_on(&mut node, height, chain.as_deref());
                record.lock().unwrap().extend(votes);
                while pace.height() == height {
                    node.idle(pace.time_until(height + 1));
                }
            }
        });
        Self { address, pace, votes, is_stopped, thread: Some(thread) }
    }

    /// The address that cosigners dial.
    pub fn address(&self) -> &str {
        &self.address
    }

    /// The votes of all finished heights.
    pub fn votes(&self) -> Vec<Vote> {
        assert!(!self.thread.as_ref().unwrap().is_finished(), "the node has panicked");
        self.votes.lock().unwrap().clone()
    }

    /// Lets the node finish its current height, and returns all its votes.
    pub fn stop(self) -> Vec<Vote> {
        let votes = Arc::clone(&self.votes);
        drop(self);
        votes.lock().unwrap().clone()
    }

    /// Waits until the node has finished this many more heights.
    pub fn pass_heights(&self, heights: usize) {
        for _ in 0..heights {
            let before = self.votes().len();
            wait::until(TIMEOUT, || "the next height".into(), || self.votes().len() > before);
        }
    }

    /// Sleeps until a height is `lead` away, which must be less than the block interval.
    pub fn sleep_until_before_height(&self, lead: Duration) {
        let next = self.pace.time_until(self.pace.height() + 1);
        let remaining = if next < lead { next + self.pace.block_interval } else { next };
        thread::sleep(remaining - lead);
    }

    /// Waits for this many more heights, and returns their votes.
    pub fn next_votes(&self, heights: usize) -> Vec<Vote> {
        let earlier = self.votes().len();
        self.pass_heights(heights);
        self.votes().split_off(earlier)
    }

    /// Asserts that every vote so far was signed.
    #[track_caller]
    pub fn assert_all_signed(&self) {
        let unsigned: Vec<Vote> =
            self.votes().into_iter().filter(|vote| vote.took.is_none()).collect();
        assert!(unsigned.is_empty(), "{unsigned:?}");
    }
}

impl Drop for PacedNode {
    fn drop(&mut self) {
        self.is_stopped.store(true, Ordering::Relaxed);
        // A failed test should not wait for a node that may be retrying.
        if !thread::panicking() {
            self.thread.take().unwrap().join().unwrap();
        }
    }
}
