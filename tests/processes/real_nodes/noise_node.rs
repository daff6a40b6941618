//! A real CometBFT v0.40.0, the first version with `noise://`, produces blocks while the node and
//! its signer pin each other's identity.

use std::fs;

use support::cluster::{Cluster, ClusterSpec};
use support::comet::{Comet, Signer};
use support::failover::{FailoverStats, check_every_commit, kill_and_restart, wait_holder};
use support::wait::TIMEOUT;
use support::{ports, wait};

const VERSION: &str = "v0.40.0";

/// The number of blocks that the chain must produce.
const BLOCKS: i64 = 30;

/// A secp256k1 private key in CometBFT's JSON format.
fn secp256k1(byte: u8) -> String {
    use base64::Engine as _;
    let value = base64::engine::general_purpose::STANDARD.encode([byte; 32]);
    format!(r#"{{"priv_key":{{"type":"tendermint/PrivKeySecp256k1","value":"{value}"}}}}"#)
}

/// Configures the cosigners to dial the node and pin its peer ID. Returns the node's listen
/// address, which pins the peer ID `signer`.
fn pin_each_other(node: &Comet, cluster: &Cluster, signer: &str) -> Signer {
    let port = ports::free();
    cluster.add_validator(&format!("noise://{}@127.0.0.1:{port}", node.peer_id()));
    Signer::Remote(format!("noise://{signer}@127.0.0.1:{port}"))
}

fn makes_blocks_standalone(node: &mut Comet, cluster: &mut Cluster) {
    let listen_address = pin_each_other(node, cluster, &cluster.peer_id(1));
    cluster.start(1);
    node.start(&listen_address);
    node.wait_height(BLOCKS + 1, TIMEOUT);

    node.assert_healthy();
    check_every_commit(node, &FailoverStats::default());
    cluster.assert_running();
    assert_eq!(cluster.holder(), Some(1));
    cluster.terminate(1);
}

#[test]
#[ignore = "needs Go; step: nodes"]
fn standalone_key_file_makes_blocks_over_noise() {
    let mut node = Comet::init_of(VERSION, false);
    let spec = ClusterSpec::file(1).key_file(node.take_key()).give_up_after("never");
    makes_blocks_standalone(&mut node, &mut Cluster::new(spec));
}

#[test]
#[ignore = "needs Go; step: nodes"]
fn noise_accepts_secp256k1_identities_on_both_sides() {
    let mut node = Comet::init_of(VERSION, true);
    node.set_node_key(&secp256k1(1));
    assert!(node.peer_id().starts_with("16Uiu2"), "{}", node.peer_id());
    let spec = ClusterSpec::file(1).key_file(node.take_key()).give_up_after("never");
    let mut cluster = Cluster::new(spec);
    fs::write(cluster.home(1).join("identity.json"), secp256k1(2)).unwrap();
    assert!(cluster.peer_id(1).starts_with("16Uiu2"), "{}", cluster.peer_id(1));
    makes_blocks_standalone(&mut node, &mut cluster);
}

/// Cosigners that share one Noise identity take over the node's connection from each other.
#[test]
#[ignore = "needs Go and a minute; step: nodes"]
fn cosigners_sharing_a_noise_identity_take_over_the_connection() {
    let mut node = Comet::init_of(VERSION, true);
    let spec = ClusterSpec::new(2, 3).key_file(node.take_key()).give_up_after("never");
    let mut cluster = Cluster::new(spec);
    let listen_address = pin_each_other(&node, &cluster, &cluster.peer_id(1));
    cluster.start_all();
    cluster.wait_leader();
    node.start(&listen_address);
    node.wait_height(BLOCKS, TIMEOUT);

    let mut stats = FailoverStats::default();
    for _ in 0..3 {
        let holder = wait_holder(&cluster);
        kill_and_restart(&mut cluster, &mut node, holder, &mut stats);
        assert_ne!(wait_holder(&cluster), holder, "the next in the backlog has taken over");
    }
    assert_eq!(stats.holders_killed, 3);

    node.assert_healthy();
    check_every_commit(&node, &stats);
    cluster.assert_running();
    for id in cluster.ids() {
        cluster.terminate(id);
    }
}

/// A node that pins the wrong signer exits, and the cosigner logs the correct setting.
#[test]
#[ignore = "needs Go; step: nodes"]
fn node_pinning_the_wrong_signer_exits_and_the_cosigner_logs_the_fix() {
    let mut node = Comet::init_of(VERSION, false);
    let mut cluster = Cluster::new(ClusterSpec::file(1).key_file(node.take_key()));

    // Make the node pin its own peer ID, which is not the cosigner's.
    let listen_address = pin_each_other(&node, &cluster, &node.peer_id());
    cluster.start(1);
    node.start(&listen_address);
    assert!(!node.wait_end().success());

    let cosigner_id = cluster.peer_id(1);
    assert!(node.read_log().contains(&cosigner_id), "the node names whom it rejects");
    let setting = format!("noise://{cosigner_id}@127.0.0.1:");
    wait::until(TIMEOUT, || setting.clone(), || cluster.logs()[0].contains(&setting));
    assert!(cluster.logs()[0].contains("it probably pins another signer"));
    assert_eq!(cluster.holder(), None);
}
