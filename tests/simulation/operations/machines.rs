//! Backups, images and lost machines.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::sync::Arc;

use cosigner::types::{ChainId, Height, MemberId};
use cosigner_home::commands::backup::{OpenedBackup, write_backup};
use cosigner_home::commands::destination::Destination;
use cosigner_home::config::Overrides;

use super::Operator;
use super::steps::Step;
use crate::home::Backup;
use crate::image::{recreate, write_private};
use crate::rollbacks::DiskHistory;
use crate::setup::{HOOKS, PASSPHRASE};
use crate::state_commands::StateCommand;
use crate::world::World;

const RECORD_FILE: &str = "backup.json";

impl Operator {
    pub(super) async fn back_up_all(&self) {
        for member in self.members().await {
            self.handle.with(move |world| world.back_up(member)).await;
        }
    }

    pub(super) async fn restore_image(&mut self) {
        let restore = |world: &mut World| {
            let before = world.stats.roll_backs;
            world.roll_back();
            world.stats.roll_backs > before
        };
        let has_changed = self.handle.with(restore).await;
        self.count("restore an image", has_changed).await;
    }

    pub(super) async fn restore_backup(&self) {
        let restore = |world: &mut World| {
            let member = world.random_member();
            let backups = world.home_of(member).backups.clone();
            if !backups.is_empty() {
                let backup = world.rng.pick(&backups);
                world.restore_one_member(member, &backup);
            }
        };
        self.handle.with(restore).await;
    }

    pub(super) async fn rejoin(&self) {
        let rejoin = |world: &mut World| {
            let member = world.random_member();
            if !world.is_excluded(world.exclusion_of_restore(member)) {
                world.rejoin_member(member);
                world.count_action("state rejoin".to_owned(), true);
            }
        };
        self.handle.with(rejoin).await;
    }

    /// Returns whether the member has lost its machine.
    pub(super) async fn lose_machine(&self, member: MemberId) -> bool {
        let lose = move |world: &mut World| {
            let is_lost =
                !world.is_excluded(world.exclusion_of_restore(member)) && world.can_spare(member);
            if is_lost {
                world.stop_for_state_loss(member);
                world.destroy(member);
            }
            world.count_action("lose a machine".to_owned(), is_lost);
            is_lost
        };
        self.handle.with(lose).await
    }

    pub(super) async fn move_all(&mut self) {
        let mut playbooks = self.history.clone();
        playbooks.retain(|_| self.rng.per_mille(750));
        let steps = Vec::from_iter(playbooks.into_iter().flatten().map(Step::on_stopped_cosigner));

        for member in self.members().await {
            let restore = move |world: &mut World| {
                world.back_up(member).is_some_and(|it| world.restore_one_member(member, &it))
            };
            if !self.handle.with(restore).await {
                return;
            }
            for step in steps.iter().filter(|step| step.stopped_member() == Some(member)) {
                self.perform(step, true).await;
            }
            self.wait_until(move |world| !world.is_faulty(member)).await;
        }
    }
}

impl World {
    /// Runs `cosigner backup`, and also takes an image.
    pub(super) fn back_up(&mut self, member: MemberId) -> Option<Backup> {
        self.backups.push((member, self.home_of(member).copy()));

        let (home, path) = (&self.home_of(member).dir, self.root.join("backup"));
        let settings = home.settings(&Overrides::default()).unwrap();
        let (out, record) = (Destination::New(&path, None), (RECORD_FILE, || Ok(())));
        let written = write_backup(home, &settings, PASSPHRASE, &out, record, HOOKS.note);
        self.count_action("backup".to_owned(), written.is_ok());
        self.log_refusal("backup", written.map_err(|failure| failure.message))?;

        let home = self.seats[self.own_seat(member)].home;
        let keys = self.homes[home].keys().into_values().collect();
        let backup = Backup { file: Arc::new(fs::read(&path).unwrap()), keys };
        fs::remove_file(path).unwrap();
        self.homes[home].backups.push(backup.clone());
        Some(backup)
    }

    /// Restores a member while the others are running. Returns `false` if that is excluded.
    fn restore_one_member(&mut self, member: MemberId, backup: &Backup) -> bool {
        if self.is_excluded(self.exclusion_of_restore(member)) {
            return false;
        }
        self.stop_for_state_loss(member);
        self.restore_backup(member, backup);
        true
    }

    /// Runs `cosigner restore` on a new machine, in place of a member's stopped one.
    pub(super) fn restore_backup(&mut self, member: MemberId, backup: &Backup) {
        let seat = self.own_seat(member);
        self.switch_off(self.seats[seat].machine);

        let home = &mut self.homes[self.seats[seat].home];
        recreate(home.dir.root());
        home.history = DiskHistory::default();

        let passphrase = || Ok(PASSPHRASE.text.to_owned().into());
        let opened =
            OpenedBackup::<()>::decrypt("backup", &backup.file, PASSPHRASE.memory_kib, passphrase);
        let write_record = |(): &(), home: &cosigner_home::Home| {
            write_private(&home.root().join(RECORD_FILE), &[]);
            Ok(())
        };
        let restore = opened.unwrap().plan(&[], false, home.dir.now()).unwrap();
        restore.write(&home.dir, || Ok(()), (RECORD_FILE, write_record), HOOKS).unwrap();

        if !home.keys().into_values().eq(backup.keys.iter().copied()) {
            self.report_violation("`restore` brings back the keys that were backed up", None);
        }
        self.count_action("restore".to_owned(), true);
        self.oracle.note_rollback(member, self.seats[seat].home);
        self.expect_state_current(seat, Some(false));
        self.start_later(seat);
    }

    /// Stops a member that is about to lose some of its state.
    pub(super) fn stop_for_state_loss(&mut self, member: MemberId) {
        let seat = self.own_seat(member);
        self.stop_for_fault(seat, member);
        self.oracle.note_rollback(member, self.seats[seat].home);
        self.allow_state_recovery(seat);
    }

    pub(super) fn lose_watermark(&mut self, member: MemberId, chain: &ChainId) {
        if !self.is_excluded(self.exclusion_of_restore(member)) {
            self.stop_for_state_loss(member);
            let is_lost = self.home_of(member).delete_watermark(chain);
            self.count_action("lose a watermark".to_owned(), is_lost);
        }
    }

    /// A configured chain whose watermark the member has lost, and no peer has brought back.
    pub fn chain_without_watermark(&self, member: MemberId) -> Option<ChainId> {
        let home = self.home_of(member);
        let is_missing = |id: &&ChainId| home.is_configured(id) && home.watermark_of(id).is_none();
        let has_lost_state = self.oracle.rolled_back_members.contains(&member);
        self.chains.all.keys().find(is_missing).filter(|_| has_lost_state).cloned()
    }

    /// Follows the advice of a start that finds no watermark.
    pub fn repair_watermark(&mut self, member: MemberId, id: &ChainId) {
        let chain = &self.chains.all[id];
        if chain.other_signer_above.is_some() {
            self.home_of(member).remove_chain(id);
            self.start_later(self.own_seat(member));
        } else {
            let height = Height::new(chain.height + 1).unwrap();
            self.run_state_command(member, id, StateCommand::Init(height));
        }
    }

    /// Destroys a member's machine, with its images and backups.
    pub(super) fn destroy(&mut self, member: MemberId) {
        let seat = self.own_seat(member);
        self.switch_off(self.seats[seat].machine);
        self.seats[seat].is_destroyed = true;
        self.backups.retain(|(owner, _)| *owner != member);
        self.trace.log(self.now, 0, || format!("the machine of member {member} is destroyed"));
    }

    /// Whether the key survives without this member. A cluster with a whole key cannot replace one.
    pub(super) fn can_spare(&self, member: MemberId) -> bool {
        let others = &self.members() - &[member].into();
        !self.initial_key.is_whole() && self.matching_backups(&others).is_some()
    }

    /// The newest backups of these members that have a threshold of one generation of shares.
    pub(super) fn matching_backups(
        &self,
        members: &BTreeSet<MemberId>,
    ) -> Option<BTreeMap<MemberId, Backup>> {
        let backups_of = |member: &MemberId| self.home_of(*member).backups.iter();
        let keys = BTreeSet::from_iter(members.iter().flat_map(backups_of).flat_map(|it| &it.keys));

        keys.into_iter().rev().find_map(|key @ (_, threshold)| {
            let newest = |member: &MemberId| {
                Some((*member, backups_of(member).rfind(|it| it.keys.contains(key))?.clone()))
            };
            let backups = BTreeMap::from_iter(members.iter().filter_map(newest));
            (backups.len() >= *threshold).then_some(backups)
        })
    }
}
