//! Checks automatic placement, by which the cosigners move leadership and the node's connection to
//! a better-placed cosigner.
//!
//! In a handover, a cosigner closes its connection so that the node accepts the next one in its
//! backlog. That must not make the node wait for a dead entry, one whose machine is unreachable.
//! The moves must also end once the network is steady.

use std::collections::BTreeMap;

use cosigner::types::MemberId;

use super::node::SocketId;
use super::plan::{Micros, SECOND};
use super::world::{Pid, World};

/// A cluster has settled once the node has kept its connection, and all its votes, for this long.
const QUIET_PERIOD: Micros = 20 * SECOND;
const SETTLE_TIMEOUT: Micros = 120 * SECOND;
/// The limit on moves after the faults have stopped changing. The leader and the connection may
/// each move twice: once on outdated measurements, and once on current ones.
const MAX_STEADY_MOVES: u64 = 4;

/// A vote is slow if it takes longer than the block interval divided by this number. The product's
/// limit is twice as high, but the product can only estimate the two durations.
const SLOW_VOTE_DIVISOR: u64 = 8;

#[derive(Default)]
pub struct PlacementCheck {
    /// The machines that cannot reach the node, and from when their peers can know that.
    pub known_unreachable: BTreeMap<usize, Micros>,
    /// When each process ended.
    pub exits: BTreeMap<Pid, Micros>,
    /// How long the node waited for its last vote.
    pub vote_duration: Micros,
    /// The last move, new connection or lost vote.
    pub quiet_since: Micros,
    steady_since: Option<Micros>,
    steady_moves: u64,
}

impl World {
    /// Makes `to` the leader, if this process is still the leader and reaches it.
    pub fn transfer_leadership(&mut self, pid: Pid, to: MemberId) {
        let is_leader = self.validators.leader == Some(self.processes[&pid].member);
        let successor = self.seats[self.own_seat(to)].process;
        let is_reachable = successor
            .is_some_and(|other| !self.is_blocked(pid, other) && !self.is_blocked(other, pid));

        if is_leader && is_reachable {
            self.stats.leader_transfers += 1;
            self.note_move();
            self.note_transfer();
            self.elect(Some(to));
        }
    }

    /// Checks the decision of a cosigner to give up the node's working connection. Unless the last
    /// vote was slow, no entry that is known to be dead may be ahead of the first live one.
    pub fn check_handover(&mut self) {
        self.stats.handovers += 1;
        self.note_move();
        if self.placement.vote_duration > self.node_plan().block_interval / SLOW_VOTE_DIVISOR {
            return;
        }

        let is_live = |socket: SocketId| {
            !self.node.is_dead(socket) && !self.node.sockets[socket].is_closed_by_cosigner
        };
        let is_known_dead = |socket: &SocketId| {
            let socket = &self.node.sockets[*socket];
            // A process that exits before it has noticed the cut cannot report its entry.
            let until = self.placement.exits.get(&socket.pid).unwrap_or(&self.now);
            self.placement
                .known_unreachable
                .get(&socket.machine)
                .is_some_and(|since| since <= until)
        };
        let mut ahead = self.node.backlog.iter().copied().take_while(|socket| !is_live(*socket));
        if let Some(socket) = ahead.find(is_known_dead) {
            let owner = self.node.sockets[socket].pid;
            let property = format!("no handover makes the node wait for a dead entry (p{owner})");
            self.report_violation(property, None);
        }
    }

    fn note_move(&mut self) {
        self.placement.quiet_since = self.now;
        self.placement.steady_moves += u64::from(self.placement.steady_since.is_some());
    }

    /// Whether the cluster has settled. The faults must not change after the first call.
    pub fn has_settled(&mut self) -> bool {
        let since = *self.placement.steady_since.get_or_insert(self.now);
        if self.placement.steady_moves > MAX_STEADY_MOVES || self.now > since + SETTLE_TIMEOUT {
            let moves = self.placement.steady_moves;
            let property = format!("a cluster settles in a steady network (after {moves} moves)");
            self.report_violation(property, None);
        }
        self.now >= since.max(self.placement.quiet_since) + QUIET_PERIOD
    }
}
