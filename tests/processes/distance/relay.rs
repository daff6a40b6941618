//! A relay beside the node, with cosigners at different sites.
//!
//! Each cosigner is at its own site. A layout gives the round trips between sites 1 and 2, 1 and 3,
//! and 2 and 3, in milliseconds.

use std::time::Duration;

use crate::support::cluster::CHAIN;
use crate::support::mock_node::MockNode;
use crate::support::network::namespaces::isolated;
use crate::support::paced_node::{Pace, PacedNode};
use crate::support::placement::wait_served_by;
use crate::support::relay::Relay;
use crate::support::sites::Sites;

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
