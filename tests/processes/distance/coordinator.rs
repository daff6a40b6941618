//! Which cosigner coordinates a chain's votes, and which peers it asks for shares.
//!
//! Automatic placement moves the coordination of a chain close to its node, unless an operator has
//! pinned the leader with `leader transfer`. Each cosigner is at its own site. A layout gives the
//! round trips between sites 1 and 2, 1 and 3, and 2 and 3, in milliseconds.
//!
//! `add_node(site, cosigners)` adds a node that only those cosigners dial. Its *holder* is the
//! cosigner whose connection it is using.

use std::time::Duration;

use serde_json::Value;

use support::cluster::{CHAIN, Cluster};
use support::mock_node::{Kind, MockNode};
use support::network::Layout;
use support::network::namespaces::isolated;
use support::paced_node::{Pace, PacedNode};
use support::placement::{
    coordinator, force_holder, force_unpinned_leader, pin_leader, wait_served_by,
};
use support::raft::term;
use support::second_chain::SECOND;
use support::sites::Sites;
use support::votes::signs;
use support::wait::{self, TIMEOUT};

/// Cosigner 3 is far from the other two.
const ONE_DISTANT: Layout = [20, 130, 130];

const BLOCK_INTERVAL: Duration = Duration::from_secs(1);

/// These heights take twice as long as automatic placement needs to start.
const PLACEMENT_HEIGHTS: usize = 20;

#[test]
fn distant_leader_transfers_leadership_to_the_holder() {
    let mut sites = Sites::proxied(ONE_DISTANT);
    let node = sites.add_node(1, &[1]);
    let cluster = &mut sites.cluster;
    cluster.start_all();
    force_unpinned_leader(cluster, 3);
    let node = PacedNode::start(node, Pace::new(1, BLOCK_INTERVAL));

    wait::until(TIMEOUT, || "cosigner 1 to lead".into(), || cluster.wait_leader() == 1);
    wait_served_by(cluster, 1, CHAIN, node.address());
    node.pass_heights(2);
    node.assert_all_signed();
}

#[test]
fn leader_transfer_by_an_operator_is_not_undone() {
    let mut sites = Sites::proxied(ONE_DISTANT);
    let node = sites.add_node(1, &[1]);
    let cluster = &mut sites.cluster;
    cluster.start_all();
    pin_leader(cluster, 3);
    let first_term = term(cluster);

    let node = PacedNode::start(node, Pace::new(1, BLOCK_INTERVAL));
    node.pass_heights(PLACEMENT_HEIGHTS);

    assert_eq!((cluster.wait_leader(), term(cluster)), (3, first_term));
    assert_eq!(coordinator(cluster, 1, CHAIN), Some(3));
    node.assert_all_signed();
}

#[test]
#[ignore = "needs network namespaces and Python; step: distance"]
fn chains_with_nodes_at_different_sites_are_each_coordinated_nearby() {
    isolated(|| {
        let mut sites = Sites::routed([70; 3]);
        let mut nodes = [sites.add_node(1, &[1, 2, 3]), sites.add_chain(2, SECOND)];
        let cluster = &mut sites.cluster;
        cluster.start_all();
        force_unpinned_leader(cluster, 3);
        force_holder(cluster, &mut nodes[0], 2);
        force_holder(cluster, &mut nodes[1], 1);
        let [first, second] =
            nodes.map(|node| PacedNode::start(node, Pace::new(1, BLOCK_INTERVAL)));

        wait_served_by(cluster, 1, CHAIN, first.address());
        wait_served_by(cluster, 2, SECOND, second.address());
        first.pass_heights(2);

        // Serving the second chain must not have displaced the first.
        assert_eq!(coordinator(cluster, 1, CHAIN), Some(1));
        first.assert_all_signed();
        second.assert_all_signed();
    });
}

/// Signs the next height. Returns whether the leader, cosigner 1, used the share of cosigner 3.
fn signs_with_distant_peer(cluster: &Cluster, node: &mut MockNode, height: &mut i64) -> bool {
    *height += 1;
    signs(node, *height);

    let hrs = format!("{height}/0/{}", Kind::Precommit.step());
    let signers = || {
        let log = cluster.log(1);
        let mut lines =
            log.lines().rev().filter_map(|line| serde_json::from_str::<Value>(line).ok());
        let signed = lines.find(|line| line["message"] == "signed" && line["hrs"] == hrs)?;
        signed["signers"].as_str().map(str::to_owned)
    };
    wait::some(TIMEOUT, || format!("the signers of height {height}"), signers).contains('3')
}

#[test]
fn one_late_answer_does_not_send_later_votes_to_the_distant_peer() {
    let mut sites = Sites::proxied([20, 300, 300]);
    let mut node = sites.add_node(1, &[1]);
    sites.cluster.start_all();
    pin_leader(&sites.cluster, 1);
    let mut height = 0;
    let mut goes_far = || signs_with_distant_peer(&sites.cluster, &mut node, &mut height);

    let mut far_votes = Vec::new();
    for _ in 0..3 {
        wait::until(
            TIMEOUT,
            || "five votes with the near peer".into(),
            || !(0..5).any(|_| goes_far()),
        );
        // Cut the link for one vote, so that the near peer's answer is late.
        sites.network.cut(1, 2);
        assert!(goes_far());
        sites.network.heal(2);
        far_votes.push((0..5).filter(|_| goes_far()).count());
    }

    // On a busy machine, the near peer may really be late once more.
    let good_trials = far_votes.iter().filter(|count| **count <= 1).count();
    assert!(good_trials >= 2, "of five votes after each late answer, {far_votes:?} went far");
}
