//! Inputs to an engine, and what it wants done: carried out one by one, with death between any two.

use cosigner::backend::{KeyFault, Signatures};
use cosigner::privval::parse_sign_bytes;
use cosigner::protocol::Message;
use cosigner::raft::Settled;
use cosigner::signing::{Effect, Input};

use super::disk::Fate;
use super::gave;
use super::keeper::Keep;
use super::keys::{chain, sign_whole, use_whole};
use super::plan::{MS, Micros, Trouble};
use super::world::{Event, KeyUse, Pid, World};
use super::writer::Order;

impl World {
    pub fn input(&mut self, pid: Pid, input: Input) {
        let (now, Some(process)) = (self.instant(), self.processes.get(&pid)) else { return };
        let wall = self.wall(process.seat);
        let Some(process) = self.processes.get_mut(&pid) else { return };
        process.engine.handle(input, now, wall);
        if !self.carry_out(pid) {
            return;
        }
        loop {
            let Some(process) = self.processes.get_mut(&pid) else { return };
            let worked = process.engine.work(now) || process.engine.work_raw(now);
            if !self.carry_out(pid) {
                return;
            }
            if !worked {
                break;
            }
        }
        self.set_timer(pid);
    }

    /// `false` if the process is dead afterwards.
    fn carry_out(&mut self, pid: Pid) -> bool {
        let Some(process) = self.processes.get_mut(&pid) else { return false };
        let effects = process.engine.take_effects();
        for line in gave::take_log() {
            self.story.tell(self.now, pid, || format!("logs: {line}"));
        }
        for effect in &effects {
            if let Effect::Send { message, .. } = effect {
                self.oracle.note_sent(pid, message);
            }
        }
        for gave in gave::take_gave() {
            self.gave(pid, &gave);
        }
        for effect in effects {
            if !self.calm && self.rng.chance(self.plan.rates.die_at_effect) {
                self.die(pid, "between two effects");
                return false;
            }
            self.carry_out_one(pid, effect);
            if !self.processes.contains_key(&pid) {
                return false;
            }
        }
        true
    }

    fn die(&mut self, pid: Pid, when: &str) {
        self.story.tell(self.now, pid, || format!("dies {when}"));
        self.figures.crashes += 1;
        let power = self.has(Trouble::PowerCut) && self.rng.chance(500);
        self.kill(pid, power);
    }

    /// Death comes while this is on its way to the disk.
    fn dies_writing(&mut self, pid: Pid, busy: bool) -> bool {
        let dies = busy && !self.calm && self.rng.chance(2 * self.plan.rates.die_at_effect);
        if dies {
            self.die(pid, "while it writes");
        }
        dies
    }

    fn carry_out_one(&mut self, pid: Pid, effect: Effect) {
        let Some(process) = self.processes.get_mut(&pid) else { return };
        match effect {
            Effect::Send { link, message } => self.send(pid, link, message),
            Effect::Write { transition, .. } => {
                process.writer.queue.push_back(Order::Write(transition));
                self.begin_write(pid);
            }
            Effect::StoreIncarnation(signed_incarnation) => {
                self.wish(pid, Keep::Store(signed_incarnation))
            }
            Effect::BeginIncarnation { number } => self.wish(pid, Keep::Begin(number)),
            Effect::Adopt { incarnations, unconfigured_chains } => {
                self.wish(pid, Keep::Adopt(incarnations, unconfigured_chains));
            }
            Effect::Prove => self.wish(pid, Keep::Prove),
            Effect::Superseded { .. } => {
                self.figures.superseded += 1;
                self.end_superseded(pid);
            }
            Effect::UseKey { approved, .. } => {
                self.check_use(pid, &approved);
                self.queue_use(pid, KeyUse::Vote(approved));
            }
            Effect::SignRaw { allowed, .. } => self.queue_use(pid, KeyUse::Raw(allowed)),
            Effect::Compute(task) => {
                process.tasks.push_back(*task);
                let delay = self.rng.below(5 * MS);
                self.after(delay, Event::Compute { pid });
            }
            Effect::Reply(reply) => self.reply(pid, &reply),
            Effect::RawReply(reply) => self.raw_reply(&reply),
            Effect::Replicate(settled) => self.replicate(settled),
            Effect::LetValidatorsGo | Effect::LetValidatorsOfGo(_) => {
                self.disconnect_validators(pid);
            }
            Effect::StepDown => self.step_down(pid),
            // The member list stays as it is.
            Effect::RaftGeneration { .. } | Effect::Count(_) | Effect::ForgetMembers(_) => {}
        }
    }

    // ---- the watermark's thread -----------------------------------------------------------------

    pub fn begin_write(&mut self, pid: Pid) {
        let calm = self.calm;
        let Some(process) = self.processes.get_mut(&pid) else { return };
        if process.writer.busy {
            return;
        }
        match process.writer.go_on() {
            Ok(true) => process.writer.busy = true,
            Ok(false) => return,
            Err(why) => panic!("the witness: {why}"),
        }
        let took = match self.rng.below(1000) {
            _ if calm => self.rng.between(50, 1000),
            draw if draw < self.plan.rates.slow_write / 8 => self.rng.between(1000, 5000) * MS,
            draw if draw < self.plan.rates.slow_write => self.rng.between(5, 400) * MS,
            _ => self.rng.between(50, 3000),
        };
        self.after(took, Event::Write { pid });
    }

    pub fn write(&mut self, pid: Pid) {
        let busy = self.processes.get(&pid).is_some_and(|process| process.writer.busy);
        if self.dies_writing(pid, busy) {
            return;
        }
        let fails = !self.calm && self.rng.chance(self.plan.rates.failed_write);
        let fate = match fails {
            true => self.rng.pick(&[Fate::Lost, Fate::Untold, Fate::Torn(0b0101_0101)]),
            false => Fate::Whole,
        };
        let Some(process) = self.processes.get_mut(&pid) else { return };
        // A disk that was slow and is not any more has written already.
        if !std::mem::replace(&mut process.writer.busy, false) {
            return;
        }
        let home = self.seats[process.seat].home;
        process.writer.wrong_order.set(false);
        let written = process.writer.write(&self.homes[home], fate);
        let wrong_order = process.writer.wrong_order.get() && process.keeper.has_witness();
        self.figures.writes += 1;
        self.look_at_disk(home);
        if wrong_order {
            self.broke("the witness is never ahead of its disk (I8)", None);
        }
        self.begin_write(pid);
        let input = match written {
            Ok(receipt) => {
                self.story.tell(self.now, pid, || {
                    format!("has written {:?}", receipt.hrs().map(|it| it.to_string()))
                });
                Input::Written { chain: chain().clone(), receipt }
            }
            Err(why) => {
                self.figures.failed_writes += 1;
                self.story.tell(self.now, pid, || format!("could not write: {}", why.fault));
                Input::WriteFailed { chain: chain().clone() }
            }
        };
        self.input(pid, input);
    }

    // ---- the thread of incarnations --------------------------------------------------------------------

    fn wish(&mut self, pid: Pid, keep: Keep) {
        let Some(process) = self.processes.get_mut(&pid) else { return };
        process.keeper.queue.push_back(keep);
        if !process.keeper.busy {
            process.keeper.busy = true;
            let took = self.keeping_takes();
            self.after(took, Event::Keep { pid });
        }
    }

    fn keeping_takes(&mut self) -> Micros {
        match !self.calm && self.rng.chance(self.plan.rates.slow_write) {
            true => self.rng.between(5, 400) * MS,
            false => self.rng.between(100, 5000),
        }
    }

    pub fn keep(&mut self, pid: Pid) {
        let busy = self.processes.get(&pid).is_some_and(|process| process.keeper.busy);
        if self.dies_writing(pid, busy) {
            return;
        }
        let full = !self.calm && self.rng.chance(self.plan.rates.full_store);
        let Some(process) = self.processes.get_mut(&pid).filter(|it| it.keeper.busy) else {
            return;
        };
        let home = &mut self.homes[self.seats[process.seat].home];
        let what = format!("{:?}", process.keeper.queue.front());
        let input = if full || process.keeper.failed {
            process.keeper.failed = true;
            process.keeper.queue.pop_front();
            self.figures.full_disks += 1;
            Input::AdoptionFailed
        } else {
            let (keeper, writer) = (&mut process.keeper, &mut process.writer);
            keeper.carry_out(home, writer, &mut self.rng, None).expect("nothing was wished")
        };
        process.keeper.busy = !process.keeper.queue.is_empty();
        if process.keeper.busy {
            let took = self.keeping_takes();
            self.after(took, Event::Keep { pid });
        }
        let failed = matches!(input, Input::AdoptionFailed);
        let state_current = matches!(input, Input::Proven);
        self.story.tell(self.now, pid, || {
            format!("{} {what}", if failed { "could not keep" } else { "has kept" })
        });
        self.figures.fences += u64::from(state_current);
        self.begin_write(pid);
        self.input(pid, input);
    }

    // ---- the key's thread, arithmetic, idle time ------------------------------------------------

    fn queue_use(&mut self, pid: Pid, key_use: KeyUse) {
        let Some(process) = self.processes.get_mut(&pid) else { return };
        process.key_uses.push_back(key_use);
        let took = match !self.calm && self.rng.chance(self.plan.rates.bad_key) {
            true => self.rng.between(50, 1500) * MS,
            false => self.rng.between(20, 20_000),
        };
        self.after(took, Event::Key { pid });
    }

    pub fn use_key(&mut self, pid: Pid) {
        let is_bad = !self.calm && self.rng.chance(self.plan.rates.bad_key);
        let lies = self.rng.chance(500);
        let Some(process) = self.processes.get_mut(&pid) else { return };
        let Some(key_use) = process.key_uses.pop_front() else { return };
        let broken = || KeyFault::Unreachable("simulated".to_owned());
        let chain = chain().clone();
        let input = match key_use {
            KeyUse::Vote(approved) => {
                let result = match (is_bad, lies) {
                    (false, _) => Ok(use_whole(&approved)),
                    (true, false) => Err(broken()),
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
                let result = match is_bad {
                    false => Ok(sign_whole(allowed.as_bytes())),
                    true => Err(broken()),
                };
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

    /// A little of the time in which nothing else happens.
    pub fn idle(&mut self, pid: Pid) {
        let now = self.instant();
        let Some(process) = self.processes.get_mut(&pid) else { return };
        let more = process.engine.idle(now);
        process.idle_steps = process.idle_steps.saturating_sub(1);
        let again = more && process.idle_steps > 0;
        if self.carry_out(pid) {
            self.set_timer(pid);
            if again {
                let wait = self.rng.between(1, 100) * MS;
                self.after(wait, Event::Idle { pid });
            }
        }
    }

    // ---- Raft -----------------------------------------------------------------------------------

    /// Entries come late, or never.
    fn replicate(&mut self, settled: Settled) {
        if let Ok((_, fields)) = parse_sign_bytes(&settled.sign_bytes) {
            self.signature_made(&fields, &settled.signature);
        }
        let others: Vec<Pid> = self.processes.keys().copied().collect();
        for other in others {
            if self.rng.chance(700) {
                let delay =
                    self.rng.below(if self.rng.clone().chance(200) { 800 } else { 30 } * MS);
                let settled = Box::new(settled.clone());
                self.after(delay, Event::Replicated { pid: other, settled });
            }
        }
    }

    /// The newest stays, of two at the same place the first (`raft::state_machine`).
    pub fn replicated(&mut self, pid: Pid, settled: Settled) {
        let Some(process) = self.processes.get(&pid) else { return };
        let mut replica = process.replica.lock().unwrap();
        let hrs = |it: &Settled| it.hrs().ok();
        if replica.as_ref().and_then(hrs) < hrs(&settled) {
            *replica = Some(settled);
        }
    }

    // ---- members --------------------------------------------------------------------------------

    pub fn deliver_to(&mut self, pid: Pid, conn: usize, side: usize, message: Message) {
        let Some(process) = self.processes.get(&pid) else { return };
        let (link, peer) =
            (self.conns[conn].ends[side].link, self.conns[conn].ends[1 - side].member);
        let has = process.links.get(&peer) == Some(&conn);
        self.oracle.note_received(pid, &message);
        if let Message::AskRecovery(signed_incarnation) = &message {
            let durable = process.writer.durable();
            self.oracle.asked.entry((pid, signed_incarnation.incarnation())).or_insert(durable);
        }
        self.lies.learn(process.member, peer, &message);
        self.story.tell(self.now, pid, || {
            let late = if has { "" } else { " (on a link that it has no more)" };
            format!("hears from {peer}{late}: {}", super::story::brief(&message))
        });
        self.figures.messages += 1;
        self.input(pid, Input::Message { peer, link, message });
    }
}
