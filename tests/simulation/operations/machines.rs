//! Backups, images and lost machines.

use std::collections::BTreeMap;
use std::fs;
use std::sync::Arc;

use cosigner::types::MemberId;
use cosigner_engine::custody::cluster_recovery::Plan;
use cosigner_engine::key_state::{Command, StartingPoint};
use cosigner_home::commands::backup::{OpenedBackup, write_backup};
use cosigner_home::commands::destination::Destination;
use cosigner_home::config::Overrides;

use super::Operator;
use super::steps::{PASSPHRASE, Step};
use crate::image::{recreate, write_private};
use crate::plan::{MS, Micros, SECOND};
use crate::rollbacks::DiskHistory;
use crate::setup::HOOKS;
use crate::world::World;

/// How long the operator waits for a restored cosigner to become ready.
const RECOVERY_TIMEOUT: Micros = 5 * SECOND;

const RECORD_FILE: &str = "backup.json";

/// The file that `cosigner backup` writes.
type Backup = Arc<Vec<u8>>;

/// The backups of each member, oldest first.
pub type Backups = BTreeMap<MemberId, Vec<Backup>>;

impl Operator {
    pub(super) async fn back_up_all(&mut self) {
        for member in self.members.clone() {
            self.back_up(member).await;
        }
    }

    async fn back_up(&mut self, member: MemberId) -> Option<Backup> {
        let backup = self.handle.with(move |world| world.back_up(member)).await;
        self.backups.entry(member).or_default().extend(backup.clone());
        self.count("backup", backup.is_some()).await;
        backup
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

    pub(super) async fn restore_backup(&mut self) {
        let member = self.rng.pick(&self.members);
        let backup = self.rng.pick(&self.backups[&member]);
        self.restore(member, backup).await;
    }

    async fn restore(&mut self, member: MemberId, backup: Backup) -> bool {
        let restore = move |world: &mut World| {
            if let Some(exclusion) = world.exclusion_of_restore(member) {
                world.count_action(format!("excluded: {exclusion:?}"), false);
                return false;
            }
            world.stop_for_fault(world.own_seat(member), member);
            world.restore_backup(member, &backup);
            world.count_action("restore".to_owned(), true);
            true
        };
        self.handle.with(restore).await
    }

    pub(super) async fn move_all(&mut self) {
        let mut playbooks = self.history.clone();
        playbooks.retain(|playbook| playbook.iter().any(|step| step.stopped_member().is_some()));
        let playbook = if playbooks.is_empty() { Vec::new() } else { self.rng.pick(&playbooks) };

        for member in self.members.clone() {
            let Some(backup) = self.back_up(member).await else { return };
            if !self.restore(member, backup).await {
                return;
            }
            for step in playbook.iter().filter(|step| step.stopped_member() == Some(member)) {
                self.perform(step, true).await;
            }

            let deadline = self.handle.now() + RECOVERY_TIMEOUT;
            while self.handle.now() < deadline
                && self.handle.with(move |world| world.is_faulty(member)).await
            {
                self.handle.sleep(200 * MS).await;
            }
        }
    }

    pub(super) async fn lose_machines_and_recover(&mut self) {
        let backups = self.backups.clone();
        let plan = self.handle.with(move |world| world.lose_machines_and_recover(&backups)).await;
        self.activate_recovered(plan).await;
    }

    /// Runs step 4 of the manual's cluster recovery.
    pub(super) async fn activate_recovered(&mut self, plan: Option<Plan>) {
        self.count("state recover-cluster", plan.is_some()).await;
        let Some(plan) = plan else { return };

        self.recovery = Some(plan.id);
        for key in plan.keys.iter().filter(|key| key.generation.is_some()) {
            let command = Command::Begin(StartingPoint::Chain);
            let (chain, recovery) = (key.chain.clone(), Some(key.stop().id));
            self.run_playbook(vec![Step::Command { chain, command, recovery, origin: None }]).await;
        }
    }
}

impl World {
    /// Runs `cosigner backup`, and also takes an image.
    fn back_up(&mut self, member: MemberId) -> Option<Backup> {
        self.backups.push((member, self.home_of(member).copy()));

        let (home, path) = (&self.home_of(member).dir, self.root.join("backup"));
        let settings = home.settings(&Overrides::default()).unwrap();
        let (out, record) = (Destination::New(&path, None), (RECORD_FILE, || Ok(())));
        write_backup(home, &settings, PASSPHRASE, &out, record, HOOKS.note).ok()?;

        let backup = fs::read(&path).unwrap();
        fs::remove_file(path).unwrap();
        Some(Arc::new(backup))
    }

    /// Runs `cosigner restore` on a new machine, in place of a member's stopped one.
    fn restore_backup(&mut self, member: MemberId, backup: &[u8]) {
        let seat = self.own_seat(member);
        self.switch_off(self.seats[seat].machine);

        let home = &mut self.homes[self.seats[seat].home];
        recreate(home.dir.root());
        home.history = DiskHistory::default();

        let passphrase = || Ok(PASSPHRASE.text.to_owned().into());
        let opened =
            OpenedBackup::<()>::decrypt("backup", backup, PASSPHRASE.memory_kib, passphrase);
        let write_record = |(): &(), home: &cosigner_home::Home| {
            write_private(&home.root().join(RECORD_FILE), &[]);
            Ok(())
        };
        let restore = opened.unwrap().plan(&[], false, home.dir.now()).unwrap();
        restore.write(&home.dir, || Ok(()), (RECORD_FILE, write_record), HOOKS).unwrap();

        self.oracle.note_rollback(member, self.seats[seat].home);
        self.expect_state_current(seat, Some(false));
        self.start_later(seat);
    }

    /// Each member keeps its disk, or gets an image or a backup of any age. If those have too few
    /// shares, the operator finds the newest disks after all.
    fn lose_machines_and_recover(&mut self, backups: &Backups) -> Option<Plan> {
        self.stop_all();
        let members = self.plan.members();
        let newest = Vec::from_iter(members.iter().map(|member| self.home_of(*member).copy()));

        // Backups are usually made together, and often all machines are lost.
        let (age, loses_all) = (self.rng.below(1000), self.rng.per_mille(500));
        for &member in &members {
            let (home, own) = (self.seats[self.own_seat(member)].home, &backups[&member]);
            match self.rng.below(if loses_all { 2 } else { 5 }) {
                0 | 1 => self.restore_backup(member, &own[own.len() * age as usize / 1000]),
                2 => {
                    let images = self.backups.iter().filter(|(owner, _)| *owner == member);
                    let image = &self.rng.pick(&Vec::from_iter(images)).1;
                    self.homes[home].restore(image);
                    self.oracle.note_rollback(member, home);
                }
                _ => {}
            }
        }

        self.forget_stops();
        self.recover_all().or_else(|| {
            self.homes.iter_mut().zip(&newest).for_each(|(home, disk)| home.restore(disk));
            self.recover_all()
        })
    }

    /// Follows the advice of a recovery that finds too few shares of one generation. Restores of
    /// different ages can leave each member with another one.
    pub(super) fn recover_from_first_backups(&mut self, backups: &Backups) -> Option<Plan> {
        backups.iter().for_each(|(member, own)| self.restore_backup(*member, &own[0]));
        self.forget_stops();
        self.recover_all()
    }

    /// A stop survives only on a disk.
    fn forget_stops(&mut self) {
        for chain in self.chains.all.values_mut() {
            (chain.paused_above, chain.handed_over_above) = (None, None);
        }
    }

    pub(super) fn stop_all(&mut self) {
        self.pids().into_iter().for_each(|pid| self.kill(pid, false));
    }

    /// Runs `state recover-cluster --drop-unmatched-shares` on all members, which are stopped.
    pub(super) fn recover_all(&mut self) -> Option<Plan> {
        let plan = self.recover_cluster(self.plan.members(), true);
        self.trace.log(self.now, 0, || match &plan {
            Ok(plan) => format!("operator: recovers {:?}", plan.keys),
            Err(error) => format!("operator: cannot recover: {error}"),
        });

        let plan = plan.ok()?;
        self.faulty = None;
        (0..self.seats.len()).for_each(|seat| self.start_after_recovery(seat));
        Some(plan)
    }
}
