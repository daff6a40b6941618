//! Measures Celestia's raw bytes in a 2-of-3 cluster: their own latency, and that of votes while
//! raw requests arrive back to back.

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use cosigner::privval::proto::SignBytesRequest;
use cosigner::privval::proto::message::Sum;
use cosigner::types::{PublicKey, Signature, Verifier};
use prost::Message as _;
use support::cluster::{CHAIN, ClusterSpec};
use support::mock_node::MockNode;
use support::node::RETRY_INTERVAL;

use crate::load::StopGuard;
use crate::row::{Goal, Row, percentile};
use crate::run::Run;
use crate::site::{HEIGHT_INTERVAL, Site, WARM_UP_HEIGHTS, nth_vote, vote};

/// Celestia's limit for the median.
const GOAL: Goal = Goal::AtMost(10.0);

const SMALL_BYTES: usize = 100;

/// The compact block of a full block.
const LARGE_BYTES: usize = 72_000;

/// Requests raw bytes, with a new ID each time.
struct RawClient {
    key: PublicKey,
    requests: u64,
}

/// Requests raw bytes back to back, over a connection that also carries votes.
///
/// CometBFT releases the connection while it waits to retry a request, so a vote waits only for an
/// attempt that is in progress.
struct Flood {
    first_attempt: Instant,
    next_attempt: Instant,
    /// The latency of each signed request, with its retries.
    took: Vec<Duration>,
}

pub(crate) fn measure(run: &mut Run) {
    let mut site = Site::start(ClusterSpec::new(2, 3).raw_bytes(&[1, 2, 3], "celestia"));
    let leader = site.leader();
    let mut raw = RawClient { key: site.cluster.public_key(), requests: 0 };
    let [node, other_node] = site.nodes.get_disjoint_mut([leader - 1, leader % 3]).unwrap();
    let mut votes = (0..).map(nth_vote);
    let mut next_vote = |node: &mut MockNode| vote(node, &votes.next().unwrap()).unwrap();

    paced(WARM_UP_HEIGHTS, || next_vote(node) + raw.ask(node, SMALL_BYTES));
    for size in [SMALL_BYTES, LARGE_BYTES] {
        let took = paced(run.heights, || raw.ask(node, size));
        run.add(raw_row(format!("2-of-3, {size} raw bytes"), &took));
    }

    let alone = percentile(&paced(run.heights, || next_vote(node)), 50);
    let row = |name: &str, took: &[Duration]| {
        Row::from_votes(format!("2-of-3, votes while {name} asks for raw bytes"), took)
            .figure("p50", percentile(took, 50), "ms", GOAL)
            .figure("p50 / p50 alone", percentile(took, 50) / alone, "", Goal::Informational)
    };

    let mut flood = Flood::new();
    let behind_raw_bytes = |_| {
        let due = Instant::now() + HEIGHT_INTERVAL;
        flood.run_until(due, &mut raw, node);
        due.elapsed() + next_vote(node)
    };
    run.add(row("the same node", &(0..run.heights).map(behind_raw_bytes).collect::<Vec<_>>()));
    run.add(raw_row(format!("2-of-3, {SMALL_BYTES} raw bytes, back to back"), &flood.took));

    let has_ended = AtomicBool::new(false);
    let took = thread::scope(|scope| {
        scope.spawn(|| {
            while !has_ended.load(Ordering::Relaxed) {
                raw.ask(other_node, SMALL_BYTES);
            }
        });
        let _guard = StopGuard(&has_ended);
        paced(run.heights, || next_vote(node))
    });
    run.add(row("another node", &took));
}

fn raw_row(name: String, took: &[Duration]) -> Row {
    Row::from_votes(name, took).figure("p50", percentile(took, 50), "ms", GOAL)
}

/// Collects the latencies of requests with a pause between them.
fn paced(count: i64, mut request: impl FnMut() -> Duration) -> Vec<Duration> {
    let after_pause = |_| {
        thread::sleep(HEIGHT_INTERVAL);
        request()
    };
    (0..count).map(after_pause).collect()
}

impl RawClient {
    /// Returns the latency, which includes retries.
    fn ask(&mut self, node: &mut MockNode, size: usize) -> Duration {
        let started = Instant::now();
        self.ask_with(size, |request| Some(node.exchange(request))).unwrap() - started
    }

    /// Verifies the signature, and returns when it arrived. Returns `None` without a reply.
    fn ask_with(
        &mut self,
        size: usize,
        exchange: impl FnOnce(&Sum) -> Option<Sum>,
    ) -> Option<Instant> {
        self.requests += 1;
        let request = SignBytesRequest {
            value: CHAIN.into(),
            raw_bytes: vec![7; size],
            unique_id: self.requests.to_string().into(),
        };
        let encoded = request.encode_length_delimited_to_vec();

        let reply = exchange(&Sum::SignBytesRequest(request))?;
        let arrived = Instant::now();

        let Sum::SignBytesResponse(response) = reply else { panic!("{reply:?}") };
        assert_eq!(response.error, None);
        let signature = Signature::new(self.key.algorithm(), response.signature);
        let sign_bytes = [b"COMET::RAW_BYTES::SIGN".as_slice(), &encoded].concat();
        assert!(Verifier::new(&self.key).unwrap().accepts(&sign_bytes, &signature));
        Some(arrived)
    }
}

impl Flood {
    fn new() -> Self {
        let now = Instant::now();
        Self { first_attempt: now, next_attempt: now, took: Vec::new() }
    }

    /// Returns when `due` has passed and the connection is free.
    fn run_until(&mut self, due: Instant, raw: &mut RawClient, node: &mut MockNode) {
        loop {
            thread::sleep(self.next_attempt.min(due).saturating_duration_since(Instant::now()));
            if Instant::now() >= due {
                return;
            }

            match raw.ask_with(SMALL_BYTES, |request| node.exchange_once(request)) {
                Some(arrived) => {
                    self.took.push(arrived - self.first_attempt);
                    self.first_attempt = Instant::now();
                }
                None => self.next_attempt = Instant::now() + RETRY_INTERVAL,
            }
        }
    }
}
