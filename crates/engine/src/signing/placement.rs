//! Moves leadership and the nodes' connections to where votes are fastest.
//!
//! Once a second, each cosigner sends its peers a report of its distances, its delays and
//! its connections to the nodes. From these reports, the leader chooses the coordinator of each
//! chain ([`leadership`]). The holder of a node's connection, which is the cosigner that the node
//! is using, decides whether to hand it over to a faster one ([`handover`]). Both use the estimates
//! in [`costs`].
//!
//! Placement never decides what is signed. Wrong or missing reports can only make votes slower.

mod backlog;
mod block_clock;
mod costs;
pub(crate) mod handover;
mod hysteresis;
mod leadership;
pub(crate) mod route;
mod slow_route;
mod survey;

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use cosigner_core::types::{ChainId, MemberId};

use crate::log::info;
use crate::protocol::{ChainReport, Delays, Message, NodeId, PlacementReport};
use crate::signing::engine::context::Context;
use crate::signing::engine::io::Effect;
use costs::{Layout, Move, Quorum, SlowDisks};
use handover::{Node, Situation};
use leadership::Leadership;
use slow_route::VoteTimes;
use survey::{LinkState, LocalNode, PeerReport, Survey, has_other_connections};

pub use backlog::Obstacle;
pub use handover::{Misplacement, NodeEvent};
pub use slow_route::{Bottleneck, SlowRoute};

/// A changed connection is reported and acted on after this time, rather than at the next ping. A
/// handover takes several such steps. The changes of many chains share one.
const REACTION_DELAY: Duration = Duration::from_millis(100);

#[derive(Default)]
pub(crate) struct Placement {
    peers: BTreeMap<MemberId, PeerReport>,
    /// This cosigner's nodes, by chain and address.
    nodes: BTreeMap<ChainId, BTreeMap<String, Node>>,
    leadership: Leadership,
    early_tick: Option<Instant>,
}

impl Placement {
    pub(crate) fn on_node_event(
        &mut self,
        cx: &Context,
        chain: ChainId,
        address: String,
        event: NodeEvent,
    ) {
        self.nodes.entry(chain).or_default().entry(address).or_default().on_event(event, cx.now);
        // Failed dials repeat for as long as a node is offline.
        if event != NodeEvent::Closed {
            self.tick_soon(cx.now);
        }
    }

    fn tick_soon(&mut self, now: Instant) {
        self.early_tick.get_or_insert(now + REACTION_DELAY);
    }

    pub(crate) const fn next_timer(&self) -> Option<Instant> {
        self.early_tick
    }

    pub(crate) fn on_request(&mut self, cx: &Context, chain: &ChainId) {
        // Time the blocks by the highest signature, because the request's own height has not been
        // checked yet.
        let Some(settled) = cx.coordinator.settled(chain) else { return };
        let signed = settled.fields().hrs().height;
        for node in self.nodes.get_mut(chain).into_iter().flat_map(BTreeMap::values_mut) {
            node.on_request(signed, cx.now);
        }
    }

    pub(crate) fn on_link_down(&mut self, member: MemberId, now: Instant) {
        if let Some(peer) = self.peers.get_mut(&member).filter(|peer| peer.link == LinkState::Up) {
            peer.link = if peer.is_current(now) { LinkState::Closed } else { LinkState::Vanished };
        }
    }

    pub(crate) fn on_report(
        &mut self,
        cx: &mut Context,
        member: MemberId,
        report: PlacementReport,
    ) {
        if report.holds_leader {
            self.leadership.hold(cx.now);
        }

        let peer = PeerReport { report, received: cx.now, link: LinkState::Up };
        let previous = self.peers.get(&member);
        for (chain, nodes) in &mut self.nodes {
            let is_only = nodes.len() == 1;
            for (address, node) in nodes {
                let local = LocalNode { chain, id: NodeId::from_address(address), is_only };
                if let Some(backlog) = node.backlog() {
                    backlog.observe(&local, member, previous, &peer);
                }

                let Some(reported) = peer.node(&local) else { continue };
                if reported.connection.is_some_and(|connection| connection.is_accepted) {
                    node.holders.record_role(member, cx.now);
                }
                if reported.step_back.contains(&cx.me) && node.step_back(cx.now) {
                    cx.effects
                        .push(Effect::Leave { chain: chain.clone(), address: address.clone() });
                }
            }
        }

        if previous.is_some_and(|previous| has_other_connections(&previous.report, &peer.report)) {
            self.tick_soon(cx.now);
        }
        self.peers.insert(member, peer);
        if cx.leader == Some(member) {
            self.adopt_assignments(cx, member);
        }
    }

    /// A new leader starts from the assignments of its predecessor.
    pub(crate) fn on_leader_change(&mut self, cx: &mut Context) {
        if let Some(leader) = cx.leader.filter(|leader| *leader != cx.me) {
            self.leadership.follow();
            self.adopt_assignments(cx, leader);
        }
    }

    /// Keeps the leader that an operator has chosen in place for a while.
    pub(crate) fn hold_leader(&mut self, cx: &mut Context, leader: MemberId) {
        if leader == cx.me {
            return self.leadership.hold(cx.now);
        }
        let report = PlacementReport { holds_leader: true, ..self.report(cx) };
        cx.send(leader, Message::Placement(report));
    }

    fn adopt_assignments(&mut self, cx: &mut Context, leader: MemberId) {
        let chains = self.peers.get(&leader).into_iter().flat_map(|peer| &peer.report.chains);
        let assigned = chains.filter_map(|(chain, report)| Some((chain.clone(), report.assigned?)));
        self.leadership.adopt(assigned.collect(), cx.now);
        self.route_assigned_chains(cx);
    }

    fn route_assigned_chains(&self, cx: &mut Context) {
        for (chain, route) in &mut cx.routes {
            route.assigned = self.leadership.assigned.get(chain).copied();
        }
    }

    /// The handovers of a chain's nodes that are being held back, by address.
    pub(crate) fn misplacements(&self, chain: &ChainId) -> BTreeMap<String, Misplacement> {
        let nodes = self.nodes.get(chain).into_iter().flatten();
        nodes.filter_map(|(address, node)| Some((address.clone(), node.misplacement()?))).collect()
    }

    /// Plans and reports, once a second and at [`Self::next_timer`].
    pub(crate) fn tick(&mut self, cx: &mut Context) {
        self.early_tick = None;
        if cx.peers.is_empty() {
            cx.routes.values_mut().for_each(|route| route.votes = VoteTimes::default());
            return;
        }
        self.peers.retain(|member, _| cx.members.contains(member));

        let (coordinators, moves) = self.evaluate(cx);
        if let Some(leader) = cx.leader {
            for chain in cx.keys.keys() {
                self.leadership.record_coordinator(chain, leader, cx.now);
            }
        }
        if cx.leader == Some(cx.me) {
            if let Some(to) = self.leadership.plan(cx.me, &coordinators, cx.now) {
                info!(%to, "votes are faster with another leader; transferring leadership");
                cx.effects.push(Effect::TransferLeadership(to));
            }
            self.route_assigned_chains(cx);
        }
        self.plan_handovers(cx, &moves);

        let report = self.report(cx);
        let sends = cx.peers.values().map(|peer| Effect::Send {
            link: peer.link,
            message: Message::Placement(report.clone()),
        });
        cx.effects.extend(sends);
    }

    /// Updates the costs of the routes. Returns the best coordinator of each chain that has a node,
    /// and the moves that the local connections need.
    fn evaluate(&self, cx: &mut Context) -> (BTreeMap<ChainId, MemberId>, Moves) {
        let own = self.report(cx);
        let current = self.peers.iter().filter(|(_, peer)| peer.is_current(cx.now));
        let reports = current.map(|(&member, peer)| (member, &peer.report));
        let survey = Survey(reports.chain([(cx.me, &own)]).collect());
        let distances = survey.distances();
        let (link_costs, slow) = (survey.link_costs(), survey.slow_disks());
        let is_healthy = slow.is_empty() && link_costs == distances;
        let best_distances = survey.best_distances();

        let mut coordinators = BTreeMap::new();
        let mut moves = Moves::new();
        for (chain, key) in &cx.keys {
            let quorum = Quorum {
                signers: &survey.fit(chain) & &key.members,
                threshold: key.threshold.t().into(),
                needs_coordinator: key.is_whole(),
            };
            let layout = Layout::new(&link_costs, &slow, &quorum);
            let route = cx.routes.entry(chain.clone()).or_default();
            route.costs = layout.costs_from(cx.me);
            route.distances = if is_healthy {
                route.costs.clone()
            } else {
                Layout::new(&distances, &SlowDisks::new(), &quorum).costs_from(cx.me)
            };

            let (ids, nodes) = survey.held_nodes(chain);
            let assigned = self.leadership.assigned.get(chain).copied();
            let holders: Vec<MemberId> = nodes.iter().map(|node| node.holder).collect();
            if holders.contains(&cx.me) {
                let best =
                    || Layout::new(&best_distances, &SlowDisks::new(), &quorum).best_route(cx.me);
                route.votes.check(best, &survey, cx.now);
            } else {
                route.votes = VoteTimes::default();
            }

            if cx.leader == Some(cx.me) && !holders.is_empty() {
                let best = layout.choose_coordinator(&holders, cx.me, assigned);
                coordinators.insert(chain.clone(), best);
            }

            let wanted = layout.choose_holders(&nodes, assigned.or(cx.leader));
            for ((id, holder), to) in ids.into_iter().zip(holders).zip(wanted) {
                moves.extend(to.filter(|_| holder == cx.me).map(|to| ((chain.clone(), id), to)));
            }
        }
        (coordinators, moves)
    }

    fn plan_handovers(&mut self, cx: &mut Context, moves: &Moves) {
        let others = cx.members.iter().filter(|member| **member != cx.me);
        let peers = others.map(|&member| (member, self.peers.get(&member))).collect();

        let mut is_waiting = false;
        for (chain, nodes) in &mut self.nodes {
            let is_only = nodes.len() == 1;
            for (address, node) in nodes {
                let id = NodeId::from_address(address);
                let local = LocalNode { chain, id, is_only };
                let situation = Situation { node: local, peers: &peers, now: cx.now };

                if let Some(to) = node.plan(moves.get(&(chain.clone(), id)).copied(), &situation) {
                    info!(%chain, validator = %address, to = %to.successor,
                        "another cosigner is better placed; handing over the node's connection");
                    cx.effects
                        .push(Effect::Leave { chain: chain.clone(), address: address.clone() });
                }
                is_waiting |= node.is_about_to_ask();
            }
        }

        if is_waiting {
            self.tick_soon(cx.now);
        }
    }

    fn report(&self, cx: &Context) -> PlacementReport {
        let distances = cx
            .peers
            .iter()
            .filter_map(|(&member, peer)| Some((member, peer.round_trips.settled_distance()?)));

        let chain_report = |chain: &ChainId| {
            let nodes = self.nodes.get(chain).into_iter().flatten();
            let report = ChainReport {
                is_fit: can_coordinate(cx, chain),
                assigned: self.leadership.assigned.get(chain).copied(),
                nodes: nodes
                    .map(|(address, node)| (NodeId::from_address(address), node.report(cx.now)))
                    .collect(),
            };
            (chain.clone(), report)
        };

        PlacementReport {
            distances: distances.collect(),
            delays: Delays {
                disk: cx.delays.disk(cx.now),
                cpu: cx.delays.cpu(),
                stall: cx.delays.stall(),
                links: cx
                    .peers
                    .iter()
                    .filter_map(|(&id, peer)| Some((id, peer.round_trips.times()?)))
                    .collect(),
            },
            chains: cx.keys.keys().map(chain_report).collect(),
            holds_leader: false,
        }
    }
}

type Moves = BTreeMap<(ChainId, NodeId), Move>;

/// Whether this cosigner could coordinate the chain's next height.
fn can_coordinate(cx: &Context, chain: &ChainId) -> bool {
    let Some(record) = cx.participant.record(chain) else { return false };
    let settled = cx.coordinator.settled(chain).map(|settled| settled.fields().hrs());
    let height = record.hrs().max(settled).map(|hrs| hrs.height);
    let is_below_ceiling = record.ceiling().is_none_or(|ceiling| height < Some(ceiling));

    cx.participant.is_state_current()
        && record.state().is_active()
        && is_below_ceiling
        && cx.is_key_ready(chain)
        && !cx.participant.has_stopped(chain)
}
