//! A running cluster with one mock node per cosigner, and helpers that time its votes.

use std::thread;
use std::time::Duration;

use support::cluster::{Cluster, ClusterSpec};
use support::mock_node::{Kind, MockNode, NodeRequest, SignOutcome};
use support::network::Network;
use support::paced_node::Vote;
use support::placement::pin_leader;
use support::wait;

use crate::floor::{Floor, FloorSample};
use crate::row::{Goal, Row, percentile};

pub(crate) const HEIGHT_INTERVAL: Duration = Duration::from_millis(5);

/// A prevote and its precommit.
const VOTES_PER_HEIGHT: i64 = 2;

pub(crate) const WARM_UP_HEIGHTS: i64 = 20;

/// How long a vote is retried before it counts as lost.
const VOTE_TIMEOUT: Duration = Duration::from_secs(10);

/// Longer than all deadlines of a request combined. If the node gave up earlier, the reply could
/// still arrive and be taken for that of its next request.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(30);

/// The hash of every block.
const BLOCK: [u8; 32] = [9; 32];

pub(crate) struct Site {
    pub(crate) cluster: Cluster,
    /// One mock node per cosigner, in order of member ID.
    pub(crate) nodes: Vec<MockNode>,
    /// The delaying proxies between the cosigners, unless they are connected directly.
    pub(crate) network: Option<Network>,
    /// Times the round trips and disk writes of a vote alone, as a lower bound for its latency.
    floor: Floor,
    /// The number of the next vote.
    next: i64,
}

/// The votes that one node requested.
#[derive(Default)]
pub(crate) struct Votes {
    /// The latencies, in request order.
    pub(crate) took: Vec<Duration>,
    lost: u32,
    floors: Vec<FloorSample>,
}

impl Site {
    /// Starts a cluster whose cosigners are connected directly.
    pub(crate) fn start(spec: ClusterSpec) -> Self {
        Self::prepared(spec, None, |_| {})
    }

    /// Starts a cluster after `configure` has changed its homes.
    pub(crate) fn start_after(spec: ClusterSpec, configure: impl FnOnce(&Cluster)) -> Self {
        Self::prepared(spec, None, configure)
    }

    /// Starts a cluster with this round-trip time between any two cosigners.
    pub(crate) fn start_apart(spec: ClusterSpec, round_trip: Duration) -> Self {
        Self::prepared(spec, Some(round_trip), |_| {})
    }

    fn prepared(
        spec: ClusterSpec,
        peer_round_trip: Option<Duration>,
        configure: impl FnOnce(&Cluster),
    ) -> Self {
        let mut nodes: Vec<MockNode> = (0..spec.members).map(|_| MockNode::listen()).collect();
        let spec = nodes
            .iter()
            .enumerate()
            .fold(spec, |spec, (index, node)| spec.validator(index + 1, node.address()));

        let binary = spec.made_by.clone();
        let mut cluster = Cluster::new(spec);
        let network = peer_round_trip.map(|round_trip| {
            let network = Network::proxied(&cluster);
            cluster.ids().into_iter().for_each(|id| network.move_away(id, round_trip));
            network
        });
        configure(&cluster);
        cluster.start_all_as(&binary);
        if cluster.ids().len() > 1 {
            // Each measurement chooses its node relative to the leader, which must therefore stay.
            pin_leader(&cluster, cluster.wait_leader());
        }

        for node in &mut nodes {
            node.verify_with(cluster.public_key());
        }

        let floor =
            Floor::new(cluster.directory(), cluster.quorum(), peer_round_trip.unwrap_or_default());
        Self { cluster, nodes, network, floor, next: 0 }
    }

    pub(crate) fn leader(&self) -> usize {
        self.cluster.wait_leader()
    }

    /// Warms up, then measures votes at one member's node.
    pub(crate) fn warm_votes(&mut self, member: usize, heights: i64) -> Votes {
        self.votes(member, WARM_UP_HEIGHTS);
        self.votes(member, heights)
    }

    /// Measures votes at one member's node, and the floor after each height.
    pub(crate) fn votes(&mut self, member: usize, heights: i64) -> Votes {
        let mut votes = Votes::default();
        for _ in 0..heights {
            for _ in 0..VOTES_PER_HEIGHT {
                match vote(&mut self.nodes[member - 1], &nth_vote(self.next)) {
                    Some(took) => votes.took.push(took),
                    None => votes.lost += 1,
                }
                self.next += 1;
            }

            // Measure in the middle of the interval, because the cosigners are still busy right
            // after a reply.
            thread::sleep(HEIGHT_INTERVAL / 2);
            votes.floors.push(self.floor.measure());
            thread::sleep(HEIGHT_INTERVAL / 2);
        }
        votes
    }
}

impl Votes {
    pub(crate) fn extend(&mut self, later: Self) {
        self.took.extend(later.took);
        self.lost += later.lost;
        self.floors.extend(later.floors);
    }

    /// The latency at this percentile, in ms.
    pub(crate) fn percentile(&self, percent: usize) -> f64 {
        percentile(&self.took, percent)
    }

    /// The median floor, in ms.
    pub(crate) fn floor(&self) -> f64 {
        let totals: Vec<Duration> = self.floors.iter().copied().map(FloorSample::total).collect();
        percentile(&totals, 50)
    }

    /// The median time for a round trip to the other signers and the synchronous writes, in ms.
    pub(crate) fn to_peers_and_disk(&self) -> f64 {
        let all: Vec<Duration> = self.floors.iter().map(|floor| floor.to_peers_and_disk).collect();
        percentile(&all, 50)
    }

    /// Builds a row, which mentions lost votes only if there are any.
    pub(crate) fn row(&self, name: impl Into<String>) -> Row {
        let row = Row::from_votes(name, &self.took).floor(self.floor());
        if self.lost == 0 { row } else { with_lost(row, self.lost) }
    }
}

pub(crate) fn with_lost(row: Row, lost: u32) -> Row {
    row.figure("lost votes", f64::from(lost), "", Goal::AtMost(0.0))
}

/// A row of a paced node's votes, with the number that were not signed.
pub(crate) fn paced_row(name: String, votes: &[Vote]) -> Row {
    let took = latencies(votes);
    with_lost(Row::from_votes(name, &took), u32::try_from(votes.len() - took.len()).unwrap())
}

/// The latencies of the votes that were signed.
pub(crate) fn latencies(votes: &[Vote]) -> Vec<Duration> {
    votes.iter().filter_map(|vote| vote.took).collect()
}

/// The largest resident memory of any cosigner, in MiB.
pub(crate) fn max_memory_mib(cluster: &Cluster) -> f64 {
    let max_kib = cluster.ids().into_iter().map(|id| cluster.resident_kib(id)).max();
    max_kib.unwrap_or_default() as f64 / 1024.0
}

/// The request for the vote with this number, counting a prevote and a precommit per height from 0.
pub(crate) fn nth_vote(number: i64) -> NodeRequest {
    let is_prevote = number % VOTES_PER_HEIGHT == 0;
    let kind = if is_prevote { Kind::Prevote } else { Kind::Precommit };
    NodeRequest::new(kind, 1 + number / VOTES_PER_HEIGHT, BLOCK)
}

/// Requests a vote with retries, as CometBFT does. Returns its latency, or `None` if it is lost.
pub(crate) fn vote(node: &mut MockNode, ask: &NodeRequest) -> Option<Duration> {
    match node.ask(ask, VOTE_TIMEOUT) {
        SignOutcome::Signed(_) => Some(node.took()),
        SignOutcome::Invalid(reason) => panic!("a signature that does not verify: {reason}"),
        lost @ (SignOutcome::Refused(_) | SignOutcome::Silent) => {
            eprintln!("lost at {}: {lost:?}", ask.fields.hrs());
            None
        }
    }
}

/// Waits until the node has a cosigner that responds. Its previous one may have exited.
pub(crate) fn wait_for_signer(node: &mut MockNode) {
    let answers = || node.ask_public_key(CONNECT_TIMEOUT).is_some();
    wait::until(CONNECT_TIMEOUT, || "a signer for a validator".to_owned(), answers);
}
