//! Measures how soon automatic placement gives each of a validator's three nodes a connection to a
//! different cosigner.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use support::cluster::CHAIN;
use support::network::Layout;
use support::paced_node::{Pace, PacedNode};
use support::placement::{force_holder, holder};
use support::sites::Sites;
use support::wait::{self, TIMEOUT};

use super::{MEMBERS, steady};
use crate::row::{Goal, Row};
use crate::run::Run;

pub(super) const NAME: &str = "three-nodes";

const LAYOUT: Layout = [20; 3];

const BLOCK_INTERVAL: Duration = Duration::from_secs(1);

/// Starts with a node at each site, all connected to cosigner 1. With `steady_time`, it then counts
/// further changes of placement.
pub(super) fn measure(run: &mut Run, steady_time: Option<Duration>) {
    let mut sites = Sites::routed(LAYOUT);
    let mut nodes = MEMBERS.map(|site| sites.add_node(site, &MEMBERS));
    sites.cluster.start_all();
    let cluster = &sites.cluster;

    let started_at = Instant::now();
    nodes.iter_mut().for_each(|node| force_holder(cluster, node, 1));
    let pace = Pace::new(1, BLOCK_INTERVAL);
    let nodes = nodes.map(|node| PacedNode::start(node, pace));

    let holders = || -> BTreeSet<usize> {
        nodes.iter().filter_map(|node| holder(cluster, node.address())).collect()
    };
    wait::until(TIMEOUT, || "three different holders".into(), || holders().len() == nodes.len());
    let seconds = started_at.elapsed().as_secs_f64();
    let row = Row::without_votes(format!("{NAME}, all held by one cosigner"));
    run.add(row.figure("time until spread", seconds, "s", Goal::AtMost(15.0)));

    if let Some(time) = steady_time {
        steady::add_jitter(&sites, &LAYOUT);
        run.add(steady::count_moves(NAME, cluster, None, &[CHAIN], &nodes, time));
    }
}
