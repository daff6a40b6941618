//! Faults that strike by themselves, never more at once than the design bears (§3: what counts in f).

use cosigner::types::MemberId;

use super::key_shares::KeyShares;
use super::plan::{MS, Trouble};
use super::world::{Event, Machine, Pid, Seat, World};

/// Copies of disks that are kept.
const MOST_COPIES: usize = 16;
/// Second processes in one schedule.
const MOST_CLONES: usize = 2;

impl World {
    pub fn trouble(&mut self) {
        if self.calm {
            return;
        }
        let trouble = self.rng.pick(&self.plan.troubles);
        self.story.tell(self.now, 0, || format!("trouble: {trouble:?}"));
        match trouble {
            Trouble::Kill => {
                if let Some(pid) = self.any_process() {
                    self.figures.crashes += 1;
                    self.kill(pid, false);
                }
            }
            Trouble::PowerCut => {
                if let Some(pid) = self.any_process() {
                    self.kill(pid, true);
                }
            }
            Trouble::PowerCutOfAll => {
                for pid in self.processes.keys().copied().collect::<Vec<Pid>>() {
                    self.kill(pid, true);
                }
            }
            Trouble::Partition => self.part(),
            Trouble::OneWay => self.part_one_way(),
            Trouble::Turn => self.turn(),
            Trouble::Leader => self.change_leader(),
            Trouble::TwoLeaders => self.two_leaders(),
            Trouble::RollBack => self.roll_back(),
            Trouble::Clone => self.clone_disk(),
            Trouble::Damage => self.damage(),
            Trouble::Copy => self.copy(),
            Trouble::Cut => {
                if !self.conns.is_empty() {
                    let conn = self.rng.below(self.conns.len() as u64);
                    self.close(usize::try_from(conn).unwrap(), false);
                }
            }
            // The operator's, at his own time.
            Trouble::Reshare | Trouble::Holders | Trouble::OldSigner => {}
            Trouble::Lies => self.lie(),
            Trouble::Raise => self.raise(),
            Trouble::TrustDisk => self.trust_disk(),
            Trouble::Rejoin => self.rejoin(),
            Trouble::LoseMachine => self.lose_machine(),
            Trouble::HandOver => self.hand_over(),
            Trouble::LeaveOut => self.leave_out(),
        }
        let next = self.rng.below(2 * self.plan.trouble_every);
        self.after(next, Event::Trouble);
    }

    pub fn any_process(&mut self) -> Option<Pid> {
        let pids: Vec<Pid> = self.processes.keys().copied().collect();
        (!pids.is_empty()).then(|| self.rng.pick(&pids))
    }

    pub fn any_member(&mut self) -> MemberId {
        let members: Vec<MemberId> = self.plan.members().into_iter().collect();
        self.rng.pick(&members)
    }

    /// Two groups that hear nothing of each other.
    fn part(&mut self) {
        let side: Vec<bool> = (0..self.machines.len()).map(|_| self.rng.chance(500)).collect();
        let mut pairs = Vec::new();
        for (one, &of_one) in side.iter().enumerate() {
            let others = side.iter().enumerate().filter(|&(_, &of_other)| of_other != of_one);
            pairs.extend(others.map(|(other, _)| (one, other)));
        }
        let time = self.rng.between(50, 2500) * MS;
        self.block(pairs, time);
    }

    /// Only t members hear each other, and perhaps others than before: what one set has signed the next one
    /// may know from a single member.
    fn turn(&mut self) {
        let blocked: Vec<(usize, usize)> = self.blocked.iter().copied().collect();
        self.heal(&blocked);
        let mut machines: Vec<usize> = (0..self.machines.len()).collect();
        let mut together = Vec::new();
        while together.len() < usize::from(self.plan.shape.t()) {
            let index = usize::try_from(self.rng.below(machines.len() as u64)).unwrap();
            together.push(machines.swap_remove(index));
        }
        let mut pairs = Vec::new();
        for one in 0..self.machines.len() {
            for other in 0..self.machines.len() {
                if one != other && !(together.contains(&one) && together.contains(&other)) {
                    pairs.push((one, other));
                }
            }
        }
        self.story.tell(self.now, 0, || format!("machines {together:?} hear each other"));
        let time = self.rng.between(400, 2000) * MS;
        self.block(pairs, time);
    }

    fn part_one_way(&mut self) {
        let machines = self.machines.len() as u64;
        let mut pairs = Vec::new();
        for _ in 0..self.rng.between(1, machines) {
            let [from, to] = [0, 1].map(|_| usize::try_from(self.rng.below(machines)).unwrap());
            if from != to {
                pairs.push((from, to));
            }
        }
        let time = self.rng.between(50, 2500) * MS;
        self.block(pairs, time);
    }

    fn change_leader(&mut self) {
        self.figures.leaders += 1;
        let leader = self.any_member();
        let leader = (!self.rng.chance(150)).then_some(leader);
        self.elect(leader);
    }

    /// This process gives leadership up, if it still leads.
    pub fn step_down(&mut self, pid: Pid) {
        let Some(member) = self.processes.get(&pid).map(|process| process.member) else { return };
        let mut others = self.plan.members();
        others.remove(&member);
        if self.validators.leader == Some(member) {
            self.figures.handed_over += 1;
            let successor = self.rng.pick(&others.into_iter().collect::<Vec<MemberId>>());
            self.elect(Some(successor));
        }
    }

    fn elect(&mut self, leader: Option<MemberId>) {
        self.validators.leader = leader;
        for pid in self.processes.keys().copied().collect::<Vec<Pid>>() {
            // Some hear of it late, some never.
            if self.calm || self.rng.chance(800) {
                let delay = self.rng.below(200 * MS);
                self.after(delay, Event::Leader { pid, leader });
            }
        }
    }

    fn two_leaders(&mut self) {
        let both = [self.any_member(), self.any_member()];
        for pid in self.processes.keys().copied().collect::<Vec<Pid>>() {
            let leader = Some(self.rng.pick(&both));
            let delay = self.rng.below(50 * MS);
            self.after(delay, Event::Leader { pid, leader });
        }
    }

    fn copy(&mut self) {
        let home = self.rng.below(self.plan.members().len() as u64);
        let home = &self.homes[usize::try_from(home).unwrap()];
        if self.copies.len() < MOST_COPIES {
            self.copies.push((home.member, home.copy()));
        }
    }

    /// A member whose disk may fail now: no other one's counts in f, not any more.
    pub fn fallible(&mut self) -> Option<MemberId> {
        match self.faulty {
            None => Some(self.any_member()),
            Some((member, since)) if !self.is_over(member, since) => Some(member),
            Some(_) => {
                self.faulty = None;
                Some(self.any_member())
            }
        }
    }

    /// Whether something has happened to its disk, and it has not recovered from that.
    pub fn is_faulty(&self, member: MemberId) -> bool {
        self.faulty.is_some_and(|(other, since)| other == member && !self.is_over(other, since))
    }

    /// Whether this one may fail now.
    pub fn may_fail(&self, member: MemberId) -> bool {
        self.faulty.is_none_or(|(other, since)| other == member || self.is_over(other, since))
    }

    /// Whether a member lacks the share that the others use: the key does not bear many of them.
    pub fn has_stale_share(&self) -> bool {
        let own = self.seats.iter().filter(|seat| !seat.is_clone);
        let all: Vec<&KeyShares> = own.map(|seat| &self.homes[seat.home].keys).collect();
        let newest = all.iter().max_by_key(|keys| keys.in_force()).unwrap();
        all.iter().any(|keys| newest.has_holder(keys.me) && keys.in_force() != newest.in_force())
    }

    /// The member runs once, and has done its fence since.
    fn is_over(&self, member: MemberId, since: super::plan::Micros) -> bool {
        let mut running = self.processes.values().filter(|process| process.member == member);
        let seats = self.seats.iter().filter(|seat| seat.member == member);
        let starting = seats.clone().any(|seat| seat.starting);
        let (Some(only), None) = (running.next(), running.next()) else { return false };
        // A copy that runs alone is not the end of it: the own disk may be the one that was damaged.
        let is_own = self.seats[self.own_seat(member)].process.is_some();
        let fenced = only.fenced_at.is_some_and(|at| at > since);
        is_own && fenced && !starting && only.engine.snapshot().recovery.is_none()
    }

    pub fn own_seat(&self, member: MemberId) -> usize {
        self.seats.iter().position(|seat| seat.member == member && !seat.is_clone).unwrap()
    }

    pub fn roll_back(&mut self) {
        if self.calm {
            return;
        }
        let Some(member) = self.fallible() else { return };
        let copies = self.copies.iter().filter(|(of, _)| *of == member);
        let copies: Vec<_> = copies.map(|(_, copy)| copy.clone()).collect();
        if copies.is_empty() || (self.has_stale_share() && self.rng.chance(900)) {
            return;
        }
        let copy = self.rng.pick(&copies);
        let seat = self.own_seat(member);
        self.stop_for_fault(seat, member);
        let home = self.seats[seat].home;
        let last = self.seats[seat].last.as_ref().unwrap();
        let (went_back, lacks) = (!last.is(&copy), copy.lacks(last, self.seats[seat].serves));
        self.homes[home].restore(&copy);
        self.expect(seat, lacks.then_some(false));
        // Who had left may believe that it has not.
        self.start_later(seat);
        self.figures.roll_backs += u64::from(went_back);
        self.story.tell(self.now, 0, || format!("the disk of member {member} goes back"));
        self.oracle.rolled_back(member, home);
    }

    fn damage(&mut self) {
        let Some(member) = self.fallible() else { return };
        let seat = self.own_seat(member);
        self.stop_for_fault(seat, member);
        let home = self.seats[seat].home;
        let slot = usize::try_from(self.rng.below(2)).unwrap();
        self.homes[home].damage(slot);
        self.expect(seat, Some(false));
        self.figures.damages += 1;
        self.story.tell(self.now, 0, || format!("slot {slot} of member {member} is damaged"));
        self.oracle.rolled_back(member, home);
    }

    pub fn stop_for_fault(&mut self, seat: usize, member: MemberId) {
        if let Some(pid) = self.seats[seat].process {
            let power = self.rng.chance(500);
            self.kill(pid, power);
        }
        let home = self.seats[seat].home;
        let present = self.homes[home].copy();
        self.seats[seat].last.get_or_insert(present);
        self.faulty = Some((member, self.now));
    }

    /// A second process of a member, on a copy of its disk: on the same machine, or on another one.
    fn clone_disk(&mut self) {
        let clones = self.seats.iter().filter(|seat| seat.is_clone).count();
        if clones >= MOST_CLONES {
            return;
        }
        let Some(member) = self.fallible() else { return };
        let own = self.own_seat(member);
        let dir = self.root.join(format!("clone-{clones}"));
        let mut home = self.homes[self.seats[own].home].cloned(dir);
        let older = self.copies.iter().filter(|(of, _)| *of == member);
        let older: Vec<_> = older.map(|(_, copy)| copy.clone()).collect();
        if !older.is_empty() && self.rng.chance(500) {
            home.restore(&self.rng.pick(&older));
        }
        let machine = if self.rng.chance(500) {
            self.seats[own].machine
        } else {
            let boot_records = self.root.join(format!("run-clone-{clones}"));
            let skew_ms = self.machines[self.seats[own].machine].skew_ms;
            self.machines.push(Machine { boot_records, skew_ms });
            self.machines.len() - 1
        };
        self.faulty = Some((member, self.now));
        self.expect(own, None);
        self.homes.push(home);
        self.oracle.rolled_back(member, self.homes.len() - 1);
        self.seats.push(Seat {
            member,
            home: self.homes.len() - 1,
            machine,
            process: None,
            starting: false,
            serves: false,
            is_clone: true,
            last: None,
        });
        self.figures.clones += 1;
        self.start_later(self.seats.len() - 1);
    }
}
