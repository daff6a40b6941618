//! Any real CometBFT node makes blocks over any transport; `scripts/nodes` makes a table of them.
//!
//! `COSIGNER_COMETBFT` is the version (v0.38.23 if absent, built with `scripts/cometbft`),
//! `COSIGNER_NODE_TRANSPORT` is `tcp` (if absent), `unix` or `noise`, and `COSIGNER_NODE_EXTENSIONS`
//! is `off`, or `on` (if absent) for every version that has vote extensions.

use std::env;
use std::time::Duration;

use crate::support::cluster::{Cluster, Shape};
use crate::support::comet::{Comet, Signer, has_extensions, is_v2};
use crate::support::holders::reshare;
use crate::support::story::{Story, check_every_commit, kill_and_restart};
use crate::support::{key, ports};

/// For thirty blocks on a busy machine; on an idle one they take three seconds.
const PATIENCE: Duration = Duration::from_secs(120);

/// Blocks that a chain must have.
const BLOCKS: i64 = 30;

fn setting(name: &str, otherwise: &str) -> String {
    env::var(name).unwrap_or_else(|_| otherwise.to_owned())
}

fn makes_blocks(shape: Shape) {
    let extensions = has_extensions() && setting("COSIGNER_NODE_EXTENSIONS", "on") == "on";
    let transport = setting("COSIGNER_NODE_TRANSPORT", "tcp");
    let mut node = Comet::init(extensions);
    let at = format!("127.0.0.1:{}", ports::free());
    let address = match transport.as_str() {
        "tcp" => format!("tcp://{at}"),
        "unix" => node.socket(),
        "noise" => format!("noise://{}@{at}", node.peer_id()),
        other => panic!("COSIGNER_NODE_TRANSPORT is {other}; it is tcp, unix or noise"),
    };
    let key_file = node.take_key();
    let mut shape = shape
        .algorithm(key::public_of(&key_file).algorithm())
        .key_file(key_file)
        .give_up_after("never");
    shape = shape.validator_of_all(&address);
    if is_v2() && extensions {
        shape = shape.chain_setting("privval_version", "v2");
        shape = shape.chain_setting("non_rp_extensions", true);
    }
    let mut cluster = Cluster::new(shape);
    cluster.start_all();
    let listens = match transport.as_str() {
        "noise" => format!("noise://{}@{at}", cluster.peer_id(1)),
        _ => address,
    };
    node.start(&Signer::Remote(listens));
    node.wait_height(BLOCKS + 1, PATIENCE);
    node.assert_healthy();
    check_every_commit(&node, &Story::default());
    cluster.assert_running();
    for id in cluster.ids() {
        cluster.terminate(id);
    }
}

#[test]
#[ignore = "needs Go; step: nodes"]
fn a_key_file_makes_blocks() {
    makes_blocks(Shape::file(1));
}

#[test]
#[ignore = "needs Go; step: nodes"]
fn shares_make_blocks() {
    makes_blocks(Shape::new(2, 3));
}

/// The first of these nodes signs with a 2-of-3 cluster, for more than a hundred blocks.
fn in_trouble(nodes: &mut [Comet]) -> (Cluster, Story) {
    let address = format!("tcp://127.0.0.1:{}", ports::free());
    let (node, others) = nodes.split_first_mut().unwrap();
    let mut cluster = Cluster::new(
        Shape::new(2, 3)
            .key_file(node.take_key())
            .validator_of_all(&address)
            .give_up_after("never"),
    );
    cluster.start_all();
    node.start(&Signer::Remote(address));
    others.iter_mut().for_each(|other| other.start(&Signer::Own));
    let mut story = Story::default();
    for round in 1..=4 {
        node.wait_height(25 * round, PATIENCE);
        let leader = cluster.wait_leader();
        kill_and_restart(&mut cluster, node, leader, &mut story);
        cluster.wait_all_linked();
        reshare(&cluster, leader, &[]).unwrap();
    }
    node.wait_blocks(5, PATIENCE);
    nodes.iter_mut().for_each(Comet::assert_healthy);
    cluster.assert_running();
    (cluster, story)
}

#[test]
#[ignore = "needs Go; step: nodes"]
fn shares_make_blocks_while_leaders_die_and_shares_are_renewed() {
    let mut nodes =
        [Comet::init(has_extensions() && setting("COSIGNER_NODE_EXTENSIONS", "on") == "on")];
    let (_cluster, story) = in_trouble(&mut nodes);
    check_every_commit(&nodes[0], &story);
}

#[test]
#[ignore = "needs Go; step: nodes"]
fn shares_make_blocks_as_one_of_four_validators() {
    let mut nodes = [false; 4].map(Comet::init);
    Comet::join(&nodes);
    nodes.iter().for_each(|node| node.set_timeout_commit("700ms"));
    let (cluster, story) = in_trouble(&mut nodes);
    let last = nodes[1].height() - 1;
    let missed = nodes[1].missed(&cluster.public_key(), last);
    println!(
        "{}: {last} blocks, missed {missed:?}, connection holder killed {} times",
        nodes[0].version(),
        story.holders_killed
    );
    // The others go on while the node finds another cosigner, and may begin without it.
    assert!(missed.len() <= 3 + 5 * story.holders_killed);
}
