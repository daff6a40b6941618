//! Twenty chains whose nodes vote in the background, and whose RPCs serve those votes.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::ops::RangeInclusive;
use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::sync::{Arc, Mutex};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use serde_json::Value;

use super::cluster::{CHAIN, Cluster, edit};
use super::mock_node::MockNode;
use super::network::{Layout, Network};
use super::paced_node::{Pace, PacedNode};
use super::rpc::{Chain, serve};
use super::second_chain::add_chain;
use super::wait::{self, TIMEOUT};
use super::{http, key};

/// Cosigner 1 reads the blocks, but is too far away to take part in most signatures.
const LAYOUT: Layout = [130, 130, 20];
const BLOCK_INTERVAL: Duration = Duration::from_secs(3);
const FIRST_HEIGHT: i64 = 2;
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// The findings that suggest another signer.
const SUSPICIONS: [&str; 6] = [
    "foreign_vote",
    "height_held",
    "key_suspended",
    "vote_unconfirmed",
    "vote_unexplained",
    "vote_unverified",
];

pub struct VotingChains {
    pub network: Network,
    idle: Vec<(MockNode, Arc<Mutex<Chain>>)>,
    nodes: Vec<PacedNode>,
}

impl VotingChains {
    /// Adds nineteen chains to a stopped 2-of-3 cluster, sets `rpc` for all, and moves the
    /// cosigners apart. `first` is the node of the cluster's own chain.
    pub fn add_to(cluster: &Cluster, mut first: MockNode) -> Self {
        first.verify_with(cluster.public_key());
        let mut chains = vec![(CHAIN, first, cluster.public_key())];
        for number in 1..20 {
            let id: &str = format!("zone-{number:02}").leak();
            let node = add_chain(cluster, id, MockNode::listen_for(id));
            chains.push((
                id,
                node,
                key::public_of(&cluster.directory().join(format!("{id}.json"))),
            ));
        }

        let mut idle = Vec::new();
        for (id, node, key) in chains {
            let chain = Chain { letters: "a".to_owned(), id: Some(id), ..Chain::default() };
            let chain = Arc::new(Mutex::new(chain));
            let url = serve(&chain, hex::encode_upper(key.address()));
            let line = format!("\nid = \"{id}\"\n");
            for member in cluster.ids() {
                edit(cluster, member, |text| {
                    text.replacen(&line, &format!("{line}rpc = \"{url}\"\n"), 1)
                });
            }
            idle.push((node, chain));
        }

        let network = Network::proxied(cluster);
        network.set_layout(LAYOUT);
        Self { network, idle, nodes: Vec::new() }
    }

    pub fn start_voting(&mut self) {
        let pace = Pace::new(FIRST_HEIGHT, BLOCK_INTERVAL);
        let start = |(node, chain)| PacedNode::committing(node, pace, chain);
        self.nodes = self.idle.drain(..).map(start).collect();
    }

    /// Waits until these cosigners have checked a new vote of every chain. Returns the height
    /// of those votes.
    pub fn wait_checked(&self, cluster: &Cluster, members: &[usize]) -> i64 {
        let last = |node: &PacedNode| node.votes().last().map_or(FIRST_HEIGHT, |vote| vote.height);
        let height = self.nodes.iter().map(last).max().unwrap() + 1;
        for &id in members {
            let is_checked = |chain: &Value| chain["compared_height"].as_i64() >= Some(height);
            let has_checked =
                || cluster.status(id)["chains"].as_array().unwrap().iter().all(is_checked);
            wait::until(TIMEOUT, || format!("height {height}: {}", cluster.log(id)), has_checked);
        }
        height
    }

    /// Asserts that every node has had its precommit signed at each of these heights. A node
    /// skips a height if the previous one has taken too long.
    #[track_caller]
    pub fn assert_no_vote_lost(&self, heights: RangeInclusive<i64>) {
        for node in &self.nodes {
            node.assert_all_signed();
            let votes = node.votes();
            let is_lost = |height: &i64| votes.iter().all(|vote| vote.height != *height);
            let lost: Vec<i64> = heights.clone().filter(is_lost).collect();
            assert!(lost.is_empty(), "heights {lost:?} were skipped: {votes:?}");
        }
    }
}

/// Collects the findings about another signer that a cosigner shows while it has a quorum.
pub struct Suspicions {
    stop: Sender<()>,
    thread: JoinHandle<BTreeSet<String>>,
}

impl Suspicions {
    pub fn watch(cluster: &Cluster, id: usize) -> Self {
        let ops = cluster.ops(id);
        let (stop, stopped) = channel();
        let thread = thread::spawn(move || {
            let mut found = BTreeSet::new();
            while stopped.recv_timeout(POLL_INTERVAL) == Err(RecvTimeoutError::Timeout) {
                found.extend(status(ops).iter().flat_map(suspicions));
            }
            found
        });
        Self { stop, thread }
    }

    #[track_caller]
    pub fn assert_none(all: impl IntoIterator<Item = Self>) {
        let finish = |Self { stop, thread }| {
            drop(stop);
            thread.join().unwrap()
        };
        let found: Vec<String> = all.into_iter().flat_map(finish).collect();
        assert!(found.is_empty(), "{found:#?}");
    }
}

fn status(ops: SocketAddr) -> Option<Value> {
    serde_json::from_str(&http::get(ops, "/status").ok()?.body).ok()
}

fn suspicions(status: &Value) -> Vec<String> {
    let list = |name: &str| status[name].as_array().into_iter().flatten();
    let has_quorum = |chain: &Value| chain["able"].as_array().unwrap().len() >= 2;
    let is_suspicion = |finding: &&Value| {
        SUSPICIONS.iter().any(|code| finding["word"] == *code)
            && list("chains").any(|chain| chain["id"] == finding["chain_id"] && has_quorum(chain))
    };
    let describe = |finding: &Value| {
        format!("cosigner {}: {}", status["node_id"], finding["text"].as_str().unwrap())
    };
    list("findings").filter(is_suspicion).map(describe).collect()
}
