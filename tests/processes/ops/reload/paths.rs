//! A reload keeps the last working path to a node.

use std::fs;
use std::net::{Ipv4Addr, TcpListener};

use cosigner::privval::secret_connection::handshake;
use ed25519_dalek::SigningKey;
use rustix::process::Signal;
use support::cli::run_ok;
use support::cluster::{CHAIN, Cluster, ClusterSpec, edit};
use support::holders::reload;
use support::mock_node::MockNode;
use support::ports;
use support::relay::Relay;
use support::votes::{signs, started, while_voting};
use support::wait::{self, TIMEOUT};

use super::{RELOAD_APPLIED, refused_reload, signal, spawn_command, wait_for_output, wait_logged};

const REFUSAL: &str = "is the last working path to a node";

fn replace(cluster: &Cluster, old: &str, new: &str) {
    cluster.ids().into_iter().for_each(|id| edit(cluster, id, |text| text.replace(old, new)));
}

/// Returns the exit codes, sorted.
fn reload_at_once(cluster: &Cluster) -> [i32; 3] {
    let commands = [1, 2, 3].map(|id| spawn_command(cluster, id, &["reload"]));
    let mut codes = commands.map(|command| wait_for_output(command).0);
    codes.sort_unstable();
    codes
}

fn wait_state(cluster: &Cluster, address: &str, state: &str) {
    let has_state = || {
        let status = cluster.status(1);
        let mut all = status["validators"].as_array().unwrap().iter();
        all.any(|node| node["address"] == address && node["state"] == state)
    };
    wait::until(TIMEOUT, || cluster.status(1).to_string(), has_state);
}

#[test]
fn mistyped_port_is_refused_on_the_last_cosigner_unless_forced() {
    let (cluster, mut node) = started(ClusterSpec::new(2, 3));
    replace(&cluster, &node.address(), &format!("tcp://{}", ports::free_address()));

    while_voting(&mut node, || {
        reload(&cluster, 1);
        reload(&cluster, 2);
        assert!(refused_reload(&cluster, 3).contains(REFUSAL));
    });
    assert!(run_ok(cluster.home(3), &["reload", "--force"], "").contains("applied"));
}

/// The wrong port is open, so it looks like a backlog. The node is idle between two blocks, so it
/// takes no new signer once the first has left.
#[test]
fn simultaneous_reloads_with_the_same_typo_keep_one_path() {
    let (cluster, mut node) = started(ClusterSpec::new(2, 3));
    let other_program = TcpListener::bind("127.0.0.1:0").unwrap();
    replace(&cluster, &node.address(), &format!("tcp://{}", other_program.local_addr().unwrap()));
    for id in cluster.ids() {
        let is_known = || cluster.status(id)["chains"][0]["reaching_node"][2] == 3;
        wait::until(TIMEOUT, || cluster.log(id), is_known);
    }

    let holder = cluster.holder().unwrap();
    reload(&cluster, holder);
    assert_eq!(reload_at_once(&cluster), [0, 0, 2]);
    signs(&mut node, 2);
}

#[test]
fn another_spelling_of_the_address_is_applied_on_all() {
    let (cluster, mut node) = started(ClusterSpec::new(2, 3));
    let address = node.address();
    replace(&cluster, &address, &address.replace("127.0.0.1", "localhost"));

    while_voting(&mut node, || assert_eq!(reload_at_once(&cluster), [0; 3]));

    // On another machine, the same loopback address would be another node.
    let has_machine = || cluster.status(1)["validators"][0]["machine"].is_string();
    wait::until(TIMEOUT, || cluster.status(1).to_string(), has_machine);
}

#[test]
fn node_is_left_for_a_relay_only_once_the_relay_is_running() {
    let (cluster, mut node) = started(ClusterSpec::new(2, 3));
    let mut relay = Relay::init(&cluster, CHAIN, &node.address(), Ipv4Addr::LOCALHOST.into());
    replace(&cluster, &node.address(), &relay.address);

    while_voting(&mut node, || {
        assert_eq!(reload_at_once(&cluster), [0, 0, 2]);
        relay.start();
        assert_eq!(reload_at_once(&cluster), [0; 3]);
    });
}

#[test]
fn standalone_signer_keeps_its_address_until_the_node_has_moved() {
    let (cluster, mut node) = started(ClusterSpec::file(1));
    let old = node.address();
    let mut moved = MockNode::listen();
    moved.verify_with(cluster.public_key());
    replace(&cluster, &old, &moved.address());

    while_voting(&mut node, || {
        signal(&cluster, 1, Signal::HUP);
        wait_logged(&cluster, 1, "the reload would remove it");
        assert!(!cluster.log(1).contains(RELOAD_APPLIED));
    });

    drop(node);
    wait_state(&cluster, &old, "dialling");
    let output = reload(&cluster, 1);
    assert!(output.contains("applied") && !output.contains("waiting: "), "{output}");
    signs(&mut moved, 1000);
}

/// A node may finish the handshake, and hold the connection in reserve without a request.
#[test]
fn own_connection_counts_once_its_handshake_has_finished() {
    let (cluster, mut node) = started(ClusterSpec::file(1));
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let reserve = runtime.block_on(tokio::net::TcpListener::bind("127.0.0.1:0")).unwrap();
    cluster.add_validator(&format!("tcp://{}", reserve.local_addr().unwrap()));
    let old = node.address();

    while_voting(&mut node, || {
        reload(&cluster, 1);
        wait_state(&cluster, &old, "connected");
        edit(&cluster, 1, |text| {
            let mut all: toml::Table = text.parse().unwrap();
            all["validator"].as_array_mut().unwrap().remove(0);
            all.to_string()
        });
        assert!(refused_reload(&cluster, 1).contains(REFUSAL));
    });

    let _held = runtime.block_on(async {
        let (reader, writer) = reserve.accept().await.unwrap().0.into_split();
        handshake(reader, writer, &SigningKey::from_bytes(&[1; 32])).await.unwrap()
    });
    let has_answered = || cluster.status(1)["validators"][1]["answered"] == true;
    wait::until(TIMEOUT, || cluster.status(1).to_string(), has_answered);
    assert!(!reload(&cluster, 1).contains(REFUSAL));
}

#[test]
fn identity_that_the_relay_does_not_know_is_refused() {
    let mut node = MockNode::listen();
    let mut cluster = Cluster::new(ClusterSpec::file(1));
    let relay = Relay::start_for(&cluster, &node.address());
    cluster.start_all();
    node.verify_with(cluster.public_key());

    while_voting(&mut node, || {
        wait_state(&cluster, &relay.address, "connected");
        let path = cluster.home(1).join("identity.json");
        fs::remove_file(&path).unwrap();
        cosigner_home::identities::create_noise_identity(&path).unwrap();
        assert!(refused_reload(&cluster, 1).contains(REFUSAL));
    });
}

#[test]
fn whole_chain_is_removed_without_delay() {
    let (mut cluster, _node) = started(ClusterSpec::new(2, 3));
    for id in cluster.ids() {
        edit(&cluster, id, |text| {
            let mut all: toml::Table = text.parse().unwrap();
            all.retain(|name, _| !["chain", "validator"].contains(&name));
            all.to_string()
        });
        let output = reload(&cluster, id);
        assert!(output.contains("applied") && !output.contains(REFUSAL), "{output}");
    }
    cluster.assert_running();
}
