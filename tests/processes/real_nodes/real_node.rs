//! A real CometBFT node produces blocks with a 2-of-3 cluster while cosigners are killed.
//!
//! The version is `COSIGNER_COMETBFT`, v0.38.23 by default. It is built with `scripts/cometbft`.

use std::fs;
use std::time::{Duration, Instant};

use support::cluster::{CHAIN, Cluster, ClusterSpec, command};
use support::comet::{Comet, Signer};
use support::failover::{FailoverStats, check_every_commit, kill_and_restart, wait_holder};
use support::wait::TIMEOUT;
use support::{holders, ports};

/// Freezes a cosigner for ten seconds, and checks that the chain continues. That cosigner is
/// neither the leader nor the holder of the node's connection.
fn hang_a_bystander(cluster: &mut Cluster, node: &mut Comet) {
    let leader = cluster.wait_leader();
    let holder = wait_holder(cluster);
    let bystander = cluster.ids().into_iter().find(|id| *id != leader && *id != holder).unwrap();

    cluster.pause(bystander);
    let start = Instant::now();
    while start.elapsed() < Duration::from_secs(10) {
        node.wait_blocks(10, TIMEOUT);
    }

    cluster.resume(bystander);
    cluster.wait_ready(bystander);
}

fn makes_blocks_while_members_die(vote_extensions: bool, address: Option<String>) {
    let mut node = Comet::init(vote_extensions);
    let address = address.unwrap_or_else(|| node.socket());
    let spec = ClusterSpec::new(2, 3)
        .key_file(node.take_key())
        .shared_node(&address)
        .give_up_after("never");
    let mut cluster = Cluster::new(spec);

    cluster.start_all();
    node.start(&Signer::Remote(address));
    node.wait_height(100, TIMEOUT);

    let mut stats = FailoverStats::default();
    let mut killed = Vec::new();
    for _ in 0..10 {
        let leader = cluster.wait_leader();
        killed.push(leader);
        kill_and_restart(&mut cluster, &mut node, leader, &mut stats);
    }
    for id in cluster.ids() {
        if !killed.contains(&id) {
            kill_and_restart(&mut cluster, &mut node, id, &mut stats);
        }
    }

    hang_a_bystander(&mut cluster, &mut node);
    let holder = wait_holder(&cluster);
    kill_and_restart(&mut cluster, &mut node, holder, &mut stats);
    assert!(stats.holders_killed >= 1);

    node.assert_healthy();
    check_every_commit(&node, &stats);
    cluster.assert_running();
    for id in cluster.ids() {
        cluster.terminate(id);
    }
}

#[test]
#[ignore = "needs Go and minutes; step: node"]
fn makes_blocks_while_leaders_die() {
    let address = format!("tcp://127.0.0.1:{}", ports::free());
    makes_blocks_while_members_die(false, Some(address));
}

#[test]
#[ignore = "needs Go and minutes; step: nodes"]
fn makes_blocks_with_vote_extensions_while_leaders_die() {
    makes_blocks_while_members_die(true, None);
}

/// Runs a `cosigner` command that must succeed on a cosigner's home, and returns its stdout.
fn run(cluster: &Cluster, id: usize, args: &[&str]) -> String {
    let output = command().args(args).arg("--home").arg(cluster.home(id)).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

/// The cosigners generate a key by DKG, and reshare it every 20 blocks. A fourth member joins and
/// leaves again.
#[test]
#[ignore = "needs Go and minutes; step: nodes"]
fn dkg_key_makes_blocks_through_reshares_and_membership_changes() {
    let mut node = Comet::init(false);
    let address = format!("tcp://127.0.0.1:{}", ports::free());
    let mut cluster = Cluster::new(ClusterSpec::without_key(3));
    for id in cluster.ids() {
        cluster.start(id);
    }
    cluster.wait_peers_connected();

    run(&cluster, 2, &["keygen", "--chain-id", CHAIN, "--threshold", "2"]);
    let path = cluster.home(3).join("cluster.toml");
    let list =
        cosigner_home::config::parse_cluster(&fs::read_to_string(&path).unwrap(), &path).unwrap();
    let key = &list.keys().values().next().unwrap().public_key;

    cluster.add_validator(&address);
    for id in cluster.ids() {
        cluster.terminate(id);
        cluster.start(id);
    }
    cluster.wait_all_ready();
    cluster.wait_peers_connected();

    node.set_validator(key);
    node.start(&Signer::Remote(address.clone()));

    let mut stats = FailoverStats::default();
    for round in 1..=25 {
        node.wait_height(20 * round, TIMEOUT);
        if round == 10 {
            holders::join(&mut cluster, &address);
        }
        if round == 18 {
            holders::leave(&mut cluster, &[4]);
        }

        let lead = 1 + usize::try_from(round).unwrap() % 3;
        run(&cluster, lead, &["reshare"]);
        if round % 5 == 0 {
            kill_and_restart(&mut cluster, &mut node, lead, &mut stats);
        }
    }

    node.wait_height(500, TIMEOUT);
    node.assert_healthy();
    check_every_commit(&node, &stats);
}

/// The other tests rely on this control: the harness reports a healthy chain as healthy.
#[test]
#[ignore = "needs Go; step: nodes"]
fn a_node_with_its_own_key_makes_blocks() {
    for vote_extensions in [false, true] {
        let mut node = Comet::init(vote_extensions);
        node.start(&Signer::Own);
        node.wait_height(20, TIMEOUT);
        node.assert_healthy();
        check_every_commit(&node, &FailoverStats::default());
    }
}

/// The opposite control: a node that finds no signer for 3 s exits, and the harness notices.
#[test]
#[ignore = "needs Go; step: nodes"]
fn node_without_a_signer_exits() {
    let mut node = Comet::init(false);
    node.take_key();
    node.start(&Signer::Remote(format!("tcp://127.0.0.1:{}", ports::free())));
    assert!(!node.wait_end().success());
    assert_eq!(node.height(), 0);
}
