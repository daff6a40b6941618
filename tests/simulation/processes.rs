//! Starts and ends the simulated cosigner processes: kills, power cuts, graceful stops, and exits
//! after being superseded.
//!
//! Each process runs at a `Seat`, which pairs a member's home directory with a machine and outlives
//! the process. A clone's seat has a copy of that directory. A process stores watermarks through
//! its `writer` and incarnations through its `keeper`, and a kill can interrupt either.
//!
//! Each start is checked against what happened at the seat before. After a plain restart, the boot
//! record must show that the disk is current. After a rollback it must not, so that the cosigner
//! recovers its state from its peers.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use super::disk::WriteOutcome;
use super::home::erase_boot_records;
use super::plan::MS;
use super::share_maker::share_maker;
use super::start::{StartError, StartedProcess, Startup};
use super::world::{Pid, Process, QueuedEvent, World};

/// The product's `MAX_UNRECORDED_WRITES`: how far a watermark file's write count may be ahead of
/// the boot record. With this many `Home::unseen_writes`, the one write of a start exceeds that
/// limit.
const MANY_UNSEEN_WRITES: u64 = 8;

impl World {
    pub fn start(&mut self, seat: usize) {
        self.seats[seat].starting = false;
        if self.faults_ended && self.seats[seat].is_clone {
            // The clone's start was still queued when the faults ended.
            return;
        }
        if self.seats[seat].process.is_some() {
            return;
        }

        let member = self.seats[seat].member;
        let dies = !self.faults_ended && self.rng.per_mille(self.plan.rates.die_at_start);
        let now = self.instant();
        let wall = self.wall(seat);
        let home = self.seats[seat].home;
        let machine = self.seats[seat].machine;
        let mut rng = self.rng.fork();
        let pid = self.next_pid();
        let give_up_after =
            self.node_plan.as_ref().map_or(Some(Duration::from_secs(3)), |plan| plan.give_up_after);
        let startup = Startup {
            initial_key: &self.initial_key,
            home: &mut self.homes[home],
            boot_records: &self.machines[machine].boot_records,
            rng: &mut rng,
            now,
            wall,
            give_up_after,
            may_die: dies,
        };

        match startup.run() {
            Ok(started) => self.register_process(pid, seat, started),
            Err(StartError::Died) => {
                self.trace.log(self.now, pid, || format!("of member {member} dies at its start"));
                self.stats.crashes += 1;
                self.expect_state_current(seat, None);
                self.seats[seat].disk_before_fault = None;
                self.start_later(seat);
            }
            Err(StartError::NotAHolder) => {
                self.trace.log(self.now, pid, || format!("member {member} has no share any more"));
                self.expect_state_current(seat, None);
            }
            Err(StartError::Refused(reason)) => {
                self.report_violation(format!("member {member} starts: {reason}"), None);
            }
        }

        self.check_disk(home);
    }

    fn register_process(&mut self, pid: Pid, seat: usize, started: StartedProcess) {
        let StartedProcess {
            engine,
            writer,
            keeper,
            replica,
            is_state_current,
            has_chain_loaded,
            shares,
        } = started;
        let member = self.seats[seat].member;
        self.trace.log(self.now, pid, || {
            let how = if is_state_current { "with a current disk" } else { "in state recovery" };
            let keys = &self.homes[self.seats[seat].home].keys;
            format!("of member {member} begins, {how}, at seat {seat}, serves {has_chain_loaded}, {keys:?}")
        });

        // The product assumes that a watermark file far ahead of its boot record was copied from a
        // peer. After many writes that the boot record did not count, even a plain restart may
        // therefore need a state recovery.
        let unseen = std::mem::take(&mut self.homes[self.seats[seat].home].unseen_writes);
        match self.oracle.expected_current(seat) {
            Some(true) if !is_state_current && unseen < MANY_UNSEEN_WRITES => {
                let property =
                    format!("member {member} needs no state recovery after a plain restart");
                self.report_violation(property, None);
            }
            Some(false) if is_state_current => {
                let property =
                    format!("member {member} enters state recovery after a rollback (I8)");
                self.report_violation(property, None);
            }
            _ => {}
        }
        self.expect_state_current(seat, None);

        self.stats.starts += 1;
        self.stats.proven_starts += u64::from(is_state_current);

        let process = Process {
            pid,
            seat,
            member,
            engine,
            writer,
            keeper,
            replica,
            has_chain_loaded,
            share_manager: share_maker(member, pid, has_chain_loaded, &self.tasks.handle),
            keys: self.key_keeper(pid, seat, has_chain_loaded),
            command_replies: Vec::new(),
            timer_at: 0,
            key_uses: VecDeque::new(),
            tasks: VecDeque::new(),
            links: BTreeMap::new(),
            node_link: None,
            recovery_started_at: (!is_state_current).then_some(self.now),
            idle_steps: 0,
        };

        self.seats[seat].process = Some(pid);
        self.seats[seat].has_chain_loaded = has_chain_loaded;
        self.seats[seat].disk_before_fault = None;
        self.processes.insert(pid, process);
        if let Some(shares) = shares {
            self.input(pid, shares);
        }
        self.validators.last_start = self.now;

        // The process may have died while handling that input.
        if !self.processes.contains_key(&pid) {
            return;
        }

        self.begin_write(pid);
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
        let home = self.seats[process.seat].home;
        let is_persisting = process.keeper.busy;
        let has_proof = process.keeper.has_boot_record() && !process.writer.failed;

        if process.writer.busy {
            let torn = WriteOutcome::Torn(u8::try_from(self.rng.below(256)).unwrap());
            let outcome = if is_power_cut {
                self.rng.pick(&[WriteOutcome::Lost, WriteOutcome::Unacknowledged, torn])
            } else {
                self.rng.pick(&[
                    WriteOutcome::Lost,
                    WriteOutcome::Unacknowledged,
                    WriteOutcome::Complete,
                ])
            };
            self.stats.torn += u64::from(outcome == torn && is_power_cut);
            self.trace.log(self.now, pid, || format!("leaves a write that is {outcome:?}"));
            // The process is dead, so it never sees the result.
            let _ = process.writer.write(&self.homes[home], outcome);
        }

        if is_persisting {
            let keeper = &mut process.keeper;
            let writer = &mut process.writer;
            // The request reaches nothing, only the disk, or both the disk and the boot record.
            let max_steps = self.rng.below(3);
            keeper.execute_next(&mut self.homes[home], writer, &mut self.rng, Some(max_steps));
        }

        drop(process);
        // The next start must skip state recovery only if all of these hold. Otherwise, either
        // result is allowed.
        // - The process kept a boot record, and none of its watermark writes failed.
        // - The keeper was idle. An interrupted request can leave the disk and the boot record with
        //   different tags.
        // - The machine kept its power, and therefore its boot records.
        // - No clone shares the machine. It would use the same boot record, and could invalidate
        //   it.
        // - The member has peers. A standalone signer never runs state recovery.
        let seats_on_machine =
            self.seats.iter().filter(|other| other.machine == self.seats[seat].machine).count();
        let expected = has_proof
            && !is_persisting
            && !is_power_cut
            && seats_on_machine == 1
            && self.plan.key_setup.n() > 1;
        self.expect_state_current(seat, expected.then_some(true));
        self.clean_up_after_exit(pid, seat, is_power_cut);
        if is_power_cut {
            self.switch_off(self.seats[seat].machine);
        }
    }

    /// Frees the seat, closes the process's connections, and usually queues the next start. If
    /// `silently`, as after a power cut, the peers notice the closed links late.
    fn clean_up_after_exit(&mut self, pid: Pid, seat: usize, silently: bool) {
        self.seats[seat].process = None;
        let home = self.seats[seat].home;
        self.check_disk(home);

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
    fn switch_off(&mut self, machine: usize) {
        let on_machine = self.seats.iter().filter(|seat| seat.machine == machine);
        let pids: Vec<Pid> = on_machine.filter_map(|seat| seat.process).collect();
        for pid in pids {
            self.kill(pid, true);
        }

        for seat in 0..self.seats.len() {
            if self.seats[seat].machine == machine {
                self.expect_state_current(seat, None);
            }
        }

        erase_boot_records(&self.machines[machine].boot_records);
        self.stats.power_cuts += 1;
    }

    /// Removes a process that exits by itself, and finishes its writes.
    fn finish_writes(&mut self, pid: Pid) -> Option<Process> {
        let mut process = self.processes.remove(&pid)?;
        self.end_tasks(pid);
        let home = &mut self.homes[self.seats[process.seat].home];

        while process.keeper.queue.front().is_some() {
            process.keeper.execute_next(home, &mut process.writer, &mut self.rng, None);
        }
        while !process.writer.failed && process.writer.advance_to_write().unwrap_or(false) {
            let _ = process.writer.write(home, WriteOutcome::Complete);
        }
        if let Some(consumer) = &mut process.writer.consumer {
            while consumer.write_next().is_some() {}
        }
        self.expect_state_current(process.seat, None);
        Some(process)
    }

    /// Stops a process that has learned of a newer process of its member.
    pub fn end_superseded(&mut self, pid: Pid) {
        let Some(Process { seat, .. }) = self.finish_writes(pid) else { return };
        self.homes[self.seats[seat].home].incarnations.mark_superseded();
        self.trace.log(self.now, pid, || "stops: it is superseded".to_owned());
        self.clean_up_after_exit(pid, seat, false);
    }

    /// Stops a process as SIGTERM does. Its disk may then be backed up, and its machine rebooted.
    pub fn stop_gracefully(&mut self, pid: Pid) {
        let Some(Process { seat, member, engine, mut keeper, writer, .. }) =
            self.finish_writes(pid)
        else {
            return;
        };

        let home = &mut self.homes[self.seats[seat].home];
        let stop = engine.stop();
        self.trace.log(self.now, pid, || format!("stops gracefully: {stop:?}"));
        if let Some(stop) = stop {
            keeper.record_stop(home, stop);
            self.stats.planned_stops += 1;
            if !self.seats[seat].is_clone && self.rng.per_mille(700) {
                self.backups.push((member, home.copy()));
            }
        }

        drop((keeper, writer));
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
}
