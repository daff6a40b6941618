//! Migrating from other signers and back, with the real binary, as `docs/migrate.md` describes.
//!
//! The tests write key and state files in the formats of those signers. The last test uses a real
//! CometBFT node.

use std::fs;
use std::path::{Path, PathBuf};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use cosigner::types::PublicKey;
use serde_json::Value;
use support::cluster::{Backend, CHAIN, Cluster, ClusterSpec, command};
use support::comet::{Comet, Signer};
use support::mock_node::{Kind, MockNode, NodeRequest, SignOutcome};
use support::states::{Precommit, tmkms};
use support::wait::TIMEOUT;
use support::{key, secret};
use tempfile::TempDir;

/// The block that the old signer signed last. `OTHER_BLOCK` conflicts with it.
const BLOCK: u8 = 1;
const OTHER_BLOCK: u8 = 2;

/// The key and files of the old signer.
struct OldSigner {
    directory: TempDir,
    key_file: PathBuf,
    private: [u8; 64],
    public: PublicKey,
}

impl OldSigner {
    /// Generates a key in CometBFT's format.
    fn new() -> Self {
        let directory = tempfile::tempdir().unwrap();
        let key_file = directory.path().join("priv_validator_key.json");
        let public = PublicKey::ed25519(key::write_throwaway(&key_file));
        let file: Value = serde_json::from_slice(&fs::read(&key_file).unwrap()).unwrap();
        let private = BASE64.decode(file["priv_key"]["value"].as_str().unwrap()).unwrap();
        Self { directory, key_file, private: private.try_into().unwrap(), public }
    }

    /// Writes a file that only its owner can read.
    fn write(&self, name: &str, text: &str) -> PathBuf {
        let path = self.directory.path().join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        secret::write(&path, text);
        path
    }

    /// The old signer's last vote: a precommit in round 0.
    fn precommit(&self, height: i64) -> Precommit {
        Precommit::from_seed(*self.private.first_chunk().unwrap(), CHAIN, height, BLOCK)
    }

    /// A standalone signer whose key file holds `text` in base64.
    fn standalone(&self, text: &[u8]) -> ClusterSpec {
        let path = self.write("secrets/key", &BASE64.encode(text)).display().to_string();
        let flags = ["--backend", "file", "--path", &path].map(str::to_owned).to_vec();
        ClusterSpec::standalone(Backend {
            flags,
            environment: Vec::new(),
            public_key: self.public.clone(),
        })
    }
}

/// Runs `cosigner … --home` for cosigner `id`, asserts success, and returns the standard output.
fn run_successfully(cluster: &Cluster, id: usize, args: &[&str], files: &[&Path]) -> String {
    let mut command = command();
    command.args(args).arg("--home").arg(cluster.home(id)).args(files);
    let output = command.output().unwrap();
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{command:?}: {}\n{stderr}", output.status);
    String::from_utf8(output.stdout).unwrap()
}

fn import(cluster: &Cluster, from: &str, files: &[&Path]) {
    for id in cluster.ids() {
        run_successfully(cluster, id, &["state", "import", "--from", from], files);
    }
}

/// Asserts that `config check` passes, and returns the output of `state show --json`.
fn checked_state(cluster: &Cluster, id: usize) -> Value {
    run_successfully(cluster, id, &["config", "check"], &[]);
    let text = run_successfully(cluster, id, &["state", "show", "--json"], &[]);
    serde_json::from_str::<Value>(&text).unwrap()[0].clone()
}

#[track_caller]
fn assert_watermark(cluster: &Cluster, height: i64, step: u8, signbytes: Option<String>) {
    for id in cluster.ids() {
        let shown = checked_state(cluster, id);
        let watermark = &shown["watermark"];
        assert_eq!((&watermark["height"], &watermark["step"]), (&height.into(), &step.into()));
        assert_eq!(shown["signbytes"], signbytes.clone().map_or(Value::Null, Value::from));
    }
}

/// The cosigners after a migration, and the mock node that all of them dial.
struct MigratedCluster {
    cluster: Cluster,
    mock_node: MockNode,
}

impl MigratedCluster {
    /// Creates the homes and imports the state. The cosigners are not started yet.
    fn new(old_signer: &OldSigner, spec: ClusterSpec, from: &str, files: &[&Path]) -> Self {
        let mut mock_node = MockNode::listen();
        mock_node.verify_with(old_signer.public.clone());
        let cluster = Cluster::new(spec.shared_node(&mock_node.address()));
        import(&cluster, from, files);
        Self { cluster, mock_node }
    }

    #[track_caller]
    fn assert_signs(&mut self, kind: Kind, height: i64, block: u8) {
        let outcome = self.mock_node.ask(&NodeRequest::new(kind, height, [block; 32]), TIMEOUT);
        assert!(matches!(outcome, SignOutcome::Signed(_)), "{kind:?} {height}: {outcome:?}");
    }

    #[track_caller]
    fn assert_refuses(&mut self, kind: Kind, height: i64, block: u8) {
        let outcome = self.mock_node.ask(&NodeRequest::new(kind, height, [block; 32]), TIMEOUT);
        assert!(matches!(outcome, SignOutcome::Refused(_)), "{kind:?} {height}: {outcome:?}");
    }

    /// Starts the cosigners, and asserts that they sign only above the old signer's last precommit.
    fn assert_continues_after(&mut self, height: i64) {
        self.cluster.start_all();
        self.assert_refuses(Kind::Precommit, height - 1, BLOCK);
        self.assert_refuses(Kind::Prevote, height, BLOCK);
        self.assert_refuses(Kind::Precommit, height, OTHER_BLOCK);
        self.assert_signs(Kind::Proposal, height + 1, OTHER_BLOCK);
        self.assert_refuses(Kind::Precommit, height, BLOCK);
        for id in self.cluster.ids() {
            self.cluster.terminate(id);
        }
    }
}

#[test]
fn key_and_state_migrate_from_cometbft() {
    let old_signer = OldSigner::new();
    let last = old_signer.precommit(5_000);
    let state = old_signer.write("data/priv_validator_state.json", &last.cometbft());
    let spec = ClusterSpec::file(1).key_file(old_signer.key_file.clone());
    let spec = spec.begin("--state-file", state.display());
    let mut migration = MigratedCluster::new(&old_signer, spec, "cometbft", &[&state]);
    assert_watermark(&migration.cluster, 5_000, 3, Some(last.signbytes()));
    migration.assert_continues_after(5_000);
}

#[test]
fn key_and_state_migrate_from_tmkms() {
    let old_signer = OldSigner::new();
    // In tmkms, step 0 is a proposal and 2 a precommit. Its file lacks the signed content.
    let state =
        old_signer.write("state/cosigner-test-1_priv_validator_state.json", &tmkms(5_000, 2));
    let seed: [u8; 32] = *old_signer.private.first_chunk().unwrap();
    let spec = old_signer.standalone(&seed).begin("--state-height", 4_999);
    let mut migration = MigratedCluster::new(&old_signer, spec, "tmkms", &[&state]);
    assert_watermark(&migration.cluster, 5_000, 3, None);
    migration.assert_continues_after(5_000);
}

#[test]
fn key_and_state_migrate_from_cosmos_kms() {
    let old_signer = OldSigner::new();
    let last = old_signer.precommit(5_000);
    let state = old_signer.write("state/cosigner-test-1.json", &last.cometbft());
    // A cosmos/kms key file may hold the seed and the public key in base64.
    let spec = old_signer.standalone(&old_signer.private).begin("--state-file", state.display());
    let mut migration = MigratedCluster::new(&old_signer, spec, "kms", &[&state]);
    assert_watermark(&migration.cluster, 5_000, 3, Some(last.signbytes()));
    migration.assert_continues_after(5_000);
}

#[test]
fn last_vote_is_signed_again_after_migration_if_its_content_is_known() {
    let old_signer = OldSigner::new();
    let state = old_signer.write("state.json", &old_signer.precommit(5_000).cometbft());
    let spec = ClusterSpec::file(1).key_file(old_signer.key_file.clone());
    let spec = spec.begin("--state-file", state.display());
    let mut migration = MigratedCluster::new(&old_signer, spec, "kms", &[&state]);
    migration.cluster.start_all();
    migration.assert_refuses(Kind::Precommit, 5_000, OTHER_BLOCK);
    migration.assert_signs(Kind::Precommit, 5_000, BLOCK);
    migration.assert_signs(Kind::Proposal, 5_001, OTHER_BLOCK);
}

#[test]
fn whole_key_cluster_migrates_from_cometkms_at_the_highest_state() {
    let old_signer = OldSigner::new();
    let last = old_signer.precommit(5_002);
    let files = [
        old_signer
            .write("node-0/priv_validator_state.json", &old_signer.precommit(5_000).cometbft()),
        old_signer.write("node-1/priv_validator_state.json", &last.cometbft()),
        // The format of CometKMS's Raft state and of its `/status`.
        old_signer.write("node-2/state.json", &old_signer.precommit(5_001).cometkms()),
    ];

    let files: Vec<&Path> = files.iter().map(PathBuf::as_path).collect();
    let spec =
        ClusterSpec::file(3).key_file(old_signer.key_file.clone()).begin("--state-height", 4_999);
    let mut migration = MigratedCluster::new(&old_signer, spec, "cometkms", &files);
    assert_watermark(&migration.cluster, 5_002, 3, Some(last.signbytes()));
    migration.assert_continues_after(5_002);
}

#[test]
fn split_key_migrates_from_horcrux_at_the_highest_state() {
    let old_signer = OldSigner::new();
    let last = old_signer.precommit(5_001);
    let name = |id: u8, kind: &str| format!("cosigner-{id}/state/{CHAIN}_{kind}_state.json");
    let files = [
        old_signer.write(&name(1, "priv_validator"), &old_signer.precommit(5_000).horcrux()),
        old_signer.write(&name(1, "share_sign"), &last.share()),
        old_signer.write(&name(2, "priv_validator"), &old_signer.precommit(5_000).horcrux()),
        old_signer.write(&name(2, "share_sign"), &last.share()),
        old_signer.write(&name(3, "priv_validator"), &old_signer.precommit(4_990).horcrux()),
        old_signer.write(&name(3, "share_sign"), &old_signer.precommit(4_990).share()),
    ];

    let files: Vec<&Path> = files.iter().map(PathBuf::as_path).collect();
    let spec =
        ClusterSpec::new(2, 3).key_file(old_signer.key_file.clone()).begin("--state-height", 4_999);
    let mut migration = MigratedCluster::new(&old_signer, spec, "horcrux", &files);
    assert_watermark(&migration.cluster, 5_001, 3, Some(last.signbytes()));
    migration.assert_continues_after(5_001);
}

/// Both signers dial the node. The new one waits in the listen backlog until the old one stops.
#[test]
fn cutover_at_a_ceiling_lets_only_one_signer_sign_each_height() {
    let old_signer = OldSigner::new();
    let spec =
        ClusterSpec::file(1).key_file(old_signer.key_file.clone()).begin("--state-height", 4_999);
    let mut old = MigratedCluster::new(
        &old_signer,
        spec,
        "tmkms",
        &[&old_signer.write("s.json", &tmkms(5_000, 2))],
    );
    run_successfully(&old.cluster, 1, &["state", "ceiling", "--height", "5001"], &[]);
    old.cluster.start_all();
    old.assert_signs(Kind::Precommit, 5_001, BLOCK);

    let spec =
        ClusterSpec::new(2, 3).key_file(old_signer.key_file.clone()).begin("--state-height", 5_001);
    let mut new = Cluster::new(spec.shared_node(&old.mock_node.address()));
    new.start_all();
    old.assert_refuses(Kind::Proposal, 5_002, BLOCK);
    assert_eq!(old.cluster.status(1)["findings"][0]["word"], "ceiling_reached");
    old.cluster.terminate(1);
    old.assert_refuses(Kind::Precommit, 5_001, OTHER_BLOCK);
    old.assert_signs(Kind::Proposal, 5_002, BLOCK);
    for id in new.ids() {
        new.terminate(id);
    }
}

/// The node's own key file signs, then a cosigner, then the key file again.
#[test]
#[ignore = "needs Go; step: nodes"]
fn chain_continues_through_migration_to_a_cosigner_and_back() {
    let mut node = Comet::init(false);
    node.start(&Signer::Own);
    node.wait_height(10, TIMEOUT);
    node.stop();

    let backup_dir = tempfile::tempdir().unwrap();
    let state = backup_dir.path().join("priv_validator_state.json");
    fs::copy(node.state_file(), &state).unwrap();
    let key_file = node.take_key();

    let address = node.socket();
    let spec = ClusterSpec::file(1).key_file(key_file.clone()).give_up_after("never");
    let mut cluster =
        Cluster::new(spec.begin("--state-file", state.display()).validator(1, &address));
    let before: Value = serde_json::from_slice(&fs::read(&state).unwrap()).unwrap();
    let imported_state = checked_state(&cluster, 1);
    assert_eq!(
        imported_state["watermark"]["height"].to_string(),
        before["height"].as_str().unwrap()
    );
    assert_eq!(imported_state["signbytes"], before["signbytes"]);

    cluster.start(1);
    node.start(&Signer::Remote(address));
    node.wait_height(30, TIMEOUT);
    assert_eq!(cluster.holder(), Some(1), "the cosigner must be connected to the node");

    // Stop the signer first, so that its last signature still reaches the node's own log.
    cluster.terminate(1);
    node.wait_signer_missing();
    node.kill();

    // The state file that the node has created meanwhile has no record of those signatures.
    let node_state: Value = serde_json::from_slice(&fs::read(node.state_file()).unwrap()).unwrap();
    assert_eq!(node_state["height"], "0");

    let out = backup_dir.path().join("exported.json");
    run_successfully(&cluster, 1, &["state", "export", "--out", &out.display().to_string()], &[]);
    let exported: Value = serde_json::from_slice(&fs::read(&out).unwrap()).unwrap();
    let height: i64 = exported["height"].as_str().unwrap().parse().unwrap();
    assert!(height >= 30, "{exported}");

    fs::rename(out, node.state_file()).unwrap();
    fs::rename(key_file, node.key_file()).unwrap();
    node.start(&Signer::Own);
    node.wait_height(height + 20, TIMEOUT);
    node.assert_healthy();
    let commits = node.commits(height + 10);
    // Flag 2 is CometBFT's `BlockIDFlagCommit`: the validator voted for the block.
    assert!(commits.iter().all(|commit| commit.flag == 2), "{commits:?}");
}
