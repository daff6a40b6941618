//! A second chain for a cluster that is running.

use std::fs::OpenOptions;
use std::io::Write as _;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::PathBuf;

use super::asker::{Ask, Asker, Ending, Kind};
use super::cli::{run, told};
use super::cluster::Cluster;
use super::key;
use super::wait::TIMEOUT;

pub const SECOND: &str = "second-1";

/// The key of another chain, and its validator.
pub struct Second {
    pub directory: PathBuf,
    pub seed: [u8; 32],
    pub asker: Asker,
}

impl Second {
    pub fn new(cluster: &Cluster) -> Self {
        let directory = cluster.directory().to_owned();
        let (mut asker, seed) =
            (Asker::listen_for(SECOND), key::write_with_seed(&directory.join("second.json")));
        asker.verify_with(key::public_of(&directory.join("second.json")));
        let passphrase = OpenOptions::new()
            .write(true)
            .create_new(true)
            .mode(0o600)
            .open(directory.join("passphrase"));
        passphrase.unwrap().write_all(b"eight or more letters").unwrap();
        Self { directory, seed, asker }
    }

    pub fn path(&self, name: &str) -> String {
        self.directory.join(name).display().to_string()
    }

    pub fn split(&self, cluster: &Cluster, state: &[&str]) {
        let list = cluster.home(1).join("cluster.toml");
        let (key, out, validator) =
            (self.path("second.json"), self.path("second"), self.asker.address());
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
        let more = ["--members", list.to_str().unwrap(), "--out", &out, "--validator", &validator];
        told(
            cluster.home(1),
            &[&split[..], &more, &["--passphrase-file", &self.path("passphrase")], state].concat(),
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
            let (code, said) = self.import(cluster, id);
            assert_eq!(code, 0, "{said}");
            said
        };
        cluster.ids().into_iter().map(import).collect()
    }

    pub fn name_whole(
        &self,
        cluster: &Cluster,
        id: usize,
        file: &str,
        height: &str,
    ) -> (i32, String) {
        self.name_whole_with(cluster, id, file, &["--state-height", height])
    }

    pub fn name_whole_with(
        &self,
        cluster: &Cluster,
        id: usize,
        file: &str,
        state: &[&str],
    ) -> (i32, String) {
        let (home, key, validator) =
            (cluster.home(id).to_str().unwrap(), self.path(file), self.asker.address());
        let init =
            ["init", "--join", home, "--chain-id", SECOND, "--backend", "file", "--path", &key];
        run(cluster.home(id), &[&init[..], &["--validator", &validator], state].concat(), "")
    }

    #[track_caller]
    pub fn refuses(&mut self, height: i64) {
        let ending = self.asker.ask(&Ask::new(Kind::Precommit, height, [2; 32]), TIMEOUT);
        assert!(matches!(ending, Ending::Refused(_)), "{ending:?}");
    }
}

/// Adds chains with new keys to the homes of a stopped 2-of-n cluster. Returns a node for each.
pub fn add_chains(cluster: &Cluster, chains: &[&str]) -> Vec<Asker> {
    let homes: Vec<&str> =
        cluster.ids().into_iter().map(|id| cluster.home(id).to_str().unwrap()).collect();
    let add = |chain: &&str| {
        let file = cluster.directory().join(format!("{chain}.json"));
        key::write_throwaway(&file);
        let mut node = Asker::listen_for(chain);
        node.verify_with(key::public_of(&file));

        let split = ["split-key", "--chain-id", chain, "--threshold", "2", "--never-signed"];
        let more = ["--key-file", file.to_str().unwrap(), "--validator", &node.address(), "--join"];
        told(cluster.home(1), &[&split[..], &more, &homes].concat(), "");
        node
    };
    chains.iter().map(add).collect()
}
