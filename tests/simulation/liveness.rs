//! The liveness check: after all faults are repaired, every member must sign a fresh vote, one
//! above every watermark, in time.

use cosigner::privval::Fields;
use cosigner::types::Height;

use super::keys::chain;
use super::plan::{FaultKind, MS, Micros, SECOND};
use super::validators::{Purpose, prevote};
use super::world::{Pid, QueuedEvent, World};

/// The time within which each member must sign a fresh vote.
pub const LIVENESS_TIMEOUT: Micros = 2 * SECOND;

impl World {
    /// Ends fault injection, repairs the cluster and starts the liveness check.
    pub fn end_faults(&mut self) {
        self.trace.log(self.now, 0, || "the faults are over".to_owned());

        // Skip the check if too few members may have matching shares until `reshare` runs again, or
        // if the key is being handed over and must not sign.
        if self.has_fault(FaultKind::HolderChanges)
            || self.has_stale_share()
            || self.has_fault(FaultKind::HandOver)
        {
            self.done = true;
            return;
        }

        self.faults_ended = true;
        self.adversary.disable();
        let blocked: Vec<(usize, usize)> = self.blocked.iter().copied().collect();
        self.heal(&blocked);

        for seat in 0..self.seats.len() {
            let Some(pid) = self.seats[seat].process else {
                if !self.seats[seat].is_clone {
                    // Start soon, instead of waiting for the start that is already queued.
                    self.seats[seat].starting = false;
                    self.start_later(seat);
                }
                continue;
            };

            let process = &self.processes[&pid];
            // Peers believe a malicious member's last messages until it restarts and sends new
            // ones.
            let is_malicious =
                self.plan.malicious.is_some_and(|(member, _)| member == process.member);
            let has_failed = process.disk.has_failed;
            if self.seats[seat].is_clone || has_failed || is_malicious {
                self.kill(pid, false);
            }
        }

        if self.plan.rates.reorder > 0 {
            // Reordering may have left a peer with an outdated last message, which a real stream
            // cannot do.
            (0..self.conns.len()).for_each(|conn| self.close(conn, false));
        }

        self.notice_dead_links();
        self.finish_slow_operations();

        let members: Vec<usize> =
            (0..self.seats.len()).filter(|&seat| !self.seats[seat].is_clone).collect();
        let leader = self.rng.pick(&members);
        self.validators.leader = Some(self.seats[leader].member);
        for pid in self.processes.keys().copied().collect::<Vec<Pid>>() {
            let delay = self.rng.below(300 * MS);
            let leader = self.validators.leader;
            self.after(delay, QueuedEvent::Leader { pid, leader });
        }

        let mut order = members;
        if self.has_fault(FaultKind::LeaveOut) {
            order.retain(|&seat| self.home_at(seat).is_chain_configured());
        }
        while !order.is_empty() {
            let index = usize::try_from(self.rng.below(order.len() as u64)).unwrap();
            self.unchecked_seats.push_back(order.swap_remove(index));
        }
        self.check_next_seat();
    }

    /// Closes the open ends of dead links within a second, as the next refused ping would.
    fn notice_dead_links(&mut self) {
        for conn in 0..self.conns.len() {
            for side in 0..2 {
                if self.conns[conn].is_closed && self.conns[conn].ends[side].is_up {
                    let delay = self.rng.below(SECOND);
                    self.after(delay, QueuedEvent::Down { conn, side });
                }
            }
        }
    }

    /// Completes all slow writes and key operations.
    fn finish_slow_operations(&mut self) {
        for pid in self.processes.keys().copied().collect::<Vec<Pid>>() {
            self.finish_slow_writes(pid);
            for _ in 0..self.processes[&pid].key_uses.len() {
                self.after(MS, QueuedEvent::Key { pid });
            }
        }
    }

    pub fn check_next_seat(&mut self) {
        match self.unchecked_seats.pop_front() {
            None => self.start_node_phase(),
            Some(seat) => {
                let since = self.now;
                let first_asked_at = self.now;
                self.after(1, QueuedEvent::FreshVote { seat, since, first_asked_at });
            }
        }
    }

    /// Asks one member to sign at a new height. Like a node, it retries until it gets a signature.
    /// The deadline counts from `since` or from the last start of any cosigner, whichever is later.
    pub fn request_fresh_vote(&mut self, seat: usize, since: Micros, first_asked_at: Micros) {
        let since = since.max(self.validators.last_start);
        if self.now > since + LIVENESS_TIMEOUT {
            let member = self.seats[seat].member;
            let property = format!(
                "a fresh vote is signed at member {member} within 2 s after the faults (asked from {} ms on)",
                first_asked_at / 1000
            );
            return self.report_violation(property, None);
        }

        let Some(pid) = self.serving(seat) else {
            return self.after(50 * MS, QueuedEvent::FreshVote { seat, since, first_asked_at });
        };
        let fields = self.fresh_fields();
        self.ask(pid, fields, None, Purpose::FreshVote { seat, since, first_asked_at });
    }

    /// The highest height that any cosigner has agreed to sign, or that any node has reached.
    pub fn highest_height(&self) -> i64 {
        let mut highest = 0;
        for process in self.processes.values() {
            let snapshot = process.engine.snapshot();
            let marks = snapshot.chains.values().filter_map(|chain| chain.watermark);
            let durable = process.disk.durable(chain());
            let heights = marks.chain(durable).map(|hrs| hrs.height.get());
            highest = heights.fold(highest, i64::max);
        }
        highest.max(self.validators.highest)
    }

    fn fresh_fields(&mut self) -> Fields {
        // A pending request has not moved a watermark yet, but would conflict.
        let requests = self.validators.requests.values();
        let pending: Vec<i64> = requests.map(|request| request.fields.hrs().height.get()).collect();
        let mut height = self.highest_height() + 1;
        while pending.contains(&height) {
            height += 1;
        }

        self.validators.highest = height;
        let seconds = i64::try_from(self.now / SECOND).unwrap();
        prevote(Height::new(height).unwrap(), 1, seconds)
    }
}
