//! A cluster in its best placement with a voting node, as the starting point for a fault.

use std::sync::LazyLock;
use std::sync::atomic::{AtomicU32, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use super::Scenario;
use support::cluster::CHAIN;
use support::paced_node::{Pace, PacedNode};
use support::placement::{force_holder, wait_served_by};
use support::relay::Relay;
use support::sites::Sites;

pub(super) struct SettledCluster {
    /// Declared first, because it needs the relay and the cosigners to finish its last height.
    pub(super) node: PacedNode,
    _relay: Option<Relay>,
    pub(super) sites: Sites,
}

impl SettledCluster {
    /// Returns once the cosigner beside the node serves it and coordinates. Nothing is pinned.
    pub(super) fn start(scenario: &Scenario, block_interval: Duration) -> Self {
        let site = scenario.node_sites[0];
        let (sites, relay, mut nodes) = scenario.start();
        let mut node = nodes.remove(0);
        if relay.is_none() {
            force_holder(&sites.cluster, &mut node, site);
        }

        wait_for_slot(block_interval);
        let node = PacedNode::start(node, Pace::new(1, block_interval));
        let address = relay.as_ref().map_or(node.address(), |relay| &relay.address);
        wait_served_by(&sites.cluster, site, CHAIN, address);
        // A new coordinator first has to learn which peer answers fastest.
        node.pass_heights(1);
        Self { node, _relay: relay, sites }
    }
}

/// Spreads the clusters' heights over the block interval. Votes at the same moment would wait for
/// each other on the shared cores.
fn wait_for_slot(block_interval: Duration) {
    const SLOTS: u32 = 12;
    static EPOCH: LazyLock<Instant> = LazyLock::new(Instant::now);
    static CLUSTERS: AtomicU32 = AtomicU32::new(0);

    let slot = f64::from(CLUSTERS.fetch_add(1, Ordering::Relaxed)) / f64::from(SLOTS);
    let blocks = EPOCH.elapsed().div_duration_f64(block_interval);
    thread::sleep(block_interval.mul_f64((slot - blocks).rem_euclid(1.0)));
}
