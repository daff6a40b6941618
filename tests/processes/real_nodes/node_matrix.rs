//! Real CometBFT nodes produce blocks, for any version and transport. `scripts/nodes` runs the
//! combinations and prints a table.
//!
//! - `COSIGNER_COMETBFT` is the version, v0.38.23 by default. It is built with `scripts/cometbft`.
//! - `COSIGNER_NODE_TRANSPORT` is `tcp` (the default), `unix`, `noise` or `relay`.
//! - `COSIGNER_NODE_EXTENSIONS` is `off`, or `on` (the default) for every version that has vote
//!   extensions.

use std::env;
use std::time::Duration;

use support::cluster::{Cluster, ClusterSpec};
use support::comet::{Comet, Signer, has_extensions, is_v2};
use support::failover::{FailoverStats, check_every_commit, kill_and_restart};
use support::holders::reshare;
use support::relay::Relay;
use support::{key, ports};

/// Enough for thirty blocks on a busy machine. On an idle one, they take three seconds.
const BLOCKS_TIMEOUT: Duration = Duration::from_secs(120);

/// The number of blocks that the chain must produce.
const BLOCKS: i64 = 30;

fn setting(name: &str, default_value: &str) -> String {
    env::var(name).unwrap_or_else(|_| default_value.to_owned())
}

fn makes_blocks(spec: ClusterSpec) {
    let extensions = has_extensions() && setting("COSIGNER_NODE_EXTENSIONS", "on") == "on";
    let transport = setting("COSIGNER_NODE_TRANSPORT", "tcp");
    let mut node = Comet::init(extensions);
    let host_port = format!("127.0.0.1:{}", ports::free());
    let address = match transport.as_str() {
        "tcp" | "relay" => format!("tcp://{host_port}"),
        "unix" => node.socket(),
        "noise" => format!("noise://{}@{host_port}", node.peer_id()),
        other => panic!("COSIGNER_NODE_TRANSPORT is {other}; it is tcp, unix, noise or relay"),
    };

    let key_file = node.take_key();
    let mut spec = spec
        .algorithm(key::public_of(&key_file).algorithm())
        .key_file(key_file)
        .give_up_after("never");
    let has_relay = transport == "relay";
    if !has_relay {
        spec = spec.shared_node(&address);
    }
    if is_v2() && extensions {
        spec = spec.chain_setting("privval_version", "v2");
        spec = spec.chain_setting("non_rp_extensions", true);
    }
    let mut cluster = Cluster::new(spec);
    let _relay = has_relay.then(|| Relay::start_for(&cluster, &address));
    cluster.start_all();

    let listen_address = match transport.as_str() {
        "noise" => format!("noise://{}@{host_port}", cluster.peer_id(1)),
        _ => address,
    };
    node.start(&Signer::Remote(listen_address));
    node.wait_height(BLOCKS + 1, BLOCKS_TIMEOUT);

    node.assert_healthy();
    check_every_commit(&node, &FailoverStats::default());
    cluster.assert_running();
    for id in cluster.ids() {
        cluster.terminate(id);
    }
}

#[test]
#[ignore = "needs Go; step: nodes"]
fn a_key_file_makes_blocks() {
    makes_blocks(ClusterSpec::file(1));
}

#[test]
#[ignore = "needs Go; step: nodes"]
fn shares_make_blocks() {
    makes_blocks(ClusterSpec::new(2, 3));
}

/// Runs a chain for more than a hundred blocks, while leaders are killed and the key is reshared.
/// The first of `nodes` signs with a 2-of-3 cluster.
fn run_with_faults(nodes: &mut [Comet]) -> (Cluster, FailoverStats) {
    let address = format!("tcp://127.0.0.1:{}", ports::free());
    let (node, others) = nodes.split_first_mut().unwrap();
    let mut cluster = Cluster::new(
        ClusterSpec::new(2, 3)
            .key_file(node.take_key())
            .shared_node(&address)
            .give_up_after("never"),
    );
    cluster.start_all();
    node.start(&Signer::Remote(address));
    others.iter_mut().for_each(|other| other.start(&Signer::Own));

    let mut stats = FailoverStats::default();
    for round in 1..=4 {
        node.wait_height(25 * round, BLOCKS_TIMEOUT);
        let leader = cluster.wait_leader();
        kill_and_restart(&mut cluster, node, leader, &mut stats);
        cluster.wait_peers_connected();
        reshare(&cluster, leader, &[]).unwrap();
    }

    node.wait_blocks(5, BLOCKS_TIMEOUT);
    nodes.iter_mut().for_each(Comet::assert_healthy);
    cluster.assert_running();
    (cluster, stats)
}

#[test]
#[ignore = "needs Go; step: nodes"]
fn shares_make_blocks_during_leader_failures_and_reshares() {
    let mut nodes =
        [Comet::init(has_extensions() && setting("COSIGNER_NODE_EXTENSIONS", "on") == "on")];
    let (_cluster, stats) = run_with_faults(&mut nodes);
    check_every_commit(&nodes[0], &stats);
}

#[test]
#[ignore = "needs Go; step: nodes"]
fn shares_make_blocks_as_one_of_four_validators() {
    let mut nodes = [false; 4].map(Comet::init);
    Comet::join(&nodes);
    nodes.iter().for_each(|node| node.set_timeout_commit("700ms"));
    let (cluster, stats) = run_with_faults(&mut nodes);

    let last = nodes[1].height() - 1;
    let missed = nodes[1].missed(&cluster.public_key(), last);
    println!(
        "{}: {last} blocks, missed {missed:?}, connection holder killed {} times",
        nodes[0].version(),
        stats.holders_killed
    );
    // The other validators continue while the node finds another cosigner, and may also start the
    // chain without it.
    assert!(missed.len() <= 3 + 5 * stats.holders_killed);
}
