//! Tests the real binary against a `noise://` node, which is mocked with libp2p.

use std::time::Duration;

use cosigner::privval::VoteKind;
use support::cluster::{CHAIN, Cluster, ClusterSpec};
use support::node::content::{block, verify, vote};
use support::node::drive::{Plan, Summary, drive};
use support::node::{Fault, Node, Outcome};
use support::wait;
use tokio::runtime::Runtime;

const WAIT_TIMEOUT: Duration = Duration::from_secs(30);

/// A peer ID that belongs to neither side.
const UNKNOWN_PEER_ID: &str = "12D3KooWA4Xop1JaT3MHxwYMkCepYsv4iPVopMXwCz5iHYdBfeSB";

fn listen(runtime: &Runtime, signer: &str) -> Node {
    let address = format!("noise://{signer}@{}", support::ports::free_address());
    runtime.block_on(Node::listen(&address, CHAIN)).unwrap()
}

fn plan(cluster: &Cluster, blocks: u64, height: i64) -> Plan {
    Plan {
        height,
        blocks: Some(blocks),
        interval: Duration::ZERO,
        extension_bytes: Some(2000),
        public_key: Some(cluster.public_key()),
        height_timeout: WAIT_TIMEOUT,
    }
}

/// A standalone signer signs blocks with vote extensions over `noise://`.
#[test]
fn standalone_signer_signs_blocks_with_extensions_over_noise() {
    let runtime = Runtime::new().unwrap();
    let mut cluster = Cluster::new(ClusterSpec::file(1).give_up_after("never"));
    let mut node = listen(&runtime, &cluster.peer_id(1));
    cluster.add_validator(&node.address());
    cluster.start(1);

    let mut summary = Summary::default();
    let plan = plan(&cluster, 10, 1);
    runtime.block_on(drive(&mut node, &plan, &mut summary, |_| {})).unwrap();
    assert_eq!((summary.blocks, summary.connections), (10, 1));

    assert_eq!(cluster.holder(), Some(1));
    let log = cluster.logs().remove(0);
    assert!(log.contains("connected to the validator") && log.contains(&node.address()), "{log}");
    cluster.terminate(1);
}

/// All cosigners share one peer ID, so any of them can take over the node's connection.
#[test]
fn cosigners_share_one_peer_id_and_take_over_the_noise_connection() {
    let runtime = Runtime::new().unwrap();
    let mut cluster = Cluster::new(ClusterSpec::new(2, 3).give_up_after("never"));
    let ids: Vec<String> = cluster.ids().into_iter().map(|id| cluster.peer_id(id)).collect();
    assert!(ids.iter().all(|id| *id == ids[0]), "{ids:?}");

    let mut node = listen(&runtime, &ids[0]);
    cluster.add_validator(&node.address());
    cluster.start_all();
    cluster.wait_leader();

    let mut height = 1;
    for _ in 0..2 {
        let mut summary = Summary::default();
        let plan = plan(&cluster, 3, height);
        runtime.block_on(drive(&mut node, &plan, &mut summary, |_| {})).unwrap();
        height += 3;
        let holder = wait::some(WAIT_TIMEOUT, || "a holder".into(), || cluster.holder());
        cluster.restart(holder);
        cluster.wait_ready(holder);
        cluster.wait_leader();
    }

    let fields = vote(VoteKind::Prevote, height, 0, block(1));
    let asked = runtime.block_on(node.ask(&fields, None));
    let Outcome::Signed(signed) = &asked.outcome else { panic!("{asked:?}") };
    verify(CHAIN, &cluster.public_key(), &fields, None, signed).unwrap();
}

/// The cosigner refuses a node with the wrong peer ID, and logs the actual and the expected ID
/// once.
#[test]
fn node_with_the_wrong_peer_id_is_refused_and_both_ids_are_logged() {
    let runtime = Runtime::new().unwrap();
    let mut cluster = Cluster::new(ClusterSpec::file(1));
    let mut node = listen(&runtime, &cluster.peer_id(1));
    let real = node.address();
    let (found, at) = real.strip_prefix("noise://").unwrap().split_once('@').unwrap();
    cluster.add_validator(&format!("noise://{UNKNOWN_PEER_ID}@{at}"));
    cluster.start(1);

    for _ in 0..3 {
        let refused = runtime.block_on(node.accept()).map(|_| ());
        assert!(matches!(refused, Err(Fault::Handshake(_))), "{refused:?}");
    }
    assert_eq!(node.accepted(), 0);

    let expected = format!("the peer is {found}, but its address pins {UNKNOWN_PEER_ID}");
    wait::until(WAIT_TIMEOUT, || expected.clone(), || cluster.logs()[0].contains(&expected));
    assert_eq!(cluster.logs()[0].matches(&expected).count(), 1, "one line, not one for each try");
    assert_eq!(cluster.holder(), None);
}

/// If the node pins another signer, the cosigner logs that once, with the address that the node
/// needs.
#[test]
fn node_that_pins_another_signer_is_logged_with_the_correct_address() {
    let runtime = Runtime::new().unwrap();
    let mut cluster = Cluster::new(ClusterSpec::file(1));
    let mut node = listen(&runtime, UNKNOWN_PEER_ID);
    let address = node.address();
    cluster.add_validator(&address);
    cluster.start(1);
    let ours = cluster.peer_id(1);

    for _ in 0..3 {
        let refused = runtime.block_on(node.accept()).map(|_| ());
        let expected = format!("signer peer {ours} not allowlisted");
        assert!(
            matches!(&refused, Err(Fault::Handshake(text)) if *text == expected),
            "{refused:?}"
        );
    }

    let at = address.rsplit_once('@').unwrap().1;
    let setting = format!("noise://{ours}@{at}");
    wait::until(WAIT_TIMEOUT, || setting.clone(), || cluster.logs()[0].contains(&setting));
    let log = cluster.logs().remove(0);
    assert!(log.contains("it probably pins another signer"), "{log}");
    assert_eq!(log.matches("it probably pins").count(), 1, "one line, not one for each try");
    assert!(!log.contains("connected to the validator"), "{log}");

    let status = cluster.status(1);
    assert_eq!(status["validators"][0]["connected"], false, "{status}");
}
