//! The specification of a test cluster, and the creation of its homes.
//!
//! As in the settings, `validator` means a CometBFT node.

use std::collections::BTreeMap;
use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use cosigner::types::{Algorithm, PublicKey};

use super::cluster::{CHAIN, binary, command_of};
use super::ports;

/// How a cluster signs.
pub enum Mode {
    /// With this many shares of a key that `split-key` has split.
    Threshold(usize),
    /// With a whole key in a file, as `init --backend file` sets it up. A single member is a
    /// standalone signer.
    File,
    /// With a whole key in another backend.
    Backend(Backend),
    /// The cluster has no key yet.
    WithoutKey,
}

/// A whole key that is not in a file.
pub struct Backend {
    /// `--backend` and the backend's flags.
    pub flags: Vec<String>,
    /// The environment variables for `init` and `start`.
    pub environment: Vec<(String, String)>,
    /// The consensus key.
    pub public_key: PublicKey,
}

/// The specification of a test cluster.
pub struct ClusterSpec {
    pub mode: Mode,
    /// The number of cosigners, n.
    pub members: usize,
    /// The chain ID.
    pub chain: &'static str,
    pub algorithm: Algorithm,
    /// The chain's `privval_version`, or `None` for the default.
    pub privval_version: Option<&'static str>,
    /// The consensus key, or `None` for a fresh one.
    pub key_file: Option<PathBuf>,
    /// The node addresses that each cosigner dials. Cosigners without an entry dial no node.
    pub validators: BTreeMap<usize, Vec<String>>,
    /// Per-cosigner overrides of the backend's `endpoint`.
    pub endpoints: BTreeMap<usize, String>,
    /// The chain's `give_up_after`, or `None` for the default.
    pub give_up_after: Option<&'static str>,
    /// The chain's `raw_bytes` for each cosigner. It stays unset for cosigners without an entry.
    pub raw_bytes: BTreeMap<usize, &'static str>,
    /// Whether the chain has `privval_version = "v2"` and `non_rp_extensions = true`.
    pub v2: bool,
    /// Further settings of the chain.
    pub chain_settings: Vec<(&'static str, toml::Value)>,
    /// `--log-level`.
    pub log_level: &'static str,
    /// The flags of `split-key` and `init` that set the initial watermark.
    pub begin: Vec<String>,
    /// Whether to run `state trust-disk`, so that the first start does not wait for peers.
    pub trusted: bool,
    /// Whether the homes are in memory, so that the cosigners do not wait for their shared disk.
    pub in_memory: bool,
    /// The binary that creates the homes.
    pub made_by: PathBuf,
}

impl ClusterSpec {
    /// Whether the key is split into shares.
    pub fn is_split(&self) -> bool {
        matches!(self.mode, Mode::Threshold(_))
    }

    pub fn is_cluster(&self) -> bool {
        self.members > 1 || matches!(self.mode, Mode::Threshold(_))
    }

    /// Makes each cosigner run state recovery at its first start too.
    pub fn with_state_recovery(mut self) -> Self {
        self.trusted = false;
        self
    }

    /// Keeps the homes in memory.
    pub fn in_memory(mut self) -> Self {
        self.in_memory = true;
        self
    }

    /// A t-of-n cluster without nodes.
    pub fn new(threshold: usize, members: usize) -> Self {
        Self::from_mode(Mode::Threshold(threshold), members)
    }

    /// A cluster that has no key yet.
    pub fn without_key(members: usize) -> Self {
        Self::from_mode(Mode::WithoutKey, members)
    }

    /// Cosigners that share a whole key in a file. A single member is a standalone signer.
    pub fn file(members: usize) -> Self {
        Self::from_mode(Mode::File, members)
    }

    /// A standalone signer with this backend.
    pub fn standalone(backend: Backend) -> Self {
        Self::with_backend(backend, 1)
    }

    /// Cosigners that share the whole key in this backend.
    pub fn with_backend(backend: Backend, members: usize) -> Self {
        Self::from_mode(Mode::Backend(backend), members)
    }

    fn from_mode(mode: Mode, members: usize) -> Self {
        Self {
            mode,
            members,
            chain: CHAIN,
            algorithm: Algorithm::Ed25519,
            privval_version: None,
            key_file: None,
            validators: BTreeMap::new(),
            endpoints: BTreeMap::new(),
            // Short, so that a vote that cannot be signed fails within the test.
            give_up_after: Some("3s"),
            raw_bytes: BTreeMap::new(),
            v2: false,
            chain_settings: Vec::new(),
            log_level: "info",
            begin: vec!["--never-signed".into()],
            trusted: true,
            in_memory: false,
            made_by: binary(),
        }
    }

    /// Creates the homes with another binary.
    pub fn made_by(mut self, program: &Path) -> Self {
        self.made_by = program.to_owned();
        self
    }

    pub fn chain(mut self, chain: &'static str) -> Self {
        self.chain = chain;
        self
    }

    pub fn algorithm(mut self, algorithm: Algorithm) -> Self {
        self.algorithm = algorithm;
        self
    }

    pub fn privval_version(mut self, version: &'static str) -> Self {
        self.privval_version = Some(version);
        self
    }

    /// Adds an arbitrary setting of the chain.
    pub fn chain_setting(mut self, name: &'static str, value: impl Into<toml::Value>) -> Self {
        self.chain_settings.push((name, value.into()));
        self
    }

    /// Sets the initial watermark with this flag instead of `--never-signed`.
    pub fn begin(mut self, flag: &str, value: impl ToString) -> Self {
        self.begin = vec![flag.into(), value.to_string()];
        self
    }

    /// Stages the key, as if the old signer were still signing.
    pub fn state_later(mut self) -> Self {
        self.begin = vec!["--state-later".into()];
        self
    }

    /// Member `id` dials `address`.
    pub fn validator(mut self, id: usize, address: impl Into<String>) -> Self {
        self.validators.entry(id).or_default().push(address.into());
        self
    }

    /// Every member dials `address`.
    pub fn shared_node(mut self, address: &str) -> Self {
        for id in 1..=self.members {
            self = self.validator(id, address);
        }
        self
    }

    /// Member `id` reaches the key through `endpoint`.
    pub fn endpoint(mut self, id: usize, endpoint: String) -> Self {
        self.endpoints.insert(id, endpoint);
        self
    }

    /// Uses this key instead of a throwaway one.
    pub fn key_file(mut self, path: PathBuf) -> Self {
        self.key_file = Some(path);
        self
    }

    pub fn log_level(mut self, level: &'static str) -> Self {
        self.log_level = level;
        self
    }

    /// Sets `raw_bytes` for these members.
    pub fn raw_bytes(mut self, ids: &[usize], value: &'static str) -> Self {
        self.raw_bytes.extend(ids.iter().map(|&id| (id, value)));
        self
    }

    /// Configures CometBFT v2 nodes whose application returns extensions without replay protection.
    pub fn v2(mut self) -> Self {
        self.v2 = true;
        self
    }

    pub fn give_up_after(mut self, value: &'static str) -> Self {
        self.give_up_after = Some(value);
        self
    }
}

/// Creates the homes `out/cosigner-1` … as an operator would.
pub(super) fn make_homes(spec: &ClusterSpec, key_file: &Path, out: &Path) {
    let mut command = command_of(&spec.made_by);
    match &spec.mode {
        Mode::Threshold(threshold) => {
            command.arg("split-key").arg("--key-file").arg(key_file);
            command.args(["--threshold", &threshold.to_string()]);
        }
        Mode::File => {
            command.args(["init", "--backend", "file", "--path"]).arg(key_file);
            if spec.algorithm != Algorithm::Ed25519 {
                command.args(["--algorithm", spec.algorithm.name()]);
            }
        }
        Mode::Backend(backend) => {
            command.arg("init").args(&backend.flags).envs(backend.environment.iter().cloned());
        }
        Mode::WithoutKey => {
            command.args(["init", "--members-only"]);
        }
    }

    if !matches!(spec.mode, Mode::WithoutKey) {
        command.args(["--chain-id", spec.chain]).args(&spec.begin);
    }
    if spec.members == 1 {
        fs::create_dir(out).unwrap();
        command.arg("--home").arg(out.join("cosigner-1"));
    } else {
        for _ in 0..spec.members {
            command.args(["--cosigner", &format!("127.0.0.1:{}", ports::free())]);
        }
        command.arg("--out").arg(out);
    }

    let output = command.output().unwrap();
    assert!(
        output.status.success(),
        "{command:?}: {}\n{}{}",
        output.status,
        String::from_utf8_lossy(&output.stdout),
        String::from_utf8_lossy(&output.stderr),
    );
}

/// Writes the `[ops]` address, the chain's settings and the node addresses into one home.
pub(super) fn configure(home: &Path, ops: SocketAddr, spec: &ClusterSpec, id: usize) {
    let path = home.join("cosigner.toml");
    let mut config: toml::Table = fs::read_to_string(&path).unwrap().parse().unwrap();
    let ops = toml::toml! { listen = (ops.to_string()) };
    config.insert("ops".into(), ops.into());

    let chains = config.get_mut("chain").and_then(toml::Value::as_array_mut);
    for chain in chains.into_iter().flatten() {
        let chain = chain.as_table_mut().unwrap();
        if let Some(give_up_after) = spec.give_up_after {
            chain.insert("give_up_after".into(), give_up_after.into());
        }
        if let Some(&raw_bytes) = spec.raw_bytes.get(&id) {
            chain.insert("raw_bytes".into(), raw_bytes.into());
        }
        if spec.v2 {
            chain.insert("privval_version".into(), "v2".into());
            chain.insert("non_rp_extensions".into(), true.into());
        }
        if let Some(version) = spec.privval_version {
            chain.insert("privval_version".into(), version.into());
        }
        for (name, value) in &spec.chain_settings {
            chain.insert((*name).to_owned(), value.clone());
        }
        if let Some(endpoint) = spec.endpoints.get(&id) {
            let key = chain["key"].as_table_mut().unwrap();
            key.insert("endpoint".into(), endpoint.clone().into());
        }
    }

    let validators: Vec<toml::Value> = spec
        .validators
        .get(&id)
        .into_iter()
        .flatten()
        .map(|address| {
            let mut entry = toml::Table::new();
            entry.insert("chain_id".into(), spec.chain.into());
            entry.insert("address".into(), address.clone().into());
            entry.into()
        })
        .collect();
    config.insert("validator".into(), validators.into());

    // Writing in place preserves the file's permissions.
    fs::write(&path, toml::to_string(&config).unwrap()).unwrap();
}
