//! Raft between distant cosigners: elections, commits, transfers and unreliable links.
//!
//! Each cosigner is at its own site. A layout gives the round trips between sites 1 and 2, 1 and 3,
//! and 2 and 3, in milliseconds.

use std::time::Duration;

use support::cluster::Cluster;
use support::network::namespaces::isolated;
use support::network::{LAYOUT_LINKS, Layout};
use support::paced_node::{Pace, PacedNode};
use support::placement::pin_leader;
use support::raft::{rejoin, term, wait_commit};
use support::sites::Sites;
use support::wait::{self, TIMEOUT};

const BLOCK_INTERVAL: Duration = Duration::from_secs(1);

/// These heights take longer than the longest election timeout.
const ELECTION_HEIGHTS: usize = 5;

/// Starts the cluster, with a voting node that only cosigner 1 dials.
fn start(sites: &mut Sites) -> PacedNode {
    let node = sites.add_node(1, &[1]);
    sites.cluster.start_all();
    PacedNode::start(node, Pace::new(1, BLOCK_INTERVAL))
}

/// Checks that Raft commits entries, transfers leadership, keeps its term in the absence of faults,
/// and takes a cosigner back, all without losing a vote.
fn check_raft(mut sites: Sites) {
    let node = start(&mut sites);
    let cluster = &mut sites.cluster;
    wait_commit(cluster);

    // The pin also keeps automatic placement from starting a new term.
    let leader = if cluster.wait_leader() == 1 { 2 } else { 1 };
    pin_leader(cluster, leader);
    let first_term = term(cluster);
    node.pass_heights(ELECTION_HEIGHTS);
    wait_commit(cluster);
    assert_eq!((cluster.wait_leader(), term(cluster)), (leader, first_term));

    rejoin(cluster, 3);
    wait_commit(cluster);
    node.assert_all_signed();
}

#[test]
fn cluster_at_250_ms_commits_keeps_its_term_transfers_and_rejoins() {
    check_raft(Sites::proxied([250; 3]));
}

#[test]
fn cluster_at_400_ms_commits_keeps_its_term_transfers_and_rejoins() {
    check_raft(Sites::proxied([400; 3]));
}

/// A link that stalls for a retransmission must not look like a lost leader.
#[test]
fn cluster_across_regions_is_ready_and_keeps_its_term_despite_jitter_and_loss() {
    let mut sites = Sites::proxied([170, 250, 200]);
    for (a, b) in LAYOUT_LINKS {
        sites.network.set_jitter(a, b, Duration::from_millis(30));
        sites.network.set_loss(a, b, 0.01);
    }
    let node = start(&mut sites);
    let cluster = &sites.cluster;

    pin_leader(cluster, 1);
    let first_term = term(cluster);
    node.pass_heights(2 * ELECTION_HEIGHTS);

    assert_eq!(term(cluster), first_term);
    assert_eq!(cluster.get(1, "/readyz").unwrap().status, 200);
    node.assert_all_signed();
}

/// Cosigner 3 is far from the other two.
const ONE_DISTANT: Layout = [20, 170, 170];

/// Applies each fault to cosigner 3 for longer than an election timeout, and heals it again.
fn check_leader_survives(mut sites: Sites, faults: &[fn(&Sites)]) {
    let node = start(&mut sites);
    pin_leader(&sites.cluster, 1);
    let first_term = term(&sites.cluster);

    for fault in faults {
        fault(&sites);
        node.pass_heights(ELECTION_HEIGHTS);
        sites.network.heal(3);
        wait_following(&sites.cluster, 3);
        assert_eq!((sites.cluster.wait_leader(), term(&sites.cluster)), (1, first_term));
    }
    node.assert_all_signed();
}

fn wait_following(cluster: &Cluster, id: usize) {
    cluster.wait_peers_connected();
    let has_leader = || cluster.leader_seen_by(id).is_some();
    wait::until(TIMEOUT, || format!("cosigner {id} to follow a leader"), has_leader);
    wait_commit(cluster);
}

#[test]
fn flapping_cosigner_does_not_unseat_the_leader() {
    let cut_off: fn(&Sites) = |sites| sites.network.cut_off(3);
    check_leader_survives(Sites::proxied(ONE_DISTANT), &[cut_off; 3]);
}

#[test]
#[ignore = "needs network namespaces and Python; step: distance"]
fn cosigner_behind_a_one_way_cut_does_not_unseat_the_leader() {
    let misses_the_leader: fn(&Sites) = |sites| sites.network.cut(1, 3);
    let is_not_heard: fn(&Sites) = |sites| sites.network.cut(3, 1);
    let hears_nobody: fn(&Sites) =
        |sites| [1, 2].into_iter().for_each(|id| sites.network.cut(id, 3));
    let faults = [misses_the_leader, is_not_heard, hears_nobody];
    isolated(|| check_leader_survives(Sites::routed(ONE_DISTANT), &faults));
}
