//! A real CometBFT node with one validator, on loopback.

use std::env;
use std::fs;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus};
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use cosigner::types::{Algorithm, PublicKey};
use serde_json::{Value, json};
use tempfile::TempDir;

use super::cluster::CHAIN;
use super::process::{Process, tail};
use super::wait::TIMEOUT;
use super::{http, key, ports, wait};

/// The signer that a node uses.
pub enum Signer {
    /// The node's own key file, as a baseline for the test harness.
    Own,
    /// A remote signer that dials this `priv_validator_laddr`.
    Remote(String),
}

/// A node's home directory and, once started, its process.
pub struct Comet {
    /// Declared before the directory, so that the process is killed before its files are removed.
    process: Option<Process>,
    version: String,
    binary: PathBuf,
    rpc: SocketAddr,
    directory: Option<TempDir>,
}

/// One block's commit, as the next block carries it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Commit {
    /// The height of the committed block.
    pub height: i64,
    pub round: i64,
    /// `BlockIDFlag` of our validator: 2 is a signature for the block.
    pub flag: i64,
}

/// The CometBFT version under test: `COSIGNER_COMETBFT`, else v0.38.23.
pub fn version() -> String {
    env::var("COSIGNER_COMETBFT").unwrap_or_else(|_| "v0.38.23".into())
}

/// Whether the version under test has vote extensions.
pub fn has_extensions() -> bool {
    !["v0.34.", "v0.37."].iter().any(|old| version().starts_with(old))
}

/// Whether the version under test is v2, which also has extensions without replay protection.
pub fn is_v2() -> bool {
    version().starts_with("v2.")
}

/// Builds a version with `scripts/cometbft`. Panics if Go is missing, because a test that cannot
/// run has not passed.
fn build(version: &str) -> PathBuf {
    let root = crate::code::root();
    let output = Command::new(root.join("scripts/cometbft")).arg(version).output().unwrap();
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "no CometBFT {version} to test with:\n{stderr}");
    PathBuf::from(String::from_utf8(output.stdout).unwrap().trim_end())
}

impl Comet {
    /// Runs `cometbft init` for a single-validator chain that makes blocks as fast as its signer
    /// allows.
    pub fn init(vote_extensions: bool) -> Self {
        Self::init_of(&version(), vote_extensions)
    }

    /// Like [`Comet::init`], for tests that need a specific version.
    pub fn init_of(version: &str, vote_extensions: bool) -> Self {
        let binary = build(version);
        let directory = tempfile::Builder::new().prefix("cometbft-test.").tempdir().unwrap();
        let output =
            Command::new(&binary).arg("init").arg("--home").arg(directory.path()).output().unwrap();
        assert!(
            output.status.success(),
            "cometbft init: {}",
            String::from_utf8_lossy(&output.stderr)
        );

        let rpc = SocketAddr::from(([127, 0, 0, 1], ports::free()));
        edit_config(&directory.path().join("config/config.toml"), rpc);
        let node = Self {
            process: None,
            version: version.to_owned(),
            binary,
            rpc,
            directory: Some(directory),
        };

        node.edit_genesis(|genesis| configure_genesis(genesis, vote_extensions));

        // Replace the key file, because not every version has a flag for the key type.
        if version.ends_with("+bls") {
            fs::remove_file(node.key_file()).unwrap();
            node.set_genesis_validator(&key::write_throwaway_of(
                Algorithm::Bls12381,
                &node.key_file(),
            ));
        }
        node
    }

    fn home(&self) -> &Path {
        self.directory.as_ref().unwrap().path()
    }

    /// Moves the validator's key away from the node, deletes its sign state, and returns the key's
    /// new path.
    pub fn take_key(&self) -> PathBuf {
        let new_path = self.home().join("taken_priv_validator_key.json");
        fs::rename(self.home().join("config/priv_validator_key.json"), &new_path).unwrap();
        fs::remove_file(self.home().join("data/priv_validator_state.json")).unwrap();
        new_path
    }

    /// Makes this key the chain's only validator, and deletes the node's own key and sign state.
    pub fn set_validator(&self, public_key: &PublicKey) {
        self.set_genesis_validator(public_key);
        fs::remove_file(self.key_file()).unwrap();
        fs::remove_file(self.state_file()).unwrap();
    }

    fn set_genesis_validator(&self, public_key: &PublicKey) {
        self.edit_genesis(|genesis| {
            let validator = &mut genesis["validators"][0];
            validator["pub_key"]["value"] = json!(STANDARD.encode(public_key.as_bytes()));
            validator["address"] = json!(hex::encode_upper(public_key.address()));
            let algorithm = public_key.algorithm();
            validator["pub_key"]["type"] = json!(match algorithm {
                Algorithm::Ed25519 => "tendermint/PubKeyEd25519",
                Algorithm::Secp256k1 => "tendermint/PubKeySecp256k1",
                Algorithm::Secp256k1Eth => "tendermint/PubKeySecp256k1eth",
                Algorithm::MlDsa65 => "cometbft/PubKeyMlDsa65",
                Algorithm::Bls12381 => "cometbft/PubKeyBls12_381",
            });
            genesis["consensus_params"]["validator"]["pub_key_types"] = json!([algorithm.name()]);
        });
    }

    /// Sets the chain's ID, and the voting power of this node's validator.
    pub fn set_genesis(&self, chain: &str, power: u64) {
        self.edit_genesis(|genesis| {
            genesis["chain_id"] = json!(chain);
            genesis["validators"][0]["power"] = json!(power.to_string());
        });
    }

    /// Makes the nodes validators of one chain.
    pub fn join(nodes: &[Self]) {
        let read = |node: &Self| -> Value {
            serde_json::from_slice(&fs::read(node.home().join("config/genesis.json")).unwrap())
                .unwrap()
        };
        let mut genesis = read(&nodes[0]);
        genesis["validators"] =
            nodes.iter().map(|node| read(node)["validators"][0].clone()).collect();

        let peers: Vec<String> = nodes.iter().map(Self::peer).collect();
        for node in nodes {
            let genesis = serde_json::to_vec_pretty(&genesis).unwrap();
            fs::write(node.home().join("config/genesis.json"), genesis).unwrap();
            let own = node.peer();
            let others: Vec<&str> =
                peers.iter().map(String::as_str).filter(|peer| *peer != own).collect();
            node.edit_p2p(|p2p| {
                p2p.insert("persistent_peers".into(), others.join(",").into());
                // All nodes share one IP address.
                p2p.insert("allow_duplicate_ip".into(), true.into());
                p2p.insert("addr_book_strict".into(), false.into());
            });
        }
    }

    /// Creates a non-validator node of the same chain, which dials `self`.
    pub fn follower(&self) -> Self {
        let node = Self::init_of(&self.version, false);
        let genesis = |node: &Self| node.home().join("config/genesis.json");
        fs::copy(genesis(self), genesis(&node)).unwrap();

        let peer = self.peer();
        node.edit_p2p(|p2p| drop(p2p.insert("persistent_peers".into(), peer.into())));
        for node in [self, &node] {
            node.edit_p2p(|p2p| {
                p2p.insert("allow_duplicate_ip".into(), true.into());
                p2p.insert("addr_book_strict".into(), false.into());
                p2p.insert("flush_throttle_timeout".into(), "5ms".into());
            });
        }
        node
    }

    /// Moves the RPC from loopback to `ip`.
    pub fn serve_rpc_on(&mut self, ip: Ipv4Addr) {
        self.rpc.set_ip(ip.into());
        self.set("rpc", "laddr", &format!("tcp://{}", self.rpc));
    }

    pub fn rpc_url(&self) -> String {
        format!("http://{}", self.rpc)
    }

    /// The `ID@HOST:PORT` address that other nodes dial.
    fn peer(&self) -> String {
        let mut show = Command::new(&self.binary);
        let output = show.args(["show-node-id", "--home"]).arg(self.home()).output().unwrap();
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        let mut address = String::new();
        self.edit_p2p(|p2p| address = p2p["laddr"].as_str().unwrap().replace("tcp://", ""));
        format!("{}@{address}", String::from_utf8(output.stdout).unwrap().trim())
    }

    fn edit_genesis(&self, edit: impl FnOnce(&mut Value)) {
        let path = self.home().join("config/genesis.json");
        let mut genesis: Value = serde_json::from_slice(&fs::read(&path).unwrap()).unwrap();
        edit(&mut genesis);
        fs::write(&path, serde_json::to_vec_pretty(&genesis).unwrap()).unwrap();
    }

    fn edit_p2p(&self, edit: impl FnOnce(&mut toml::Table)) {
        let path = self.home().join("config/config.toml");
        let mut config: toml::Table = fs::read_to_string(&path).unwrap().parse().unwrap();
        edit(config["p2p"].as_table_mut().unwrap());
        fs::write(&path, toml::to_string(&config).unwrap()).unwrap();
    }

    pub fn version(&self) -> &str {
        &self.version
    }

    /// The node's identity for `noise://`, as `show-node-id --libp2p` prints it.
    pub fn peer_id(&self) -> String {
        let mut show = Command::new(&self.binary);
        show.args(["show-node-id", "--libp2p", "--home"]).arg(self.home());
        let output = show.output().unwrap();
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8(output.stdout).unwrap().trim().to_owned()
    }

    /// Replaces the node's `node_key.json` with `text`.
    pub fn set_node_key(&self, text: &str) {
        fs::write(self.home().join("config/node_key.json"), text).unwrap();
    }

    /// The node's log so far.
    pub fn read_log(&self) -> String {
        fs::read_to_string(self.log()).unwrap_or_default()
    }

    /// The path of the last sign state of the node's own signer.
    pub fn state_file(&self) -> PathBuf {
        self.home().join("data/priv_validator_state.json")
    }

    /// The path of the node's own key file.
    pub fn key_file(&self) -> PathBuf {
        self.home().join("config/priv_validator_key.json")
    }

    /// Sends SIGTERM, and waits for the node to exit.
    pub fn stop(&mut self) {
        self.process.as_mut().unwrap().terminate();
        self.process = None;
    }

    /// Waits until the node has had no remote signer for 3 s. By then, it has long since persisted
    /// the last signature that it received.
    pub fn wait_signer_missing(&self) {
        let is_missing =
            || fs::read_to_string(self.log()).unwrap().contains("Error accepting connection");
        wait::until(TIMEOUT, || "the node to miss its signer".into(), is_missing);
    }

    /// `kill -9`. A node that is waiting for a signer would otherwise take minutes to exit.
    pub fn kill(&mut self) {
        self.process.as_mut().unwrap().kill();
        self.process = None;
    }

    /// A Unix socket address for `priv_validator_laddr`.
    pub fn socket(&self) -> String {
        format!("unix://{}", self.home().join("privval.sock").display())
    }

    /// Starts the node. A remote signer must already be dialling, because the node waits only 3 s.
    pub fn start(&mut self, signer: &Signer) {
        let mut start = Command::new(&self.binary);
        // In v2, the kvstore application asks for one second between blocks.
        let app = if is_v2() { "noop" } else { "kvstore" };
        start.arg("start").arg("--home").arg(self.home()).args(["--proxy_app", app]);
        if let Signer::Remote(address) = signer {
            start.args(["--priv_validator_laddr", address]);
        }
        self.process = Some(Process::start(start, &self.log()));
    }

    fn log(&self) -> PathBuf {
        self.home().join("cometbft.log")
    }

    fn rpc(&self, path: &str) -> Option<Value> {
        let answer = http::get(self.rpc, path).ok()?;
        let value: Value = serde_json::from_str(&answer.body).ok()?;
        value.get("result").cloned()
    }

    /// The latest block's height, or 0 if there is no block yet or the node does not answer.
    pub fn height(&self) -> i64 {
        self.rpc("/status").map_or(0, |status| number(&status["sync_info"]["latest_block_height"]))
    }

    /// Has the kvstore application set the voting power of an Ed25519 key. 0 removes the key.
    pub fn submit_power(&self, key: &PublicKey, power: u64) {
        let transaction = format!("val=ed25519!{}!{power}", STANDARD.encode(key.as_bytes()));
        let result = self.rpc(&format!("/broadcast_tx_sync?tx=0x{}", hex::encode(transaction)));
        assert_eq!(result.unwrap()["code"], 0);
    }

    /// Whether the key is in the validator set of the coming block. `None` without an answer.
    pub fn lists_validator(&self, key: &PublicKey) -> Option<bool> {
        let address = hex::encode_upper(key.address());
        let result = self.rpc("/validators")?;
        Some(result["validators"].as_array()?.iter().any(|entry| entry["address"] == address))
    }

    /// Panics with the reason if consensus has stopped or the process has exited.
    pub fn assert_healthy(&mut self) {
        let ended = self.process.as_mut().unwrap().ended();
        assert!(ended.is_none(), "the node exited: {ended:?}\n{}", tail(&self.log(), 20));
        let log = String::from_utf8_lossy(&fs::read(self.log()).unwrap()).into_owned();
        let failure = log.lines().find(|line| line.contains("CONSENSUS FAILURE"));
        assert!(failure.is_none(), "consensus stopped: {}", failure.unwrap_or_default());
    }

    /// Waits until the chain is at `height`.
    pub fn wait_height(&mut self, height: i64, limit: Duration) {
        wait::until(
            limit,
            || format!("height {height}"),
            || {
                let current = self.height();
                if current == 0 {
                    self.assert_healthy();
                }
                current >= height
            },
        );
    }

    /// Waits for `count` more blocks.
    pub fn wait_blocks(&mut self, count: i64, limit: Duration) {
        let current = self.height();
        self.wait_height(current + count, limit);
    }

    /// Waits for the node to exit by itself.
    pub fn wait_end(&mut self) -> ExitStatus {
        self.process.as_mut().unwrap().wait(TIMEOUT)
    }

    /// The evidence of misbehaviour in all blocks so far.
    pub fn evidence(&self) -> Vec<Value> {
        let of_block = |height| {
            let path = format!("/block?height={height}");
            let block = wait::some(TIMEOUT, || path.clone(), || self.rpc(&path));
            block["block"]["evidence"]["evidence"].as_array().unwrap().clone()
        };
        (1..=self.height()).flat_map(of_block).collect()
    }

    /// The commits of heights 1 to `last`, each read from the following block.
    pub fn commits(&self, last: i64) -> Vec<Commit> {
        (1..=last)
            .map(|height| {
                let path = format!("/block?height={}", height + 1);
                let block = wait::some(TIMEOUT, || path.clone(), || self.rpc(&path));
                let commit = &block["block"]["last_commit"];
                let signatures = commit["signatures"].as_array().unwrap();
                assert_eq!(signatures.len(), 1, "a chain of one validator: {commit}");
                Commit {
                    height: number(&commit["height"]),
                    round: number(&commit["round"]),
                    flag: number(&signatures[0]["block_id_flag"]),
                }
            })
            .collect()
    }

    /// The heights up to `last` whose commits lack the precommit of this validator.
    pub fn missed(&self, public_key: &PublicKey, last: i64) -> Vec<i64> {
        (1..=last).filter(|height| self.precommit_flag(public_key, *height) != Some(2)).collect()
    }

    /// The `BlockIDFlag` of this validator's precommit at `height`, or `None` if it is absent.
    pub fn precommit_flag(&self, public_key: &PublicKey, height: i64) -> Option<i64> {
        let address = hex::encode_upper(public_key.address());
        let path = format!("/block?height={}", height + 1);
        let block = wait::some(TIMEOUT, || path.clone(), || self.rpc(&path));
        let mut signatures = block["block"]["last_commit"]["signatures"].as_array().unwrap().iter();
        let ours = signatures.find(|signature| signature["validator_address"] == address)?;
        Some(number(&ours["block_id_flag"]))
    }

    /// Sets how long the node waits for late precommits.
    pub fn set_timeout_commit(&self, time: &str) {
        self.set_consensus("timeout_commit", time);
    }

    /// Sets the block interval, and makes gossip fast enough for short ones.
    pub fn pace_blocks(&self, interval: &str) {
        self.set_timeout_commit(interval);
        self.set_consensus("peer_gossip_sleep_duration", "10ms");
        self.edit_p2p(|p2p| drop(p2p.insert("flush_throttle_timeout".into(), "5ms".into())));
    }

    /// Sets a value under `[consensus]`.
    pub fn set_consensus(&self, name: &str, value: &str) {
        self.set("consensus", name, value);
    }

    fn set(&self, section: &str, name: &str, value: &str) {
        let path = self.home().join("config/config.toml");
        let mut config: toml::Table = fs::read_to_string(&path).unwrap().parse().unwrap();
        config[section][name] = value.into();
        fs::write(&path, toml::to_string(&config).unwrap()).unwrap();
    }
}

impl Drop for Comet {
    fn drop(&mut self) {
        if !std::thread::panicking() {
            return;
        }

        println!("--- end of the node's log\n{}", tail(&self.log(), 40));
        drop(self.process.take());
        if let Some(directory) = self.directory.take() {
            println!("--- kept for inspection: {}", directory.keep().display());
        }
    }
}

/// CometBFT's JSON writes 64-bit numbers as strings.
fn number(value: &Value) -> i64 {
    value
        .as_i64()
        .or_else(|| value.as_str()?.parse().ok())
        .unwrap_or_else(|| panic!("not a number: {value}"))
}

fn configure_genesis(genesis: &mut Value, vote_extensions: bool) {
    genesis["chain_id"] = json!(CHAIN);
    if vote_extensions {
        let parameters = genesis["consensus_params"].as_object_mut().unwrap();
        // `abci` up to v0.40, `feature` from v1.
        let section_name = if parameters.contains_key("feature") { "feature" } else { "abci" };
        let section =
            parameters.get_mut(section_name).expect("a version that knows vote extensions");
        section["vote_extensions_enable_height"] = json!("1");
    }
}

/// Configures twenty blocks per second, but keeps the default round timeouts. A proposal that waits
/// for a leader election is then only late, so every height still commits in round 0.
fn edit_config(path: &Path, rpc: SocketAddr) {
    let mut config: toml::Table = fs::read_to_string(path).unwrap().parse().unwrap();
    let mut set = |section: &str, key: &str, value: &str| {
        let table = config[section].as_table_mut().unwrap();
        assert!(table.contains_key(key), "{section}.{key} is not a setting of this version");
        table.insert(key.into(), value.into());
    };

    set("rpc", "laddr", &format!("tcp://{rpc}"));
    set("p2p", "laddr", &format!("tcp://127.0.0.1:{}", ports::free()));
    set("consensus", "timeout_commit", "50ms");
    fs::write(path, toml::to_string(&config).unwrap()).unwrap();
}
