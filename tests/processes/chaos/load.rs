//! Mock nodes that request signatures for conflicting blocks at the rate of a fast chain,
//! regardless of what happens to the cosigners.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use cosigner::privval::{BlockId, Fields, VoteKind};
use cosigner::types::Timestamp;
use support::cluster::{Cluster, ClusterSpec};
use support::mock_node::{KINDS, Kind, MockNode, NodeRequest, SignOutcome};
use support::node::content;
use support::rng::Rng;

/// The number of nodes, all with the same key. The last node votes for the same block as the first.
pub const NODE_COUNT: usize = 3;

/// How long a node waits for a reply before it continues without one.
const REPLY_TIMEOUT: Duration = Duration::from_secs(1);

/// Height, round and step.
pub type Position = (i64, i32, u8);

/// The requests of all nodes, by outcome.
#[derive(Clone, Debug, Default)]
pub struct LoadResults {
    /// The total number of requests.
    pub requests: u64,
    /// Answered with a signature that verifies.
    pub signed: u64,
    /// Refused by the double-sign rule.
    pub denied: u64,
    /// Refused for any other reason, such as a missing quorum.
    pub failed: u64,
    /// Not answered within [`REPLY_TIMEOUT`].
    pub timed_out: u64,
    /// The signed contents at each position. More than one at a position is a double sign.
    pub contents: BTreeMap<Position, Vec<String>>,
    /// Signatures that do not verify.
    pub invalid: Vec<String>,
}

impl LoadResults {
    /// Returns the positions at which more than one content was signed.
    pub fn double_signs(&self) -> Vec<(&Position, &Vec<String>)> {
        self.contents.iter().filter(|(_, contents)| contents.len() > 1).collect()
    }

    fn record(&mut self, position: Position, fields: &Fields, outcome: SignOutcome) {
        self.requests += 1;
        match outcome {
            SignOutcome::Signed(_) => {
                self.signed += 1;
                let contents = self.contents.entry(position).or_default();
                let content = content_of(fields);
                if !contents.contains(&content) {
                    contents.push(content);
                }
            }
            SignOutcome::Refused(reason) if is_denial(&reason) => self.denied += 1,
            SignOutcome::Refused(_) => self.failed += 1,
            SignOutcome::Invalid(reason) => self.invalid.push(format!("{position:?}: {reason}")),
            SignOutcome::Silent => self.timed_out += 1,
        }
    }
}

/// Returns the part that two signatures at one position must share. Votes may differ in their
/// timestamp, but proposals may not.
fn content_of(fields: &Fields) -> String {
    match fields {
        Fields::Vote(vote) => format!("{:?}", vote.block_id),
        Fields::Proposal(_) => format!("{fields:?}"),
    }
}

/// Whether this error comes from the double-sign rule or the height jump limit.
fn is_denial(reason: &str) -> bool {
    let words = ["regression", "conflicting data", "no SignBytes", "ahead"];
    words.iter().any(|word| reason.contains(word))
}

struct Shared {
    started_at: Instant,
    block_interval: Duration,
    stop: AtomicBool,
    results: Mutex<LoadResults>,
}

impl Shared {
    /// The current height. The chain advances whether or not this validator signs.
    fn height(&self) -> i64 {
        let heights = self.started_at.elapsed().as_millis() / self.block_interval.as_millis();
        i64::try_from(heights).unwrap() + 1
    }

    fn results(&self) -> MutexGuard<'_, LoadResults> {
        // A thread that panics while it reads the results leaves them intact.
        self.results.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn is_stopped(&self) -> bool {
        self.stop.load(Ordering::Relaxed)
    }
}

/// Nodes that are listening, but not sending requests yet.
pub struct IdleNodes(Vec<MockNode>);

impl IdleNodes {
    /// Creates the nodes and adds them to the description of a cluster. Every cosigner dials the
    /// first node. The second node gets the cosigners with odd IDs, and the third those with even
    /// IDs.
    pub fn for_cluster(mut spec: ClusterSpec) -> (Self, ClusterSpec) {
        let mock_nodes: Vec<MockNode> = (0..NODE_COUNT).map(|_| MockNode::listen()).collect();
        for (number, mock_node) in mock_nodes.iter().enumerate() {
            for id in 1..=spec.members {
                if number == 0 || id % 2 == number % 2 {
                    spec = spec.validator(id, mock_node.address());
                }
            }
        }
        (Self(mock_nodes), spec)
    }

    /// Starts the nodes, which advance by one height per `block_interval`.
    pub fn start_load(self, cluster: &Cluster, rng: &mut Rng, block_interval: Duration) -> Load {
        let shared = Arc::new(Shared {
            started_at: Instant::now(),
            block_interval,
            stop: AtomicBool::new(false),
            results: Mutex::default(),
        });

        let threads = self.0.into_iter().enumerate().map(|(number, mut mock_node)| {
            mock_node.verify_with(cluster.public_key());
            let block = [u8::try_from(number % (NODE_COUNT - 1)).unwrap() + 1; 32];
            let shared = Arc::clone(&shared);
            let rng = rng.fork();
            thread::spawn(move || LoadNode { mock_node, block, shared, rng }.run())
        });
        Load { threads: threads.collect(), shared }
    }
}

/// Nodes that send requests until they are stopped.
pub struct Load {
    threads: Vec<JoinHandle<()>>,
    shared: Arc<Shared>,
}

impl Load {
    /// The results so far.
    pub fn results(&self) -> MutexGuard<'_, LoadResults> {
        self.shared.results()
    }

    /// Stops the nodes and returns the final results.
    pub fn finish(mut self) -> LoadResults {
        self.shared.stop.store(true, Ordering::Relaxed);
        for thread in self.threads.drain(..) {
            thread.join().unwrap();
        }
        let results = self.results();
        results.clone()
    }
}

impl Drop for Load {
    fn drop(&mut self) {
        self.shared.stop.store(true, Ordering::Relaxed);
    }
}

struct LoadNode {
    mock_node: MockNode,
    block: [u8; 32],
    shared: Arc<Shared>,
    rng: Rng,
}

impl LoadNode {
    fn run(mut self) {
        let mut last_height = 0;
        while !self.shared.is_stopped() {
            let height = self.shared.height();
            if height == last_height {
                thread::sleep(self.shared.block_interval / 10);
                continue;
            }
            last_height = height;

            for kind in KINDS {
                self.ask(kind, height, 0, Some(self.block));
            }

            match self.rng.below::<u8>(10) {
                // Repeat the precommit with a new timestamp, as after a lost reply.
                0..3 => self.ask(Kind::Precommit, height, 0, Some(self.block)),
                // Vote nil in an extra round.
                3 => {
                    self.ask(Kind::Prevote, height, 1, None);
                    self.ask(Kind::Precommit, height, 1, None);
                }
                // Request a recent height again, as in a WAL replay, possibly for another block.
                4 => {
                    let heights_back: i64 = self.rng.below(20);
                    let kind = self.rng.pick(&KINDS);
                    let block = self.rng.pick(&[Some(self.block), Some([9; 32]), None]);
                    self.ask(kind, (height - heights_back).max(1), 0, block);
                }
                _ => {}
            }
        }
    }

    fn ask(&mut self, kind: Kind, height: i64, round: i32, block: Option<[u8; 32]>) {
        if self.shared.is_stopped() {
            return;
        }

        let block = block.and_then(|hash| BlockId::new(Some(hash), 1, Some(hash)));
        let fields = match kind {
            // Use a fixed timestamp, so that a repeated proposal has the same bytes. With a new
            // timestamp it would get the old signature.
            Kind::Proposal => content::proposal(height, round, block)
                .with_timestamp(Timestamp::new(1_700_000_000 + height, 0).unwrap()),
            Kind::Prevote => content::vote(VoteKind::Prevote, height, round, block),
            Kind::Precommit => content::vote(VoteKind::Precommit, height, round, block),
        };

        let ask = NodeRequest { fields, extension: None, non_rp: None };
        let outcome = self.mock_node.ask(&ask, REPLY_TIMEOUT);
        let mut results = self.shared.results();
        results.record((height, round, kind.step()), &ask.fields, outcome);
    }
}
