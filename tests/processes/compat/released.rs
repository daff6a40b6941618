//! Homes, share files and watermarks that earlier releases have made open as they are, and go on signing.
//!
//! `tests/fixtures/released/` has a set of homes for each such release, made by it: all keys are throwaway.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use cosigner::types::{Algorithm, PublicKey};
use tempfile::TempDir;

use crate::support::asker::{Ask, Asker, Ending, Kind};
use crate::support::ceremony::modes;
use crate::support::process::{Process, tail};
use crate::support::wait::TIMEOUT;
use crate::support::{cluster, ports};

/// The commit of each release, oldest first.
const RELEASES: [&str; 3] = ["f7afe86", "fbaa0c1", "0a6145b"];
/// What the homes there have signed last.
const LAST: i64 = 149;

struct Released {
    directory: TempDir,
    /// In memory, for the boot records.
    memory: TempDir,
    running: Vec<Process>,
}

impl Released {
    /// What the release with this commit has left.
    fn unpack(commit: &str) -> Self {
        let directory = tempfile::Builder::new().prefix("cosigner-test.").tempdir().unwrap();
        let archive =
            Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fixtures/released").join(commit);
        let mut tar = Command::new("tar");
        tar.args(["--no-same-owner", "-xpzf"]).arg(archive.with_extension("tar.gz"));
        let done = tar.arg("-C").arg(directory.path()).output().unwrap();
        assert!(done.status.success(), "{}", String::from_utf8_lossy(&done.stderr));
        redirect_boot_records(directory.path(), &directory.path().join("gone-with-a-reboot"));
        let memory = tempfile::Builder::new().prefix("cosigner-test.").tempdir_in("/dev/shm");
        Self { directory, memory: memory.unwrap(), running: Vec::new() }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    /// Writes what an operator would write who moves the cosigners and their validators to other ports.
    fn move_to_free_ports(&self, homes: &[PathBuf], validators: &[(&str, &Asker)]) {
        let listens: Vec<String> =
            homes.iter().map(|_| format!("127.0.0.1:{}", ports::free())).collect();
        let moved =
            listens.iter().enumerate().map(|(at, listen)| format!("{} = {listen:?}", at + 1));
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
            config["ops"].as_table_mut().unwrap().insert("listen".into(), "".into());
            for validator in config["validator"].as_array_mut().unwrap() {
                let validator = validator.as_table_mut().unwrap();
                let chain = validator["chain_id"].as_str().unwrap();
                let (_, asker) = validators.iter().find(|(of, _)| *of == chain).unwrap();
                validator.insert("address".into(), asker.address().into());
            }
            fs::write(&path, toml::to_string(&config).unwrap()).unwrap();
        }
    }

    fn start(&mut self, homes: &[PathBuf]) {
        for (at, home) in homes.iter().enumerate() {
            let mut start = cluster::command();
            start.args(["start", "--home"]).arg(home).env("XDG_RUNTIME_DIR", self.memory.path());
            let log = self.path(&format!("{at}.log"));
            self.running.push(Process::start(start, &log));
        }
    }

    /// The next height is signed, another block at the last one is not.
    fn assert_goes_on(&self, asker: &mut Asker, last: i64) {
        let log = || self.running.iter().map(|it| tail(it.log(), 30)).collect::<String>();
        let next = Ask::new(Kind::Precommit, last + 1, [7; 32]);
        let signed = asker.ask(&next, TIMEOUT);
        assert!(matches!(signed, Ending::Signed(_)), "{signed:?}\n{}", log());
        let old = asker.ask(&Ask::new(Kind::Precommit, last, [8; 32]), TIMEOUT);
        assert!(matches!(old, Ending::Refused(_)), "{old:?}\n{}", log());
    }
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

/// A validator of this chain and key.
fn asker(chain: &str, key: PublicKey) -> Asker {
    let mut asker = Asker::listen_for(chain);
    asker.verify_with(key);
    asker
}

fn members(released: &Released, cluster: &str) -> Vec<PathBuf> {
    (1..=3).map(|id| released.path(&format!("{cluster}/cosigner-{id}"))).collect()
}

/// The key of a chain, as the member list has it.
fn key_of(home: &Path, chain: &str) -> PublicKey {
    let list: toml::Table = fs::read_to_string(home.join("cluster.toml")).unwrap().parse().unwrap();
    let keys = list["key"].as_array().unwrap();
    let key = keys.iter().find(|key| key["chain_id"].as_str() == Some(chain)).unwrap();
    let bytes = STANDARD.decode(key["public_key"].as_str().unwrap()).unwrap();
    PublicKey::new(Algorithm::Ed25519, bytes).unwrap()
}

#[test]
fn a_threshold_cluster_of_f7afe86_goes_on_with_both_chains_and_takes_its_share_files() {
    threshold_cluster_goes_on("f7afe86", LAST);
}

/// Its shares and one certificate were renewed, one `keys/` is encrypted, and one member was down for the last heights.
#[test]
fn a_threshold_cluster_of_fbaa0c1_goes_on_with_both_chains_and_takes_its_share_files() {
    threshold_cluster_goes_on("fbaa0c1", LAST + 5);
}

#[test]
fn a_threshold_cluster_of_0a6145b_goes_on_with_both_chains_and_takes_its_share_files() {
    threshold_cluster_goes_on("0a6145b", LAST + 5);
}

fn threshold_cluster_goes_on(commit: &str, last_of_a: i64) {
    let mut released = Released::unpack(commit);
    let homes = members(&released, "threshold");
    let [mut a, mut b] = ["old-a", "old-b"].map(|chain| asker(chain, key_of(&homes[0], chain)));
    let passphrase = released.path("passphrase");
    for (at, home) in homes.iter().enumerate() {
        let mut import = cluster::command();
        import.args(["share", "import", "--home"]).arg(home).arg("--passphrase-file");
        import.arg(&passphrase).arg(released.path(&format!("shares-e/cosigner-{}.share", at + 1)));
        let done = import.output().unwrap();
        assert!(done.status.success(), "{}", String::from_utf8_lossy(&done.stderr));
    }
    let mut e = asker("old-e", key_of(&homes[0], "old-e"));
    released.move_to_free_ports(&homes, &[("old-a", &a), ("old-b", &b), ("old-e", &e)]);
    released.start(&homes);
    released.assert_goes_on(&mut a, last_of_a);
    released.assert_goes_on(&mut b, LAST);
    let first = e.ask(&Ask::new(Kind::Precommit, 1, [9; 32]), TIMEOUT);
    assert!(matches!(first, Ending::Signed(_)), "{first:?}");
}

#[test]
fn a_cluster_around_a_key_file_of_each_release_goes_on() {
    for mut released in RELEASES.map(Released::unpack) {
        let homes = members(&released, "whole");
        let mut d = asker("old-d", key_of(&homes[0], "old-d"));
        released.move_to_free_ports(&homes, &[("old-d", &d)]);
        released.start(&homes);
        released.assert_goes_on(&mut d, LAST);
    }
}

#[test]
fn a_node_alone_of_each_release_goes_on() {
    for mut released in RELEASES.map(Released::unpack) {
        let home = [released.path("alone")];
        let key = crate::support::key::public_of(&released.path("key-c.json"));
        let mut c = asker("old-c", key);
        released.move_to_free_ports(&home, &[("old-c", &c)]);
        released.start(&home);
        released.assert_goes_on(&mut c, LAST);
    }
}
