//! Measures what a relay adds to a vote on loopback.

pub(crate) mod failures;
mod tap;

use support::cluster::ClusterSpec;
use support::mock_node::MockNode;
use support::placement::{holder, pin_leader};
use support::relay::Relay;
use support::wait::{self, TIMEOUT};

use crate::row::Goal;
use crate::run::Run;
use crate::site::{Site, Votes, WARM_UP_HEIGHTS};

const HEIGHTS_PER_TURN: i64 = 20;

/// One node is connected to the leader directly, and another through a relay. They take turns.
pub(crate) fn measure(run: &mut Run) {
    let mut node = MockNode::listen();
    let mut relay = None;
    let mut site = Site::start_after(ClusterSpec::new(2, 3), |cluster| {
        relay = Some(Relay::start_for(cluster, &node.address()));
    });
    let relay = relay.unwrap();
    relay.wait_cosigners(3);
    node.verify_with(site.cluster.public_key());
    site.nodes.push(node);
    let relayed_node = site.nodes.len();

    let (mut direct, mut relayed) = (Votes::default(), Votes::default());
    site.votes(relayed_node, WARM_UP_HEIGHTS);
    for _ in 0..(run.heights / HEIGHTS_PER_TURN).max(1) {
        // The relay sends each request first to one cosigner, its primary, and changes that
        // whenever a vote is late. Keep the primary the leader, so that both nodes' votes take the
        // same path through the cluster.
        let find_primary = || holder(&site.cluster, &relay.address);
        let primary = wait::some(TIMEOUT, || "the relay's primary".to_owned(), find_primary);
        if site.leader() != primary {
            pin_leader(&site.cluster, primary);
        }

        direct.extend(site.votes(primary, HEIGHTS_PER_TURN));
        relayed.extend(site.votes(relayed_node, HEIGHTS_PER_TURN));
    }

    let (with, without) = (relayed.percentile(50), direct.percentile(50));
    run.add(direct.row("2-of-3, without a relay"));
    run.add(
        relayed
            .row("2-of-3, through a relay")
            .figure("p50 / p50 without", with / without, "", Goal::Informational)
            .figure("p50 - p50 without", with - without, "ms", Goal::AtMost(0.3)),
    );
}
