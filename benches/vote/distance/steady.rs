//! Counts the changes of leader, of coordinator and of the cosigner that holds a node's connection,
//! in a settled cluster whose links have jitter. Jitter alone should cause none.

use std::collections::BTreeMap;
use std::thread;
use std::time::{Duration, Instant};

use super::{CHAINS, MEMBERS, Scenario};
use crate::row::{Goal, Row};
use crate::run::Run;
use crate::support::cluster::Cluster;
use crate::support::network::links;
use crate::support::paced_node::{Pace, PacedNode, Vote};
use crate::support::placement::coordinator;
use crate::support::raft::term;
use crate::support::sites::Sites;

/// Changes during this time do not count, because the cluster is still finding its best placement.
const SETTLING_TIME: Duration = Duration::from_secs(40);

const BLOCK_INTERVAL: Duration = Duration::from_secs(2);

const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// A round trip varies by a fifth of its length plus this time.
const MIN_JITTER: Duration = Duration::from_millis(3);

pub(super) fn measure(run: &mut Run, scenario: &Scenario, time: Duration) {
    let (sites, nodes) = scenario.start();
    add_jitter(&sites, &scenario.layout);
    let pace = Pace::new(1, BLOCK_INTERVAL);
    let nodes: Vec<_> = nodes.into_iter().map(|node| PacedNode::start(node, pace)).collect();
    run.add(count_moves(scenario.name, &sites.cluster, &CHAINS[..nodes.len()], &nodes, time));
}

pub(super) fn add_jitter(sites: &Sites, layout: &[u64]) {
    for ((a, b), &round_trip) in links().zip(layout) {
        sites.network.set_jitter(a, b, MIN_JITTER + Duration::from_millis(round_trip) / 5);
    }
}

/// Lets the cluster settle, and then watches it for this time.
pub(super) fn count_moves(
    name: &str,
    cluster: &Cluster,
    chains: &[&str],
    nodes: &[PacedNode],
    time: Duration,
) -> Row {
    thread::sleep(SETTLING_TIME);
    let first_term = term(cluster);
    let earlier_votes: Vec<usize> = nodes.iter().map(|node| node.votes().len()).collect();
    let coordinator_changes = count_coordinator_changes(cluster, chains, time);
    // Every change of leader starts a new term, however briefly it lasts.
    let new_terms = term(cluster) - first_term;

    let mut took = Vec::new();
    let mut holder_changes = 0;
    for (node, earlier) in nodes.iter().zip(earlier_votes) {
        let votes: Vec<Vote> = node.votes();
        // A node accepts a new connection whenever its holder changes.
        holder_changes += votes.last().unwrap().connections - votes[earlier - 1].connections;
        took.extend(votes[earlier..].iter().filter_map(|vote| vote.took));
    }

    let none = Goal::AtMost(0.0);
    Row::from_votes(format!("{name}, {} min with jitter", time.as_secs() / 60), &took)
        .figure("changes of leader or term", new_terms as f64, "", none)
        .figure("changes of coordinator", f64::from(coordinator_changes), "", none)
        .figure("changes of holder", f64::from(holder_changes), "", none)
}

/// Counts a change once for each cosigner that reports it.
fn count_coordinator_changes(cluster: &Cluster, chains: &[&str], time: Duration) -> u32 {
    let mut last_seen = BTreeMap::new();
    let mut changes = 0;
    let started_at = Instant::now();
    while started_at.elapsed() < time {
        for (id, chain) in MEMBERS.iter().flat_map(|id| chains.iter().map(move |chain| (id, chain)))
        {
            let Some(current) = coordinator(cluster, *id, chain) else { continue };
            let previous = last_seen.insert((id, chain), current);
            changes += u32::from(previous.is_some_and(|previous| previous != current));
        }
        thread::sleep(POLL_INTERVAL);
    }

    assert!(!last_seen.is_empty(), "no cosigner reports a coordinator");
    changes
}
