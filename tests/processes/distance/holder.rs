//! Automatic placement moves a node's connection to the cosigner where votes are fastest. The
//! holder closes the connection, and the node accepts the next one in its backlog. If that one may
//! belong to a machine that has vanished without closing it, the move could cost votes.
//!
//! Each cosigner is at its own site. A layout gives the round trips between sites 1 and 2, 1 and 3,
//! and 2 and 3, in milliseconds.

use std::time::Duration;

use support::cluster::{CHAIN, Cluster};
use support::mock_node::Kind;
use support::network::namespaces::isolated;
use support::paced_node::{Pace, PacedNode};
use support::placement::{
    force_holder, force_unpinned_leader, holder, wait_in_backlog, wait_served_by,
};
use support::sites::Sites;
use support::wait::{self, TIMEOUT};

const ALL: &[usize] = &[1, 2, 3];

/// Long enough that even the worst placement signs both votes in half of it.
const SLOW_BLOCKS: Duration = Duration::from_secs(3);

/// Too short for two votes from a distant holder.
const FAST_BLOCKS: Duration = Duration::from_millis(400);

#[test]
#[ignore = "needs network namespaces and Python; step: distance"]
fn distant_holder_and_leader_hand_over_without_losing_a_vote() {
    isolated(|| {
        let mut sites = Sites::routed([20, 130, 130]);
        let mut node = sites.add_node(1, ALL);
        let cluster = &mut sites.cluster;
        cluster.start_all();
        force_unpinned_leader(cluster, 3);
        force_holder(cluster, &mut node, 3);
        let node = PacedNode::start(node, Pace::new(1, SLOW_BLOCKS));

        wait_served_by(cluster, 1, CHAIN, node.address());
        node.pass_heights(2);
        node.assert_all_signed();
    });
}

#[test]
#[ignore = "needs network namespaces and Python; step: distance"]
fn two_nodes_are_spread_so_that_a_vanished_holder_stalls_only_one() {
    isolated(|| {
        let mut sites = Sites::routed([0; 3]);
        let mut nodes = [sites.add_node(1, ALL), sites.add_node(1, ALL)];
        sites.cluster.start_all();
        let cluster = &sites.cluster;
        nodes.iter_mut().for_each(|node| force_holder(cluster, node, 1));
        let pace = Pace::new(1, Duration::from_secs(1));
        let [first, second] = nodes.map(|node| PacedNode::start(node, pace));

        let spread = || {
            let (one, other) =
                (holder(cluster, first.address())?, holder(cluster, second.address())?);
            (one != other).then_some(one)
        };
        let first_holder = wait::some(TIMEOUT, || "the nodes to be spread".into(), spread);
        second.pass_heights(2);

        sites.network.vanish(first_holder);
        let before = second.votes();
        second.pass_heights(3);

        // A node whose holder had vanished would have timed out and accepted another connection.
        let connections = before.last().unwrap().connections;
        for vote in
            second.votes()[before.len()..].iter().filter(|vote| vote.kind == Kind::Precommit)
        {
            assert!(vote.took.is_some() && vote.connections == connections, "{vote:?}");
        }
    });
}

/// Makes the distant cosigner 3 the holder. In the node's backlog, a dead connection of cosigner 2
/// is ahead of cosigner 1, which is at the node's site.
fn start_behind_a_vanished_standby(block_interval: Duration) -> (Sites, PacedNode) {
    let mut sites = Sites::routed([130, 130, 20]);
    let mut node = sites.add_node(1, ALL);
    let cluster = &mut sites.cluster;
    // The first state recovery needs all three.
    cluster.start_all();
    cluster.terminate(1);

    // Cosigner 2 is no nearer than cosigner 3, so nothing moves before it vanishes.
    force_holder(cluster, &mut node, 2);
    node.hang_up();
    force_holder(cluster, &mut node, 3);
    wait_in_backlog(cluster, 2, &node.address());
    sites.network.vanish(2);
    cluster.kill(2);

    cluster.start(1);
    // The requests replace a real node's pings, without which cosigner 3 would hang up.
    let is_ready = || node.ask_public_key(TIMEOUT).is_some() && cluster.can_sign(1);
    wait::until(TIMEOUT, || cluster.log(1), is_ready);
    cluster.wait_ready(1);
    wait_in_backlog(cluster, 1, &node.address());
    (sites, PacedNode::start(node, Pace::new(1, block_interval)))
}

fn reports_placement(cluster: &Cluster, id: usize) -> bool {
    let status = cluster.status(id);
    status["findings"].as_array().unwrap().iter().any(|finding| finding["word"] == "placement")
}

#[test]
#[ignore = "needs network namespaces and Python; step: distance"]
fn holder_stays_and_reports_its_placement_if_a_standby_has_vanished() {
    isolated(|| {
        let (sites, node) = start_behind_a_vanished_standby(SLOW_BLOCKS);
        let cluster = &sites.cluster;

        wait::until(TIMEOUT, || "the finding `placement`".into(), || reports_placement(cluster, 3));
        node.pass_heights(4);

        assert_eq!(holder(cluster, node.address()), Some(3));
        let votes = node.votes();
        assert!(votes.iter().all(|vote| vote.connections == votes[0].connections), "{votes:?}");
        node.assert_all_signed();
    });
}

#[test]
#[ignore = "needs network namespaces and Python; step: distance"]
fn holder_moves_despite_a_vanished_standby_if_blocks_are_being_missed_anyway() {
    isolated(|| {
        let (sites, node) = start_behind_a_vanished_standby(FAST_BLOCKS);

        wait_served_by(&sites.cluster, 1, CHAIN, node.address());
        node.pass_heights(2);
        node.assert_all_signed();
    });
}
