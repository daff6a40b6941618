//! Measures how well hedging hides lost packets between the sites: `--packet-loss`.

use std::time::Duration;

use support::network::{LAYOUT_LINKS, Layout};

use super::Scenario;
use super::settled::SettledCluster;
use crate::row::Goal;
use crate::run::Run;
use crate::site::paced_row;

const LAYOUT: Layout = [20, 30, 30];

const SCENARIOS: [Scenario; 2] =
    [Scenario::relayed("20/30/30, relay", &LAYOUT), Scenario::direct("20/30/30, direct", &LAYOUT)];

const LOSS_PERCENT: f64 = 1.0;

/// A faster pace would flatter the result, because later packets reveal a loss to TCP.
const BLOCK_INTERVAL: Duration = Duration::from_millis(400);

/// This gives 1,000 votes, so that ten lie above the 99th percentile.
const MEASURED_HEIGHTS: usize = 500;

/// Returns the names of the scenarios that could not be measured.
pub(crate) fn measure(run: &mut Run) -> Vec<String> {
    run.concurrently(&SCENARIOS, |run, scenario| {
        let settled = SettledCluster::start(scenario, BLOCK_INTERVAL);
        for (a, b) in LAYOUT_LINKS {
            settled.sites.network.set_loss(a, b, LOSS_PERCENT / 100.0);
        }
        let votes = settled.node.next_votes(MEASURED_HEIGHTS);

        let row = paced_row(format!("{scenario}, {LOSS_PERCENT} % packet loss"), &votes);
        let [median, tail] =
            [50, 99].map(|percent| row.percentile(percent).expect("a signed vote"));
        let row = row.figure("votes", votes.len() as f64, "", Goal::Informational);
        run.add(row.figure("p99 / p50", tail / median, "", Goal::AtMost(3.0)));
    })
}
