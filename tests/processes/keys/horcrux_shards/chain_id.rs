//! A mistyped chain ID is refused by every command that adds a key, and can be corrected.

use std::io::ErrorKind;
use std::net::{Ipv4Addr, TcpListener};
use std::sync::{Arc, Mutex};

use support::cli::{run, run_ok};
use support::cluster::{Cluster, ClusterSpec};
use support::mock_node::{Kind, MockNode, NodeRequest, SignOutcome};
use support::relay::Relay;
use support::rpc::{Chain, serve};
use support::script::{Report, changes_all, script, write_private};
use support::second_chain::{SECOND, SecondChain};
use support::states::horcrux_shard;
use support::wait::{self, TIMEOUT};

use super::{MIGRATED_CHAIN, horcrux_key};

const TYPO: &str = "moved1";

fn rpc_of(id: &'static str) -> String {
    let chain = Chain { id: Some(id), letters: "ccc".to_owned(), ..Chain::default() };
    serve(&Arc::new(Mutex::new(chain)), String::new())
}

#[track_caller]
fn assert_refused(report: &Report, source: &str) {
    let parts = [source, "is for chain", "--skip-chain-check"];
    assert!(report.code == 2 && parts.iter().all(|it| report.message.contains(it)), "{report:?}");
}

/// Waits until every cosigner is serving exactly these chains, and has found its peers.
fn wait_chains(cluster: &Cluster, expected: &[&str]) {
    for id in cluster.ids() {
        let status = || cluster.try_status(id).unwrap_or_default();
        let is_serving = || {
            let status = status();
            let chains = status["chains"].as_array();
            chains.is_some_and(|chains| chains.iter().map(|it| &it["id"]).eq(expected))
        };
        wait::until(TIMEOUT, || status().to_string(), is_serving);
    }
    cluster.wait_peers_connected();
    cluster.wait_leader();
}

#[test]
fn mistyped_id_of_a_shard_is_refused_and_a_forced_one_can_be_corrected() {
    let mut cluster = Cluster::new(ClusterSpec::without_key(3));
    cluster.ids().into_iter().for_each(|id| cluster.start(id));
    wait_chains(&cluster, &[]);

    let key = horcrux_key();
    let mut node = MockNode::listen_for(MIGRATED_CHAIN);
    node.verify_with(key.public_key.clone());
    let mut relay =
        Relay::init(&cluster, MIGRATED_CHAIN, &node.address(), Ipv4Addr::LOCALHOST.into());
    relay.start();
    let directory = cluster.directory();
    for id in cluster.ids() {
        write_private(directory, &format!("{id}.json"), &horcrux_shard(&key, id));
    }
    write_private(directory, "moved-1_shard.json", &horcrux_shard(&key, 1));
    let import = |file: &str, chain: &str, flags: &str| {
        format!(
            "share import --from horcrux {}/{file} --chain-id {chain} --threshold 2 --state-later \
             {flags}",
            directory.display()
        )
    };

    let validator = format!("--validator {}", relay.address);
    for (file, flags, source) in [
        ("moved-1_shard.json", "", "the shard"),
        ("1.json", &format!("--rpc {}", rpc_of(MIGRATED_CHAIN)), "the RPC"),
        ("1.json", &validator, "the relay"),
    ] {
        assert_refused(&script(cluster.home(1), import(file, TYPO, flags).trim_end()), source);
    }

    let whole = directory.join("priv_validator_key.json");
    let init = format!(
        "init --join {} --chain-id {TYPO} --backend file --path {} --state-later {validator}",
        cluster.home(1).display(),
        whole.display()
    );
    assert_refused(&script(cluster.home(1), &init), "the relay");

    changes_all(&cluster, &import("{}.json", TYPO, &format!("{validator} --skip-chain-check")));
    wait_chains(&cluster, &[TYPO]);
    let remedy = format!("chain remove --chain-id {TYPO}");
    let doctor = run(cluster.home(1), &["doctor"], "").1;
    assert!(doctor.contains(&remedy) && !doctor.contains("relay init"), "{doctor}");
    let blocked = script(cluster.home(1), &import("1.json", MIGRATED_CHAIN, &validator));
    assert!(blocked.code == 2 && blocked.message.contains(&remedy), "{blocked:?}");
    assert_eq!(relay.metric("node_connected", ""), 0, "a probe must not reach the node");

    changes_all(&cluster, &remedy);
    wait_chains(&cluster, &[]);
    changes_all(&cluster, &import("{}.json", MIGRATED_CHAIN, &validator));
    wait_chains(&cluster, &[MIGRATED_CHAIN]);
    changes_all(&cluster, "begin --chain-id moved-1 --state-height 5 --skip-chain-check");
    let outcome = node.ask(&NodeRequest::new(Kind::Precommit, 6, [2; 32]), TIMEOUT);
    assert!(matches!(outcome, SignOutcome::Signed(_)), "{outcome:?}");
}

#[test]
fn share_file_is_compared_whether_the_cosigner_is_stopped_or_running() {
    let mut cluster = Cluster::new(ClusterSpec::new(2, 3));
    let second = SecondChain::new(&cluster);
    second.split(&cluster, &["--state-later", "--rpc", &rpc_of("other-1"), "--skip-chain-check"]);
    let import = |id| {
        let file = second.path(&format!("second/cosigner-{id}.share"));
        format!("share import {file} --passphrase-file {}", second.path("passphrase"))
    };

    assert_refused(&script(cluster.home(1), &import(1)), "the RPC");
    assert_eq!(script(cluster.home(1), &(import(1) + " --skip-chain-check")).code, 0);
    assert!(script(cluster.home(1), &import(1)).is(0, "done", Some(false)));

    cluster.start(2);
    cluster.status(2);
    assert_refused(&script(cluster.home(2), &import(2)), "the RPC");
}

#[test]
fn split_key_init_and_keygen_compare_the_id_with_every_rpc() {
    let cluster = Cluster::new(ClusterSpec::without_key(3));
    let second = SecondChain::new(&cluster);
    let (key, out) = (second.path("second.json"), second.path("out"));
    let rpcs = format!("--rpc {} --rpc {}", rpc_of(SECOND), rpc_of("other-1"));

    for command in [
        format!(
            "split-key --key-file {key} --threshold 2 --out {out} --state-later --cosigner 127.0.0.1:1 --cosigner 127.0.0.1:2"
        ),
        format!("init --backend file --path {key} --state-later"),
        "keygen --threshold 2".to_owned(),
    ] {
        let report = script(cluster.home(1), &format!("{command} --chain-id {SECOND} {rpcs}"));
        assert_refused(&report, "the RPC");
    }
    assert!(!second.directory.join("out").exists());
}

#[test]
fn import_says_what_it_could_not_compare_and_leaves_a_waiting_node_alone() {
    let cluster = Cluster::new(ClusterSpec::new(2, 3));
    let second = SecondChain::new(&cluster);
    let node = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = format!("noise://{}@{}", cluster.peer_id(1), node.local_addr().unwrap());
    let closed = format!("http://127.0.0.1:{}", support::ports::free());
    second.split(&cluster, &["--never-signed", "--rpc", &closed, "--validator", &address]);

    let (file, passphrase) = (second.path("second/cosigner-1.share"), second.path("passphrase"));
    let output =
        run_ok(cluster.home(1), &["share", "import", &file, "--passphrase-file", &passphrase], "");

    for source in ["RPC", "relay"] {
        let warning = format!("could not compare the chain ID {SECOND} with the {source}");
        assert!(output.contains(&warning), "{output}");
    }
    node.set_nonblocking(true).unwrap();
    assert_eq!(node.accept().unwrap_err().kind(), ErrorKind::WouldBlock);
}
