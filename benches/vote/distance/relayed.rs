//! Compares the votes of an unattended cluster behind a relay with the best forced placement.

use std::thread;
use std::time::Duration;

use support::paced_node::{Pace, PacedNode};

use super::settling::MAX_SETTLING_TIME;
use super::{Scenario, forced};
use crate::row::Goal;
use crate::run::{Run, at_most_ms, with_tolerance};
use crate::site::paced_row;

const BLOCK_INTERVAL: Duration = Duration::from_secs(1);

const MEASURED_HEIGHTS: usize = 20;

pub(super) fn measure(run: &mut Run, scenario: &Scenario) {
    let best = forced::best_median(run, scenario, scenario.node_sites[0]);

    let (_sites, _relay, mut nodes) = scenario.start();
    let node = PacedNode::start(nodes.remove(0), Pace::new(1, BLOCK_INTERVAL));
    thread::sleep(MAX_SETTLING_TIME);
    let votes = node.next_votes(MEASURED_HEIGHTS);

    let row = paced_row(format!("{}, unattended", scenario.name), &votes);
    let median = row.percentile(50).expect("a signed vote");
    let row = row.figure("best forced p50", best, "ms", Goal::Informational);
    run.add(row.figure("p50", median, "ms", at_most_ms(with_tolerance(best))));
}
