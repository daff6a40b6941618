//! Starts and ends the simulated cosigner processes: kills, power cuts, graceful stops, and exits
//! after being superseded.
//!
//! Each process runs at a `Seat`, which pairs a member's home directory with a machine and outlives
//! the process. A clone's seat has a copy of that directory.
//!
//! Each start is checked against what happened at the seat before. After a plain restart, the boot
//! record must show that the disk is current. `rollbacks` checks the opposite case.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use cosigner::watermark::KeyState;
use cosigner_engine::signing::Start;
use cosigner_home::failure::Failure;
use cosigner_home::load::lock_state;

use super::crash::{Crash, attempt};
use super::keys::chain;
use super::launch::{Launched, launch};
use super::machine::Launcher;
use super::plan::MS;
use super::rollbacks::{Act, BootHistory};
use super::share_maker::share_maker;
use super::world::{Pid, Process, QueuedEvent, Seat, World};

const MAX_WRITES_OF_A_START: u64 = 12;
/// The incarnation ends, and the stop record follows. The boot record counts both.
const WRITES_OF_A_STOP: u64 = 4;

impl World {
    pub fn start(&mut self, seat: usize) {
        self.seats[seat].starting = false;
        // A clone's start may still have been queued when the faults ended.
        let Seat { process, is_clone, is_destroyed, .. } = self.seats[seat];
        if process.is_some() || is_destroyed || (self.faults_ended && is_clone) {
            return;
        }

        let crash = self.draw_crash(MAX_WRITES_OF_A_START);
        self.start_now(seat, crash);
    }

    pub fn start_now(&mut self, seat: usize, crash: Option<Crash>) {
        let (member, pid) = (self.seats[seat].member, self.next_pid());
        let give_up_after =
            self.node_plan.as_ref().map_or(Some(Duration::from_secs(3)), |plan| plan.give_up_after);
        self.choose_launcher(seat);

        let state = |world: &Self| world.home_at(seat).watermark().map(|it| it.record.state());
        let (before, was_active) =
            (self.image_for_probe(seat), state(self).is_some_and(KeyState::is_active));

        let (home, rng, now) = (self.home_at(seat).dir.clone(), self.rng.fork(), self.instant());
        let launched = attempt(crash, || launch(&home, rng, now, give_up_after)).result;
        if let Some(Ok(launched)) = &launched {
            self.check_verdict(seat, launched);
        }
        if was_active && state(self) == Some(KeyState::LeftOut) {
            self.note_act(seat, Act::Uncounted, before);
        }

        match launched {
            Some(Ok(launched)) => self.register_process(pid, seat, launched),
            Some(Err(failure)) => self.handle_refusal(pid, seat, &failure),
            None => {
                self.trace.log(self.now, pid, || format!("of member {member} dies at {crash:?}"));
                self.stats.crashes += 1;
                self.allow_state_recovery(seat);
                self.probe(seat);
                self.start_later(seat);
            }
        }
        self.check_disk(self.seats[seat].home);
    }

    /// A crash for a start or a command, in the schedules that have them.
    pub fn draw_crash(&mut self, max_writes: u64) -> Option<Crash> {
        let dies = !self.faults_ended && self.rng.per_mille(self.plan.rates.die_at_start);
        dies.then(|| Crash::draw(&mut self.rng, max_writes))
    }

    /// Decides where the next start or command at a seat looks for its boot record.
    pub fn choose_launcher(&mut self, seat: usize) {
        let launcher = match self.rng.per_mille(self.plan.rates.other_launcher) {
            false => Launcher::Systemd,
            // A standalone signer finds no boot record in an unusual place after a restore.
            true if self.plan.is_standalone() => Launcher::Shell,
            true => self.rng.pick(&[Launcher::Shell, Launcher::Container]),
        };
        self.machines[self.seats[seat].machine].launch_with(launcher);
    }

    /// Checks that a start had a reason to fail, and lets the operator react.
    fn handle_refusal(&mut self, pid: Pid, seat: usize, failure: &Failure) {
        let member = self.seats[seat].member;
        let reason = self.without_root(&failure.message);
        self.trace.log(self.now, pid, || format!("of member {member} is refused: {reason}"));
        self.stats.refused_starts += 1;
        self.allow_state_recovery(seat);

        let home = self.home_at(seat);
        if home.has_left() {
            // The operator may replace the machine.
        } else if let Some(chain) = self.chain_without_watermark(member) {
            self.repair_watermark(member, &chain);
        } else if self.has_neighbour(seat) {
            if !self.seats[seat].is_clone {
                self.start_later(seat);
            }
        } else if self.plan.is_standalone() && self.is_detectably_stale(seat, home.history) {
            self.note_verdict(seat);
            self.repair_standalone(seat);
        } else {
            self.report_violation(format!("member {member} starts: {reason}"), None);
        }
    }

    /// Whether a process is running at another seat of the same machine.
    fn has_neighbour(&self, seat: usize) -> bool {
        let machine = self.seats[seat].machine;
        self.processes
            .values()
            .any(|own| own.seat != seat && self.seats[own.seat].machine == machine)
    }

    fn register_process(&mut self, pid: Pid, seat: usize, launched: Launched) {
        let Launched { engine, disk, running_home, served, replica, start, records, inputs, locks } =
            launched;
        let member = self.seats[seat].member;
        let is_state_current = matches!(start, Start::StateCurrent(_));
        let has_chain_loaded = records.contains_key(chain());

        self.trace.log(self.now, pid, || {
            let how = if is_state_current { "with a current disk" } else { "in state recovery" };
            let holders = self.home_at(seat).holders();
            format!("of member {member} begins, {how}, at seat {seat}, serves {has_chain_loaded}, {holders:?}")
        });

        let property = match self.oracle.expected_current(seat) {
            _ if self.has_neighbour(seat) => "runs only once on a machine (I8)",
            Some(true) if !is_state_current => "needs no state recovery after a plain restart",
            Some(false) if is_state_current => "enters state recovery after a change (I8)",
            _ => "",
        };
        if !property.is_empty() {
            self.report_violation(format!("member {member} {property}"), None);
        }
        self.expect_state_current(seat, None);
        self.stats.starts += 1;
        self.stats.proven_starts += u64::from(is_state_current);

        let shares =
            running_home.map(|home| share_maker(member, pid, home, served, &self.tasks.handle));
        let setup = disk.keeper.as_ref().map(|keeper| keeper.setup.clone());
        let process = Process {
            pid,
            seat,
            member,
            engine,
            disk,
            replica,
            has_chain_loaded,
            keys: self.key_keeper(pid, seat, &records, shares.clone(), setup),
            shares,
            command_replies: Vec::new(),
            timer_at: 0,
            key_uses: VecDeque::new(),
            tasks: VecDeque::new(),
            links: BTreeMap::new(),
            node_link: None,
            recovery_started_at: (!is_state_current).then_some(self.now),
            idle_steps: 0,
            _locks: locks,
        };
        self.seats[seat].process = Some(pid);
        self.processes.insert(pid, process);
        inputs.into_iter().for_each(|input| self.input(pid, input));
        self.validators.last_start = self.now;

        // The process may have died while handling those inputs.
        if !self.processes.contains_key(&pid) {
            return;
        }

        self.begin_writes(pid);
        self.set_timer(pid);
        self.dial_all(pid);
        if self.availability.has_started {
            self.start_dialling(pid);
        }
        if let Some(process) = self.processes.get(&pid) {
            self.spawn(pid, process.keys.keeper.clone().run());
        }

        let leader = self.validators.leader;
        let delay = self.rng.below(300 * MS);
        self.after(delay, QueuedEvent::Leader { pid, leader });
    }

    /// Queues a start after a random delay, unless one is already queued.
    pub fn start_later(&mut self, seat: usize) {
        if !std::mem::replace(&mut self.seats[seat].starting, true) {
            let max_delay_ms = if self.faults_ended { 100 } else { 700 };
            let delay = self.rng.between(20, max_delay_ms) * MS;
            self.after(delay, QueuedEvent::Start { seat });
        }
    }

    /// Kills a process, interrupting any write. A power cut can also tear the write, and erases the
    /// machine's boot records. The seat restarts after a delay; a clone's seat only sometimes does.
    pub fn kill(&mut self, pid: Pid, is_power_cut: bool) {
        let Some(mut process) = self.processes.remove(&pid) else { return };
        self.end_tasks(pid);
        let seat = process.seat;

        // The next start must skip state recovery if all of these hold:
        // - The process kept a boot record, and none of its writes failed.
        // - The keeper was idle. An interrupted task can leave the disk and the boot record with
        //   different tags.
        // - The machine keeps its power, and therefore its boot records.
        // - No clone shares the machine. It could invalidate the boot record.
        // - No other place has a boot record from before a rollback. Its counts may be higher.
        let machine = self.seats[seat].machine;
        let may_meet_old_record =
            self.plan.rates.other_launcher > 0 && self.rollbacks.boots[machine].has_started_stale;
        let disk = &process.disk;
        let is_plain = disk.is_proven
            && !disk.has_failed
            && disk.tasks.is_empty()
            && !is_power_cut
            && self.seats.iter().filter(|other| other.machine == machine).count() == 1;
        self.expect_state_current(seat, (is_plain && !may_meet_old_record).then_some(true));

        self.interrupt_writes(&mut process, is_power_cut);
        if is_plain {
            self.keep_for_probes(seat);
        }
        drop(process);

        self.clean_up_after_exit(pid, seat, is_power_cut);
        if is_power_cut {
            self.switch_off(machine);
        }
    }

    /// Frees the seat, closes the process's connections, and usually queues the next start. If
    /// `silently`, as after a power cut, the peers notice the closed links late.
    fn clean_up_after_exit(&mut self, pid: Pid, seat: usize, silently: bool) {
        self.seats[seat].process = None;
        self.check_disk(self.seats[seat].home);
        self.probe(seat);

        for conn in 0..self.conns.len() {
            if self.conns[conn].ends.iter().any(|end| end.pid == pid) {
                self.close(conn, silently);
            }
        }
        self.close_sockets_of(pid);

        if self.faults_ended {
            // The liveness check is running, so repeat its requests that this process left
            // unanswered.
            self.validators.requeue_fresh_votes(pid);
            let again = std::mem::take(&mut self.validators.unanswered);
            for (seat, since, first_asked_at) in again {
                self.after(50 * MS, QueuedEvent::FreshVote { seat, since, first_asked_at });
            }
        }

        if self.seats[seat].is_clone {
            // The member still counts as faulty until it has completed another state recovery.
            self.faulty = Some((self.seats[seat].member, self.now));
        }
        if !self.seats[seat].is_clone || (!self.faults_ended && self.rng.per_mille(300)) {
            self.start_later(seat);
        }
    }

    /// Cuts a machine's power, which kills all its processes and erases its boot records.
    pub fn switch_off(&mut self, machine: usize) {
        let on_machine = self.seats.iter().filter(|seat| seat.machine == machine);
        let pids: Vec<Pid> = on_machine.filter_map(|seat| seat.process).collect();
        for pid in pids {
            self.kill(pid, true);
        }

        for seat in 0..self.seats.len() {
            if self.seats[seat].machine == machine {
                self.allow_state_recovery(seat);
            }
        }
        self.machines[machine].reboot();
        self.rollbacks.boots[machine] = BootHistory::default();
        self.stats.power_cuts += 1;
    }

    /// Removes a process that exits by itself, and finishes its writes.
    fn finish_writes(&mut self, pid: Pid) -> Option<Process> {
        let mut process = self.processes.remove(&pid)?;
        self.end_tasks(pid);
        self.drain_writes(&mut process);
        self.expect_state_current(process.seat, None);
        Some(process)
    }

    /// Stops a process that was superseded, or could not store the result of its state recovery.
    pub fn exit(&mut self, pid: Pid, reason: &str) {
        let Some(seat) = self.finish_writes(pid).map(|process| process.seat) else { return };
        self.trace.log(self.now, pid, || format!("stops: {reason}"));
        self.clean_up_after_exit(pid, seat, false);
    }

    /// Stops a process as SIGTERM does. Its disk may then be backed up, and its machine rebooted.
    pub fn stop_gracefully(&mut self, pid: Pid) {
        let Some(mut process) = self.finish_writes(pid) else { return };
        let Process { seat, member, .. } = process;

        let keeper = process.disk.keeper.take();
        let stop = process.engine.stop();
        self.trace.log(self.now, pid, || format!("stops gracefully: {stop:?}"));
        drop((process.disk, process._locks));

        if let Some((keeper, stop)) = keeper.zip(stop) {
            // Few stops write a record, so many of those crash.
            let before = self.image_for_probe(seat);
            let crash =
                self.rng.per_mille(300).then(|| Crash::draw(&mut self.rng, WRITES_OF_A_STOP));
            attempt(crash, || keeper.record_stop(stop));

            let stored = lock_state(&self.home_at(seat).dir).unwrap().incarnations.unwrap();
            if stored.stop_record.is_some() {
                self.stats.planned_stops += 1;
                self.homes[self.seats[seat].home].history.is_after_planned_stop = true;
                self.note_act(seat, Act::Counted, before);
            }
            if !self.seats[seat].is_clone && self.rng.per_mille(700) {
                self.backups.push((member, self.home_at(seat).copy()));
            }
        }

        self.clean_up_after_exit(pid, seat, false);
        if self.rng.per_mille(500) {
            self.switch_off(self.seats[seat].machine);
        }
    }

    /// Sets whether the boot record must prove the disk current at the seat's next start. `None`
    /// allows either result.
    pub fn expect_state_current(&mut self, seat: usize, state_current: Option<bool>) {
        self.oracle.set_expected_current(seat, state_current);
    }

    /// Stops expecting the seat's next start to skip state recovery.
    pub fn allow_state_recovery(&mut self, seat: usize) {
        let expected = self.oracle.expected_current(seat);
        self.expect_state_current(seat, expected.filter(|is_current| !is_current));
    }
}
