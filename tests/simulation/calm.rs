//! After the faults: everything is mended, and the next vote is to be signed at every member in time.

use cosigner::privval::Fields;
use cosigner::types::Height;

use super::plan::{MS, Micros, SECOND, Trouble};
use super::validators::{Purpose, prevote};
use super::world::{Event, Pid, World};

/// DESIGN §12: a fresh vote is signed within this, at any member.
const SIGNED_WITHIN: Micros = 2 * SECOND;

impl World {
    pub fn begin_calm(&mut self) {
        self.story.tell(self.now, 0, || "the faults are over".to_owned());
        // Until their operators have run `reshare` again, too few may have shares that fit.
        // And nothing is to be signed after a hand-over.
        if self.has(Trouble::Holders) || self.has_stale_share() || self.has(Trouble::HandOver) {
            self.done = true;
            return;
        }
        self.calm = true;
        self.lies.reform();
        let blocked: Vec<(usize, usize)> = self.blocked.iter().copied().collect();
        self.heal(&blocked);
        for seat in 0..self.seats.len() {
            let Some(pid) = self.seats[seat].process else {
                if !self.seats[seat].is_clone {
                    // Not when it would have been, but soon.
                    self.seats[seat].starting = false;
                    self.start_later(seat);
                }
                continue;
            };
            let process = &self.processes[&pid];
            // What a cheat has said stands until it says otherwise.
            let cheats = self.plan.cheat.is_some_and(|(member, _)| member == process.member);
            let broken = process.writer.failed || process.keeper.failed;
            if self.seats[seat].is_clone || broken || cheats {
                self.kill(pid, false);
            }
        }
        if self.plan.rates.jumble > 0 {
            // What came out of order on a link may have left a wrong last word: no stream does that.
            (0..self.conns.len()).for_each(|conn| self.close(conn, false));
        }
        self.notice_dead_links();
        self.hurry();
        let members: Vec<usize> =
            (0..self.seats.len()).filter(|&seat| !self.seats[seat].is_clone).collect();
        let leader = self.rng.pick(&members);
        self.validators.leader = Some(self.seats[leader].member);
        for pid in self.processes.keys().copied().collect::<Vec<Pid>>() {
            let delay = self.rng.below(300 * MS);
            let leader = self.validators.leader;
            self.after(delay, Event::Leader { pid, leader });
        }
        let mut order = members;
        if self.has(Trouble::LeaveOut) {
            order.retain(|&seat| self.homes[self.seats[seat].home].keys.is_served);
        }
        while !order.is_empty() {
            let index = usize::try_from(self.rng.below(order.len() as u64)).unwrap();
            self.calm_seats.push_back(order.swap_remove(index));
        }
        self.next_fresh();
    }

    /// Who has not heard yet that a link has ended hears it with the next ping, which is answered again: by a refusal.
    fn notice_dead_links(&mut self) {
        for conn in 0..self.conns.len() {
            for side in 0..2 {
                if self.conns[conn].is_closed && self.conns[conn].ends[side].is_up {
                    let delay = self.rng.below(SECOND);
                    self.after(delay, Event::Down { conn, side });
                }
            }
        }
    }

    /// What was slow is done now.
    fn hurry(&mut self) {
        for pid in self.processes.keys().copied().collect::<Vec<Pid>>() {
            self.after(MS, Event::Write { pid });
            self.after(MS, Event::Keep { pid });
            for _ in 0..self.processes[&pid].key_uses.len() {
                self.after(MS, Event::Key { pid });
            }
        }
    }

    pub fn next_fresh(&mut self) {
        match self.calm_seats.pop_front() {
            None => self.done = true,
            Some(seat) => {
                let (since, begun) = (self.now, self.now);
                self.after(1, Event::Fresh { seat, since, begun });
            }
        }
    }

    /// Asks one member for something that nobody was asked for yet; again and again, as a validator does.
    pub fn fresh(&mut self, seat: usize, since: Micros, begun: Micros) {
        let since = since.max(self.validators.last_start);
        if self.now > since + SIGNED_WITHIN {
            let member = self.seats[seat].member;
            let promise = format!(
                "a fresh vote is signed at member {member} within 2 s after the faults (asked from {} ms on)",
                begun / 1000
            );
            return self.broke(promise, None);
        }
        let Some(pid) = self.serving(seat) else {
            return self.after(50 * MS, Event::Fresh { seat, since, begun });
        };
        let fields = self.fresh_fields();
        self.ask(pid, fields, None, Purpose::Fresh { seat, since, begun });
    }

    /// The height of everything that anybody has promised.
    pub fn highest(&self) -> i64 {
        let mut highest = 0;
        for process in self.processes.values() {
            let snapshot = process.engine.snapshot();
            let marks = snapshot.chains.values().filter_map(|chain| chain.watermark);
            let durable = process.writer.durable();
            let heights = marks.chain(durable).map(|hrs| hrs.height.get());
            highest = heights.fold(highest, i64::max);
        }
        highest.max(self.validators.highest)
    }

    fn fresh_fields(&mut self) -> Fields {
        // A request that is still unanswered has moved no watermark yet, but would conflict.
        let requests = self.validators.requests.values();
        let pending: Vec<i64> = requests.map(|it| it.fields.hrs().height.get()).collect();
        let mut height = self.highest() + 1;
        while pending.contains(&height) {
            height += 1;
        }
        self.validators.highest = height;
        let seconds = i64::try_from(self.now / SECOND).unwrap();
        prevote(Height::new(height).unwrap(), 1, seconds)
    }
}
