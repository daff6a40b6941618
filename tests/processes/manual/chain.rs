//! A chain that keeps producing blocks while a test follows the manual, with mock or real nodes.

use std::fs;
use std::net::Ipv4Addr;
use std::time::Duration;

use cosigner::types::PublicKey;
use serde_json::Value;
use support::comet::{Comet, Signer};
use support::mock_node::MockNode;
use support::paced_node::{Pace, PacedNode};
use support::states::Precommit;
use support::wait::{self, TIMEOUT};
use support::{key, ports};

use super::LAST_HEIGHT;

/// A chain on which our validator's node at first signs with its own key file.
pub trait Chain {
    fn id(&self) -> &str;

    /// The content of the node's `priv_validator_key.json`.
    fn key_file(&self) -> String;

    /// The `HOST:PORT` that the cosigners dial.
    fn signer_address(&self) -> String;

    /// The `HOST:PORT` of the chain's RPC. Nothing listens there if the nodes are mocks.
    fn rpc_address(&self) -> String;

    /// Stops our node, and returns its `priv_validator_state.json`.
    fn stop_node(&mut self) -> String;

    fn start_with_cosigners(&mut self);

    /// Checks that our node can continue with its key file from this `priv_validator_state.json`.
    fn continue_with_key_file(&mut self, state: &str);

    /// The highest height whose votes are final.
    fn height(&self) -> i64;

    /// Whether our validator failed to vote at this height.
    fn has_lost_vote(&self, height: i64) -> bool;

    /// A height that is far enough ahead to approve a pause. A mock has none, because a busy machine
    /// could let it pass any height that is worth waiting for.
    fn reachable_ceiling(&self) -> Option<i64> {
        None
    }

    fn pass_blocks(&self, blocks: i64) {
        for _ in 0..blocks {
            let before = self.height();
            wait::until(TIMEOUT, || format!("a block of {}", self.id()), || self.height() > before);
        }
    }

    /// Waits until our validator has voted in a new block.
    fn wait_for_vote(&self) {
        let before = self.height();
        let has_voted = || {
            let height = self.height();
            height > before && !self.has_lost_vote(height)
        };
        wait::until(TIMEOUT, || format!("our vote on {}", self.id()), has_voted);
    }
}

/// A chain whose only node is a mock. It starts to vote at the cutover.
pub struct MockChain {
    id: String,
    seed: [u8; 32],
    key_file: String,
    signer_address: String,
    rpc_address: String,
    before_cutover: Option<MockNode>,
    voting: Option<PacedNode>,
    /// The last height that our validator signed before the node was stopped.
    last_signed: i64,
}

impl MockChain {
    const BLOCK_INTERVAL: Duration = Duration::from_millis(300);

    pub fn new(id: &str, ip: Ipv4Addr) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("key.json");
        let mut node = MockNode::listen_as(&format!("tcp://{ip}:{}", ports::free()), id);
        let seed = key::write_with_seed(&path);
        node.verify_with(key::public_of(&path));

        Self {
            id: id.to_owned(),
            seed,
            key_file: fs::read_to_string(path).unwrap(),
            signer_address: node.address().replace("tcp://", ""),
            rpc_address: format!("{ip}:{}", ports::free()),
            before_cutover: Some(node),
            voting: None,
            last_signed: LAST_HEIGHT,
        }
    }

    fn node(&self) -> &PacedNode {
        self.voting.as_ref().expect("the node is stopped")
    }
}

impl Chain for MockChain {
    fn id(&self) -> &str {
        &self.id
    }

    fn key_file(&self) -> String {
        self.key_file.clone()
    }

    fn signer_address(&self) -> String {
        self.signer_address.clone()
    }

    fn rpc_address(&self) -> String {
        self.rpc_address.clone()
    }

    fn stop_node(&mut self) -> String {
        if let Some(node) = self.voting.take() {
            self.last_signed = node.stop().iter().rfind(|vote| vote.took.is_some()).unwrap().height;
        }
        Precommit::from_seed(self.seed, &self.id, self.last_signed, 1).cometbft()
    }

    fn start_with_cosigners(&mut self) {
        let pace = Pace::new(LAST_HEIGHT + 1, Self::BLOCK_INTERVAL);
        self.voting = Some(PacedNode::start(self.before_cutover.take().unwrap(), pace));
    }

    fn continue_with_key_file(&mut self, state: &str) {
        let state: Value = serde_json::from_str(state).unwrap();
        let height: i64 = state["height"].as_str().unwrap().parse().unwrap();
        assert_eq!(height, self.last_signed, "{state}");
    }

    fn height(&self) -> i64 {
        self.node().votes().last().map_or(LAST_HEIGHT, |vote| vote.height)
    }

    /// A vote that is only late is not lost, so that a busy machine cannot fail the test.
    fn has_lost_vote(&self, height: i64) -> bool {
        self.node().votes().iter().any(|vote| vote.height == height && vote.took.is_none())
    }
}

/// A chain of two CometBFT nodes. The other validator commits blocks alone, so a late vote is lost.
pub struct RealChain {
    id: String,
    key: PublicKey,
    key_file: String,
    signer_address: String,
    ours: Comet,
    other: Comet,
}

impl RealChain {
    const BLOCK_INTERVAL: &str = "2s";

    pub fn new(id: &str, ip: Ipv4Addr) -> Self {
        let mut nodes = [1, 19].map(|power| {
            let node = Comet::init(false);
            node.set_genesis(id, power);
            node.pace_blocks(Self::BLOCK_INTERVAL);
            node
        });
        Comet::join(&nodes);
        nodes[1].serve_rpc_on(ip);
        nodes.iter_mut().for_each(|node| node.start(&Signer::Own));

        let [ours, other] = nodes;
        let chain = Self {
            id: id.to_owned(),
            key: key::public_of(&ours.key_file()),
            key_file: fs::read_to_string(ours.key_file()).unwrap(),
            signer_address: format!("{ip}:{}", ports::free()),
            ours,
            other,
        };
        chain.wait_for_vote();
        chain
    }
}

impl Chain for RealChain {
    fn id(&self) -> &str {
        &self.id
    }

    fn key_file(&self) -> String {
        self.key_file.clone()
    }

    fn signer_address(&self) -> String {
        self.signer_address.clone()
    }

    fn rpc_address(&self) -> String {
        self.other.rpc_url().replace("http://", "")
    }

    fn stop_node(&mut self) -> String {
        self.ours.stop();
        fs::read_to_string(self.ours.state_file()).unwrap()
    }

    fn start_with_cosigners(&mut self) {
        self.ours.take_key();
        self.ours.start(&Signer::Remote(format!("tcp://{}", self.signer_address)));
    }

    fn continue_with_key_file(&mut self, state: &str) {
        fs::write(self.ours.key_file(), &self.key_file).unwrap();
        fs::write(self.ours.state_file(), state).unwrap();
        self.ours.start(&Signer::Own);
        self.pass_blocks(2);
        self.wait_for_vote();
    }

    /// The votes of a height are in the next block.
    fn height(&self) -> i64 {
        (self.other.height() - 1).max(0)
    }

    fn reachable_ceiling(&self) -> Option<i64> {
        Some(self.height() + 10)
    }

    /// Our node often sees the other's precommit before the block, so a nil vote counts.
    fn has_lost_vote(&self, height: i64) -> bool {
        self.other.precommit_flag(&self.key, height).is_none()
    }
}
