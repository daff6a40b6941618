//! A key that waits while its old signer signs, and the operators who tell it to begin: `custody::ApprovedStates` itself, with
//! what `node::begin_keeper` does around it.

use std::collections::{BTreeMap, BTreeSet};

use cosigner::custody::{BeginReplies, BeginReply, LastSigned, NotTheLast};
use cosigner::signing::{ChainSnapshot, Input};
use cosigner::types::{Height, MemberId, UnixMillis};
use cosigner::watermark::Record;

use super::keys::chain;
use super::plan::{MS, Trouble};
use super::tasks::Outside;
use super::validators::{Purpose, prevote};
use super::world::{Event, Pid, World};

/// What a state file says that was copied too early.
const STALE: i64 = 3;

/// The signer that has the key at first.
#[derive(Default)]
pub struct OldSigner {
    /// Its last height, once it has stopped.
    pub last: Option<i64>,
    /// What the operators give instead, since a member has refused that.
    instead: Option<i64>,
    /// Members whose operators approve a stale state, at any time: one fewer than sign together.
    careless: BTreeSet<MemberId>,
    /// The operators have broken the move off, and only withdraw.
    is_wanted_back: bool,
    has_key_begun: bool,
}

fn up_to(height: i64) -> LastSigned {
    let floor = Record::floor(Height::new(height).unwrap(), UnixMillis(0));
    LastSigned::of(chain(), floor.mark().unwrap())
}

fn waits(own: &ChainSnapshot) -> bool {
    own.record.as_ref().is_some_and(|record| record.elsewhere().is_some())
}

impl World {
    pub fn set_out_beside_old_signer(&mut self) {
        self.oracle.elsewhere_up_to = Some(i64::MAX);
        // Where members leave, two may come to sign together.
        let lowest_threshold = if self.has(Trouble::Holders) { 2 } else { self.plan.shape.t() };
        for _ in 1..lowest_threshold {
            let member = self.any_member();
            self.old_signer.careless.insert(member);
        }
        self.approve_somewhere();
    }

    /// Its validator is some heights ahead of those that ask the cosigners.
    fn stop_old_signer(&mut self) {
        let last = self.highest() + i64::try_from(self.rng.below(6)).unwrap();
        self.story.tell(self.now, 0, || format!("the old signer stops after height {last}"));
        (self.old_signer.last, self.oracle.elsewhere_up_to) = (Some(last), Some(last));
        self.validators.highest = last;
    }

    /// One operator comes to his member, and a validator asks it for what the old signer has signed. Again and again.
    fn approve_somewhere(&mut self) {
        match self.old_signer.last {
            None if self.calm || self.rng.chance(200) => self.stop_old_signer(),
            // Those who do not get their old signer back go on with the move.
            Some(_) if self.calm || self.rng.chance(100) => {
                self.old_signer.is_wanted_back = !self.calm && !self.old_signer.is_wanted_back;
            }
            _ => {}
        }
        if let Some(pid) = self.any_process().filter(|pid| self.processes[pid].serves) {
            self.approve(pid);
            let signed = Height::new(self.old_signer.last.unwrap_or(STALE + 1)).unwrap();
            self.ask(pid, prevote(signed, 1, 0), None, Purpose::Noise);
        }
        let pause = self.rng.between(5, if self.calm { 20 } else { 300 }) * MS;
        self.after(pause, Event::Do(Box::new(Self::approve_somewhere)));
    }

    /// `begin`, `approve`, or `approve --withdraw`.
    fn approve(&mut self, pid: Pid) {
        let Some(own) = self.proven_chain(pid).filter(waits) else { return };
        if self.old_signer.is_wanted_back {
            return self.withdraw(pid, &own);
        }
        let (above_chain, me) = (self.highest() + 1, self.processes[&pid].member);
        let others = own.holders.iter().filter(|member| **member != me);
        let replies = others.filter_map(|it| Some((*it, self.begin_reply(pid, *it)?)));
        let replies = BeginReplies(replies.collect());
        let process = self.processes.get_mut(&pid).unwrap();
        let is_careless = !self.calm && self.old_signer.careless.contains(&process.member);
        let agreed =
            self.old_signer.last.map(|last| self.old_signer.instead.unwrap_or(last).max(last));
        let Some(mut height) = is_careless.then_some(STALE).or(agreed) else { return };
        let mut approve = |height| {
            process.approved.approve(chain(), up_to(height), own.record.as_ref(), &replies)
        };
        let mut approved = approve(height);
        // The refusal asks for a height that the chain has not reached, and the page for an old signer that has stopped.
        if matches!(approved, Err(NotTheLast::Signed(_))) && self.old_signer.last.is_some() {
            (height, self.old_signer.instead) = (above_chain, Some(above_chain));
            approved = approve(height);
        }
        let refusal = approved.err();
        self.story.tell(self.now, pid, || format!("its operator approves {height}: {refusal:?}"));
    }

    /// The old signer is started again if the answer says that it may be.
    fn withdraw(&mut self, pid: Pid, own: &ChainSnapshot) {
        let process = self.processes.get_mut(&pid).unwrap();
        process.approved.withdraw(|_| false);
        let me = process.member;
        let reply = |member: &MemberId| match *member == me {
            true => Some((me, self.own_reply(pid)?)),
            false => Some((*member, self.begin_reply(pid, *member)?)),
        };
        let way =
            BeginReplies(own.holders.iter().filter_map(reply).collect()).way_back(&own.holders);
        self.story.tell(self.now, pid, || format!("withdraws: {way:?}"));
        if way.is_open() {
            (self.old_signer.last, self.old_signer.is_wanted_back) = (None, false);
            self.oracle.elsewhere_up_to = Some(i64::MAX);
            self.figures.moves_broken_off += 1;
        }
    }

    /// As `BeginKeeper::chains`.
    fn proven_chain(&self, pid: Pid) -> Option<ChainSnapshot> {
        let mut snapshot = self.processes.get(&pid)?.engine.snapshot();
        snapshot.chains.remove(chain()).filter(|_| snapshot.recovery.is_none())
    }

    /// What a member answers, if the call gets there.
    fn begin_reply(&self, asker: Pid, member: MemberId) -> Option<BeginReply> {
        let (conn, side) = self.link_to(asker, member)?;
        let (pid, asker) = (self.conns[conn].ends[side].pid, &self.processes[&asker]);
        let reply = self.own_reply(pid)?;
        (!self.is_superseded(pid, (asker.member, &asker.engine.snapshot()))).then_some(reply)
    }

    /// As `BeginKeeper::answer`.
    fn own_reply(&self, pid: Pid) -> Option<BeginReply> {
        let own = self.proven_chain(pid)?;
        let approved = &self.processes[&pid].approved;
        Some(approved.reply(chain(), self.dealt.key.id, own.record?, own.unable.is_none()))
    }

    /// As `BeginKeeper::look`, when the others have answered.
    fn begin_or_follow(&mut self, pid: Pid, own: &ChainSnapshot, replies: &BeginReplies) {
        let told = replies.records(chain(), &self.dealt.key.id);
        let needed = own.threshold.unwrap().t();
        let input = match self.processes[&pid].approved.agreed(chain(), replies, needed) {
            Some(last) => Input::Begin(chain().clone(), last, told),
            None => Input::Follow(chain().clone(), told),
        };
        self.input(pid, input);
    }

    fn note_begun(&mut self, pid: Pid) {
        if let Some(last) = self.processes.get_mut(&pid).unwrap().approved.note_begun(chain()) {
            self.input(pid, Input::Raise(chain().clone(), last));
        }
        let is_first = !std::mem::replace(&mut self.old_signer.has_key_begun, true);
        self.figures.begun_keys += u64::from(is_first && self.has(Trouble::OldSigner));
    }
}

/// As `BeginKeeper::run`. Each answer is of another moment, and may be old when it counts.
pub async fn begin_keeper(pid: Pid, me: MemberId, outside: Outside) {
    loop {
        let look = move |world: &mut World| (world.proven_chain(pid), world.rng.below(100 * MS));
        let (own, pause) = outside.with(look).await;
        let Some(own) = own else {
            outside.sleep(100 * MS).await;
            continue;
        };
        if !waits(&own) {
            return outside.with(move |world| world.note_begun(pid)).await;
        }
        let mut replies = BeginReplies(BTreeMap::new());
        for member in own.holders.iter().copied().filter(|member| *member != me) {
            let reply = outside.with(move |world| world.begin_reply(pid, member)).await;
            replies.0.extend(reply.map(|reply| (member, reply)));
        }
        outside.sleep(pause).await;
        outside.with(move |world| world.begin_or_follow(pid, &own, &replies)).await;
    }
}
