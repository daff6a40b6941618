//! Operator commands on a stopped cosigner: `cosigner state …` and `cosigner member replace`.
//!
//! A start skips state recovery only if the machine's boot record has the same tag as the disk.
//! Commands therefore clear the tag to force a state recovery, and `state trust-disk` writes a
//! matching one.

use cosigner::types::{Height, MemberId};
use cosigner::watermark::{
    self, BootRecord, FileCondition, KeyState, Tag, WatermarkFile, peek, transition,
};

use super::home::erase_boot_records;
use super::keys::chain;
use super::plan::{FaultKind, MS};
use super::start::owner;
use super::world::{Pid, World};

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
    /// Models `state raise` to a height above the chain's.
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
        let above = self.rng.between(1, 3);
        let height = self.highest_height() + i64::try_from(above).unwrap();
        let event =
            watermark::KeyEvent::Raise(Height::new(height).unwrap(), FileCondition::Current);
        if self.change_watermark(member, event) {
            self.trace.log(self.now, 0, || format!("member {member} is raised to {height}"));
        }
    }

    /// Backs up every disk, then starts the handover: `state ceiling`, `state export` or removing
    /// the chain, on one member at a time.
    pub fn hand_over(&mut self) {
        if std::mem::replace(&mut self.hand_over.has_started, true) {
            return;
        }

        for member in self.plan.members() {
            let home = &self.homes[self.seats[self.own_seat(member)].home];
            self.backups.push((member, home.copy()));
        }

        if self.rng.per_mille(500) {
            self.hand_over.ceiling = Height::new(self.highest_height() + 2).ok();
        } else if !self.initial_key.is_whole() && !self.has_fault(FaultKind::HolderChanges) {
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
            let home = &self.homes[self.seats[self.own_seat(*member)].home];
            match peek(&home.dir, chain(), &self.initial_key.key.id) {
                Ok(stored) if ceiling.is_some() => stored.record.configured_ceiling() != ceiling,
                Ok(stored) if removes_chain => {
                    home.keys.is_chain_configured || stored.record.state().is_active()
                }
                Ok(stored) => stored.record.state() != KeyState::HandedOver,
                // A member that never had a share has no watermark until it receives one.
                Err(_) => home.keys.is_chain_configured,
            }
        };

        let Some(member) = self.plan.members().into_iter().find(lacks_limit) else {
            let above = ceiling.map_or_else(|| self.highest_height(), Height::get);
            self.stats.handed_over_keys += 1;
            self.trace.log(self.now, 0, || format!("another signer begins above {above}"));
            self.oracle.other_signer_above = Some(above);
            return self.roll_back_in_turn();
        };

        let is_set = match ceiling {
            Some(_) => self.change_watermark(member, watermark::KeyEvent::SetCeiling(ceiling)),
            None if removes_chain => self.remove_chain(member),
            None => self.change_watermark(member, watermark::KeyEvent::HandOver),
        };
        self.trace
            .log(self.now, 0, || format!("member {member} hands over at {ceiling:?}: {is_set}"));

        let delay = self.rng.between(10, 200) * MS;
        self.run_after(delay, Self::limit_next_member);
    }

    /// Removes the chain from the last member's settings. The other members must keep signing.
    pub fn remove_chain_from_last_member(&mut self) {
        let Some(member) = self.plan.members().pop_last() else { return };
        let is_chain_configured =
            self.homes[self.seats[self.own_seat(member)].home].keys.is_chain_configured;
        if is_chain_configured && self.remove_chain(member) {
            self.trace.log(self.now, 0, || format!("member {member} leaves the chain out"));
        }
    }

    /// Restarts a member without the chain in its settings.
    fn remove_chain(&mut self, member: MemberId) -> bool {
        let is_removed = self.change_watermark(member, watermark::KeyEvent::LeaveOut);
        let home = self.seats[self.own_seat(member)].home;
        self.homes[home].keys.is_chain_configured &= !is_removed;
        self.stats.removed_chains += u64::from(is_removed);
        is_removed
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

    /// Changes a watermark file as a command does, which forces a state recovery at the next start.
    pub fn change_watermark(&mut self, member: MemberId, event: watermark::KeyEvent<'_>) -> bool {
        let seat = self.own_seat(member);
        self.stop(seat);
        let now = self.wall(seat);

        let home = &mut self.homes[self.seats[seat].home];
        let own = home.watermark().map(|stored| stored.record);
        let Ok(next) = transition(own.as_ref(), event, now) else { return false };
        let Ok((mut file, ..)) = WatermarkFile::open(&home.dir, chain(), &self.initial_key.key.id)
        else {
            return false;
        };

        let boot_records = &self.machines[self.seats[seat].machine].boot_records;
        if let Ok(boot_record) = BootRecord::open(boot_records, &owner(member)) {
            boot_record.disown().unwrap();
        }
        home.incarnations.tag = None;

        let written = file.commit(&next);
        drop(file);
        self.expect_state_current(seat, Some(false));
        self.check_disk(self.seats[seat].home);
        written.is_ok()
    }

    /// Kills the seat's process, if any, without a power cut, and queues the next start.
    fn stop(&mut self, seat: usize) {
        match self.seats[seat].process {
            Some(pid) => self.kill(pid, false),
            None => self.start_later(seat),
        }
    }

    /// Models `state trust-disk` on a cosigner that is stuck in state recovery with a healthy disk.
    pub fn trust_disk(&mut self) {
        let is_stuck = |world: &Self, member: MemberId| {
            let process =
                world.seats[world.own_seat(member)].process.map(|pid| &world.processes[&pid]);
            process.is_some_and(|process| {
                let has_waited =
                    process.recovery_started_at.is_some_and(|at| at + 300 * MS < world.now);
                has_waited && process.engine.snapshot().recovery.is_some()
            })
        };

        let members = self.plan.members().into_iter();
        let waiting = members.filter(|id| is_stuck(self, *id) && !self.is_faulty(*id));
        let Some(member) = waiting.collect::<Vec<MemberId>>().pop() else { return };

        let seat = self.own_seat(member);
        self.stop(seat);
        let home = self.seats[seat].home;
        let tag = Tag(self.rng.bytes());
        let boot_records = &self.machines[self.seats[seat].machine].boot_records;
        let Ok(boot_record) = BootRecord::open(boot_records, &owner(member)) else { return };
        let home = &mut self.homes[home];

        let disk = home.sequences(home.incarnations.seq);
        if home.incarnations.lost || boot_record.contradicts(&disk).is_some() {
            return;
        }

        home.incarnations.prove(tag);
        home.incarnations.trusted = true;
        drop(boot_record.begin(&tag, &home.sequences(home.incarnations.seq)).unwrap());

        // Drop this member's backups that have a stop record. The command warns that they must not
        // be restored while a peer is cut off.
        self.backups.retain(|(owner, copy)| *owner != member || !copy.has_stop_record());
        self.expect_state_current(seat, None);
        self.stats.trusted += 1;
        self.trace.log(self.now, 0, || format!("the disk of member {member} is trusted"));
    }

    /// Models `state rejoin` after `state/` is lost. `keys/` survives.
    pub fn rejoin(&mut self) {
        let Some(member) = self.pick_fault_target() else { return };
        let seat = self.own_seat(member);
        let incarnation = self.rng.incarnation(1);
        self.stop_for_fault(seat, member);
        self.homes[self.seats[seat].home].lose_state(incarnation);
        self.stats.rejoined += 1;
        self.trace.log(self.now, 0, || format!("member {member} has lost its state, and rejoins"));
        self.restart_without_state(seat, member);
    }

    /// Replaces a machine that was lost with its keys.
    pub fn lose_machine(&mut self) {
        match self.pick_fault_target() {
            Some(member) if !self.has_stale_share() => self.replace(member),
            _ => {}
        }
    }

    /// Models `member replace`: the previous machine is destroyed, and an empty one gets a peer's
    /// member list.
    pub fn replace(&mut self, member: MemberId) {
        let seat = self.own_seat(member);
        let incarnation = self.rng.incarnation(1);
        self.stop_for_fault(seat, member);

        let others = self.homes.iter().filter(|home| home.member != member);
        let newest = others.max_by_key(|home| home.keys.cluster.serial()).unwrap();
        let list = newest.keys.cluster.clone();
        self.homes[self.seats[seat].home].reset_to_new_machine(list, incarnation);

        // A clone that was running on the same machine is destroyed too.
        let machine = self.seats[seat].machine;
        let on_machine = self
            .processes
            .iter()
            .filter(|(_, process)| self.seats[process.seat].machine == machine);
        for pid in on_machine.map(|(pid, _)| *pid).collect::<Vec<Pid>>() {
            self.kill(pid, false);
        }
        erase_boot_records(&self.machines[machine].boot_records);

        self.stats.replaced += 1;
        self.trace.log(self.now, 0, || format!("a new machine becomes member {member}"));
        self.restart_without_state(seat, member);
    }

    fn restart_without_state(&mut self, seat: usize, member: MemberId) {
        self.expect_state_current(seat, Some(false));
        self.oracle.note_rollback(member, self.seats[seat].home);
        self.start_later(seat);
    }
}
