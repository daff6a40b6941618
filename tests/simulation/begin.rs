//! Migration from an old signer: the key is staged until the operators activate it.
//!
//! This runs the real `custody::ApprovedStates` inside a model of `node::key_state::activation`.
//!
//! Each operator approves the old signer's last height (`cosigner begin`), and a cosigner activates
//! the key once a threshold agrees. The other cosigners adopt the activation from their peers.

use std::collections::{BTreeMap, BTreeSet};

use cosigner::custody::{BeginReplies, BeginReply, LastSigned, StaleStateError};
use cosigner::signing::{ChainSnapshot, KeyCommand};
use cosigner::types::{Height, MemberId, UnixMillis};
use cosigner::watermark::Record;

use super::keys::chain;
use super::plan::{FaultKind, MS};
use super::tasks::WorldHandle;
use super::validators::{Purpose, prevote};
use super::world::{Pid, World};

/// The height in a state file that was copied too early.
const STALE_HEIGHT: i64 = 3;

/// The signer that has the key before the migration.
#[derive(Default)]
pub struct OldSigner {
    /// Its last height, once it has stopped.
    pub last_height: Option<i64>,
    /// A height above the chain's, which the operators approve once a cosigner has refused
    /// `last_height` as stale.
    raised_height: Option<i64>,
    /// Members whose operators may approve a stale state at any time. There are at most t − 1.
    careless: BTreeSet<MemberId>,
    /// Whether the operators are aborting the migration, and so only withdraw approvals.
    is_aborting: bool,
    is_key_activated: bool,
}

fn last_signed_at(height: i64) -> LastSigned {
    let floor = Record::floor(Height::new(height).unwrap(), UnixMillis(0));
    LastSigned::from_mark(chain(), floor.mark().unwrap())
}

fn is_staged(own: &ChainSnapshot) -> bool {
    own.record.as_ref().is_some_and(|record| record.inactive_reason().is_some())
}

impl World {
    /// Starts with the old signer running, so the cosigners may not sign at any height yet.
    pub fn start_migration(&mut self) {
        self.oracle.old_signer_up_to = Some(i64::MAX);

        // Keep the careless operators below every threshold that the key may have. Removing holders
        // can lower it to 2.
        let lowest_threshold =
            if self.has_fault(FaultKind::HolderChanges) { 2 } else { self.plan.key_setup.t() };
        for _ in 1..lowest_threshold {
            let member = self.random_member();
            self.old_signer.careless.insert(member);
        }

        self.migration_step();
    }

    /// Stops the old signer, whose node may be a few heights ahead of the cosigners' nodes.
    fn stop_old_signer(&mut self) {
        let last = self.highest_height() + i64::try_from(self.rng.below(6)).unwrap();
        self.trace.log(self.now, 0, || format!("the old signer stops after height {last}"));
        (self.old_signer.last_height, self.oracle.old_signer_up_to) = (Some(last), Some(last));
        self.validators.highest = last;
    }

    /// Runs an operator's command on a random cosigner, and asks that cosigner to sign at one of
    /// the old signer's heights. Reschedules itself.
    fn migration_step(&mut self) {
        match self.old_signer.last_height {
            None if self.faults_ended || self.rng.per_mille(200) => self.stop_old_signer(),
            // Start an abort, or resume the migration if an abort has not succeeded.
            Some(_) if self.faults_ended || self.rng.per_mille(100) => {
                self.old_signer.is_aborting = !self.faults_ended && !self.old_signer.is_aborting;
            }
            _ => {}
        }

        if let Some(pid) = self.random_process().filter(|pid| self.processes[pid].has_chain_loaded)
        {
            self.approve(pid);
            let signed =
                Height::new(self.old_signer.last_height.unwrap_or(STALE_HEIGHT + 1)).unwrap();
            self.ask(pid, prevote(signed, 1, 0), None, Purpose::Noise);
        }

        let delay = self.rng.between(5, if self.faults_ended { 20 } else { 300 }) * MS;
        self.run_after(delay, Self::migration_step);
    }

    /// Models `begin`, `approve` or `approve --withdraw`.
    fn approve(&mut self, pid: Pid) {
        let Some(own) = self.current_chain(pid).filter(is_staged) else { return };
        if self.old_signer.is_aborting {
            return self.withdraw(pid, &own);
        }

        let above_chain = self.highest_height() + 1;
        let me = self.processes[&pid].member;
        let others = own.holders.iter().filter(|member| **member != me);
        let replies = others.filter_map(|peer| Some((*peer, self.begin_reply(pid, *peer)?)));
        let replies = BeginReplies(replies.collect());

        let process = self.processes.get_mut(&pid).unwrap();
        let is_careless = !self.faults_ended && self.old_signer.careless.contains(&process.member);
        let agreed = self
            .old_signer
            .last_height
            .map(|last| self.old_signer.raised_height.unwrap_or(last).max(last));
        let Some(mut height) = is_careless.then_some(STALE_HEIGHT).or(agreed) else { return };

        let mut approve = |height| {
            process.approved.approve(
                chain(),
                last_signed_at(height),
                own.record.as_ref(),
                &replies,
                own.threshold.unwrap().t(),
            )
        };
        let mut approved = approve(height);
        // The refusal asks for a height that the chain has not reached. The manual allows that only
        // after the old signer has stopped.
        if matches!(approved, Err(StaleStateError::Signed(_) | StaleStateError::OwnExport))
            && self.old_signer.last_height.is_some()
        {
            (height, self.old_signer.raised_height) = (above_chain, Some(above_chain));
            approved = approve(height);
        }

        let refusal = approved.err();
        self.trace.log(self.now, pid, || format!("its operator approves {height}: {refusal:?}"));
    }

    /// Withdraws the approval, and restarts the old signer if the result says that this is safe.
    fn withdraw(&mut self, pid: Pid, own: &ChainSnapshot) {
        let process = self.processes.get_mut(&pid).unwrap();
        process.approved.withdraw(|_| false);
        let me = process.member;

        let reply = |member: &MemberId| {
            if *member == me {
                Some((me, self.own_reply(pid)?))
            } else {
                Some((*member, self.begin_reply(pid, *member)?))
            }
        };
        let abort_check =
            BeginReplies(own.holders.iter().filter_map(reply).collect()).abort_check(&own.holders);
        self.trace.log(self.now, pid, || format!("withdraws: {abort_check:?}"));

        if abort_check.is_safe() {
            (self.old_signer.last_height, self.old_signer.is_aborting) = (None, false);
            self.oracle.old_signer_up_to = Some(i64::MAX);
            self.stats.aborted_migrations += 1;
        }
    }

    /// The chain's snapshot, or `None` during state recovery. Mirrors `BeginKeeper::chains`.
    fn current_chain(&self, pid: Pid) -> Option<ChainSnapshot> {
        let mut snapshot = self.processes.get(&pid)?.engine.snapshot();
        snapshot.chains.remove(chain()).filter(|_| snapshot.recovery.is_none())
    }

    /// The peer's reply, if it is reachable and neither process is superseded.
    fn begin_reply(&self, requester: Pid, member: MemberId) -> Option<BeginReply> {
        let (conn, side) = self.link_to(requester, member)?;
        let pid = self.conns[conn].ends[side].pid;
        let requester = &self.processes[&requester];
        let reply = self.own_reply(pid)?;
        (!self.is_superseded(pid, (requester.member, &requester.engine.snapshot())))
            .then_some(reply)
    }

    /// Mirrors `BeginKeeper::own_reply`.
    fn own_reply(&self, pid: Pid) -> Option<BeginReply> {
        let own = self.current_chain(pid)?;
        let approved = &self.processes[&pid].approved;
        Some(approved.reply(chain(), self.initial_key.key.id, own.record?, own.unable.is_none()))
    }

    /// Mirrors `BeginKeeper::try_activate`, from the point where the peers have replied.
    fn begin(&mut self, pid: Pid, own: &ChainSnapshot, replies: &BeginReplies) {
        let active = replies.records(chain(), &self.initial_key.key.id);
        let approved = &self.processes[&pid].approved;
        let occasion = approved.occasion(chain());
        if let Some(last) =
            approved.agreed(chain(), own.record.as_ref(), replies, own.threshold.unwrap().t())
        {
            self.command(pid, KeyCommand::Begin { last, active, occasion });
        }
    }

    fn note_activated(&mut self, pid: Pid) {
        if let Some(last) = self.processes.get_mut(&pid).unwrap().approved.note_activated(chain()) {
            self.command(pid, KeyCommand::Raise(last));
        }
        let is_first = !std::mem::replace(&mut self.old_signer.is_key_activated, true);
        self.stats.activated_keys += u64::from(is_first && self.has_fault(FaultKind::OldSigner));
    }
}

/// The background task that polls the peers until it can activate the staged key. Mirrors
/// `BeginKeeper::run`. The replies are collected at different times, and may be out of date when
/// they are used.
pub async fn begin_keeper(pid: Pid, me: MemberId, handle: WorldHandle) {
    loop {
        let poll = move |world: &mut World| (world.current_chain(pid), world.rng.below(100 * MS));
        let (own, delay) = handle.with(poll).await;
        let Some(own) = own else {
            handle.sleep(100 * MS).await;
            continue;
        };
        if !is_staged(&own) {
            return handle.with(move |world| world.note_activated(pid)).await;
        }

        let mut replies = BeginReplies(BTreeMap::new());
        for member in own.holders.iter().copied().filter(|member| *member != me) {
            let reply = handle.with(move |world| world.begin_reply(pid, member)).await;
            replies.0.extend(reply.map(|reply| (member, reply)));
        }

        handle.sleep(delay).await;
        handle.with(move |world| world.begin(pid, &own, &replies)).await;
    }
}
