//! Feeds inputs to a cosigner's signing engine, and executes the effects that it returns, such as
//! messages and writes. The process may die between any two effects.
//!
//! Slow effects complete in a later event. Watermark writes go to the
//! [`Writer`](super::writer::Writer), and the results of state recovery to the
//! [`Keeper`](super::keeper::Keeper).

use cosigner::privval::parse_sign_bytes;
use cosigner_engine::protocol::{Message, SettledSignature};
use cosigner_engine::signing::{Effect, Input, KeyFault, Signatures};

use super::disk::WriteOutcome;
use super::keeper::PersistRequest;
use super::keys::{chain, sign_approved, sign_whole};
use super::log_capture;
use super::plan::{FaultKind, MS, Micros};
use super::world::{KeyUse, Pid, QueuedEvent, World};
use super::writer::WriterCommand;

impl World {
    pub fn input(&mut self, pid: Pid, input: Input) {
        let Some(process) = self.processes.get(&pid) else { return };
        let now = self.instant();
        let wall = self.wall(process.seat);
        let Some(process) = self.processes.get_mut(&pid) else { return };
        process.engine.handle(input, now, wall);
        process.keys.observe(&process.engine);
        if !self.execute_effects(pid) {
            return;
        }

        loop {
            let Some(process) = self.processes.get_mut(&pid) else { return };
            let worked = process.engine.work(now) || process.engine.work_raw(now);
            if !self.execute_effects(pid) {
                return;
            }
            if !worked {
                break;
            }
        }

        self.set_timer(pid);
    }

    /// Executes the engine's pending effects. Returns `false` if the process is dead afterwards.
    fn execute_effects(&mut self, pid: Pid) -> bool {
        let Some(process) = self.processes.get_mut(&pid) else { return false };
        let effects = process.engine.take_effects();
        for line in log_capture::take_log() {
            self.trace.log(self.now, pid, || format!("logs: {line}"));
        }

        for effect in &effects {
            if let Effect::Send { message, .. } = effect {
                self.oracle.note_sent(pid, message);
            }
        }
        for release in log_capture::take_releases() {
            self.check_release(pid, &release);
        }

        for effect in effects {
            if !self.faults_ended && self.rng.per_mille(self.plan.rates.die_at_effect) {
                self.die(pid, "between two effects");
                return false;
            }
            self.execute_effect(pid, effect);
            if !self.processes.contains_key(&pid) {
                return false;
            }
        }
        true
    }

    fn die(&mut self, pid: Pid, when: &str) {
        self.trace.log(self.now, pid, || format!("dies {when}"));
        self.stats.crashes += 1;
        let is_power_cut = self.has_fault(FaultKind::PowerCut) && self.rng.per_mille(500);
        self.kill(pid, is_power_cut);
    }

    /// Kills the process at random if a write is in progress. Returns whether it died.
    fn maybe_die_writing(&mut self, pid: Pid, busy: bool) -> bool {
        let dies =
            busy && !self.faults_ended && self.rng.per_mille(2 * self.plan.rates.die_at_effect);
        if dies {
            self.die(pid, "while it writes");
        }
        dies
    }

    fn execute_effect(&mut self, pid: Pid, effect: Effect) {
        let Some(effect) = self.execute_consumer_effect(pid, effect) else { return };
        let Some(process) = self.processes.get_mut(&pid) else { return };
        match effect {
            Effect::Send { link, message } => self.send(pid, link, message),
            Effect::Write { transition, .. } => {
                process.writer.queue.push_back(WriterCommand::Write(transition));
                self.begin_write(pid);
            }
            Effect::StoreIncarnation { signed, predecessor } => {
                self.queue_persist(pid, PersistRequest::Store(signed, predecessor))
            }
            Effect::BeginIncarnation { number } => {
                self.queue_persist(pid, PersistRequest::Begin(number))
            }
            Effect::Adopt { incarnations, unconfigured_chains } => {
                self.queue_persist(pid, PersistRequest::Adopt(incarnations, unconfigured_chains));
            }
            Effect::Prove => self.queue_persist(pid, PersistRequest::Prove),
            Effect::Superseded { .. } => {
                self.stats.superseded += 1;
                self.end_superseded(pid);
            }
            Effect::UseKey { approved, .. } => {
                self.check_key_use(pid, &approved);
                self.queue_key_use(pid, KeyUse::Vote(approved));
            }
            Effect::SignRaw { allowed, .. } => self.queue_key_use(pid, KeyUse::Raw(allowed)),
            Effect::Compute(task) => {
                process.tasks.push_back(*task);
                let delay = self.rng.below(5 * MS);
                self.after(delay, QueuedEvent::Compute { pid });
            }
            Effect::Reply(reply) => self.handle_reply(pid, &reply),
            Effect::CommandReply { ticket, result } => {
                self.store_command_reply(pid, ticket, result)
            }
            Effect::RawReply(reply) => self.handle_raw_reply(&reply),
            Effect::Replicate(settled) => self.replicate(settled),
            Effect::Leave { .. } => self.leave_node(pid),
            Effect::TransferLeadership(to) => self.transfer_leadership(pid, to),
            Effect::StepDown => self.step_down(pid),
            // The simulated member list never changes.
            Effect::RaftGeneration { .. } | Effect::Count(_) | Effect::ForgetMembers(_) => {}
        }
    }

    // ---- Watermark writer thread ----

    pub fn begin_write(&mut self, pid: Pid) {
        let faults_ended = self.faults_ended;
        let Some(process) = self.processes.get_mut(&pid) else { return };
        if process.writer.busy {
            return;
        }

        match process.writer.advance_to_write() {
            Ok(true) => process.writer.busy = true,
            Ok(false) => return,
            Err(error) => panic!("cannot update the boot record: {error}"),
        }

        let latency = match self.rng.below(1000) {
            _ if faults_ended => self.rng.between(50, 1000),
            draw if draw < self.plan.rates.slow_write / 8 => self.rng.between(1000, 5000) * MS,
            draw if draw < self.plan.rates.slow_write => self.rng.between(5, 400) * MS,
            _ => self.rng.between(50, 3000),
        };
        let stall = self.disk_stall(self.seats[self.processes[&pid].seat].machine);
        self.after(stall + latency, QueuedEvent::Write { pid });
    }

    pub fn finish_write(&mut self, pid: Pid) {
        let busy = self.processes.get(&pid).is_some_and(|process| process.writer.busy);
        if self.maybe_die_writing(pid, busy) {
            return;
        }

        let fails = !self.faults_ended && self.rng.per_mille(self.plan.rates.failed_write);
        let outcome = if fails {
            self.rng.pick(&[
                WriteOutcome::Lost,
                WriteOutcome::Unacknowledged,
                WriteOutcome::Torn(0b0101_0101),
            ])
        } else {
            WriteOutcome::Complete
        };

        let Some(process) = self.processes.get_mut(&pid) else { return };
        // `finish_slow_operations` may have completed this write already.
        if !std::mem::replace(&mut process.writer.busy, false) {
            return;
        }

        let home = self.seats[process.seat].home;
        process.writer.wrong_order.set(false);
        let written = process.writer.write(&self.homes[home], outcome);
        let wrong_order = process.writer.wrong_order.get() && process.keeper.has_boot_record();

        self.stats.writes += 1;
        self.check_disk(home);
        if wrong_order {
            self.report_violation("the boot record is never ahead of its disk (I8)", None);
        }

        self.begin_write(pid);
        let input = match written {
            Ok(receipt) => {
                self.trace.log(self.now, pid, || {
                    format!("has written {:?}", receipt.hrs().map(|hrs| hrs.to_string()))
                });
                Input::Written { chain: chain().clone(), receipt }
            }
            Err(error) => {
                self.stats.failed_writes += 1;
                self.trace.log(self.now, pid, || format!("could not write: {}", error.fault));
                Input::WriteFailed { chain: chain().clone() }
            }
        };
        self.input(pid, input);
    }

    // ---- Incarnation keeper thread ----

    fn queue_persist(&mut self, pid: Pid, request: PersistRequest) {
        let Some(process) = self.processes.get_mut(&pid) else { return };
        process.keeper.queue.push_back(request);
        if !process.keeper.busy {
            process.keeper.busy = true;
            let latency = self.persist_latency();
            self.after(latency, QueuedEvent::Persist { pid });
        }
    }

    fn persist_latency(&mut self) -> Micros {
        if !self.faults_ended && self.rng.per_mille(self.plan.rates.slow_write) {
            self.rng.between(5, 400) * MS
        } else {
            self.rng.between(100, 5000)
        }
    }

    pub fn finish_persist(&mut self, pid: Pid) {
        let busy = self.processes.get(&pid).is_some_and(|process| process.keeper.busy);
        if self.maybe_die_writing(pid, busy) {
            return;
        }

        let full = !self.faults_ended && self.rng.per_mille(self.plan.rates.full_store);
        let Some(process) = self.processes.get_mut(&pid).filter(|process| process.keeper.busy)
        else {
            return;
        };

        let home = &mut self.homes[self.seats[process.seat].home];
        let description = format!("{:?}", process.keeper.queue.front());
        let input = if full || process.keeper.failed {
            process.keeper.failed = true;
            process.keeper.queue.pop_front();
            self.stats.full_disks += 1;
            Input::AdoptionFailed
        } else {
            let keeper = &mut process.keeper;
            let writer = &mut process.writer;
            keeper
                .execute_next(home, writer, &mut self.rng, None)
                .expect("a request must be queued")
        };

        process.keeper.busy = !process.keeper.queue.is_empty();
        if process.keeper.busy {
            let latency = self.persist_latency();
            self.after(latency, QueuedEvent::Persist { pid });
        }

        let failed = matches!(input, Input::AdoptionFailed);
        let state_current = matches!(input, Input::Proven);
        self.trace.log(self.now, pid, || {
            format!("{} {description}", if failed { "could not store" } else { "has stored" })
        });
        self.stats.recoveries += u64::from(state_current);

        self.begin_write(pid);
        self.input(pid, input);
    }

    // ---- Key thread, background computation and idle time ----

    fn queue_key_use(&mut self, pid: Pid, key_use: KeyUse) {
        let Some(process) = self.processes.get_mut(&pid) else { return };
        process.key_uses.push_back(key_use);
        let latency = if !self.faults_ended && self.rng.per_mille(self.plan.rates.bad_key) {
            self.rng.between(50, 1500) * MS
        } else {
            self.rng.between(20, 20_000)
        };
        self.after(latency, QueuedEvent::Key { pid });
    }

    pub fn use_key(&mut self, pid: Pid) {
        let is_bad = !self.faults_ended && self.rng.per_mille(self.plan.rates.bad_key);
        let signs_wrong_bytes = self.rng.per_mille(500);
        let Some(process) = self.processes.get_mut(&pid) else { return };
        let Some(key_use) = process.key_uses.pop_front() else { return };

        let unreachable = || KeyFault::Unreachable("simulated".to_owned());
        let chain = chain().clone();
        let input = match key_use {
            KeyUse::Vote(approved) => {
                let result = match (is_bad, signs_wrong_bytes) {
                    (false, _) => Ok(sign_approved(&approved)),
                    (true, false) => Err(unreachable()),
                    (true, true) => {
                        let other = |_: &[u8]| sign_whole(b"other bytes");
                        let vote = approved.vote().map(other);
                        let extension = approved.extension().map(other);
                        Ok(Signatures { vote, extension, non_rp: approved.non_rp().map(other) })
                    }
                };
                Input::KeyUsed { chain, result }
            }
            KeyUse::Raw(allowed) => {
                let result =
                    if is_bad { Err(unreachable()) } else { Ok(sign_whole(allowed.as_bytes())) };
                Input::KeyUsedRaw { chain, result }
            }
        };

        self.input(pid, input);
    }

    pub fn compute(&mut self, pid: Pid) {
        let Some(process) = self.processes.get_mut(&pid) else { return };
        let Some(task) = process.tasks.pop_front() else { return };
        let computed = task.run();
        self.input(pid, Input::Computed(Box::new(computed)));
    }

    /// Lets the engine do one step of its idle work.
    pub fn idle(&mut self, pid: Pid) {
        let now = self.instant();
        let Some(process) = self.processes.get_mut(&pid) else { return };
        let more = process.engine.idle(now);
        process.idle_steps = process.idle_steps.saturating_sub(1);
        let again = more && process.idle_steps > 0;

        if self.execute_effects(pid) {
            self.set_timer(pid);
            if again {
                let wait = self.rng.between(1, 100) * MS;
                self.after(wait, QueuedEvent::Idle { pid });
            }
        }
    }

    // ---- Raft ----

    /// Replicates a signature. Each process receives it late or never.
    fn replicate(&mut self, settled: SettledSignature) {
        if let Ok((_, fields)) = parse_sign_bytes(&settled.sign_bytes) {
            self.check_signature(&fields, &settled.signature);
        }

        let others: Vec<Pid> = self.processes.keys().copied().collect();
        for other in others {
            if self.rng.per_mille(700) {
                let delay =
                    self.rng.below(if self.rng.clone().per_mille(200) { 800 } else { 30 } * MS);
                let settled = Box::new(settled.clone());
                self.after(delay, QueuedEvent::Replicated { pid: other, settled });
            }
        }
    }

    /// Keeps the highest entry, or the first of two at one position, like `raft::state_machine`.
    pub fn replicated(&mut self, pid: Pid, settled: SettledSignature) {
        let Some(process) = self.processes.get(&pid) else { return };
        let mut replica = process.replica.lock().unwrap();
        let hrs = |entry: &SettledSignature| entry.hrs().ok();
        if replica.as_ref().and_then(hrs) < hrs(&settled) {
            *replica = Some(settled);
        }
    }

    // ---- Peer messages ----

    pub fn deliver_to(&mut self, pid: Pid, conn: usize, side: usize, message: Message) {
        let Some(process) = self.processes.get(&pid) else { return };
        let link = self.conns[conn].ends[side].link;
        let peer = self.conns[conn].ends[1 - side].member;
        let is_current_link = process.links.get(&peer) == Some(&conn);

        self.oracle.note_received(pid, &message);
        if let Message::AskRecovery(signed_incarnation) = &message {
            let durable = process.writer.durable();
            self.oracle
                .durable_when_asked
                .entry((pid, signed_incarnation.incarnation()))
                .or_insert(durable);
        }

        self.adversary.learn(process.member, peer, &message);
        self.trace.log(self.now, pid, || {
            let late = if is_current_link { "" } else { " (on a previous link)" };
            format!("hears from {peer}{late}: {}", super::trace::summarize(&message))
        });
        self.stats.messages += 1;

        self.input(pid, Input::Message { peer, link, message });
    }
}
