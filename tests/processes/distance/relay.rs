//! A relay beside the node, with cosigners at different sites.
//!
//! Each cosigner is at its own site. A layout gives the round trips between sites 1 and 2, 1 and 3,
//! and 2 and 3, in milliseconds.

use std::time::Duration;

use support::cluster::CHAIN;
use support::mock_node::MockNode;
use support::network::namespaces::isolated;
use support::paced_node::{Pace, PacedNode};
use support::placement::{holder, wait_served_by};
use support::relay::Relay;
use support::sites::Sites;
use support::wait::{self, TIMEOUT};

#[test]
#[ignore = "needs network namespaces and Python; step: distance"]
fn relay_uses_the_nearest_cosigner_and_the_node_does_not_notice_it_vanish() {
    isolated(|| {
        let mut sites = Sites::routed([20, 130, 130]);
        let mut node = MockNode::listen();
        node.verify_with(sites.cluster.public_key());
        let relay =
            Relay::start_at(&sites.cluster, &node.address(), sites.network.node_ip(1).into());
        [3, 2, 1].into_iter().for_each(|id| sites.cluster.start(id));
        sites.cluster.wait_peers_connected();

        let node = PacedNode::start(node, Pace::new(1, Duration::from_millis(400)));
        wait_served_by(&sites.cluster, 1, CHAIN, &relay.address);

        sites.network.vanish(1);
        node.pass_heights(10);
        sites.network.heal(1);
        wait_served_by(&sites.cluster, 1, CHAIN, &relay.address);

        node.assert_all_signed();
        assert!(node.votes().iter().all(|vote| vote.connections == 1));
        assert_eq!(relay.metric("sign_requests_total", "failed"), 0);
        assert!(sites.cluster.logs().iter().all(|log| !log.contains("handing over")));
    });
}

#[test]
#[ignore = "needs network namespaces and Python; step: distance"]
fn relay_prefers_a_cosigner_with_a_near_peer_to_the_nearest_one() {
    isolated(|| {
        // The node is at a fourth site: 20 ms from cosigner 1, and 60 ms from the others.
        let mut sites = Sites::routed_with(2, 3, &[200, 200, 2, 20, 60, 60]);
        let (node, relay) = sites.add_relayed_node(4);
        sites.cluster.start_all();
        let node = PacedNode::start(node, Pace::new(1, Duration::from_secs(1)));
        node.pass_heights(5);

        let is_moved = || holder(&sites.cluster, &relay.address).is_some_and(|id| id != 1);
        wait::until(TIMEOUT, || "a primary other than cosigner 1".to_owned(), is_moved);
        node.assert_all_signed();
    });
}
