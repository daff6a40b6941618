//! A fixture for tests of the chain check, by which cosigners find votes on the chain that they did
//! not sign.
//!
//! It has a cluster, a mock node that requests votes, and a mock RPC whose blocks the test
//! controls. It also keeps the whole key, so that it can sign foreign votes.

use std::fs;
use std::sync::{Arc, Mutex, MutexGuard};
use std::thread;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use cosigner::privval::sign_bytes;
use cosigner::types::{ChainId, Timestamp};
use ed25519_dalek::{Signer as _, SigningKey};
use serde_json::Value;

use super::cli::run;
use super::cluster::{CHAIN, Cluster, ClusterSpec};
use super::mock_node::{Kind, MockNode, NodeRequest, SignOutcome};
use super::rpc::{Chain, SignedVote, serve, set_rpc};
use super::wait::{self, TIMEOUT};

pub struct Rig {
    pub cluster: Cluster,
    pub mock_node: MockNode,
    pub url: String,
    chain: Arc<Mutex<Chain>>,
    key: SigningKey,
}

impl Rig {
    /// Creates a stopped cluster without the `rpc` setting. The chain has one block.
    pub fn without_rpc(spec: ClusterSpec) -> Self {
        Self::with_node(|address| spec.shared_node(address))
    }

    /// Like [`Self::without_rpc`]. `spec` gets the node's address, and decides who dials it.
    pub fn with_node(spec: impl FnOnce(&str) -> ClusterSpec) -> Self {
        let mut mock_node = MockNode::listen();
        let cluster = Cluster::new(spec(&mock_node.address()));
        mock_node.verify_with(cluster.public_key());

        let file = fs::read(cluster.directory().join("priv_validator_key.json")).unwrap();
        let file: Value = serde_json::from_slice(&file).unwrap();
        let secret = STANDARD.decode(file["priv_key"]["value"].as_str().unwrap()).unwrap();
        let key = SigningKey::from_bytes(secret.first_chunk().unwrap());

        // Each letter is a block, and `a` is one from which the validator's vote is absent.
        let chain = Arc::new(Mutex::new(Chain { letters: "a".to_owned(), ..Chain::default() }));
        let url = serve(&chain, hex::encode_upper(cluster.public_key().address()));
        Self { cluster, mock_node, url, chain, key }
    }

    /// Creates a stopped cluster in which all cosigners have the `rpc` setting.
    pub fn new(spec: ClusterSpec) -> Self {
        let rig = Self::without_rpc(spec);
        rig.cluster.ids().into_iter().for_each(|id| set_rpc(&rig.cluster, id, &rig.url));
        rig
    }

    /// Starts the cosigners, and commits their vote in block 2.
    pub fn started(mut self) -> Self {
        self.start_all();
        self.sign_and_commit(2);
        self
    }

    /// Starts the cosigners without waiting for them to be ready.
    pub fn start_all(&mut self) {
        self.cluster.ids().into_iter().for_each(|id| self.cluster.start(id));
    }

    pub fn chain(&self) -> MutexGuard<'_, Chain> {
        self.chain.lock().unwrap()
    }

    /// Serves the RPC of another node, and returns its URL.
    pub fn another_node(&self, chain: Chain) -> String {
        serve(&Arc::new(Mutex::new(chain)), hex::encode_upper(self.cluster.public_key().address()))
    }

    /// Has the cosigners sign a precommit.
    #[track_caller]
    pub fn sign(&mut self, height: i64) -> SignedVote {
        let ask = NodeRequest::new(Kind::Precommit, height, [1; 32]);
        let outcome = self.mock_node.ask(&ask, TIMEOUT);
        let SignOutcome::Signed(signed) = outcome else { panic!("height {height}: {outcome:?}") };
        let time = signed.timestamp.unwrap();
        let fields = ask.fields.with_timestamp(Timestamp::new(time.seconds, time.nanos).unwrap());
        SignedVote { fields, signature: signed.signature }
    }

    /// Signs and commits a precommit, and waits until all running cosigners have checked its block.
    #[track_caller]
    pub fn sign_and_commit(&mut self, height: i64) {
        let vote = self.sign(height);
        self.commit(vote);
    }

    pub fn commit(&self, vote: SignedVote) {
        let height = vote.fields.hrs().height.get();
        self.chain().commit(vote);
        self.wait_compared(height);
    }

    /// The foreign signer's precommit. It differs from the cosigners' precommit in its timestamp,
    /// and also in its block unless `block` is 1.
    pub fn foreign(&self, height: i64, block: u8) -> SignedVote {
        let fields = NodeRequest::new(Kind::Precommit, height, [block; 32]).fields;
        let signature = self.key.sign(&sign_bytes(&ChainId::new(CHAIN).unwrap(), &fields));
        SignedVote { fields, signature: signature.to_bytes().into() }
    }

    /// Returns the error that the node gets for a prevote.
    #[track_caller]
    pub fn refuses(&mut self, height: i64) -> String {
        match self.mock_node.ask(&NodeRequest::new(Kind::Prevote, height, [2; 32]), TIMEOUT) {
            SignOutcome::Refused(reason) => reason,
            other => panic!("height {height}: {other:?}"),
        }
    }

    pub fn status(&self, id: usize) -> Value {
        self.cluster.try_status(id).map_or(Value::Null, |status| status["chains"][0].clone())
    }

    /// Waits until the chain's status satisfies `is_true` on all running cosigners.
    pub fn wait_all(&self, is_true: impl Fn(&Value) -> bool) {
        for id in self.cluster.running() {
            let what = || format!("{}\n{}", self.status(id), self.cluster.log(id));
            wait::until(TIMEOUT, what, || is_true(&self.status(id)));
        }
    }

    pub fn wait_state(&self, state: &str) {
        self.wait_all(|chain| chain["key_state"] == state);
    }

    /// Waits until a field of `chain_check` in a cosigner's status has this value.
    #[track_caller]
    pub fn wait_check(&self, id: usize, field: &str, value: impl Into<Value>) {
        let value = value.into();
        let what = || format!("{field} = {value}: {}\n{}", self.status(id), self.cluster.log(id));
        let status = || Some(self.status(id)).filter(Value::is_object);
        wait::until(TIMEOUT, what, || {
            status().is_some_and(|own| own["chain_check"][field] == value)
        });
    }

    /// Waits until all running cosigners have checked the blocks up to `height`.
    pub fn wait_compared(&self, height: i64) {
        self.wait_all(|chain| chain["compared_height"].as_i64() >= Some(height));
    }

    /// Runs `work` while the chain makes blocks without the validator's vote.
    pub fn while_chain_grows<T: Send>(&self, work: impl FnOnce() -> T + Send) -> T {
        thread::scope(|scope| {
            let work = scope.spawn(work);
            while !work.is_finished() {
                self.chain().letters.push('a');
                // The block interval.
                thread::sleep(Duration::from_millis(100));
            }
            work.join().unwrap()
        })
    }

    pub fn run_with_blocks(&self, id: usize, args: &[&str]) -> (i32, String) {
        let home = self.cluster.home(id);
        self.while_chain_grows(|| run(home, args, ""))
    }

    /// The height of the highest watermark.
    pub fn watermark(&self) -> i64 {
        let heights = self
            .cluster
            .running()
            .into_iter()
            .map(|id| self.status(id)["watermark"]["height"].as_i64());
        heights.max().flatten().unwrap()
    }
}
