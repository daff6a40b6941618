//! Measures votes with each cosigner as the leader and each as the holder of the node's connection.
//! The best and the worst of these placements are the goal and the start for `settling`.

use std::thread;
use std::time::Duration;

use support::cluster::CHAIN;
use support::paced_node::run_height;
use support::placement::{coordinator, pin_leader};
use support::wait::{self, TIMEOUT};

use super::Scenario;
use crate::row::{Goal, Row, percentile};
use crate::run::Run;

/// Divides the sample size. The network dominates each vote, so a few heights give a stable median.
const SLOWDOWN: i64 = 100;

/// After a transfer, the new leader first has to learn which peer answers fastest.
const WARM_UP_HEIGHTS: usize = 2;

const HEIGHT_INTERVAL: Duration = Duration::from_millis(50);

/// One forced placement.
#[derive(Clone, Copy)]
pub(super) struct Placement {
    pub(super) holder: usize,
    pub(super) leader: usize,
    /// The median vote, in ms.
    pub(super) median: f64,
}

/// Adds a row for each placement of a chain whose node is at this site.
pub(super) fn measure(run: &mut Run, scenario: &Scenario, site: usize) -> Vec<Placement> {
    (1..=scenario.members).flat_map(|holder| measure_holder(run, scenario, site, holder)).collect()
}

/// The median vote of the best placement, in ms. Skips each holder whose distance from the node
/// already rules it out.
pub(super) fn best_median(run: &mut Run, scenario: &Scenario, site: usize) -> f64 {
    let mut best = f64::INFINITY;
    for holder in 1..=scenario.members {
        if (scenario.round_trip(site, holder) as f64) < best {
            let placements = measure_holder(run, scenario, site, holder);
            best = placements.iter().map(|placement| placement.median).fold(best, f64::min);
        }
    }
    best
}

/// Adds a row for each leader, with the node connected directly to this holder.
fn measure_holder(
    run: &mut Run,
    scenario: &Scenario,
    site: usize,
    holder: usize,
) -> Vec<Placement> {
    let heights = usize::try_from(run.scaled_heights(SLOWDOWN)).unwrap();
    let mut placements = Vec::new();

    // The connection cannot move if only one cosigner dials the node.
    let mut sites = scenario.sites();
    let mut node = sites.add_node(site, &[holder]);
    sites.cluster.start_all();

    let mut next_height = 1..;
    for leader in sites.cluster.ids() {
        pin_leader(&sites.cluster, leader);
        let mut sign_height = |height| {
            thread::sleep(HEIGHT_INTERVAL);
            run_height(&mut node, height).map(|vote| vote.took.expect("a signature"))
        };
        next_height.by_ref().take(WARM_UP_HEIGHTS).map(&mut sign_height).for_each(drop);
        // The new leader may have assigned the chain before it learned that it is pinned.
        let is_forced = || coordinator(&sites.cluster, holder, CHAIN) == Some(leader);
        wait::until(TIMEOUT, || format!("cosigner {leader} to coordinate"), is_forced);
        let took: Vec<_> = next_height.by_ref().take(heights).flat_map(sign_height).collect();

        let name = format!("{}, holder {holder}, leader {leader}", scenario.label(site));
        let median = percentile(&took, 50);
        run.add(Row::from_votes(name, &took).figure("p50", median, "ms", Goal::Informational));
        placements.push(Placement { holder, leader, median });
    }
    placements
}
