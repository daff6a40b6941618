//! Injects random faults, but never more at once than the design tolerates: only one member at a
//! time has a faulty disk.

use cosigner::types::MemberId;

use super::home::Home;
use super::plan::{FaultKind, MS, Micros};
use super::world::{Pid, QueuedEvent, World};

/// The limit on backups taken at random times.
const MAX_BACKUPS: usize = 16;
/// The limit on cloned disks in one schedule.
const MAX_CLONES: usize = 2;

/// How long a process may take to learn of a new leader.
pub const MAX_ELECTION_NEWS_DELAY: Micros = 200 * MS;

impl World {
    pub fn inject_fault(&mut self) {
        if self.faults_ended {
            return;
        }

        if !self.playbook.is_calm {
            self.inject_random_fault();
        }
        let next = self.rng.below(2 * self.plan.fault_interval);
        self.after(next, QueuedEvent::InjectFault);
    }

    fn inject_random_fault(&mut self) {
        let fault = self.rng.pick(&self.plan.faults);
        self.trace.log(self.now, 0, || format!("fault: {fault:?}"));
        match fault {
            FaultKind::Kill => {
                if let Some(pid) = self.random_process() {
                    self.stats.crashes += 1;
                    self.kill(pid, false);
                }
            }
            FaultKind::PlannedStop => self.begin_outage(),
            FaultKind::PowerCut => {
                if let Some(pid) = self.random_process() {
                    self.kill(pid, true);
                }
            }
            FaultKind::PowerCutOfAll => {
                for pid in self.processes.keys().copied().collect::<Vec<Pid>>() {
                    self.kill(pid, true);
                }
            }
            FaultKind::Partition => {
                let pairs = self.random_partition();
                self.block_briefly(pairs);
            }
            FaultKind::OneWay => {
                let pairs = self.random_one_way_cuts();
                self.block_briefly(pairs);
            }
            FaultKind::RotateQuorum => self.rotate_quorum(),
            FaultKind::Leader => self.change_leader(),
            FaultKind::TwoLeaders => self.two_leaders(),
            FaultKind::RollBack => self.roll_back(),
            FaultKind::Clone => self.clone_disk(),
            FaultKind::Damage => self.damage(),
            FaultKind::Backup => self.take_backup(),
            FaultKind::BreakLink => {
                if !self.conns.is_empty() {
                    let conn = self.rng.below(self.conns.len() as u64);
                    self.close(usize::try_from(conn).unwrap(), false);
                }
            }
            // The simulated operators run these on their own schedule.
            FaultKind::Reshare
            | FaultKind::HolderChanges
            | FaultKind::OldSigner
            | FaultKind::Playbook
            | FaultKind::Operations => {}
            FaultKind::InjectMessages => self.send_malicious_message(),
            FaultKind::Raise => self.raise(),
            FaultKind::TrustDisk => self.trust_disk(),
            FaultKind::Rejoin => self.rejoin(),
            FaultKind::LoseMachine => self.lose_machine(),
            FaultKind::HandOver => self.hand_over(),
            FaultKind::LeaveOut => self.remove_chain_from_last_member(),
        }
    }

    /// Leaves a bare quorum connected, and then stops one of its processes gracefully.
    fn begin_outage(&mut self) {
        self.rotate_quorum();
        for conn in 0..self.conns.len() {
            let machine = |pid| Some(self.seats[self.processes.get(&pid)?.seat].machine);
            let [one, other] = [0, 1].map(|end| machine(self.conns[conn].ends[end].pid));
            if one.zip(other).is_some_and(|machines| self.blocked.contains(&machines)) {
                self.close(conn, false);
            }
        }

        let delay = self.rng.between(5, 300) * MS;
        self.run_after(delay, |world| {
            if let Some(pid) = world.random_process().filter(|_| !world.faults_ended) {
                world.processes.get_mut(&pid).unwrap().engine.begin_shutdown();
                let transfer = world.rng.between(0, 50) * MS;
                world.run_after(transfer, move |world| {
                    if !world.faults_ended {
                        world.stop_gracefully(pid);
                    }
                });
            }
        });
    }

    /// Every cluster has the smallest threshold. Members that start without a share do not count.
    pub fn threshold(&self) -> usize {
        (self.members().len() - usize::from(self.plan.others)) / 2 + 1
    }

    pub fn random_process(&mut self) -> Option<Pid> {
        let pids: Vec<Pid> = self.processes.keys().copied().collect();
        (!pids.is_empty()).then(|| self.rng.pick(&pids))
    }

    pub fn random_member(&mut self) -> MemberId {
        let members: Vec<MemberId> = self.members().into_iter().collect();
        self.rng.pick(&members)
    }

    /// Splits the machines into two groups, and returns the `(from, to)` pairs between them.
    pub fn random_partition(&mut self) -> Vec<(usize, usize)> {
        let side: Vec<bool> = (0..self.machines.len()).map(|_| self.rng.per_mille(500)).collect();
        let mut pairs = Vec::new();
        for (one, &own_side) in side.iter().enumerate() {
            let others = side.iter().enumerate().filter(|&(_, &other_side)| other_side != own_side);
            pairs.extend(others.map(|(other, _)| (one, other)));
        }
        pairs
    }

    /// Lets only t random machines reach each other. The next quorum may then overlap the previous
    /// one in a single member.
    fn rotate_quorum(&mut self) {
        let blocked: Vec<(usize, usize)> = self.blocked.iter().copied().collect();
        self.heal(&blocked);

        let is_gone = |index| self.seats.iter().any(|it| it.machine == index && it.is_destroyed);
        let mut machines = Vec::from_iter((0..self.machines.len()).filter(|it| !is_gone(*it)));
        let mut quorum = Vec::new();
        while quorum.len() < self.threshold() && !machines.is_empty() {
            let index = usize::try_from(self.rng.below(machines.len() as u64)).unwrap();
            quorum.push(machines.swap_remove(index));
        }

        let mut pairs = Vec::new();
        for one in 0..self.machines.len() {
            for other in 0..self.machines.len() {
                if one != other && !(quorum.contains(&one) && quorum.contains(&other)) {
                    pairs.push((one, other));
                }
            }
        }

        self.trace.log(self.now, 0, || format!("machines {quorum:?} hear each other"));
        let duration = self.rng.between(400, 2000) * MS;
        self.block(pairs, duration);
    }

    pub fn random_one_way_cuts(&mut self) -> Vec<(usize, usize)> {
        let machines = self.machines.len() as u64;
        let mut pairs = Vec::new();
        for _ in 0..self.rng.between(1, machines) {
            let [from, to] = [0, 1].map(|_| usize::try_from(self.rng.below(machines)).unwrap());
            if from != to {
                pairs.push((from, to));
            }
        }
        pairs
    }

    fn block_briefly(&mut self, pairs: Vec<(usize, usize)>) {
        let duration = self.rng.between(50, 2500) * MS;
        self.block(pairs, duration);
    }

    fn change_leader(&mut self) {
        self.stats.leaders += 1;
        let leader = self.random_member();
        let leader = (!self.rng.per_mille(150)).then_some(leader);
        self.elect(leader);
    }

    /// Elects another leader if this process is still the leader.
    pub fn step_down(&mut self, pid: Pid) {
        let Some(member) = self.processes.get(&pid).map(|process| process.member) else { return };
        let mut others = self.members();
        others.remove(&member);
        if self.validators.leader == Some(member) && !others.is_empty() {
            self.stats.handed_over += 1;
            let successor = self.rng.pick(&others.into_iter().collect::<Vec<MemberId>>());
            self.elect(Some(successor));
        }
    }

    pub fn elect(&mut self, leader: Option<MemberId>) {
        self.validators.leader = leader;
        for pid in self.processes.keys().copied().collect::<Vec<Pid>>() {
            // Some processes learn of the new leader late, and some never do.
            if self.faults_ended || self.rng.per_mille(800) {
                let delay = self.rng.below(MAX_ELECTION_NEWS_DELAY);
                self.after(delay, QueuedEvent::Leader { pid, leader });
            }
        }
    }

    fn two_leaders(&mut self) {
        let both = [self.random_member(), self.random_member()];
        for pid in self.processes.keys().copied().collect::<Vec<Pid>>() {
            let leader = Some(self.rng.pick(&both));
            let delay = self.rng.below(50 * MS);
            self.after(delay, QueuedEvent::Leader { pid, leader });
        }
    }

    fn take_backup(&mut self) {
        let home = self.rng.below(self.members().len() as u64);
        let home = &self.homes[usize::try_from(home).unwrap()];
        if self.backups.len() < MAX_BACKUPS {
            self.backups.push((home.member, home.copy()));
        }
    }

    /// Picks a member for the next disk fault. While one member is still faulty, only that member
    /// may fail again.
    pub fn pick_fault_target(&mut self) -> Option<MemberId> {
        match self.faulty {
            None => Some(self.random_member()),
            Some((member, since)) if !self.has_recovered(member, since) => Some(member),
            Some(_) => {
                self.faulty = None;
                Some(self.random_member())
            }
        }
    }

    /// Whether the member has had a disk fault and has not recovered from it yet.
    pub fn is_faulty(&self, member: MemberId) -> bool {
        self.faulty
            .is_some_and(|(other, since)| other == member && !self.has_recovered(other, since))
    }

    /// Whether the member may fail now without exceeding one faulty member.
    pub fn is_within_fault_budget(&self, member: MemberId) -> bool {
        self.faulty.is_none_or(|(other, since)| other == member || self.has_recovered(other, since))
    }

    /// Whether a member that should hold a share of the newest generation has not activated one.
    pub fn has_stale_share(&self) -> bool {
        let all: Vec<&Home> = self.member_homes().collect();
        let newest = all.iter().max_by_key(|home| home.active_generation()).unwrap();
        let (holders, generation) = (newest.holders(), newest.active_generation());
        all.iter()
            .any(|home| holders.contains(&home.member) && home.active_generation() != generation)
    }

    /// Whether the member has exactly one process, which has completed a state recovery that
    /// started after `since`.
    fn has_recovered(&self, member: MemberId, since: Micros) -> bool {
        let mut running = self.processes.values().filter(|process| process.member == member);
        let seats = self.seats.iter().filter(|seat| seat.member == member && !seat.is_destroyed);
        let starting = seats.clone().any(|seat| seat.starting);
        let (Some(only), None) = (running.next(), running.next()) else { return false };
        // It is not enough that only a clone is running: the original disk may be the damaged one.
        let is_own = self.seats[self.own_seat(member)].process.is_some();
        let started_recovery = only.recovery_started_at.is_some_and(|at| at > since);
        is_own && started_recovery && !starting && only.engine.snapshot().recovery.is_none()
    }

    /// The seat with the member's original disk, as opposed to a clone's.
    pub fn own_seat(&self, member: MemberId) -> usize {
        self.seats.iter().position(|seat| seat.member == member && seat.is_own()).unwrap()
    }

    /// Restores a random backup of one member's disk, and restarts the member.
    pub fn roll_back(&mut self) {
        if self.faults_ended {
            return;
        }

        let Some(member) = self.pick_fault_target() else { return };
        let backups = self.backups.iter().filter(|(owner, _)| *owner == member);
        let backups: Vec<_> = backups.map(|(_, copy)| copy.clone()).collect();
        if backups.is_empty() || (self.has_stale_share() && self.rng.per_mille(900)) {
            return;
        }

        let copy = self.rng.pick(&backups);
        let seat = self.own_seat(member);
        if self.plan.is_standalone() && !self.is_detectably_stale(seat, copy.history) {
            return;
        }
        self.stop_for_fault(seat, member);

        let (home, has_changed) = (self.seats[seat].home, self.is_behind(seat, &copy));
        self.homes[home].restore(&copy);
        self.expect_state_current(seat, None);

        // A removed holder may have its old share again, and so be able to start.
        self.start_later(seat);

        self.stats.roll_backs += u64::from(has_changed);
        self.trace.log(self.now, 0, || format!("the disk of member {member} is rolled back"));
        self.oracle.note_rollback(member, home);
        if self.plan.is_standalone() {
            self.start_now(seat, None);
        }
    }

    fn damage(&mut self) {
        let Some(member) = self.pick_fault_target() else { return };
        let seat = self.own_seat(member);
        self.stop_for_fault(seat, member);
        let home = self.seats[seat].home;
        let slot = usize::try_from(self.rng.below(2)).unwrap();
        self.homes[home].damage(slot);

        let is_damaged = self.homes[home].is_chain_configured();
        self.expect_state_current(seat, is_damaged.then_some(false));
        self.stats.damages += 1;
        self.trace.log(self.now, 0, || format!("slot {slot} of member {member} is damaged"));
        self.oracle.note_rollback(member, home);
    }

    /// Kills the seat's process, and marks the member faulty.
    pub fn stop_for_fault(&mut self, seat: usize, member: MemberId) {
        if let Some(pid) = self.seats[seat].process {
            // A standalone signer cannot detect a restore across a reboot.
            let is_power_cut = self.rng.per_mille(500) && !self.plan.is_standalone();
            self.kill(pid, is_power_cut);
        }

        self.faulty = Some((member, self.now));
    }

    /// Starts a second process of a member on a copy of its disk, on the same machine or a new one.
    fn clone_disk(&mut self) {
        let clones = self.seats.iter().filter(|seat| seat.is_clone).count();
        if clones >= MAX_CLONES {
            return;
        }

        let Some(member) = self.pick_fault_target() else { return };
        let own = self.own_seat(member);

        // Only a running standalone signer, on the same machine, keeps its copy from starting.
        let is_standalone = self.plan.is_standalone();
        if is_standalone && self.seats[own].process.is_none() {
            return;
        }

        let older = self.backups.iter().filter(|(owner, _)| *owner == member);
        let older: Vec<_> = older.map(|(_, copy)| copy.clone()).collect();
        let is_older = !older.is_empty() && self.rng.per_mille(500);
        let copy = if is_older { self.rng.pick(&older) } else { self.home_at(own).copy() };

        let mut machine = self.seats[own].machine;
        if !is_standalone && self.rng.per_mille(600) {
            machine = self.add_machine(self.machines[machine].skew_ms);
        }
        let seat = self.add_seat(member, machine, true);
        self.homes[self.seats[seat].home].restore(&copy);

        self.faulty = Some((member, self.now));
        self.expect_state_current(own, None);
        self.oracle.note_rollback(member, self.seats[seat].home);
        self.stats.clones += 1;
        if is_standalone { self.start_now(seat, None) } else { self.start_later(seat) }
    }
}
