//! Processes: begun, killed, switched off with their machine, superseded.

use std::collections::{BTreeMap, VecDeque};

use cosigner::custody::ApprovedStates;

use super::begin::begin_keeper;
use super::disk::Fate;
use super::home::forget_memory;
use super::plan::MS;
use super::share_maker::share_maker;
use super::start::{Beginning, Begun, NotBegun};
use super::world::{Event, Pid, Process, World};

/// With the write of a start, more than a boot record lets pass.
const MANY_UNSEEN_WRITES: u64 = 8;

impl World {
    pub fn start(&mut self, seat: usize) {
        self.seats[seat].starting = false;
        if self.calm && self.seats[seat].is_clone {
            // It was about to be started when the faults ended.
            return;
        }
        if self.seats[seat].process.is_some() {
            return;
        }
        let member = self.seats[seat].member;
        let dies = !self.calm && self.rng.chance(self.plan.rates.die_at_start);
        let (now, wall) = (self.instant(), self.wall(seat));
        let (home, machine) = (self.seats[seat].home, self.seats[seat].machine);
        let mut rng = self.rng.fork();
        let pid = self.next_pid();
        let beginning = Beginning {
            dealt: &self.dealt,
            home: &mut self.homes[home],
            boot_records: &self.machines[machine].boot_records,
            rng: &mut rng,
            now,
            wall,
            dies,
        };
        match beginning.begin() {
            Ok(begun) => self.begun(pid, seat, begun),
            Err(NotBegun::Died) => {
                self.story.tell(self.now, pid, || format!("of member {member} dies at its start"));
                self.figures.crashes += 1;
                self.expect(seat, None);
                self.seats[seat].last = None;
                self.start_later(seat);
            }
            Err(NotBegun::HasLeft) => {
                self.story.tell(self.now, pid, || format!("member {member} has no share any more"));
                self.expect(seat, None);
            }
            Err(NotBegun::Refused(why)) => {
                self.broke(format!("member {member} starts: {why}"), None);
            }
        }
        self.look_at_disk(home);
    }

    fn begun(&mut self, pid: Pid, seat: usize, begun: Begun) {
        let Begun { engine, writer, keeper, replica, is_state_current, serves, shares } = begun;
        let member = self.seats[seat].member;
        self.story.tell(self.now, pid, || {
            let how = if is_state_current { "proven by its witness" } else { "with a fence" };
            let keys = &self.homes[self.seats[seat].home].keys;
            format!("of member {member} begins, {how}, at seat {seat}, serves {serves}, {keys:?}")
        });
        // Whose file could be that of another member, for all that its boot record has seen, asks the others.
        let unseen = std::mem::take(&mut self.homes[self.seats[seat].home].unseen_writes);
        match self.oracle.expected(seat) {
            Some(true) if !is_state_current && unseen < MANY_UNSEEN_WRITES => {
                let promise = format!("member {member} is restarted in one boot and asks nobody");
                self.broke(promise, None);
            }
            Some(false) if is_state_current => {
                let promise = format!("the disk of member {member} went back, and it asks (I8)");
                self.broke(promise, None);
            }
            _ => {}
        }
        self.expect(seat, None);
        self.figures.starts += 1;
        self.figures.witnessed += u64::from(is_state_current);
        let process = Process {
            pid,
            seat,
            member,
            engine,
            writer,
            keeper,
            replica,
            serves,
            maker: share_maker(member, pid, serves, &self.tasks.outside),
            approved: ApprovedStates::default(),
            timer_at: 0,
            key_uses: VecDeque::new(),
            tasks: VecDeque::new(),
            links: BTreeMap::new(),
            fenced_at: (!is_state_current).then_some(self.now),
            idle_steps: 0,
        };
        self.seats[seat].process = Some(pid);
        self.seats[seat].serves = serves;
        self.seats[seat].last = None;
        self.processes.insert(pid, process);
        if let Some(shares) = shares {
            self.input(pid, shares);
        }
        self.validators.last_start = self.now;
        // It may have died of that.
        if !self.processes.contains_key(&pid) {
            return;
        }
        self.begin_write(pid);
        self.set_timer(pid);
        self.dial_all(pid);
        if serves {
            self.spawn(pid, begin_keeper(pid, member, self.tasks.outside.clone()));
        }
        let leader = self.validators.leader;
        let delay = self.rng.below(300 * MS);
        self.after(delay, Event::Leader { pid, leader });
    }

    pub fn start_later(&mut self, seat: usize) {
        if !std::mem::replace(&mut self.seats[seat].starting, true) {
            let most = if self.calm { 100 } else { 700 };
            let delay = self.rng.between(20, most) * MS;
            self.after(delay, Event::Start { seat });
        }
    }

    /// The process is gone, in the middle of whatever it writes. Without `power` what reached the kernel
    /// stays, and the memory of the machine; with it neither.
    pub fn kill(&mut self, pid: Pid, power: bool) {
        let Some(mut process) = self.processes.remove(&pid) else { return };
        self.end_tasks(pid);
        let (seat, home) = (process.seat, self.seats[process.seat].home);
        let keeping = process.keeper.busy;
        let has_proof = process.keeper.has_witness() && !process.writer.failed;
        if process.writer.busy {
            let torn = Fate::Torn(u8::try_from(self.rng.below(256)).unwrap());
            let fate = match power {
                true => self.rng.pick(&[Fate::Lost, Fate::Untold, torn]),
                false => self.rng.pick(&[Fate::Lost, Fate::Untold, Fate::Whole]),
            };
            self.figures.torn += u64::from(fate == torn && power);
            self.story.tell(self.now, pid, || format!("leaves a write that is {fate:?}"));
            // What comes of it nobody hears.
            let _ = process.writer.write(&self.homes[home], fate);
        }
        if keeping {
            let (keeper, writer) = (&mut process.keeper, &mut process.writer);
            let reached = self.rng.below(3);
            keeper.carry_out(&mut self.homes[home], writer, &mut self.rng, Some(reached));
        }
        drop(process);
        let others = self.seats.iter().filter(|it| it.machine == self.seats[seat].machine).count();
        let expected = has_proof && !keeping && !power && others == 1 && self.plan.shape.n() > 1;
        self.expect(seat, expected.then_some(true));
        self.gone(pid, seat, power);
        if power {
            self.switch_off(self.seats[seat].machine);
        }
    }

    fn gone(&mut self, pid: Pid, seat: usize, silently: bool) {
        self.seats[seat].process = None;
        let home = self.seats[seat].home;
        self.look_at_disk(home);
        for conn in 0..self.conns.len() {
            if self.conns[conn].ends.iter().any(|end| end.pid == pid) {
                self.close(conn, silently);
            }
        }
        if self.calm {
            self.validators.ask_again(pid);
            let again = std::mem::take(&mut self.validators.unanswered);
            for (seat, since, begun) in again {
                self.after(50 * MS, Event::Fresh { seat, since, begun });
            }
        }
        if self.seats[seat].is_clone {
            // It counts in f until its member has done one more fence.
            self.faulty = Some((self.seats[seat].member, self.now));
        }
        if !self.seats[seat].is_clone || (!self.calm && self.rng.chance(300)) {
            self.start_later(seat);
        }
    }

    /// Whatever else runs there is gone, too, and all that was in memory.
    fn switch_off(&mut self, machine: usize) {
        let there = self.seats.iter().filter(|seat| seat.machine == machine);
        let pids: Vec<Pid> = there.filter_map(|seat| seat.process).collect();
        for pid in pids {
            self.kill(pid, true);
        }
        for seat in 0..self.seats.len() {
            if self.seats[seat].machine == machine {
                self.expect(seat, None);
            }
        }
        forget_memory(&self.machines[machine].boot_records);
        self.figures.power_cuts += 1;
    }

    /// It has heard that another process of its member has begun: it finishes its writes, and stops.
    pub fn end_superseded(&mut self, pid: Pid) {
        let Some(mut process) = self.processes.remove(&pid) else { return };
        self.end_tasks(pid);
        let (seat, home) = (process.seat, self.seats[process.seat].home);
        while process.keeper.queue.front().is_some() {
            let (keeper, writer) = (&mut process.keeper, &mut process.writer);
            keeper.carry_out(&mut self.homes[home], writer, &mut self.rng, None);
        }
        self.homes[home].incarnations.give_up();
        while !process.writer.failed && process.writer.go_on().unwrap_or(false) {
            let _ = process.writer.write(&self.homes[home], Fate::Whole);
        }
        self.story.tell(self.now, pid, || "stops: it is superseded".to_owned());
        drop(process);
        self.expect(seat, None);
        self.gone(pid, seat, false);
    }

    /// Whether the next start at a seat is proven by the boot record, where that is known.
    pub fn expect(&mut self, seat: usize, state_current: Option<bool>) {
        self.oracle.expect(seat, state_current);
    }
}
