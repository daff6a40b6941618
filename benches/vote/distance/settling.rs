//! Starts a cluster with the slowest choice of leader and of the cosigner that holds the node's
//! connection, and measures how soon automatic placement makes its votes as fast as the best
//! choice. It then checks that Raft works over these distances.

use std::thread;
use std::time::{Duration, Instant};

use support::cluster::Cluster;
use support::paced_node::{Pace, PacedNode, Vote};
use support::placement::{force_holder, force_unpinned_leader, pin_leader};
use support::raft::{rejoin, term, wait_commit};

use super::forced::{self, Placement};
use super::{MEMBERS, Scenario};
use crate::row::{Goal, Row, milliseconds, percentile};
use crate::run::{Run, at_most_ms, with_tolerance};
use crate::site::with_lost;

pub(super) const MAX_SETTLING_TIME: Duration = Duration::from_secs(30);

/// How long the nodes keep voting afterwards, while the term must not change.
const SETTLED_TIME: Duration = Duration::from_secs(15);

/// The number of consecutive votes whose median shows that the cluster has settled.
const WINDOW_VOTES: usize = 5;

/// A block takes as long as this many of the slowest votes, so that a bad placement alone misses no
/// block. Any lost vote is then caused by a change of placement.
const VOTES_PER_BLOCK: f64 = 5.0;

const MIN_BLOCK_INTERVAL: Duration = Duration::from_secs(1);

pub(super) fn measure(run: &mut Run, scenario: &Scenario) {
    let chains: Vec<Vec<Placement>> =
        scenario.node_sites.iter().map(|site| forced::measure(run, scenario, *site)).collect();
    let worst = worst_start(&chains);
    let slowest = worst.iter().map(|placement| placement.median).fold(0.0, f64::max);
    let block_interval =
        Duration::from_secs_f64(VOTES_PER_BLOCK * slowest / 1000.0).max(MIN_BLOCK_INTERVAL);

    let (mut sites, _relay, mut nodes) = scenario.start();
    let cluster = &mut sites.cluster;
    force_unpinned_leader(cluster, worst[0].leader);
    // The cosigners measure their distances from now on, so the rest of the set-up counts too.
    let started_at = Instant::now();
    for (node, placement) in nodes.iter_mut().zip(&worst) {
        force_holder(cluster, node, placement.holder);
    }
    let pace = Pace::new(1, block_interval);
    let nodes: Vec<_> = nodes.into_iter().map(|node| PacedNode::start(node, pace)).collect();

    thread::sleep(MAX_SETTLING_TIME.saturating_sub(started_at.elapsed()));
    let settled_term = term(cluster);
    thread::sleep(SETTLED_TIME);

    for (index, site) in scenario.node_sites.iter().enumerate() {
        let Placement { holder, leader, .. } = worst[index];
        let name = format!("{}, from holder {holder}, leader {leader}", scenario.label(*site));
        let best = chains[index].iter().map(|placement| placement.median).fold(f64::MAX, f64::min);
        run.add(settling_row(name, &nodes[index].votes(), started_at, best));
    }
    run.add(raft_row(scenario, cluster, settled_term));
}

/// For each chain, its worst placement under the leader that is worst for all chains together.
fn worst_start(chains: &[Vec<Placement>]) -> Vec<Placement> {
    let worst_under = |leader: usize| -> Vec<Placement> {
        let worst = |placements: &Vec<Placement>| {
            let candidates = placements.iter().filter(|placement| placement.leader == leader);
            *candidates.max_by(|a, b| a.median.total_cmp(&b.median)).unwrap()
        };
        chains.iter().map(worst).collect()
    };
    let total = |start: &[Placement]| start.iter().map(|placement| placement.median).sum::<f64>();
    MEMBERS.map(worst_under).into_iter().max_by(|a, b| total(a).total_cmp(&total(b))).unwrap()
}

/// `best` is the median vote of the best forced placement, in ms. The cluster has settled at the
/// first vote that is within 10 % plus 2 ms of it, provided that the medians of the window that
/// starts there and of all remaining votes are too.
fn settling_row(name: String, votes: &[Vote], started_at: Instant, best: f64) -> Row {
    let limit = with_tolerance(best);
    let (times, took): (Vec<Instant>, Vec<Duration>) =
        votes.iter().filter_map(|vote| Some((vote.requested_at, vote.took?))).unzip();

    let last_window = took.len().saturating_sub(WINDOW_VOTES);
    let is_settled = |first: &usize| {
        let rest = &took[*first..];
        [1, WINDOW_VOTES, rest.len()].iter().all(|count| percentile(&rest[..*count], 50) <= limit)
    };
    let settled = (0..last_window).find(is_settled);
    let settling_time =
        settled.map_or(f64::INFINITY, |first| (times[first] - started_at).as_secs_f64());
    let final_median = percentile(&took[settled.unwrap_or(last_window)..], 50);

    // Each height has two votes. The heights that the node skipped because it was late count as
    // lost too.
    let lost = 2 * votes.last().unwrap().height - i64::try_from(took.len()).unwrap();
    let max_seconds = Goal::AtMost(MAX_SETTLING_TIME.as_secs_f64());
    let row = Row::from_votes(name, &took)
        .figure("best forced p50", best, "ms", Goal::Informational)
        .figure("first vote", milliseconds(took[0]), "ms", Goal::Informational)
        .figure("p50 at the end", final_median, "ms", at_most_ms(limit))
        .figure("time to get there", settling_time, "s", max_seconds);
    with_lost(row, u32::try_from(lost).unwrap())
}

/// Times a Raft commit, a leadership transfer and a `state rejoin`. Each of them panics if it does
/// not work.
fn raft_row(scenario: &Scenario, cluster: &mut Cluster, settled_term: u64) -> Row {
    let new_terms = (term(cluster) - settled_term) as f64;
    let mut row = Row::without_votes(format!("{}, Raft", scenario.name));
    row = row.figure("new terms once settled", new_terms, "", Goal::AtMost(0.0));

    let successor = if cluster.wait_leader() == 1 { 2 } else { 1 };
    let commit = seconds(|| wait_commit(cluster));
    let transfer = seconds(|| pin_leader(cluster, successor));
    let rejoin = seconds(|| rejoin(cluster, 3));
    row.figure("next commit", commit, "s", Goal::Informational)
        .figure("`leader transfer`", transfer, "s", Goal::Informational)
        .figure("`state rejoin`", rejoin, "s", Goal::Informational)
}

fn seconds(action: impl FnOnce()) -> f64 {
    let started_at = Instant::now();
    action();
    started_at.elapsed().as_secs_f64()
}
