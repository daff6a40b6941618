//! Stands in for the threads that write to a cosigner's disk. The product's [`WriteQueue`] and
//! [`KeeperStorage`] do the work. This module only decides when, and whether a fault interrupts it.

use std::collections::{BTreeMap, VecDeque};
use std::path::PathBuf;
use std::sync::atomic::Ordering;

use cosigner::types::{ChainId, Hrs};
use cosigner::watermark::{Transition, Watermarked};
use cosigner_daemon::parts::{KeeperStorage, Task, WriteQueue, WriterHandle};
use cosigner_engine::signing::{Input, Start};

use super::crash::{Crash, attempt};
use super::plan::{MS, Micros};
use super::rollbacks::Act;
use super::world::{Pid, Process, World};

/// A changed ceiling is written to both slots, and each write is counted in the boot record.
const MAX_WRITES_OF_A_JOB: u64 = 4;
const MAX_WRITES_OF_A_TASK: u64 = 8;

pub struct DiskThreads {
    pub writers: BTreeMap<ChainId, Writer>,
    /// `None` for a standalone signer.
    pub keeper: Option<KeeperStorage>,
    /// The keeper's tasks. The first one is in progress.
    pub tasks: VecDeque<Task>,
    pub boot_record_dir: PathBuf,
    /// Whether the disk is known to be current, so that the boot record counts every write.
    pub is_proven: bool,
    /// Whether the process is resuming from a planned stop, so that it counts the keeper's writes.
    is_waiting: bool,
    pub has_failed: bool,
}

pub struct Writer {
    pub file_name: String,
    handle: WriterHandle,
    /// `None` after a failed write.
    queue: Option<WriteQueue>,
    is_busy: bool,
    /// The receipt of the last write.
    pub last: Option<Watermarked>,
}

impl Writer {
    pub fn new(
        file_name: String,
        handle: WriterHandle,
        queue: WriteQueue,
        last: Option<&Watermarked>,
    ) -> Self {
        Self { file_name, handle, queue: Some(queue), is_busy: false, last: last.cloned() }
    }

    fn has_job(&mut self) -> bool {
        self.queue.as_mut().is_some_and(WriteQueue::has_job)
    }
}

impl DiskThreads {
    pub fn new(
        writers: BTreeMap<ChainId, Writer>,
        keeper: Option<KeeperStorage>,
        boot_record_dir: PathBuf,
        start: &Start,
        is_waiting: bool,
    ) -> Self {
        let (tasks, is_proven) = (VecDeque::new(), matches!(start, Start::StateCurrent(_)));
        Self { writers, keeper, tasks, boot_record_dir, is_proven, is_waiting, has_failed: false }
    }

    /// The watermark that is known to be on disk.
    pub fn durable(&self, chain: &ChainId) -> Option<Hrs> {
        self.writers.get(chain)?.last.as_ref()?.hrs()
    }

    fn chains(&self) -> Vec<ChainId> {
        self.writers.keys().cloned().collect()
    }
}

impl World {
    pub fn queue_write(&mut self, pid: Pid, chain: ChainId, transition: Transition) {
        if self.processes[&pid].disk.writers[&chain].handle.write(transition) {
            self.begin_writes(pid);
        } else {
            self.run_after(0, move |world| world.input(pid, Input::WriteFailed { chain }));
        }
    }

    /// Starts each idle writer that has a job.
    pub fn begin_writes(&mut self, pid: Pid) {
        let Some(process) = self.processes.get_mut(&pid) else { return };
        let machine = self.seats[process.seat].machine;

        let mut begun = Vec::new();
        for (chain, writer) in &mut process.disk.writers {
            if !writer.is_busy && writer.has_job() {
                writer.is_busy = true;
                begun.push(chain.clone());
            }
        }

        for chain in begun {
            let latency = self.disk_stall(machine) + self.write_latency();
            self.run_after(latency, move |world| world.finish_write(pid, &chain));
        }
    }

    fn write_latency(&mut self) -> Micros {
        match self.rng.below(1000) {
            _ if self.faults_ended => self.rng.between(50, 1000),
            draw if draw < self.plan.rates.slow_write / 8 => self.rng.between(1000, 5000) * MS,
            draw if draw < self.plan.rates.slow_write => self.rng.between(5, 400) * MS,
            _ => self.rng.between(50, 3000),
        }
    }

    fn finish_write(&mut self, pid: Pid, chain: &ChainId) {
        // `finish_slow_writes` may have completed this job already.
        let is_busy = self.processes.get(&pid).is_some_and(|own| own.disk.writers[chain].is_busy);
        if !is_busy || self.maybe_die_writing(pid) {
            return;
        }

        // The write fails with none, part or all of its data on the disk.
        let fails = !self.faults_ended && self.rng.per_mille(self.plan.rates.failed_write);
        let failure = fails.then(|| Crash {
            lost_sectors: self.rng.pick(&[0, 0b0101_0101]),
            ..Crash::draw(&mut self.rng, 1)
        });

        let input = self.with_process(pid, |world, own| world.run_job(own, chain, failure));
        self.begin_writes(pid);
        input.into_iter().for_each(|input| self.input(pid, input));
    }

    fn run_job(
        &mut self,
        process: &mut Process,
        chain: &ChainId,
        crash: Option<Crash>,
    ) -> Option<Input> {
        let (pid, seat) = (process.pid, process.seat);
        let before = self.image_for_probe(seat);
        let writer = process.disk.writers.get_mut(chain).unwrap();
        writer.is_busy = false;

        let queue = writer.queue.as_mut().unwrap();
        let job = attempt(crash, || queue.run_job());
        let input = job.result.unwrap_or_else(|| Some(Input::WriteFailed { chain: chain.clone() }));

        match &input {
            Some(Input::Written { receipt, .. }) => {
                let hrs = receipt.hrs().map(|hrs| hrs.to_string());
                self.trace.log(self.now, pid, || format!("has written {hrs:?} of {chain}"));
                self.stats.writes += 1;
                writer.last = Some(receipt.clone());

                if job.writes[0].starts_with(&process.disk.boot_record_dir) {
                    self.report_violation("the boot record is never ahead of its disk (I8)", None);
                }
                let act = if process.disk.is_proven { Act::Watermark } else { Act::Uncounted };
                self.note_act(seat, act, before);
            }
            Some(_) => {
                self.trace.log(self.now, pid, || format!("stops writing {chain} at {crash:?}"));
                self.stats.failed_writes += 1;
                self.stats.torn += u64::from(crash.is_some_and(|crash| crash.lost_sectors != 0));
                (writer.queue, process.disk.has_failed) = (None, true);
            }
            None => {}
        }

        self.check_disk(self.seats[seat].home);
        input
    }

    pub fn queue_task(&mut self, pid: Pid, task: Task) {
        let Some(process) = self.processes.get_mut(&pid) else { return };
        process.disk.tasks.push_back(task);
        if process.disk.tasks.len() == 1 {
            self.begin_task(pid);
        }
    }

    fn begin_task(&mut self, pid: Pid) {
        let latency = if !self.faults_ended && self.rng.per_mille(self.plan.rates.slow_write) {
            self.rng.between(5, 400) * MS
        } else {
            self.rng.between(100, 5000)
        };
        self.run_after(latency, move |world| world.finish_task(pid));
    }

    fn finish_task(&mut self, pid: Pid) {
        let is_busy = self.processes.get(&pid).is_some_and(|own| !own.disk.tasks.is_empty());
        if !is_busy || self.maybe_die_writing(pid) {
            return;
        }

        let is_full = !self.faults_ended && self.rng.per_mille(self.plan.rates.full_store);
        self.stats.full_disks += u64::from(is_full);
        let input = self.with_process(pid, |world, process| {
            let machine = world.machines[world.seats[process.seat].machine].clone();
            process.disk.has_failed |= is_full;
            machine.is_disk_full.store(is_full, Ordering::Relaxed);
            let input = world.run_task(process, None);
            machine.is_disk_full.store(false, Ordering::Relaxed);
            input
        });

        if !self.processes[&pid].disk.tasks.is_empty() {
            self.begin_task(pid);
        }
        self.begin_writes(pid);
        input.into_iter().for_each(|input| self.input(pid, input));
    }

    fn run_task(&mut self, process: &mut Process, crash: Option<Crash>) -> Option<Input> {
        let Process { pid, seat, disk, .. } = process;
        let (task, keeper) = (disk.tasks.pop_front()?, disk.keeper.as_mut().unwrap());
        let home = self.seats[*seat].home;
        let before = self.image_for_probe(*seat);
        self.trace.log(self.now, *pid, || format!("stores {}, {crash:?}", describe(&task)));

        let shows_staleness = matches!(task, Task::Begin { .. } | Task::MarkSuperseded);
        let act = match task {
            // An earlier image would only be superseded again, or know a member that has left.
            Task::MarkSuperseded | Task::Forget(_) => None,
            _ if disk.is_proven || disk.is_waiting => Some(Act::Counted),
            _ => Some(Act::Uncounted),
        };
        if matches!(task, Task::Prove) {
            self.homes[home].history.is_known_stale = false;
        }

        let input = attempt(crash, || keeper.execute(task)).result?;
        if disk.has_failed {
            // The task may have failed without a reply.
            return input;
        }

        self.homes[home].history.is_known_stale |= shows_staleness;
        if matches!(input, Some(Input::Proven)) {
            disk.is_proven = true;
            self.note_recovery(*seat, process.engine.own_incarnation());
        }
        if let Some(act) = act {
            self.note_act(process.seat, act, before);
        }
        input
    }

    /// Lends a process to an action that also changes the world.
    pub fn with_process<T>(
        &mut self,
        pid: Pid,
        action: impl FnOnce(&mut Self, &mut Process) -> T,
    ) -> T {
        let mut process = self.processes.remove(&pid).unwrap();
        let result = action(self, &mut process);
        self.processes.insert(pid, process);
        result
    }

    /// Kills the process at random. Returns whether it died.
    fn maybe_die_writing(&mut self, pid: Pid) -> bool {
        let dies = !self.faults_ended && self.rng.per_mille(2 * self.plan.rates.die_at_effect);
        if dies {
            self.die(pid, "while it writes");
        }
        dies
    }

    /// Leaves the work of a dying process at a random point. A power cut can also tear a write.
    pub fn interrupt_writes(&mut self, process: &mut Process, is_power_cut: bool) {
        for chain in process.disk.chains() {
            if process.disk.writers[&chain].is_busy {
                let lost_sectors = if is_power_cut { self.rng.bytes::<1>()[0] } else { 0 };
                let max_writes = self.rng.pick(&[1, MAX_WRITES_OF_A_JOB]);
                let crash = Crash { lost_sectors, ..Crash::draw(&mut self.rng, max_writes) };
                self.run_job(process, &chain, Some(crash));
            }
        }

        let crash = Crash::draw(&mut self.rng, MAX_WRITES_OF_A_TASK);
        self.run_task(process, Some(crash));
    }

    /// Finishes the work of a process that exits by itself.
    pub fn drain_writes(&mut self, process: &mut Process) {
        while !process.disk.tasks.is_empty() {
            self.run_task(process, None);
        }
        for chain in process.disk.chains() {
            while process.disk.writers.get_mut(&chain).unwrap().has_job() {
                self.run_job(process, &chain, None);
            }
        }
    }

    /// Completes a process's slow writes within a millisecond.
    pub fn finish_slow_writes(&mut self, pid: Pid) {
        for chain in self.processes[&pid].disk.chains() {
            self.run_after(MS, move |world| world.finish_write(pid, &chain));
        }
        self.run_after(MS, move |world| world.finish_task(pid));
    }
}

fn describe(task: &Task) -> String {
    match task {
        Task::Store(signed, ..) => {
            format!("incarnation {} of {}", signed.incarnation(), signed.member())
        }
        Task::Begin { number } => format!("its incarnation {number}"),
        Task::Adopt { .. } => "what it has recovered".to_owned(),
        Task::Prove => "the proof of its disk".to_owned(),
        Task::Forget(members) => format!("that {members:?} have left"),
        Task::MarkSuperseded => "that it is superseded".to_owned(),
        Task::CountChange(_) => "the count of a change".to_owned(),
    }
}
