//! What an operator does to a stopped cosigner in the schedules with random faults: handovers,
//! repairs, and the setup of a new machine.

use std::fs;

use cosigner::types::{ChainId, Height, MemberId};
use cosigner::watermark::KeyState;
use cosigner_home::commands::state::{self, StoppedHome};

use super::keys::chain;
use super::plan::{FaultKind, MS};
use super::rollbacks::{Act, DiskHistory};
use super::setup::{HOOKS, write_empty_member};
use super::state_commands::StateCommand;
use super::world::World;

/// A handover of the key to another signer. That signer starts once no member can sign at the
/// heights that it will use.
#[derive(Default)]
pub struct HandOver {
    /// The highest height that the members may sign. If `None`, they stop signing altogether.
    ceiling: Option<Height>,
    /// Whether the members remove the chain from their settings instead of exporting their state.
    removes_chain: bool,
    has_started: bool,
}

impl World {
    /// Runs `state ceiling` for the first chain.
    pub fn set_ceiling(&mut self, member: MemberId, ceiling: Option<Height>) -> bool {
        self.run_state_command(member, chain(), StateCommand::Ceiling(ceiling))
    }

    /// Runs `state raise` for the first chain.
    pub fn raise_to(&mut self, member: MemberId, height: i64) -> bool {
        self.run_state_command(member, chain(), StateCommand::Raise(Height::new(height).unwrap()))
    }

    /// Raises a random member's watermark above the chain's height.
    pub fn raise(&mut self) {
        // After an export, or while the old signer is running, a raise would falsely declare that
        // the other signer has stopped. The command warns about this.
        let is_exported = self.hand_over.has_started && self.hand_over.ceiling.is_none();
        if is_exported
            || self.is_withdrawing()
            || (self.has_fault(FaultKind::OldSigner) && self.old_signer.last_height.is_none())
        {
            return;
        }

        let member = self.random_member();
        let above = i64::try_from(self.rng.between(1, 3)).unwrap();
        self.raise_to(member, self.highest_height() + above);
    }

    /// Reacts to a standalone signer that refuses its disk. The operator may first try a reboot.
    pub fn repair_standalone(&mut self, seat: usize) {
        let member = self.seats[seat].member;
        if !self.faults_ended && self.rng.per_mille(500) {
            self.switch_off(self.seats[seat].machine);
            return self.start_later(seat);
        }

        let released = self.oracle.highest_released(member).map_or(0, |hrs| hrs.height.get());
        let height = self.highest_height().max(released) + 1;
        self.raise_to(member, height);

        // An interrupted command may have had its effect too.
        let watermark = self.home_at(seat).watermark().and_then(|stored| stored.record.hrs());
        if watermark.is_some_and(|hrs| hrs.height.get() == height) {
            self.homes[self.seats[seat].home].history.is_known_stale = false;
            self.note_act(seat, Act::Uncounted, None);
        }
    }

    /// Backs up every disk, then starts the handover: `state ceiling`, `state export` or removing
    /// the chain, on one member at a time.
    pub fn hand_over(&mut self) {
        if std::mem::replace(&mut self.hand_over.has_started, true) {
            return;
        }
        for member in self.plan.members() {
            self.backups.push((member, self.home_of(member).copy()));
        }

        if self.rng.per_mille(500) {
            self.hand_over.ceiling = Height::new(self.highest_height() + 2).ok();
        } else if !self.has_fault(FaultKind::HolderChanges) {
            self.hand_over.removes_chain = self.rng.per_mille(500);
        }
        self.limit_next_member();
    }

    /// Sets the ceiling, exports the state or removes the chain on the next member that still needs
    /// it, as `state show` would report. Once all members are done, the other signer starts.
    fn limit_next_member(&mut self) {
        if self.faults_ended {
            return;
        }

        let HandOver { ceiling, removes_chain, .. } = self.hand_over;
        let lacks_limit = |member: &MemberId| {
            let home = self.home_of(*member);
            match home.watermark() {
                Some(stored) if ceiling.is_some() => stored.record.configured_ceiling() != ceiling,
                Some(stored) if removes_chain => {
                    home.is_chain_configured() || stored.record.state().is_active()
                }
                Some(stored) => stored.record.state() != KeyState::HandedOver,
                // A member that never had a share has no watermark until it receives one.
                None => home.is_chain_configured(),
            }
        };
        let Some(member) = self.plan.members().into_iter().find(lacks_limit) else {
            let above = ceiling.map_or_else(|| self.highest_height(), Height::get);
            self.stats.handed_over_keys += 1;
            self.trace.log(self.now, 0, || format!("another signer begins above {above}"));
            self.oracle.other_signer_above = Some(above);
            return self.roll_back_in_turn();
        };

        let is_done = match ceiling {
            Some(_) => self.set_ceiling(member, ceiling),
            None if removes_chain => self.remove_chain(member, chain()),
            None => self.run_state_command(member, chain(), StateCommand::Export),
        };

        // After a refusal, the cosigner needs time to start and to recover its state.
        let delay = self.rng.between(10, 200) * MS + if is_done { 0 } else { 800 * MS };
        self.run_after(delay, Self::limit_next_member);
    }

    /// Removes the chain from the last member's settings. The other members must keep signing.
    pub fn remove_chain_from_last_member(&mut self) {
        self.remove_chain(self.plan.members().pop_last().unwrap(), chain());
    }

    /// Restarts a member without the chain in its settings. Returns `false` if it had none.
    pub fn remove_chain(&mut self, member: MemberId, chain: &ChainId) -> bool {
        if !self.home_of(member).is_configured(chain) {
            return false;
        }

        let seat = self.own_seat(member);
        self.stop(seat);
        self.allow_state_recovery(seat);
        self.home_of(member).remove_chain(chain);
        self.stats.removed_chains += 1;
        self.trace.log(self.now, 0, || format!("member {member} leaves {chain} out"));
        true
    }

    /// Keeps rolling back one disk after another. The cluster could only forget the handover if
    /// several disks lost it in turn.
    fn roll_back_in_turn(&mut self) {
        if !self.faults_ended {
            self.roll_back();
            let delay = self.rng.between(300, 900) * MS;
            self.run_after(delay, Self::roll_back_in_turn);
        }
    }

    /// Runs `state trust-disk` on a cosigner that is stuck in state recovery. Its disk is healthy,
    /// or so stale that the command must refuse it.
    pub fn trust_disk(&mut self) {
        let is_stuck = |member: &MemberId| {
            let seat = self.own_seat(*member);
            self.seats[seat].process.map(|pid| &self.processes[&pid]).is_some_and(|process| {
                let has_waited =
                    process.recovery_started_at.is_some_and(|at| at + 300 * MS < self.now);
                has_waited && process.engine.snapshot().recovery.is_some()
            })
        };
        let is_allowed = |member: &MemberId| {
            !self.is_faulty(*member) || self.home_of(*member).history.is_known_stale
        };
        let waiting = self.plan.members().into_iter().filter(is_stuck).rfind(is_allowed);
        let Some(member) = waiting else { return };

        // Stopping the process can complete its recovery.
        let seat = self.own_seat(member);
        self.stop(seat);
        let is_stale = self.home_at(seat).history.is_known_stale;
        if self.is_faulty(member) && !is_stale {
            return;
        }

        // The command warns that these images must not be restored while a peer is cut off.
        self.backups
            .retain(|(owner, copy)| *owner != member || !copy.history.is_after_planned_stop);

        let trust = |home: StoppedHome<'_>| state::trust_disk(home, || Ok(()));
        let is_trusted = self.run_stopped(member, "state trust-disk", trust).is_some();
        self.stats.trusted += u64::from(is_trusted);
        if is_trusted && is_stale {
            self.report_violation(
                "`state trust-disk` refuses a disk that is known to be stale",
                None,
            );
        }
    }

    /// Deletes a member's `state/`, and runs `state rejoin`.
    pub fn rejoin(&mut self) {
        if let Some(member) = self.pick_fault_target() {
            self.rejoin_member(member);
        }
    }

    pub fn rejoin_member(&mut self, member: MemberId) {
        self.stop_for_fault(self.own_seat(member), member);
        self.stats.rejoined += 1;
        self.trace.log(self.now, 0, || format!("member {member} has lost its state, and rejoins"));
        self.lose_state(member);
    }

    fn lose_state(&mut self, member: MemberId) {
        let seat = self.own_seat(member);
        let home = &mut self.homes[self.seats[seat].home];
        fs::remove_dir_all(home.dir.state()).unwrap();
        state::rejoin(&home.dir, |_| Ok(()), HOOKS).unwrap();
        home.history = DiskHistory::default();

        self.expect_state_current(seat, Some(false));
        self.oracle.note_rollback(member, self.seats[seat].home);
        self.start_later(seat);
    }

    /// Replaces a machine that was lost with its keys.
    pub fn lose_machine(&mut self) {
        match self.pick_fault_target() {
            Some(member) if !self.has_stale_share() => self.replace(member),
            _ => {}
        }
    }

    /// Destroys a member's machine. The new one gets its certificate and a peer's member list.
    pub fn replace(&mut self, member: MemberId) {
        let seat = self.own_seat(member);
        self.stop_for_fault(seat, member);
        self.switch_off(self.seats[seat].machine);

        let others = self.homes.iter().filter(|home| home.member != member);
        let newest = others.filter_map(|home| home.cluster()).max_by_key(|list| list.serial());
        write_empty_member(&self.home_at(seat).dir, member, &newest.unwrap());

        self.stats.replaced += 1;
        self.trace.log(self.now, 0, || format!("a new machine becomes member {member}"));
        self.lose_state(member);
    }
}
