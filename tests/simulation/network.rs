//! Links between processes: ordered streams over a network with delays, losses and partitions.

use std::collections::VecDeque;

use cosigner::types::{CertificatePin, Incarnation, MemberId};
use cosigner_engine::protocol::{Certificates, LinkId, Message};
use cosigner_engine::signing::Input;
use cosigner_home::identities::write_certificates;
use cosigner_net::peer::{Setup, received};

use super::node_plan::one_way;
use super::plan::{FaultKind, MS, Micros};
use super::world::{Pid, Process, QueuedEvent, World};

/// The limit on messages that are kept for replay.
const MAX_ARCHIVED_MESSAGES: usize = 200;

/// A real link ends 3 s after its last message, and messages come every second. Placement relies on
/// that to tell a vanished peer from one that has exited. Safety must not, so the earlier phases
/// have no minimum.
const MIN_LINK_TIMEOUT: Micros = 2000 * MS;

/// One end of a link.
pub struct End {
    pub pid: Pid,
    pub member: MemberId,
    pub link: LinkId,
    pub incarnation: Incarnation,
    pub is_up: bool,
    /// The latest arrival time scheduled so far, which keeps the stream in order.
    last_arrival: Micros,
    /// Incoming messages that a partition is holding back.
    held: VecDeque<Message>,
    /// Whether incoming messages are dropped.
    is_cut: bool,
}

/// A link. In this file, `conn` indexes `World::conns` and `side` indexes `ends`.
pub struct Conn {
    pub ends: [End; 2],
    pub is_closed: bool,
}

fn shown_certificate(process: &Process) -> CertificatePin {
    let setup = process.setup();
    setup.rotated.as_ref().unwrap_or(&setup.identity).pin()
}

fn accepts(own: &Process, peer: &Process) -> bool {
    own.setup().certificates.borrow().accepts(peer.member, shown_certificate(peer))
}

impl World {
    /// Changes the certificates that a process accepts, and stores them.
    pub fn change_certificates(&self, pid: Pid, change: impl FnOnce(&mut Certificates)) {
        let process = &self.processes[&pid];
        let Setup { certificates, cluster, .. } = &**process.setup();
        let before = certificates.borrow().clone();
        certificates.send_modify(change);

        let (home, known) = (&self.home_at(process.seat).dir, certificates.borrow());
        if *known != before {
            write_certificates(home, &cluster.borrow(), &known).unwrap();
        }
    }

    fn machine_of(&self, pid: Pid) -> Option<usize> {
        Some(self.seats[self.processes.get(&pid)?.seat].machine)
    }

    pub fn is_blocked(&self, from: Pid, to: Pid) -> bool {
        let machines = self.machine_of(from).zip(self.machine_of(to));
        machines.is_some_and(|machines| self.blocked.contains(&machines))
    }

    fn network_latency(&mut self, conn: usize) -> Micros {
        if self.availability.has_started {
            // Clones have stopped by now, so each member runs on its own machine.
            let ends = &self.conns[conn].ends;
            let [one, other] =
                [0, 1].map(|side| self.seats[self.own_seat(ends[side].member)].machine);
            return one_way(self.node_plan().round_trip(one, other), &mut self.rng);
        }

        let jitter = self.rng.below(self.plan.base_latency);
        if self.faults_ended {
            return (self.plan.base_latency + jitter).min(5 * MS);
        }
        if self.rng.per_mille(self.plan.rates.slow_message) {
            self.rng.between(20, 400) * MS
        } else {
            self.plan.base_latency + jitter
        }
    }

    /// Connects a newly started process to its peers.
    pub fn dial_all(&mut self, pid: Pid) {
        let member = self.processes[&pid].member;
        let others = self
            .processes
            .values()
            .filter(|process| process.member != member)
            .map(|process| process.pid);
        for other in others.collect::<Vec<_>>() {
            let delay = self.rng.below(if self.faults_ended { 100 } else { 300 } * MS);
            self.after(delay, QueuedEvent::Redial { one: pid, other });
        }
    }

    pub fn redial(&mut self, one: Pid, other: Pid) {
        if !self.processes.contains_key(&one) || !self.processes.contains_key(&other) {
            return;
        }

        let open = |conn: &Conn| {
            let pids = (conn.ends[0].pid, conn.ends[1].pid);
            !conn.is_closed && (pids == (one, other) || pids == (other, one))
        };
        if self.conns.iter().any(open) {
            return;
        }

        // The processes dial again after a restart or a membership change.
        let [first, second] = [one, other].map(|pid| &self.processes[&pid]);
        if !accepts(first, second) || !accepts(second, first) {
            return;
        }
        if self.is_blocked(one, other) || self.is_blocked(other, one) {
            let delay = self.rng.between(100, 500) * MS;
            return self.after(delay, QueuedEvent::Redial { one, other });
        }

        for (own, peer) in [(one, other), (other, one)] {
            let peer = &self.processes[&peer];
            self.change_certificates(own, |known| {
                known.record_use(peer.member, shown_certificate(peer));
            });
        }
        self.connect(one, other);
    }

    fn connect(&mut self, one: Pid, other: Pid) {
        let conn = self.conns.len();
        let ends = [one, other].map(|pid| {
            let process = &self.processes[&pid];
            End {
                pid,
                member: process.member,
                link: LinkId(0),
                incarnation: process.engine.snapshot().incarnation,
                is_up: false,
                last_arrival: 0,
                held: VecDeque::new(),
                is_cut: false,
            }
        });
        self.conns.push(Conn { ends, is_closed: false });

        for side in 0..2 {
            let link = LinkId(u64::try_from(conn * 2 + side).unwrap() + 1);
            let delay = self.network_latency(conn);
            let end = &mut self.conns[conn].ends[side];
            end.link = link;
            end.last_arrival = self.now + delay;
            self.by_link.insert(link, (conn, side));
            self.after(delay, QueuedEvent::Up { conn, side });
        }
    }

    pub fn link_up(&mut self, conn: usize, side: usize) {
        if self.conns[conn].is_closed {
            return;
        }

        let pid = self.conns[conn].ends[side].pid;
        let link = self.conns[conn].ends[side].link;
        let peer = self.conns[conn].ends[1 - side].member;
        let incarnation = self.conns[conn].ends[1 - side].incarnation;
        let Some(process) = self.processes.get_mut(&pid) else { return };

        self.conns[conn].ends[side].is_up = true;
        let previous = process.links.insert(peer, conn);
        process.idle_steps = 4;
        self.trace.log(self.now, pid, || format!("has a link to {peer}"));
        self.input(pid, Input::Up { peer, link, incarnation });
        if let Some(previous) = previous {
            self.close(previous, false);
        }

        let wait = self.rng.between(1, 100) * MS;
        self.after(wait, QueuedEvent::Idle { pid });
    }

    /// Closes a link and notifies both ends. If `silently`, as after a power cut, they notice late.
    pub fn close(&mut self, conn: usize, silently: bool) {
        if std::mem::replace(&mut self.conns[conn].is_closed, true) {
            return;
        }

        for side in 0..2 {
            let max_delay_ms = if silently { 2500 } else { 30 };
            let delay = self.rng.below(max_delay_ms * MS);
            self.conns[conn].ends[side].is_cut = self.rng.per_mille(500);
            self.after(delay, QueuedEvent::Down { conn, side });
        }
    }

    pub fn link_down(&mut self, conn: usize, side: usize) {
        let end = &mut self.conns[conn].ends[side];
        end.is_cut = true;
        if !std::mem::replace(&mut end.is_up, false) {
            return self.dial_again(conn);
        }

        let pid = end.pid;
        let link = end.link;
        let peer = self.conns[conn].ends[1 - side].member;
        if let Some(process) = self.processes.get_mut(&pid) {
            if process.links.get(&peer) == Some(&conn) {
                process.links.remove(&peer);
            }
            self.trace.log(self.now, pid, || format!("has lost a link to {peer}"));
            self.input(pid, Input::Down { peer, link });
        }

        self.dial_again(conn);
    }

    fn dial_again(&mut self, conn: usize) {
        let [one, other] = [0, 1].map(|side| self.conns[conn].ends[side].pid);
        let delay = self.rng.between(50, 400) * MS;
        self.after(delay, QueuedEvent::Redial { one, other });
    }

    /// Closes a link that is still partitioned when its timeout expires.
    pub fn time_out_link(&mut self, conn: usize) {
        let [one, other] = [0, 1].map(|side| self.conns[conn].ends[side].pid);
        if self.is_blocked(one, other) || self.is_blocked(other, one) {
            self.close(conn, true);
        }
    }

    /// Sends an engine's message. That of a malicious member may be corrupted first, and that of an
    /// honest member is checked.
    pub fn send(&mut self, pid: Pid, link: LinkId, message: Message) {
        let Some(&(conn, side)) = self.by_link.get(&link) else { return };
        let message = if self.adversary.active_member() == Some(self.conns[conn].ends[side].member)
        {
            match self.tamper(conn, side, message) {
                Some(message) => message,
                None => return,
            }
        } else {
            self.check_sent(pid, &message);
            message
        };
        self.transmit(conn, 1 - side, message);
    }

    /// Sends a message towards one side of a link, subject to the network's faults.
    pub fn transmit(&mut self, conn: usize, side: usize, message: Message) {
        let from = self.conns[conn].ends[1 - side].pid;
        let to = self.conns[conn].ends[side].pid;
        if self.conns[conn].is_closed {
            return;
        }

        if !self.faults_ended && self.rng.per_mille(self.plan.rates.lose) {
            self.stats.lost += 1;
            return self.close(conn, false);
        }

        if self.is_blocked(from, to) {
            self.conns[conn].ends[side].held.push_back(message);
            return;
        }

        let mut delay = self.network_latency(conn);
        let reorder = if self.faults_ended { 0 } else { self.plan.rates.reorder };
        if reorder > 0 {
            self.duplicate_and_replay(conn, side, &message, reorder);
        }
        if reorder == 0 || !self.rng.per_mille(reorder) {
            // A stream is ordered.
            let end = &mut self.conns[conn].ends[side];
            end.last_arrival = end.last_arrival.max(self.now + delay) + 1;
            delay = end.last_arrival - self.now;
        }

        let message = Box::new(message);
        self.after(delay, QueuedEvent::Deliver { conn, side, message });
    }

    /// Makes a call to one side of a link outside the ordered stream, as Raft's calls do.
    pub fn send_out_of_band(
        &mut self,
        conn: usize,
        side: usize,
        arrive: impl FnOnce(&mut Self) + 'static,
    ) {
        let from = self.conns[conn].ends[1 - side].pid;
        let to = self.conns[conn].ends[side].pid;
        if self.conns[conn].is_closed || self.is_blocked(from, to) {
            return;
        }

        let arrive = move |world: &mut Self| {
            if !world.conns[conn].is_closed {
                arrive(world);
            }
        };
        let delay = self.network_latency(conn);
        self.run_after(delay, arrive);
    }

    /// Duplicates and replays messages. A real stream never does, but safety must not depend on
    /// that.
    fn duplicate_and_replay(
        &mut self,
        conn: usize,
        side: usize,
        message: &Message,
        per_mille: u64,
    ) {
        let [to, from] = [side, 1 - side].map(|side| self.conns[conn].ends[side].member);
        if self.rng.per_mille(per_mille) {
            self.stats.doubled += 1;
            let delay = self.network_latency(conn) * self.rng.between(1, 20);
            let message = Box::new(message.clone());
            self.after(delay, QueuedEvent::Deliver { conn, side, message });
        }

        if self.archive.len() < MAX_ARCHIVED_MESSAGES {
            self.archive.push((from, to, message.clone()));
        }

        if self.rng.per_mille(per_mille / 2) {
            self.stats.replayed += 1;
            let (from, to, message) = self.rng.pick(&self.archive);
            let message = Box::new(message);
            let delay = self.rng.below(300 * MS);
            self.after(delay, QueuedEvent::Replay { from, to, message });
        }
    }

    pub fn deliver(&mut self, conn: usize, side: usize, message: Message) {
        let end = &self.conns[conn].ends[side];
        if end.is_cut || !end.is_up {
            return;
        }
        let (pid, peer) = (end.pid, self.conns[conn].ends[1 - side].member);
        let Some(process) = self.processes.get(&pid) else { return };

        // The decoder drops the incarnations of machines that the receiver does not know. Only the
        // general operator has such machines, and a malicious member must reach the engine.
        let message = if self.has_fault(FaultKind::Operations) {
            received(message, &process.setup().certificates.borrow(), peer)
        } else {
            Ok(message)
        };
        match message {
            Ok(message) => self.deliver_to(pid, conn, side, message),
            Err(error) => {
                self.trace.log(self.now, pid, || format!("refuses a message of {peer}: {error}"));
                self.close(conn, false);
            }
        }
    }

    pub fn deliver_replay(&mut self, from: MemberId, to: MemberId, message: Message) {
        let receivers = self.processes.values().filter(|process| process.member == to);
        let links = receivers.filter_map(|process| process.links.get(&from).copied());
        let Some(conn) = links.last() else { return };
        let side = usize::from(self.conns[conn].ends[1].member == to);
        self.deliver(conn, side, message);
    }

    /// Blocks traffic from the first machine of each pair to the second, for `duration`.
    pub fn block(&mut self, pairs: Vec<(usize, usize)>, duration: Micros) {
        self.cut(&pairs);
        self.after(duration, QueuedEvent::Heal { blocked: pairs });
    }

    /// Like [`Self::block`], until [`Self::heal`].
    pub fn cut(&mut self, pairs: &[(usize, usize)]) {
        self.trace.log(self.now, 0, || format!("fault: no route between machines {pairs:?}"));
        self.stats.partitions += 1;
        self.blocked.extend(pairs.iter().copied());

        for conn in 0..self.conns.len() {
            let [one, other] = [0, 1].map(|side| self.conns[conn].ends[side].pid);
            let cut = self.is_blocked(one, other) || self.is_blocked(other, one);
            if cut && !self.conns[conn].is_closed {
                let earliest = if self.availability.has_started { MIN_LINK_TIMEOUT } else { 0 };
                let timeout = self.rng.between(500, 3000) * MS;
                self.after(timeout.max(earliest), QueuedEvent::LinkTimeout { conn });
            }
        }
    }

    /// Unblocks the pairs, and sends the messages that were held back.
    pub fn heal(&mut self, pairs: &[(usize, usize)]) {
        for pair in pairs {
            self.blocked.remove(pair);
        }

        for conn in 0..self.conns.len() {
            for side in 0..2 {
                let from = self.conns[conn].ends[1 - side].pid;
                let to = self.conns[conn].ends[side].pid;
                if !self.is_blocked(from, to) {
                    let held = std::mem::take(&mut self.conns[conn].ends[side].held);
                    for message in held {
                        self.transmit(conn, side, message);
                    }
                }
            }
        }
    }
}
