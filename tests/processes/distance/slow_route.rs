//! The finding `slow_route`, from a real slow write to the status of a peer.

use std::time::Duration;

use support::findings::get;
use support::paced_node::{Pace, PacedNode};
use support::sites::Sites;
use support::trace::wrapped;
use support::wait::{self, TIMEOUT};

#[test]
#[ignore = "needs strace; step: distance"]
fn slow_disk_that_sends_votes_to_a_distant_cosigner_is_named_on_every_cosigner() {
    let mut sites = Sites::proxied([0, 200, 200]);
    let node = sites.add_node(1, &[1]);
    let cluster = &mut sites.cluster;
    let slow = ["-e", "trace=pwritev2", "-e", "inject=pwritev2:delay_enter=400000"];
    let start = cluster.start_command(2, cluster.home(2));
    cluster.start_by(2, wrapped(&start, &slow, &cluster.directory().join("trace")));
    [1, 3].into_iter().for_each(|id| cluster.start(id));
    cluster.wait_peers_connected();

    // The finding needs 30 s of slow votes.
    let node = PacedNode::start(node, Pace::new(1, Duration::from_secs(2)));
    node.pass_heights(15);
    for id in 1..=3 {
        let page = || get(cluster, id, "/");
        wait::until(TIMEOUT, page, || page().contains("cosigner 2 has a slow disk"));
    }
    node.assert_all_signed();
}
