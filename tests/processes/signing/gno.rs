//! Support for gno.land: its key and state files, and its node, which authenticates signers by
//! their public key.

use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use cosigner::privval::secret_connection::handshake;
use serde_json::Value;
use support::cli::{run, run_ok};
use support::cluster::{Cluster, ClusterSpec};
use support::holders::reload;
use support::process::{Process, tail};
use support::relay::Relay;
use support::{http, ports, secret, wait};

const WAIT_TIMEOUT: Duration = Duration::from_secs(120);
const VERSION: &str = "v1.7.1";

/// A node's throwaway key. `STATE` is its sign state after height 6.
const KEY: &str = include_str!("../../fixtures/gno/key.json");
const STATE: &str = include_str!("../../fixtures/gno/state.json");
const ADDRESS: &str = "g1sgc5nr7mahjmr2eupwa4xvnv2gqzdm7v52cvdt";

#[test]
fn gno_key_and_state_files_are_read_and_the_address_is_printed() {
    let directory = tempfile::tempdir().unwrap();
    let path = |name: &str| directory.path().join(name).display().to_string();
    let key = path("key.json");
    let state = path("state.json");
    let home = directory.path().join("alone");
    secret::write(Path::new(&key), KEY);
    fs::write(&state, STATE).unwrap();

    let chain = ["--chain-id", "dev", "--bech32-prefix", "g"];
    let members = [
        "--cosigner",
        "10.0.0.1:2222",
        "--cosigner",
        "10.0.0.2:2222",
        "--threshold",
        "2",
        "--out",
        &path("shares"),
    ];
    let output = run_ok(
        &home,
        &[&["split-key", "--key-file", &key, "--state-file", &state][..], &chain, &members]
            .concat(),
        "",
    );
    assert!(output.contains(ADDRESS) && output.contains("6/0/3"), "{output}");

    run_ok(
        &home,
        &[&["init", "--backend", "file", "--path", &key, "--state-height", "2"][..], &chain]
            .concat(),
        "",
    );
    assert!(run_ok(&home, &["address"], "").contains(ADDRESS));
    assert_eq!(run_ok(&home, &["address", "--format", "gno"], "").trim(), ADDRESS);
    let (code, output) = run(&home, &["state", "import", "--from", "cometbft", &state], "");
    assert!(code == 2 && output.contains("--from gno"), "{output}");
    assert!(run_ok(&home, &["state", "import", "--from", "gno", &state], "").contains("6/0/3"));

    // Without sign bytes, the file could come from tmkms, whose step numbers are one lower.
    fs::write(&state, r#"{"height":"9","round":"0","step":2}"#).unwrap();
    let init = ["init", "--backend", "file", "--path", &key, "--state-file", &state];
    assert_eq!(run(&directory.path().join("other"), &[&init[..], &chain].concat(), "").0, 2);

    secret::write(
        directory.path().join("mixed.json"),
        KEY.replace(ADDRESS, "g1jg8mtutu9khhfwc4nxmuhcpftf0pajdhfvsqf5"),
    );
    let init = ["init", "--backend", "file", "--path", &path("mixed.json"), "--never-signed"];
    let (code, output) = run(&directory.path().join("other"), &[&init[..], &chain].concat(), "");
    assert!(code == 2 && output.contains("does not match the key's address"), "{output}");
}

/// All cosigners present the same identity key on `tcp://`. A cosigner without `identity.json` uses
/// a new key for each connection.
#[test]
fn cosigners_present_one_identity_key_on_tcp_unless_the_file_is_missing() {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let listeners =
        [(); 2].map(|()| runtime.block_on(tokio::net::TcpListener::bind("127.0.0.1:0")).unwrap());
    let address = |id: usize| format!("tcp://{}", listeners[id - 1].local_addr().unwrap());
    let mut cluster =
        Cluster::new(ClusterSpec::new(2, 2).validator(1, address(1)).validator(2, address(2)));

    let presented_key = |id: usize| {
        let next = async {
            loop {
                let (reader, writer) = listeners[id - 1].accept().await.unwrap().0.into_split();
                if let Ok((.., key)) =
                    handshake(reader, writer, &ed25519_dalek::SigningKey::from_bytes(&[1; 32]))
                        .await
                {
                    return format!("ed25519:{}\n", hex::encode(key.as_bytes()));
                }
            }
        };
        runtime.block_on(async { tokio::time::timeout(WAIT_TIMEOUT, next).await }).unwrap()
    };

    cluster.start_all();
    let printed_identity = run_ok(cluster.home(1), &["peer-id", "--format", "hex"], "");
    assert!([1, 1, 2].into_iter().all(|id| presented_key(id) == printed_identity));

    cluster.terminate(2);
    fs::remove_file(cluster.home(2).join("identity.json")).unwrap();
    cluster.start(2);
    let [first, second] = [2, 2].map(presented_key);
    assert!(first != second && first != printed_identity);

    let new_identity = run_ok(cluster.home(2), &["peer-id", "--new", "--format", "hex"], "");
    cluster.wait_ready(2);
    reload(&cluster, 2);
    wait::until(WAIT_TIMEOUT, || cluster.log(2), || presented_key(2) == new_identity);

    let other = r#"{"priv_key":{"type":"tendermint/PrivKeySecp256k1","value":"AQEBAQEBAQEBAQEBAQEBAQEBAQEBAQEBAQEBAQEBAQE="}}"#;
    fs::write(cluster.home(2).join("identity.json"), other).unwrap();
    let (code, output) = run(cluster.home(2), &["peer-id", "--format", "hex"], "");
    assert!(code == 2 && output.contains("each tcp:// connection uses a new key"), "{output}");
}

/// A real `gnoland` with one validator, on loopback.
struct Gnoland {
    binary: PathBuf,
    directory: tempfile::TempDir,
    rpc: SocketAddr,
}

impl Gnoland {
    fn new() -> Self {
        let build_output =
            Command::new(Path::new(env!("CARGO_MANIFEST_DIR")).join("scripts/cometbft"))
                .arg(format!("gno-{VERSION}"))
                .output()
                .unwrap();
        assert!(build_output.status.success(), "{}", String::from_utf8_lossy(&build_output.stderr));
        let binary = PathBuf::from(String::from_utf8(build_output.stdout).unwrap().trim_end());

        let node = Self {
            binary,
            directory: tempfile::tempdir().unwrap(),
            rpc: ([127, 0, 0, 1], ports::free()).into(),
        };

        let config = node.path("data/config/config.toml");
        assert!(
            node.command()
                .args(["config", "init", "--config-path"])
                .arg(config)
                .output()
                .unwrap()
                .status
                .success()
        );

        node.edit(|config| {
            config["rpc"]["laddr"] = format!("tcp://{}", node.rpc).into();
            config["p2p"]["laddr"] = format!("tcp://127.0.0.1:{}", ports::free()).into();
            config["consensus"]["timeout_commit"] = "100ms".into();
        });
        node
    }

    fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    fn command(&self) -> Command {
        let mut command = Command::new(&self.binary);
        command
            .current_dir(self.directory.path())
            .env("GNOROOT", self.binary.with_file_name("source"));
        command
    }

    fn edit(&self, edit: impl FnOnce(&mut toml::Table)) {
        let path = self.path("data/config/config.toml");
        let mut config = fs::read_to_string(&path).unwrap().parse().unwrap();
        edit(&mut config);
        fs::write(&path, toml::to_string(&config).unwrap()).unwrap();
    }

    fn start(&self, flags: &[&str]) -> Process {
        let mut start = self.command();
        start.args([
            "start",
            "--data-dir",
            "data",
            "--genesis",
            "genesis.json",
            "--chainid",
            "dev",
            "--skip-genesis-sig-verification",
        ]);
        start.args(flags);
        Process::start(start, &self.path("log"))
    }

    fn get(&self, path: &str) -> Option<Value> {
        serde_json::from_str::<Value>(&http::get(self.rpc, path).ok()?.body)
            .ok()?
            .get("result")
            .cloned()
    }

    /// Waits until the chain reaches `height`, and returns its current height.
    fn wait_height(&self, height: i64) -> i64 {
        let now =
            || self.get("/status")?["sync_info"]["latest_block_height"].as_str()?.parse().ok();
        wait::some(
            WAIT_TIMEOUT,
            || tail(&self.path("log"), 20),
            || now().filter(|now| *now >= height),
        )
    }
}

/// The node first signs with its own key file. The key is then split, and the cluster signs 50 more
/// blocks. The leader is killed halfway.
#[test]
#[ignore = "needs Go; step: nodes"]
fn gno_node_keeps_producing_blocks_when_the_leader_is_killed() {
    let node = Gnoland::new();
    let mut local_signing = node.start(&["--lazy"]);
    node.wait_height(3);
    local_signing.terminate();

    let transport = std::env::var("COSIGNER_NODE_TRANSPORT").unwrap_or_default();
    let address = match transport.as_str() {
        "unix" => format!("unix://{}", node.path("privval.sock").display()),
        _ => format!("tcp://127.0.0.1:{}", ports::free()),
    };
    let key = node.path("data/secrets/priv_validator_key.json");
    let state = node.path("data/secrets/priv_validator_state.json");
    let begin = vec!["--state-file".to_owned(), state.display().to_string()];
    let spec = ClusterSpec { chain: "dev", begin, ..ClusterSpec::new(2, 3) }.key_file(key.clone());
    let has_relay = transport == "relay";
    let spec = if has_relay { spec } else { spec.shared_node(&address) };
    let mut cluster = Cluster::new(spec.give_up_after("never"));
    let relay = has_relay.then(|| {
        let mut relay =
            Relay::init(&cluster, "dev", &address, std::net::Ipv4Addr::LOCALHOST.into());
        cluster.add_validator_for("dev", &cluster.ids(), &relay.address);
        relay.start();
        relay
    });
    fs::remove_file(key).unwrap();

    let signers = match &relay {
        Some(relay) => relay.instructions.rsplit('"').nth(1).unwrap().to_owned(),
        None => run_ok(cluster.home(2), &["peer-id", "--format", "hex"], ""),
    };
    node.edit(|config| {
        let listener = &mut config["consensus"]["priv_validator"]["tmkms_listener"];
        listener["listen_addr"] = address.clone().into();
        listener["chain_id"] = "dev".into();
        if address.starts_with("tcp") {
            listener["allowed_kms_pubkeys"] = vec![signers.trim()].into();
        }
    });

    cluster.start_all();
    let _running = node.start(&[]);
    let first = node.wait_height(3) + 1;
    node.wait_height(first + 25);
    cluster.kill(cluster.wait_leader());
    let last = node.wait_height(first + 51) - 1;

    let round = |height| {
        node.get(&format!("/commit?height={height}")).unwrap()["signed_header"]["commit"]["precommits"][0]["round"].clone()
    };
    let late_blocks = (first..=last).filter(|height| round(*height) != "0").count();
    println!("gno-{VERSION}: {} blocks, {late_blocks} after round 0", last - first + 1);
    assert!(late_blocks <= 1, "killing the leader may delay at most one block past round 0");
}
