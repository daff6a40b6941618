//! The latest placement report of each peer, and the view of the cluster that they add up to: the
//! round trips between cosigners, who can sign for each chain, and who holds each node's
//! connection.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use cosigner_core::types::{ChainId, MemberId};

use super::costs::{Distances, NodeOptions, SlowDisks};
use crate::protocol::{ChainReport, Delays, NodeId, NodeReport, PlacementReport};
use crate::signing::cost::{MAX_NORMAL_DELAY, is_much_slower};

/// A report counts as current for this long. Reports come at least every second.
///
/// This also shows how a link has ended. A process that exits closes its links at once, while its
/// report is still current. A link that falls silent takes at least this long to time out.
pub(super) const MAX_REPORT_AGE: Duration = Duration::from_secs(2);

/// A cosigner that usually waits longer for a CPU is busy.
const MAX_IDLE_CPU_WAIT: Duration = Duration::from_millis(5);

/// Below this ratio of their stalls, all cosigners are short of CPU time, and no move would help.
const MIN_STALL_RATIO: u32 = 10;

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

/// Whether a cosigner's new report shows that it has dialled a node, or has gained or lost one.
pub(super) fn has_other_connections(old: &PlacementReport, new: &PlacementReport) -> bool {
    let [old, new] = [old, new].map(|report| {
        report.chains.values().flat_map(|chain| chain.nodes.values()).map(|node| node.connection)
    });
    old.zip(new).any(|pair| match pair {
        (Some(old), Some(new)) => new.is_accepted != old.is_accepted || new.age < old.age,
        (old, new) => old.is_some() != new.is_some(),
    })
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

/// A busy cosigner measures slow writes and pings because of its load, which would follow a move.
fn is_busy(delays: &Delays) -> bool {
    delays.cpu > MAX_IDLE_CPU_WAIT
}

/// The current reports of all cosigners, including the local one.
pub(super) struct Survey<'r>(pub(super) BTreeMap<MemberId, &'r PlacementReport>);

impl Survey<'_> {
    pub(super) fn distances(&self) -> Distances {
        self.round_trips(|_, _, distance| distance)
    }

    /// The distances, plus the delays of the links that are slow or end at a starved cosigner.
    pub(super) fn link_costs(&self) -> Distances {
        let mut costs = self.round_trips(|delays, peer, distance| {
            let typical = delays.links.get(&peer).map_or(distance, |times| times.typical);
            let is_slow = typical >= distance + MAX_NORMAL_DELAY && !is_busy(delays);
            if is_slow { typical } else { distance }
        });
        self.starved().for_each(|(member, stall)| costs.add_delay(member, stall));
        costs
    }

    /// The cosigners whose stalls are long, and far longer than another's.
    fn starved(&self) -> impl Iterator<Item = (MemberId, Duration)> {
        let stalls = self.0.iter().map(|(&id, report)| (id, report.delays.stall));
        let lowest = stalls.clone().map(|(_, stall)| stall).min().unwrap_or_default();
        stalls.filter(move |(_, stall)| *stall >= MAX_NORMAL_DELAY.max(lowest * MIN_STALL_RATIO))
    }

    /// The distances if no link were congested.
    pub(super) fn best_distances(&self) -> Distances {
        self.round_trips(|delays, peer, distance| {
            delays.links.get(&peer).map_or(distance, |times| distance.min(times.best))
        })
    }

    /// `adjust` gets one end's delays, the other end and their distance. The lower result counts.
    fn round_trips(&self, adjust: fn(&Delays, MemberId, Duration) -> Duration) -> Distances {
        let mut distances = Distances::default();
        for (&member, report) in &self.0 {
            for (&peer, &distance) in &report.distances {
                distances.record(member, peer, adjust(&report.delays, peer, distance));
            }
        }
        distances
    }

    pub(super) fn slow_disks(&self) -> SlowDisks {
        let calm = self.0.iter().filter(|(_, report)| !is_busy(&report.delays));
        let disks = calm.filter_map(|(&member, report)| Some((member, report.delays.disk?)));
        let lowest = disks.clone().map(|(_, delay)| delay).min().unwrap_or_default();
        disks.filter(|(_, delay)| is_much_slower(*delay, lowest)).collect()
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::LinkTimes;

    #[test]
    fn delays_of_a_busy_cosigner_move_nothing() {
        let ms = Duration::from_millis;
        let [one, two] = [1, 2].map(|id| MemberId::new(id).unwrap());
        let report = |peer, cpu, disk| {
            let links = [(peer, LinkTimes { best: ms(1), typical: ms(200) })].into();
            let delays =
                Delays { disk: Some(ms(disk)), cpu: ms(cpu), stall: Duration::ZERO, links };
            PlacementReport { distances: [(peer, ms(1))].into(), delays, ..Default::default() }
        };

        for (cpu, link_cost, slow_disks) in [(1, 200, 1), (80, 1, 0)] {
            let (first, second) = (report(two, cpu, 300), report(one, 1, 1));
            let survey = Survey([(one, &first), (two, &second)].into());
            assert_eq!(survey.link_costs().between(one, two), Some(ms(link_cost)));
            assert_eq!(survey.slow_disks().len(), slow_disks);
        }
    }

    #[test]
    fn stalls_count_only_if_a_peer_reports_far_shorter_ones() {
        let ms = Duration::from_millis;
        let [one, two] = [1, 2].map(|id| MemberId::new(id).unwrap());
        let report = |peer, stall| PlacementReport {
            distances: [(peer, ms(20))].into(),
            delays: Delays { stall: ms(stall), ..Delays::default() },
            ..Default::default()
        };

        for (other_stall, link_cost) in [(9, 170), (30, 20)] {
            let (first, second) = (report(two, 150), report(one, other_stall));
            let survey = Survey([(one, &first), (two, &second)].into());
            assert_eq!(survey.link_costs().between(one, two), Some(ms(link_cost)));
        }
    }
}
