//! Migration from an old signer: the key is staged until the operators activate it.
//!
//! Each operator approves the old signer's last height (`cosigner begin`), and a cosigner activates
//! the key once a threshold agrees. The other cosigners adopt the activation from their peers.

use std::collections::BTreeSet;

use cosigner::types::{Height, MemberId};
use cosigner_engine::key_state::{Command, CommandFailure, Request, StartingPoint};

use super::command_line::CommandLine;
use super::keys::chain;
use super::plan::{FaultKind, MS};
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
    /// The process of each `begin` that has not finished.
    beginning: Vec<Pid>,
    withdrawing: Option<Pid>,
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

    /// Whether an operator is waiting to hear if the old signer may start again. The others then
    /// activate nothing.
    pub fn is_withdrawing(&self) -> bool {
        self.old_signer.withdrawing.is_some_and(|pid| self.processes.contains_key(&pid))
    }

    /// Runs `begin` or `approve --withdraw`.
    fn approve(&mut self, pid: Pid) {
        let process = &self.processes[&pid];
        let Some(own) = process.engine.proven_record(chain()) else { return };
        if own.state().is_active() {
            let is_first = !std::mem::replace(&mut self.old_signer.is_key_activated, true);
            self.stats.activated_keys += u64::from(is_first);
            return;
        }
        if self.is_withdrawing() {
            return;
        }
        if self.old_signer.is_aborting {
            return self.abort(pid);
        }

        let OldSigner { last_height, raised_height, ref careless, .. } = self.old_signer;
        let is_careless = !self.faults_ended && careless.contains(&process.member);
        let agreed = last_height.map(|last| raised_height.unwrap_or(last).max(last));
        let Some(height) = is_careless.then_some(STALE_HEIGHT).or(agreed) else { return };

        let start = StartingPoint::Height { height, may_be_far_ahead: false };
        let request = Request::new(chain().clone(), Command::Begin(start));
        self.old_signer.beginning.push(pid);
        self.execute(pid, CommandLine::default(), request, move |world, outcome| {
            let beginning = &mut world.old_signer.beginning;
            beginning.swap_remove(beginning.iter().position(|other| *other == pid).unwrap());

            // The manual allows such a height only after the old signer has stopped.
            if let Err(CommandFailure::Usage(advice)) = outcome
                && advice.contains("a height that the chain has not reached")
                && Some(height) == agreed
            {
                world.old_signer.raised_height = Some(world.highest_height() + 1);
            }
        });
    }

    /// Withdraws the approval, and restarts the old signer if the result says that this is safe.
    fn abort(&mut self, pid: Pid) {
        if self.old_signer.beginning.iter().any(|pid| self.processes.contains_key(pid)) {
            return;
        }

        self.old_signer.withdrawing = Some(pid);
        self.withdraw(pid, move |world, withdrawal| {
            world.trace.log(world.now, pid, || format!("withdraws: {withdrawal:?}"));
            world.old_signer.withdrawing = None;
            if withdrawal.abort_checks[chain()].is_safe() {
                (world.old_signer.last_height, world.old_signer.is_aborting) = (None, false);
                world.oracle.old_signer_up_to = Some(i64::MAX);
                world.stats.aborted_migrations += 1;
            }
        });
    }
}
