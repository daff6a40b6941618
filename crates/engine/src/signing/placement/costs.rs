//! Estimates how long a vote takes with each choice of coordinator and of holder (the cosigner that
//! the node is using), and chooses the fastest. These are pure functions of measured times.
//!
//! A vote travels from the node to the holder of its connection, on to the coordinator, and from
//! there to the fastest t signers. Its [cost](crate::signing::cost) is the sum of those three hops.
//! Healthy disks are left out, because they take about as long in every placement. So is a
//! cosigner's own load: it follows each move, so a busy cluster would keep moving.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use cosigner_core::types::MemberId;

use super::slow_route::BestRoute;
use crate::signing::cost::{is_clear_gain, tolerated};

/// The round trips between cosigners.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Distances(BTreeMap<(MemberId, MemberId), Duration>);

impl Distances {
    /// Records a measurement. Both ends measure each link, and the lower result counts.
    pub(super) fn record(&mut self, one: MemberId, other: MemberId, distance: Duration) {
        let known = self.0.entry((one.min(other), one.max(other))).or_insert(distance);
        *known = distance.min(*known);
    }

    pub(super) fn add_delay(&mut self, member: MemberId, delay: Duration) {
        let links = self.0.iter_mut().filter(|((one, other), _)| [one, other].contains(&&member));
        links.for_each(|(_, distance)| *distance += delay);
    }

    pub(super) fn between(&self, one: MemberId, other: MemberId) -> Option<Duration> {
        if one == other {
            return Some(Duration::ZERO);
        }
        self.0.get(&(one.min(other), one.max(other))).copied()
    }
}

/// The delays of the disks that are much slower than another cosigner's.
pub(super) type SlowDisks = BTreeMap<MemberId, Duration>;

/// Who must take part in a chain's signature.
pub(super) struct Quorum {
    /// The cosigners that can sign for the chain. Each of them can also coordinate.
    pub(super) signers: BTreeSet<MemberId>,
    pub(super) threshold: usize,
    /// A whole key needs the coordinator's own approval.
    pub(super) needs_coordinator: bool,
}

/// The cosigners of one chain. A cost is `None` if it needs a link that is down or unmeasured.
pub(super) struct Layout<'d> {
    distances: &'d Distances,
    /// For each possible coordinator, the cost of the slowest signer that it needs.
    quorum_costs: BTreeMap<MemberId, Duration>,
}

/// One node, and the cosigners that could hold its connection.
pub(super) struct NodeOptions {
    pub(super) holder: MemberId,
    /// The round trip to the node from the holder and from each standby.
    pub(super) distances: BTreeMap<MemberId, Duration>,
}

/// The cost of a node's votes with its current holder and with a better one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Move {
    pub(super) successor: MemberId,
    pub(super) cost: Duration,
    pub(super) successor_cost: Duration,
}

impl<'d> Layout<'d> {
    pub(super) fn new(distances: &'d Distances, slow: &SlowDisks, quorum: &Quorum) -> Self {
        let disk = |member| slow.get(&member).copied().unwrap_or_default();
        let quorum_cost = |&coordinator: &MemberId| {
            let cost =
                |&signer: &MemberId| Some(distances.between(coordinator, signer)? + disk(signer));
            let mut sorted: Vec<Duration> = quorum.signers.iter().filter_map(cost).collect();
            sorted.sort_unstable();

            let slowest = *sorted.get(quorum.threshold.checked_sub(1)?)?;
            let own = if quorum.needs_coordinator { disk(coordinator) } else { Duration::ZERO };
            Some((coordinator, slowest.max(own)))
        };
        Self { distances, quorum_costs: quorum.signers.iter().filter_map(quorum_cost).collect() }
    }

    /// The cost of a vote from its holder onwards.
    fn cost(&self, holder: MemberId, coordinator: MemberId) -> Option<Duration> {
        Some(self.distances.between(holder, coordinator)? + *self.quorum_costs.get(&coordinator)?)
    }

    /// The cost from `holder` onwards with each possible coordinator.
    pub(super) fn costs_from(&self, holder: MemberId) -> BTreeMap<MemberId, Duration> {
        let cost = |&coordinator: &MemberId| Some((coordinator, self.cost(holder, coordinator)?));
        self.quorum_costs.keys().filter_map(cost).collect()
    }

    /// The cheapest route from `holder`, with every signer that is about as near as it needs.
    pub(super) fn best_route(&self, holder: MemberId) -> Option<BestRoute> {
        let (coordinator, distance) =
            self.costs_from(holder).into_iter().min_by_key(|(_, cost)| *cost)?;
        let reach = tolerated(*self.quorum_costs.get(&coordinator)?);
        let is_near = |signer: &MemberId| {
            self.distances.between(coordinator, *signer).is_some_and(|distance| distance <= reach)
        };
        let signers = self.quorum_costs.keys().copied().filter(is_near).collect();
        Some(BestRoute { holder, coordinator, signers, distance })
    }

    /// The cosigner that should coordinate for nodes with these holders. That is the leader, unless
    /// another is clearly faster. An `assigned` one stays until it is no faster than the leader.
    pub(super) fn choose_coordinator(
        &self,
        holders: &[MemberId],
        leader: MemberId,
        assigned: Option<MemberId>,
    ) -> MemberId {
        let mean_cost = |coordinator: MemberId| {
            let total: Option<Duration> =
                holders.iter().map(|&holder| self.cost(holder, coordinator)).sum();
            Some((total?.checked_div(u32::try_from(holders.len()).ok()?)?, coordinator))
        };

        let incumbents = [mean_cost(leader), assigned.and_then(mean_cost)];
        let Some((cost, incumbent)) =
            incumbents.into_iter().flatten().min_by_key(|(cost, _)| *cost)
        else {
            return leader;
        };

        let best = self.quorum_costs.keys().copied().filter_map(mean_cost).min();
        best.filter(|(best, _)| is_clear_gain(cost, *best)).map_or(incumbent, |(_, member)| member)
    }

    /// For each of a chain's nodes, the move that it needs, if any.
    ///
    /// The nodes are spread evenly, so that one lost machine does not stall them all. Within that
    /// limit, the cheapest pairs of node and cosigner are taken first. A pair that would need a
    /// move counts as costing the minimum gain more, so that the result is stable.
    pub(super) fn choose_holders(
        &self,
        nodes: &[NodeOptions],
        coordinator: Option<MemberId>,
    ) -> Vec<Option<Move>> {
        // Each entry is (rank, index of the node, cosigner, the move if that cosigner is not the
        // holder). The lowest rank is taken first, and `None` is the lowest.
        let mut pairs = Vec::new();
        for (index, node) in nodes.iter().enumerate() {
            let cost = self.cost_with_holder(node, coordinator);
            let moves: Vec<Move> =
                cost.into_iter().flat_map(|cost| self.moves(node, cost)).collect();

            // A node that cannot move takes up its holder's place before all others.
            let rank = cost.filter(|_| !moves.is_empty());
            pairs.push((rank, index, node.holder, None));
            for to in moves {
                pairs.push((Some(tolerated(to.successor_cost)), index, to.successor, Some(to)));
            }
        }
        pairs.sort_by_key(|&(rank, index, _, to)| (rank, to.is_some(), index));

        let members: BTreeSet<MemberId> = pairs.iter().map(|&(_, _, member, _)| member).collect();
        let capacity = nodes.len().div_ceil(members.len().max(1));
        let mut loads: BTreeMap<MemberId, usize> = BTreeMap::new();
        let mut chosen: BTreeMap<usize, Option<Move>> = BTreeMap::new();
        for (_, index, member, to) in pairs {
            let load = loads.entry(member).or_default();
            if *load < capacity && !chosen.contains_key(&index) {
                *load += 1;
                chosen.insert(index, to);
            }
        }

        (0..nodes.len()).map(|index| chosen.get(&index).copied().flatten()).collect()
    }

    /// The cost of a node's votes if the connection stays. If the current coordinator is clearly
    /// slow, the best one is assumed instead, because the leader can change the coordinator without
    /// closing a connection.
    fn cost_with_holder(
        &self,
        node: &NodeOptions,
        coordinator: Option<MemberId>,
    ) -> Option<Duration> {
        let best = self.costs_from(node.holder).into_values().min()?;
        let current = coordinator.and_then(|coordinator| self.cost(node.holder, coordinator));
        let onwards = current.filter(|current| !is_clear_gain(*current, best)).unwrap_or(best);

        // The distance to a node is a single measurement, which a busy CPU may have inflated. It is
        // at most the detour through a standby.
        let detours = node.distances.iter().filter_map(|(&member, &distance)| {
            Some(self.distances.between(node.holder, member)? + distance)
        });
        Some(detours.min()? + onwards)
    }

    fn moves(&self, node: &NodeOptions, cost: Duration) -> impl Iterator<Item = Move> {
        let is_standby = move |member: &MemberId| {
            *member != node.holder && self.quorum_costs.contains_key(member)
        };
        node.distances.iter().filter(move |(member, _)| is_standby(member)).filter_map(
            move |(&successor, &distance)| {
                let successor_cost = distance + self.costs_from(successor).into_values().min()?;
                Some(Move { successor, cost, successor_cost })
            },
        )
    }
}

#[cfg(test)]
mod tests;
