//! The latest placement report of each peer, and the view of the cluster that they add up to: the
//! round trips between cosigners, who can sign for each chain, and who holds each node's
//! connection.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use super::costs::{Distances, NodeOptions, SlowMachines};
use crate::protocol::{ChainReport, Delays, LinkTimes, NodeId, NodeReport, PlacementReport};
use crate::signing::cost::{MAX_NORMAL_DELAY, is_much_slower};
use crate::types::{ChainId, MemberId};

/// A report counts as current for this long. Reports come every second.
///
/// This also shows how a link has ended. A process that exits closes its links at once, while its
/// report is still current. A link that falls silent takes at least this long to time out.
pub(super) const MAX_REPORT_AGE: Duration = Duration::from_secs(2);

/// A peer's latest report. It is kept after the link has closed.
pub(super) struct PeerReport {
    pub(super) report: PlacementReport,
    pub(super) received: Instant,
    pub(super) link: LinkState,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LinkState {
    Up,
    /// The peer's process has exited, which also resets its connections to the nodes.
    Closed,
    /// The link fell silent. The machine may be gone, and have left connections in the backlogs.
    Vanished,
}

impl PeerReport {
    pub(super) fn is_current(&self, now: Instant) -> bool {
        self.link == LinkState::Up && now < self.received + MAX_REPORT_AGE
    }

    /// The time at which something of this age happened, on the local clock.
    pub(super) fn time_of(&self, age: Duration) -> Option<Instant> {
        self.received.checked_sub(age)
    }

    /// The peer's connection to a local node. See [`find_node`].
    pub(super) fn node(&self, node: &LocalNode<'_>) -> Option<&NodeReport> {
        find_node(self.report.chains.get(node.chain)?, node.id, node.is_only)
    }
}

/// Names one of the nodes that this cosigner dials.
pub(super) struct LocalNode<'c> {
    pub(super) chain: &'c ChainId,
    pub(super) id: NodeId,
    /// Whether this cosigner dials no other node of the chain.
    pub(super) is_only: bool,
}

/// Finds a node in another cosigner's report. Nodes are matched by address. A chain's only node may
/// also have a different address on each cosigner, such as 127.0.0.1 on its own machine.
fn find_node(chain: &ChainReport, id: NodeId, is_only: bool) -> Option<&NodeReport> {
    let only = || chain.nodes.values().next().filter(|_| is_only && chain.nodes.len() == 1);
    chain.nodes.get(&id).or_else(only)
}

/// The current reports of all cosigners, including the local one.
pub(super) struct Survey<'r>(pub(super) BTreeMap<MemberId, &'r PlacementReport>);

impl Survey<'_> {
    pub(super) fn distances(&self) -> Distances {
        self.round_trips(|distance, _| distance)
    }

    /// The distances, plus the delays of the links that are slow.
    pub(super) fn link_costs(&self) -> Distances {
        self.round_trips(|distance, times| {
            if times.typical >= distance + MAX_NORMAL_DELAY { times.typical } else { distance }
        })
    }

    /// The distances if no link were congested.
    pub(super) fn best_distances(&self) -> Distances {
        self.round_trips(|distance, times| distance.min(times.best))
    }

    fn round_trips(&self, adjust: fn(Duration, &LinkTimes) -> Duration) -> Distances {
        let mut distances = Distances::default();
        for (&member, report) in &self.0 {
            for (&peer, &distance) in &report.distances {
                let times = report.delays.links.get(&peer);
                distances.record(
                    member,
                    peer,
                    times.map_or(distance, |times| adjust(distance, times)),
                );
            }
        }
        distances
    }

    pub(super) fn slow_machines(&self) -> SlowMachines {
        let outliers = |select: fn(&Delays) -> Option<Duration>| {
            let all = self.0.iter().filter_map(|(&id, report)| Some((id, select(&report.delays)?)));
            let lowest = all.clone().map(|(_, delay)| delay).min().unwrap_or_default();
            all.filter(|(_, delay)| is_much_slower(*delay, lowest)).collect()
        };
        SlowMachines {
            disks: outliers(|delays| delays.disk),
            cpus: outliers(|delays| Some(delays.cpu)),
        }
    }

    fn chain_reports(&self, chain: &ChainId) -> impl Iterator<Item = (MemberId, &ChainReport)> {
        self.0.iter().filter_map(|(&member, report)| Some((member, report.chains.get(chain)?)))
    }

    /// The cosigners that report being fit for the chain.
    pub(super) fn fit(&self, chain: &ChainId) -> BTreeSet<MemberId> {
        let fit = self.chain_reports(chain).filter(|(_, report)| report.is_fit);
        fit.map(|(member, _)| member).collect()
    }

    /// The chain's nodes that are using a cosigner, each with the ID that its holder gives it.
    pub(super) fn held_nodes(&self, chain: &ChainId) -> (Vec<NodeId>, Vec<NodeOptions>) {
        let mut held = Vec::new();
        for (holder, report) in self.chain_reports(chain) {
            for (&id, node) in &report.nodes {
                let accepted = node.connection.filter(|connection| connection.is_accepted);
                held.extend(accepted.map(|connection| (id, holder, connection.distance)));
            }
        }

        let options = |&(id, holder, distance): &(NodeId, MemberId, Duration)| {
            let standbys = self.chain_reports(chain).filter_map(|(member, report)| {
                let connection = find_node(report, id, held.len() == 1)?.connection?;
                (!connection.is_accepted).then_some((member, connection.distance))
            });
            (id, NodeOptions { holder, distances: standbys.chain([(holder, distance)]).collect() })
        };
        held.iter().map(options).unzip()
    }
}
