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
        let row = Row::from_votes(format!("2-of-3, {size} raw bytes"), &took);
        run.add(row.figure("p50", percentile(&took, 50), "ms", GOAL));
    }

    let alone = percentile(&paced(run.heights, || next_vote(node)), 50);
    let row = |name: &str, took: &[Duration]| {
        Row::from_votes(format!("2-of-3, votes while {name} asks for raw bytes"), took)
            .figure("p50", percentile(took, 50), "ms", GOAL)
            .figure("p50 / p50 alone", percentile(took, 50) / alone, "", Goal::Informational)
    };

    // A node sends one request at a time, so a vote first waits for the raw request in progress.
    let behind_raw_bytes = |_| {
        let due = Instant::now() + HEIGHT_INTERVAL;
        while Instant::now() < due {
            raw.ask(node, SMALL_BYTES);
        }
        due.elapsed() + next_vote(node)
    };
    run.add(row("the same node", &(0..run.heights).map(behind_raw_bytes).collect::<Vec<_>>()));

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

/// Collects the latencies of requests with a pause between them.
fn paced(count: i64, mut request: impl FnMut() -> Duration) -> Vec<Duration> {
    let after_pause = |_| {
        thread::sleep(HEIGHT_INTERVAL);
        request()
    };
    (0..count).map(after_pause).collect()
}

impl RawClient {
    /// Returns the latency, which excludes the verification of the signature.
    fn ask(&mut self, node: &mut MockNode, size: usize) -> Duration {
        self.requests += 1;
        let request = SignBytesRequest {
            value: CHAIN.into(),
            raw_bytes: vec![7; size],
            unique_id: self.requests.to_string().into(),
        };
        let encoded = request.encode_length_delimited_to_vec();

        let started = Instant::now();
        let reply = node.exchange(&Sum::SignBytesRequest(request));
        let took = started.elapsed();

        let Sum::SignBytesResponse(response) = reply else { panic!("{reply:?}") };
        assert_eq!(response.error, None);
        let signature = Signature::new(self.key.algorithm(), response.signature);
        let sign_bytes = [b"COMET::RAW_BYTES::SIGN".as_slice(), &encoded].concat();
        assert!(Verifier::new(&self.key).unwrap().accepts(&sign_bytes, &signature));
        took
    }
}
