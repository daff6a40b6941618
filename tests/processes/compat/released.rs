//! Homes, share files and watermarks from earlier releases open unchanged, and continue to sign.
//!
//! `tests/fixtures/released/` has a set of homes that each of those releases created. All their
//! keys are throwaway keys.
//!
//! Each set has a threshold cluster (chains `old-a` and `old-b`, with share files for `old-e`), a
//! standalone signer (`alone`, chain `old-c`) and a cluster with a whole key (chain `old-d`).
//! `c318bd4-stopped` has only a threshold cluster, whose chains are named after their states.
//! So has `e6280be-recovered`, which was left after a cluster recovery. It also has the backups that
//! were made last, and share files for the chain `unknown`. `activated` and `shared` have one key,
//! and `new` was imported with `--new-since-recovery`.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use cosigner::types::{Algorithm, PublicKey};
use serde_json::Value;
use support::ceremony::modes;
use support::mock_node::{Kind, MockNode, NodeRequest, SignOutcome};
use support::process::{Process, tail};
use support::script::at_once_on;
use support::wait::TIMEOUT;
use support::{cli, cluster, disk, ports, wait};
use tempfile::TempDir;

/// The commit of each release, oldest first.
const RELEASES: [&str; 6] = ["f7afe86", "fbaa0c1", "0a6145b", "2e82c07", "c318bd4", "e6280be"];
/// The releases that have `cosigner backup`.
const RELEASES_WITH_BACKUPS: [&str; 3] = ["2e82c07", "c318bd4", "e6280be"];
/// The last height that the archived homes have signed. In all but the oldest release, chain
/// `old-a` has signed five more.
const LAST_HEIGHT: i64 = 149;

/// The unpacked homes of one release, and the cosigners that are running on them.
struct ReleaseFixture {
    directory: TempDir,
    /// An in-memory directory for the boot records.
    memory: TempDir,
    running: Vec<Process>,
}

impl ReleaseFixture {
    /// Unpacks the homes that the release with this commit created.
    fn unpack(commit: &str) -> Self {
        let directory = tempfile::Builder::new().prefix("cosigner-test.").tempdir().unwrap();
        let archive =
            Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fixtures/released").join(commit);
        let mut tar = Command::new("tar");
        tar.args(["--no-same-owner", "-xpzf"]).arg(archive.with_extension("tar.gz"));
        let output = tar.arg("-C").arg(directory.path()).output().unwrap();
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));

        redirect_boot_records(directory.path(), &directory.path().join("gone-with-a-reboot"));
        Self { directory, memory: boot_records(), running: Vec::new() }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    /// Edits the settings as an operator would to move the cosigners and nodes to other ports.
    fn move_to_free_ports(&self, homes: &[PathBuf], validators: &[(&str, &MockNode)]) {
        let listens: Vec<String> =
            homes.iter().map(|_| format!("127.0.0.1:{}", ports::free())).collect();
        let moved =
            listens.iter().enumerate().map(|(index, listen)| format!("{} = {listen:?}", index + 1));
        let moved = moved.collect::<Vec<_>>().join(", ");

        for (home, listen) in homes.iter().zip(&listens) {
            let path = home.join("cosigner.toml");
            let mut config: toml::Table = fs::read_to_string(&path).unwrap().parse().unwrap();
            if homes.len() > 1 {
                let node = config["node"].as_table_mut().unwrap();
                node.insert("listen".into(), listen.clone().into());
                let addresses: toml::Table = format!("addresses = {{ {moved} }}").parse().unwrap();
                node.extend(addresses);
            }

            config["ops"]["listen"] = ports::free_address().to_string().into();
            for validator in config["validator"].as_array_mut().unwrap() {
                let validator = validator.as_table_mut().unwrap();
                let chain = validator["chain_id"].as_str().unwrap();
                let (_, mock_node) =
                    validators.iter().find(|(chain_id, _)| *chain_id == chain).unwrap();
                validator.insert("address".into(), mock_node.address().into());
            }

            fs::write(&path, toml::to_string(&config).unwrap()).unwrap();
        }
    }

    /// Replaces a home directory with the content of a backup.
    fn restore(&self, backup: &str, home: &Path, flags: &[&str]) {
        fs::remove_dir_all(home).unwrap();
        let [backup, passphrase] = [backup, "passphrase"].map(|name| self.path(name));
        let [backup, passphrase] = [&backup, &passphrase].map(|path| path.to_str().unwrap());
        let arguments = [&["restore", backup, "--passphrase-file", passphrase], flags].concat();
        let (code, output) = cli::run(home, &arguments, "restore\n");
        assert_eq!(code, 0, "{output}");
    }

    fn start(&mut self, homes: &[PathBuf]) {
        for (index, home) in homes.iter().enumerate() {
            let mut start = cluster::command();
            start.args(["start", "--home"]).arg(home).env("XDG_RUNTIME_DIR", self.memory.path());
            let log = self.path(&format!("{index}.log"));
            self.running.push(Process::start(start, &log));
        }
    }

    /// Asserts that height `last + 1` is signed, and that another block at `last` is refused.
    fn assert_signs_after(&self, mock_node: &mut MockNode, last: i64) {
        let log = || self.running.iter().map(|process| tail(process.log(), 30)).collect::<String>();
        let next = NodeRequest::new(Kind::Precommit, last + 1, [7; 32]);
        let signed = mock_node.ask(&next, TIMEOUT);
        assert!(matches!(signed, SignOutcome::Signed(_)), "{signed:?}\n{}", log());
        let old = mock_node.ask(&NodeRequest::new(Kind::Precommit, last, [8; 32]), TIMEOUT);
        assert!(matches!(old, SignOutcome::Refused(_)), "{old:?}\n{}", log());
    }
}

/// An empty directory for boot records, as after a reboot.
fn boot_records() -> TempDir {
    tempfile::Builder::new().prefix("cosigner-test.").tempdir_in("/dev/shm").unwrap()
}

/// The archived homes name a machine-wide directory for their boot records. A cosigner would use it
/// if it existed on this machine, and would find the records of other runs there.
fn redirect_boot_records(dir: &Path, place: &Path) {
    for (path, ..) in modes(dir) {
        if path.ends_with("state/witness_dir") {
            fs::write(&path, place.as_os_str().as_encoded_bytes()).unwrap();
        }
    }
}

/// Starts a mock node for this chain and key.
fn listening_node(chain: &str, key: PublicKey) -> MockNode {
    let mut mock_node = MockNode::listen_for(chain);
    mock_node.verify_with(key);
    mock_node
}

fn member_homes(released: &ReleaseFixture, cluster: &str) -> Vec<PathBuf> {
    (1..=3).map(|id| released.path(&format!("{cluster}/cosigner-{id}"))).collect()
}

/// The public key of a chain, from the member list.
fn key_of(home: &Path, chain: &str) -> PublicKey {
    let list: toml::Table = fs::read_to_string(home.join("cluster.toml")).unwrap().parse().unwrap();
    let keys = list["key"].as_array().unwrap();
    let key = keys.iter().find(|key| key["chain_id"].as_str() == Some(chain)).unwrap();
    let bytes = STANDARD.decode(key["public_key"].as_str().unwrap()).unwrap();
    PublicKey::new(Algorithm::Ed25519, bytes).unwrap()
}

#[test]
fn threshold_cluster_from_f7afe86_signs_and_imports_its_share_files() {
    assert_threshold_cluster_signs("f7afe86", LAST_HEIGHT);
}

/// In this fixture, the key was reshared, one certificate was rotated, one `keys/` is encrypted,
/// and one cosigner was offline for the last heights.
#[test]
fn threshold_cluster_from_fbaa0c1_signs_and_imports_its_share_files() {
    assert_threshold_cluster_signs("fbaa0c1", LAST_HEIGHT + 5);
}

#[test]
fn threshold_cluster_from_0a6145b_signs_and_imports_its_share_files() {
    assert_threshold_cluster_signs("0a6145b", LAST_HEIGHT + 5);
}

#[test]
fn threshold_cluster_from_2e82c07_signs_and_imports_its_share_files() {
    assert_threshold_cluster_signs("2e82c07", LAST_HEIGHT + 5);
}

#[test]
fn threshold_cluster_from_c318bd4_signs_and_imports_its_share_files() {
    assert_threshold_cluster_signs("c318bd4", LAST_HEIGHT + 5);
}

#[test]
fn threshold_cluster_from_e6280be_signs_and_imports_its_share_files() {
    assert_threshold_cluster_signs("e6280be", LAST_HEIGHT + 5);
}

/// Cosigner 1 is needed for every signature, because cosigner 3 stops after the state recovery.
#[test]
fn cosigner_restored_from_a_backup_of_each_release_signs() {
    for mut released in RELEASES_WITH_BACKUPS.map(ReleaseFixture::unpack) {
        let homes = member_homes(&released, "threshold");
        released.restore("cosigner-1.backup", &homes[0], &[]);

        let [mut a, mut b] =
            ["old-a", "old-b"].map(|chain| listening_node(chain, key_of(&homes[0], chain)));
        released.move_to_free_ports(&homes, &[("old-a", &a), ("old-b", &b)]);
        released.start(&homes);
        released.assert_signs_after(&mut a, LAST_HEIGHT + 5);

        // A cosigner starts Raft only after its state recovery.
        let has_recovered =
            |process: &Process| tail(process.log(), 200).contains("the cluster has a leader");
        wait::until(
            TIMEOUT,
            || "state recovery".into(),
            || released.running.iter().all(has_recovered),
        );
        released.running.pop();
        released.assert_signs_after(&mut b, LAST_HEIGHT);
    }
}

#[test]
fn standalone_signer_restored_from_a_backup_of_each_release_signs() {
    for mut released in RELEASES_WITH_BACKUPS.map(ReleaseFixture::unpack) {
        let home = [released.path("alone")];
        released.restore("alone.backup", &home[0], &["--state-height", &LAST_HEIGHT.to_string()]);

        let key = support::key::public_of(&released.path("key-c.json"));
        let mut c = listening_node("old-c", key);
        released.move_to_free_ports(&home, &[("old-c", &c)]);
        released.start(&home);
        released.assert_signs_after(&mut c, LAST_HEIGHT);
    }
}

fn assert_threshold_cluster_signs(commit: &str, last_of_a: i64) {
    let mut released = ReleaseFixture::unpack(commit);
    let homes = member_homes(&released, "threshold");
    let [mut a, mut b] =
        ["old-a", "old-b"].map(|chain| listening_node(chain, key_of(&homes[0], chain)));

    let passphrase = released.path("passphrase");
    for (index, home) in homes.iter().enumerate() {
        let mut import = cluster::command();
        import.args(["share", "import", "--home"]).arg(home).arg("--passphrase-file");
        import
            .arg(&passphrase)
            .arg(released.path(&format!("shares-e/cosigner-{}.share", index + 1)));
        let output = import.output().unwrap();
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    }

    let mut e = listening_node("old-e", key_of(&homes[0], "old-e"));
    released.move_to_free_ports(&homes, &[("old-a", &a), ("old-b", &b), ("old-e", &e)]);
    released.start(&homes);

    released.assert_signs_after(&mut a, last_of_a);
    released.assert_signs_after(&mut b, LAST_HEIGHT);
    let first = e.ask(&NodeRequest::new(Kind::Precommit, 1, [9; 32]), TIMEOUT);
    assert!(matches!(first, SignOutcome::Signed(_)), "{first:?}");
}

#[test]
fn whole_key_cluster_from_each_release_continues_signing() {
    for mut released in RELEASES.map(ReleaseFixture::unpack) {
        let homes = member_homes(&released, "whole");
        let mut d = listening_node("old-d", key_of(&homes[0], "old-d"));
        released.move_to_free_ports(&homes, &[("old-d", &d)]);
        released.start(&homes);
        released.assert_signs_after(&mut d, LAST_HEIGHT);
    }
}

#[test]
fn standalone_signer_from_each_release_continues_signing() {
    for mut released in RELEASES.map(ReleaseFixture::unpack) {
        let home = [released.path("alone")];
        let key = support::key::public_of(&released.path("key-c.json"));
        let mut c = listening_node("old-c", key);
        released.move_to_free_ports(&home, &[("old-c", &c)]);
        released.start(&home);
        released.assert_signs_after(&mut c, LAST_HEIGHT);
    }
}

/// The status of a cosigner, once it has recovered and is connected to all its peers.
fn settled_status(home: &Path) -> Option<Value> {
    let output = cluster::command().args(["status", "--json", "--home"]).arg(home).output();
    let status: Value = serde_json::from_slice(&output.unwrap().stdout).ok()?;
    let is_connected = status["members"].as_array()?.iter().all(|peer| peer["connected"] == true);
    // A cosigner starts Raft only after its state recovery.
    (is_connected && !status["leader_id"].is_null()).then_some(status)
}

/// A chain's ID, its state and ceiling in the status, and the command that lifts its stop.
type StoredChain = (&'static str, &'static str, Option<i64>, Option<&'static str>);

const STOPPED_CHAINS: [StoredChain; 6] = [
    ("resumed", "active", None, None),
    ("paused", "active", Some(120), Some("resume --height")),
    ("suspended", "suspended", Some(1), Some("resume --height")),
    ("staged", "staged", Some(1), Some("begin --state-height")),
    ("renamed", "staged", Some(1), Some("begin --state-height")),
    ("exported", "handed_over", Some(1), Some("begin --state-height")),
];

/// The ID of the cluster recovery in `e6280be-recovered`.
const RECOVERY_ID: &str = "564481315";
const RECOVERED_CHAINS: [StoredChain; 5] = [
    ("activated", "active", None, None),
    ("shared", "active", None, None),
    ("new", "active", None, None),
    ("paused", "active", Some(120), Some("resume --height")),
    (
        "stopped",
        "recovered",
        Some(1),
        Some("begin --recovery 564481315 --skip-chain-check --state-height"),
    ),
];

impl ReleaseFixture {
    /// Starts the threshold cluster, with a node for each chain.
    fn start_with_nodes(&mut self, chains: &[StoredChain]) -> BTreeMap<&'static str, MockNode> {
        let homes = member_homes(self, "threshold");
        let listen =
            |&(chain, ..): &StoredChain| (chain, listening_node(chain, key_of(&homes[0], chain)));
        let nodes: BTreeMap<_, _> = chains.iter().map(listen).collect();
        self.move_to_free_ports(
            &homes,
            &Vec::from_iter(nodes.iter().map(|(id, node)| (*id, node))),
        );
        self.start(&homes);
        nodes
    }

    /// Asserts that each chain has its stop on every cosigner, and signs once that is lifted.
    fn assert_stops_hold_until_lifted(
        &self,
        chains: &[StoredChain],
        nodes: &mut BTreeMap<&str, MockNode>,
    ) {
        let homes = member_homes(self, "threshold");
        for &(chain, state, ceiling, lifting) in chains {
            assert_state(&homes, chain, state, ceiling);
            lifting.into_iter().for_each(|command| lift(&homes, chain, command));
            self.assert_signs_after(nodes.get_mut(chain).unwrap(), LAST_HEIGHT);
        }
    }

    /// Asserts that no cosigner imports the chain `unknown` without a flag for the recovery.
    fn assert_import_needs_a_flag(&self) {
        let [shares, passphrase] = ["shares-unknown", "passphrase"].map(|name| self.path(name));
        let (shares, passphrase) = (shares.display(), passphrase.display());
        let line =
            format!("share import {shares}/cosigner-{{}}.share --passphrase-file {passphrase}");

        let homes = member_homes(self, "threshold");
        let advice = format!("--recovery {RECOVERY_ID}");
        for report in at_once_on((1..).zip(homes.iter().map(PathBuf::as_path)), &line) {
            assert!(report.code == 3 && report.message.contains(&advice), "{report:#?}");
        }
    }
}

#[track_caller]
fn assert_state(homes: &[PathBuf], chain: &str, state: &str, ceiling: Option<i64>) {
    for home in homes {
        let status = wait::some(TIMEOUT, || "state recovery".into(), || settled_status(home));
        let own =
            status["chains"].as_array().unwrap().iter().find(|own| own["id"] == chain).unwrap();
        let found = (own["key_state"].as_str(), own["ceiling"].as_i64());
        assert_eq!(found, (Some(state), ceiling), "{chain} in {}", home.display());
    }
}

/// Runs a command that lifts a stop above [`LAST_HEIGHT`] on cosigners 1 and 2.
fn lift(homes: &[PathBuf], chain: &str, command: &str) {
    let line = format!("{command} {LAST_HEIGHT} --chain-id {chain} --wait 60");
    let reports = at_once_on([1, 2].map(|id| (id, homes[id - 1].as_path())), &line);
    assert!(reports.iter().all(|report| report.code == 0), "{line}: {reports:#?}");
}

#[test]
fn stops_from_c318bd4_hold_until_they_are_lifted() {
    let mut released = ReleaseFixture::unpack("c318bd4-stopped");
    let mut nodes = released.start_with_nodes(&STOPPED_CHAINS);
    released.assert_stops_hold_until_lifted(&STOPPED_CHAINS, &mut nodes);
}

/// Cosigner 3 misses the resume, and learns of it only when the restored cosigner does.
#[test]
fn restored_disk_of_c318bd4_does_not_bring_a_lifted_pause_back() {
    let mut released = ReleaseFixture::unpack("c318bd4-stopped");
    let (homes, image) = (member_homes(&released, "threshold"), released.path("image"));
    disk::copy(&homes[0], &image);
    let mut nodes = released.start_with_nodes(&STOPPED_CHAINS);
    assert_state(&homes, "paused", "active", Some(120));

    released.running.pop();
    lift(&homes, "paused", "resume --height");

    released.running.clear();
    released.memory = boot_records();
    fs::copy(homes[0].join("cosigner.toml"), image.join("cosigner.toml")).unwrap();
    disk::copy(&image, &homes[0]);
    released.start(&homes);

    assert_state(&homes, "paused", "active", None);
    assert_state(&homes, "exported", "handed_over", Some(1));
    released.assert_signs_after(nodes.get_mut("paused").unwrap(), LAST_HEIGHT);
}

#[test]
fn cluster_that_e6280be_recovered_keeps_its_stops_and_its_signing_keys() {
    let mut released = ReleaseFixture::unpack("e6280be-recovered");
    let mut nodes = released.start_with_nodes(&RECOVERED_CHAINS);
    released.assert_stops_hold_until_lifted(&RECOVERED_CHAINS, &mut nodes);
    released.assert_import_needs_a_flag();
}

/// The backup does not record the recovery, so cosigner 1 must learn of it from its peers.
#[test]
fn cosigner_restored_from_a_backup_of_a_cluster_that_e6280be_recovered_signs() {
    let mut released = ReleaseFixture::unpack("e6280be-recovered");
    let homes = member_homes(&released, "threshold");
    released.restore("cosigner-1.backup", &homes[0], &[]);
    let mut nodes = released.start_with_nodes(&RECOVERED_CHAINS);
    released.assert_stops_hold_until_lifted(&RECOVERED_CHAINS, &mut nodes);
    released.assert_import_needs_a_flag();

    // Every signature now needs cosigner 1.
    released.running.pop();
    nodes.values_mut().for_each(|node| released.assert_signs_after(node, LAST_HEIGHT + 1));
}
