//! Feeds inputs to a cosigner's signing engine, and executes the effects that it returns, such as
//! messages and writes. The process may die between any two effects.
//!
//! Slow effects complete in a later event. [`disk_threads`](super::disk_threads) runs the writes.

use cosigner::privval::parse_sign_bytes;
use cosigner_daemon::parts::Task;
use cosigner_engine::protocol::{Message, SettledSignature};
use cosigner_engine::signing::{Effect, Input, KeyFault, Signatures};

use super::keys::{chain, sign_approved, sign_whole};
use super::log_capture;
use super::plan::{FaultKind, MS};
use super::world::{KeyUse, Pid, QueuedEvent, World};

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

        if self.processes[&pid].engine.has_failed_to_start() {
            return self.exit(pid, "it could not store what it has recovered");
        }
        self.set_timer(pid);
    }

    /// Executes the engine's pending effects. Returns `false` if the process is dead afterwards.
    fn execute_effects(&mut self, pid: Pid) -> bool {
        let Some(process) = self.processes.get_mut(&pid) else { return false };
        let effects = process.engine.take_effects();
        for line in log_capture::take_log() {
            self.trace.log(self.now, pid, || format!("logs: {}", self.without_root(&line)));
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

    pub fn die(&mut self, pid: Pid, when: &str) {
        self.trace.log(self.now, pid, || format!("dies {when}"));
        self.stats.crashes += 1;
        let is_power_cut = self.has_fault(FaultKind::PowerCut) && self.rng.per_mille(500);
        self.kill(pid, is_power_cut);
    }

    fn execute_effect(&mut self, pid: Pid, effect: Effect) {
        let Some(effect) = self.execute_chain_effect(pid, effect) else { return };
        let Some(process) = self.processes.get_mut(&pid) else { return };
        match effect {
            Effect::Send { link, message } => self.send(pid, link, message),
            Effect::Write { chain, transition } => self.queue_write(pid, chain, transition),
            Effect::StoreIncarnation { signed, predecessor, log } => {
                self.queue_task(pid, Task::Store(signed, predecessor, log))
            }
            Effect::BeginIncarnation { number } => self.queue_task(pid, Task::Begin { number }),
            Effect::Adopt { incarnations, logs, unconfigured_chains } => {
                self.queue_task(pid, Task::Adopt { incarnations, logs, unconfigured_chains });
            }
            Effect::Prove => self.queue_task(pid, Task::Prove),
            Effect::ForgetMembers(members) => self.queue_task(pid, Task::Forget(members)),
            Effect::Superseded { .. } => {
                self.stats.superseded += 1;
                self.queue_task(pid, Task::MarkSuperseded);
                self.exit(pid, "it is superseded");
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
            Effect::RaftGeneration { .. } | Effect::Count(_) => {}
        }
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
            let durable = process.disk.durable(chain());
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
