//! Tracks this cosigner's connection to one node, and hands the node over to a cosigner with which
//! votes are faster (the *successor*).
//!
//! Only the holder, which is the cosigner that the node is using, decides. It first asks the
//! standbys ahead of the successor to *step back*: they redial, which sends them to the back of the
//! node's backlog. The holder then closes its connection, and the node accepts the successor.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use cosigner_core::types::{Height, MemberId};

use super::backlog::{Backlog, Obstacle, may_be_ahead, standbys_ahead, waiting_since};
use super::block_clock::BlockClock;
use super::costs::Move;
use super::hysteresis::{Hysteresis, MOVE_BACKOFF};
use super::survey::{LocalNode, MAX_REPORT_AGE, PeerReport};
use crate::backoff::Backoff;
use crate::protocol::{ConnectionReport, NodeReport};
use crate::signing::cost::is_clear_gain;

/// Votes count as being lost if one takes more than this fraction of the block interval. A height
/// needs two votes, and the chain needs time to gossip each.
const LOSING_INTERVAL_DIVISOR: u32 = 4;

/// A change in this cosigner's connection to a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NodeEvent {
    /// A new connection is in the node's backlog. `distance` is the round trip to the node.
    Dialled { distance: Duration },
    /// The node is using the connection.
    Accepted,
    /// The other end is a relay. It chooses among the cosigners by itself, and has no backlog.
    Relayed { is_in_use: bool },
    /// The connection has ended, or a dial has failed.
    Closed,
}

/// A handover that would help, but could stall the node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Misplacement {
    pub successor: MemberId,
    /// The estimated time of a vote on the network, now and with the successor.
    pub cost: Duration,
    pub successor_cost: Duration,
    pub obstacle: Obstacle,
}

#[derive(Default)]
pub(super) struct Node {
    connection: Option<Connection>,
    /// When the last connection that broke in the backlog was dialled.
    lost: Option<Instant>,
    /// The connection that has just stepped back. Its reset may not have reached the node, so it
    /// counts as waiting until the next dial shows whether the node is reachable.
    stepped_back: Option<Connection>,
    handovers: Backoff,
    pub(super) holders: Hysteresis,
}

struct Connection {
    backlog: Backlog,
    blocks: BlockClock,
    distance: Duration,
    is_accepted: bool,
    is_relay: bool,
    is_leaving: bool,
    /// Kept while a move is wanted, so that two equally good standbys do not take turns.
    planned: Option<Move>,
    step_back: BTreeSet<MemberId>,
    /// The successor has only just dialled, so a standby that redialled now would still count as
    /// being ahead.
    is_about_to_ask: bool,
    misplacement: Option<Misplacement>,
}

/// What a holder knows when it considers a handover.
pub(super) struct Situation<'s> {
    pub(super) node: LocalNode<'s>,
    /// Every other member, with its last report if there is one.
    pub(super) peers: &'s BTreeMap<MemberId, Option<&'s PeerReport>>,
    pub(super) now: Instant,
}

impl Node {
    pub(super) fn on_event(&mut self, event: NodeEvent, now: Instant) {
        match event {
            NodeEvent::Dialled { distance } => {
                self.stepped_back = None;
                self.holders.cancel();
                self.connection = Some(Connection {
                    backlog: Backlog::new(now),
                    blocks: BlockClock::default(),
                    distance,
                    is_accepted: false,
                    is_relay: false,
                    is_leaving: false,
                    planned: None,
                    step_back: BTreeSet::new(),
                    is_about_to_ask: false,
                    misplacement: None,
                });
            }
            NodeEvent::Accepted => {
                self.connection.iter_mut().for_each(|connection| connection.is_accepted = true);
            }
            NodeEvent::Relayed { is_in_use } => {
                if let Some(connection) = &mut self.connection {
                    (connection.is_relay, connection.is_accepted) = (true, is_in_use);
                }
            }
            NodeEvent::Closed => match self.connection.take() {
                Some(old) if old.is_accepted || old.is_relay => {}
                Some(old) if old.is_leaving => self.stepped_back = Some(old),
                Some(old) => self.lost = Some(old.backlog.dialled),
                None => {
                    let unconfirmed = self.stepped_back.take().map(|old| old.backlog.dialled);
                    self.lost = unconfirmed.or(self.lost);
                }
            },
        }
    }

    /// Records a request from one of the chain's nodes. `signed` is the highest signed height.
    pub(super) fn on_request(&mut self, signed: Height, now: Instant) {
        if let Some(connection) = self.connection.as_mut().filter(|held| held.is_accepted) {
            connection.blocks.observe(signed, now);
        }
    }

    pub(super) fn backlog(&mut self) -> Option<&mut Backlog> {
        self.connection.as_mut().map(|connection| &mut connection.backlog)
    }

    pub(super) fn misplacement(&self) -> Option<Misplacement> {
        self.connection.as_ref()?.misplacement
    }

    /// Whether the standbys will be asked to step back in a moment.
    pub(super) fn is_about_to_ask(&self) -> bool {
        self.connection.as_ref().is_some_and(|held| held.is_about_to_ask && !held.is_relay)
    }

    pub(super) fn report(&self, now: Instant) -> NodeReport {
        let age = |since: Instant| now.saturating_duration_since(since);
        let connection = self.connection.as_ref().or(self.stepped_back.as_ref());
        // A relay's standby is no successor, so the peers must not see it as waiting.
        let connection =
            connection.filter(|connection| connection.is_accepted || !connection.is_relay);
        NodeReport {
            connection: connection.map(|connection| ConnectionReport {
                is_accepted: connection.is_accepted,
                distance: connection.distance,
                age: age(connection.backlog.dialled),
            }),
            lost_age: self.lost.map(age),
            step_back: connection.map(|held| held.step_back.clone()).unwrap_or_default(),
        }
    }

    /// The connection, if placement may close it.
    fn movable(&mut self) -> Option<&mut Connection> {
        self.connection.as_mut().filter(|connection| !connection.is_leaving && !connection.is_relay)
    }

    /// Handles the holder's request to step back. Returns whether to leave the backlog now. The
    /// request does not apply to a connection that the holder may not have heard of yet.
    pub(super) fn step_back(&mut self, now: Instant) -> bool {
        let Some(connection) = self.movable() else { return false };
        let applies = !connection.is_accepted && now >= connection.backlog.dialled + MAX_REPORT_AGE;
        connection.is_leaving |= applies;
        applies
    }

    /// Takes the next step towards `wanted`. Returns the move if the connection should be closed now.
    pub(super) fn plan(&mut self, wanted: Option<Move>, situation: &Situation<'_>) -> Option<Move> {
        let Situation { node, peers, now } = situation;
        let is_paused = self.handovers.is_paused(*now);
        let is_due = self.holders.allows(wanted.map(|to| to.successor), *now);
        let connection = self.movable()?;
        connection.step_back.clear();
        connection.is_about_to_ask = false;
        connection.misplacement = None;

        let planned = connection.planned.take();
        let wanted = wanted.filter(|_| is_due && !is_paused)?;

        let with_entry = |to: Move| {
            let peer = (*peers.get(&to.successor)?).filter(|peer| peer.is_current(*now))?;
            Some((to, waiting_since(peer, node)?))
        };
        let as_good = planned.filter(|old| {
            old.successor != wanted.successor
                && !is_clear_gain(old.successor_cost, wanted.successor_cost)
        });
        let (to, dialled) = as_good.and_then(with_entry).or_else(|| with_entry(wanted))?;
        connection.planned = Some(to);

        let Move { successor, cost, successor_cost } = to;
        // An obstacle means that the handover could stall the node once. Accept that risk if votes
        // are already so slow that they are being lost.
        let block_interval = connection.blocks.interval();
        let is_losing = is_clear_gain(cost, successor_cost)
            && block_interval.is_some_and(|interval| cost > interval / LOSING_INTERVAL_DIVISOR);
        if !is_losing
            && let Some(obstacle) = connection.backlog.obstacle(node, dialled, peers, *now)
        {
            connection.misplacement =
                Some(Misplacement { successor, cost, successor_cost, obstacle });
            return None;
        }

        let ahead = standbys_ahead(node, successor, dialled, peers, *now);
        if !ahead.is_empty() {
            connection.is_about_to_ask = may_be_ahead(*now, dialled);
            if !connection.is_about_to_ask {
                connection.step_back = ahead;
            }
            return None;
        }

        connection.is_leaving = true;
        self.handovers.record_failure(MOVE_BACKOFF, *now);
        Some(to)
    }
}
