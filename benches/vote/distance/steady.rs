//! Counts the changes of leader, of coordinator, of the cosigner that holds a node's connection and
//! of a relay's primary, in a settled cluster whose links have jitter. Jitter should cause none.

use std::collections::BTreeMap;
use std::thread;
use std::time::{Duration, Instant};

use support::cluster::Cluster;
use support::network::links;
use support::paced_node::{Pace, PacedNode, Vote};
use support::placement::{coordinator, holder};
use support::raft::term;
use support::relay::Relay;
use support::sites::Sites;

use super::{CHAINS, Scenario};
use crate::row::{Goal, Row};
use crate::run::Run;

/// Changes during this time do not count, because the cluster is still finding its best placement.
const SETTLING_TIME: Duration = Duration::from_secs(40);

const BLOCK_INTERVAL: Duration = Duration::from_secs(2);

const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// A round trip varies by a fifth of its length plus this time.
const MIN_JITTER: Duration = Duration::from_millis(3);

pub(super) fn measure(run: &mut Run, scenario: &Scenario, time: Duration) {
    let (sites, relay, nodes) = scenario.start();
    add_jitter(&sites, scenario.layout);
    let pace = Pace::new(1, BLOCK_INTERVAL);
    let nodes: Vec<_> = nodes.into_iter().map(|node| PacedNode::start(node, pace)).collect();
    let chains = &CHAINS[..nodes.len()];
    run.add(count_moves(scenario.name, &sites.cluster, relay.as_ref(), chains, &nodes, time));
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
    relay: Option<&Relay>,
    chains: &[&str],
    nodes: &[PacedNode],
    time: Duration,
) -> Row {
    thread::sleep(SETTLING_TIME);
    let first_term = term(cluster);
    let earlier_votes: Vec<usize> = nodes.iter().map(|node| node.votes().len()).collect();
    let failovers = || relay.map_or(0, |relay| relay.metric("failovers_total", ""));
    let earlier_failovers = failovers();
    let changes = poll_changes(cluster, relay, chains, time);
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
    let row = Row::from_votes(format!("{name}, {} min with jitter", time.as_secs() / 60), &took)
        .figure("changes of leader or term", new_terms as f64, "", none)
        .figure("changes of coordinator", f64::from(changes.coordinator), "", none)
        .figure("changes of holder", f64::from(holder_changes), "", none);
    if relay.is_none() {
        return row;
    }

    // The relay's counter also shows a failover that was undone between two polls.
    let new_failovers = (failovers() - earlier_failovers) as f64;
    row.figure("changes of primary", f64::from(changes.primary), "", none).figure(
        "failovers of the relay",
        new_failovers,
        "",
        Goal::Informational,
    )
}

/// The changes that the cosigners' status pages show.
#[derive(Default)]
struct Changes {
    /// A change counts once for each cosigner that reports it.
    coordinator: u32,
    primary: u32,
}

fn poll_changes(
    cluster: &Cluster,
    relay: Option<&Relay>,
    chains: &[&str],
    time: Duration,
) -> Changes {
    let ids = cluster.ids();
    let mut coordinators = BTreeMap::new();
    let mut primary = None;
    let mut changes = Changes::default();

    let started_at = Instant::now();
    while started_at.elapsed() < time {
        for (id, chain) in ids.iter().flat_map(|id| chains.iter().map(move |chain| (id, chain))) {
            let Some(current) = coordinator(cluster, *id, chain) else { continue };
            let previous = coordinators.insert((id, chain), current);
            changes.coordinator += u32::from(previous.is_some_and(|previous| previous != current));
        }
        if let Some(current) = relay.and_then(|relay| holder(cluster, &relay.address)) {
            let previous = primary.replace(current);
            changes.primary += u32::from(previous.is_some_and(|previous| previous != current));
        }
        thread::sleep(POLL_INTERVAL);
    }

    assert!(!coordinators.is_empty(), "no cosigner reports a coordinator");
    assert!(relay.is_none() || primary.is_some(), "no cosigner reports being the primary");
    changes
}
