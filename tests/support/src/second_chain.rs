//! Adds further chains to a test cluster. `SecondChain` imports one key into running cosigners, and
//! `add_chains` adds several to a stopped cluster.

use std::fs::OpenOptions;
use std::io::Write as _;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::PathBuf;

use cosigner::types::PublicKey;

use super::cli::{run, run_ok};
use super::cluster::Cluster;
use super::key;
use super::mock_node::{Kind, MockNode, NodeRequest, SignOutcome};
use super::wait::TIMEOUT;

pub const SECOND: &str = "second-1";

/// The key of a second chain, and its mock node.
pub struct SecondChain {
    pub directory: PathBuf,
    pub seed: [u8; 32],
    pub mock_node: MockNode,
}

impl SecondChain {
    pub fn new(cluster: &Cluster) -> Self {
        let directory = cluster.directory().to_owned();
        let mut mock_node = MockNode::listen_for(SECOND);
        let seed = key::write_with_seed(&directory.join("second.json"));
        mock_node.verify_with(key::public_of(&directory.join("second.json")));

        let passphrase = OpenOptions::new()
            .write(true)
            .create_new(true)
            .mode(0o600)
            .open(directory.join("passphrase"));
        passphrase.unwrap().write_all(b"eight or more letters").unwrap();
        Self { directory, seed, mock_node }
    }

    pub fn path(&self, name: &str) -> String {
        self.directory.join(name).display().to_string()
    }

    /// Splits the key for the cluster's members into share files. `state` has the flags for the
    /// initial watermark.
    pub fn split(&self, cluster: &Cluster, state: &[&str]) {
        let member_list = cluster.home(1).join("cluster.toml");
        let key = self.path("second.json");
        let out = self.path("second");
        let validator = self.mock_node.address();

        let split = [
            "split-key",
            "--chain-id",
            SECOND,
            "--threshold",
            "2",
            "--bech32-prefix",
            "osmo",
            "--key-file",
            &key,
        ];
        let extra =
            ["--members", member_list.to_str().unwrap(), "--out", &out, "--validator", &validator];
        run_ok(
            cluster.home(1),
            &[&split[..], &extra, &["--passphrase-file", &self.path("passphrase")], state].concat(),
            "",
        );
    }

    pub fn import(&self, cluster: &Cluster, id: usize) -> (i32, String) {
        let file = self.path(&format!("second/cosigner-{id}.share"));
        run(
            cluster.home(id),
            &["share", "import", &file, "--passphrase-file", &self.path("passphrase")],
            "",
        )
    }

    pub fn import_all(&self, cluster: &Cluster) -> String {
        let import = |id| {
            let (code, output) = self.import(cluster, id);
            assert_eq!(code, 0, "{output}");
            output
        };
        cluster.ids().into_iter().map(import).collect()
    }

    /// Adds the chain to a cosigner with the whole key in `file`, and a watermark at `height`.
    pub fn init_whole_key(
        &self,
        cluster: &Cluster,
        id: usize,
        file: &str,
        height: &str,
    ) -> (i32, String) {
        self.init_whole_key_with(cluster, id, file, &["--state-height", height])
    }

    pub fn init_whole_key_with(
        &self,
        cluster: &Cluster,
        id: usize,
        file: &str,
        state: &[&str],
    ) -> (i32, String) {
        let home = cluster.home(id).to_str().unwrap();
        let key = self.path(file);
        let validator = self.mock_node.address();
        let init =
            ["init", "--join", home, "--chain-id", SECOND, "--backend", "file", "--path", &key];
        run(cluster.home(id), &[&init[..], &["--validator", &validator], state].concat(), "")
    }

    #[track_caller]
    pub fn refuses(&mut self, height: i64) {
        let outcome =
            self.mock_node.ask(&NodeRequest::new(Kind::Precommit, height, [2; 32]), TIMEOUT);
        assert!(matches!(outcome, SignOutcome::Refused(_)), "{outcome:?}");
    }
}

/// Adds chains with new keys to the homes of a stopped 2-of-n cluster. Returns a node for each.
pub fn add_chains(cluster: &Cluster, chains: &[&str]) -> Vec<MockNode> {
    chains.iter().map(|chain| add_chain(cluster, chain, MockNode::listen_for(chain))).collect()
}

/// Like [`add_chains`], for one chain whose node is already listening.
pub fn add_chain(cluster: &Cluster, chain: &str, mut node: MockNode) -> MockNode {
    node.verify_with(add_chain_at(cluster, chain, &node.address()));
    node
}

/// Like [`add_chain`], for whatever listens at `address`. Returns the chain's public key.
pub fn add_chain_at(cluster: &Cluster, chain: &str, address: &str) -> PublicKey {
    let homes: Vec<&str> =
        cluster.ids().into_iter().map(|id| cluster.home(id).to_str().unwrap()).collect();
    let file = cluster.directory().join(format!("{chain}.json"));
    key::write_throwaway(&file);

    let split = ["split-key", "--chain-id", chain, "--threshold", "2", "--never-signed"];
    let extra = ["--key-file", file.to_str().unwrap(), "--validator", address, "--join"];
    run_ok(cluster.home(1), &[&split[..], &extra, &homes].concat(), "");
    key::public_of(&file)
}
