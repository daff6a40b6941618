//! Loses any number of machines, and follows "Recover the cluster" in docs/recovery.md.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;

use cosigner::types::MemberId;
use cosigner_daemon::cluster_recovery::Participant;
use cosigner_engine::custody::cluster_recovery::{KeyPlan, Machine, Machines, Plan, add_visitors};
use cosigner_engine::key_state::{Command, StartingPoint};
use cosigner_home::load::lock_state;
use cosigner_home::rollback::DiskVerdict;

use super::Operator;
use super::steps::Step;
use crate::crash::{Crash, attempt};
use crate::keys::new_identity;
use crate::rollbacks::{Act, DiskHistory};
use crate::world::World;

const MAX_WRITES: u64 = 16;
const ID_RANGE: u64 = 1_000_000_000;

impl Operator {
    pub(super) async fn lose_machines_and_recover(&mut self) {
        let plan = self.handle.with(World::lose_machines_and_recover).await;
        self.activate_recovered(plan).await;
    }

    /// Runs steps 4 and 5.
    pub(super) async fn activate_recovered(&mut self, plan: Option<Plan>) {
        let Some(plan) = plan else {
            let property = "a threshold of backups of one generation can be recovered";
            return self.handle.with(move |world| world.report_violation(property, None)).await;
        };

        (self.recovery, self.unfinished) = (Some(plan.id), None);
        for key in plan.keys.iter().filter(|key| key.generation.is_some()) {
            let command = Command::Begin(StartingPoint::Chain);
            let (chain, recovery) = (key.chain.clone(), Some(key.stop().id));
            self.run_playbook(vec![Step::Command { chain, command, recovery, origin: None }]).await;
        }
        if self.rng.per_mille(800) {
            self.replace_lost_members().await;
        }
    }
}

impl World {
    /// Each member keeps its disk, gets an image or a backup of any age, or is destroyed. If those
    /// have too few shares, the operator finds the newest disks after all.
    fn lose_machines_and_recover(&mut self) -> Option<Plan> {
        self.stop_all();
        let newest = BTreeMap::from_iter(self.member_homes().map(|it| (it.member, it.copy())));

        // Backups are usually made together, and often all machines are lost.
        let (any_age, loses_all) = (self.rng.below(1000), self.rng.per_mille(500));
        let age = self.rng.pick(&[0, any_age]);
        for member in self.members() {
            let home = self.seats[self.own_seat(member)].home;
            let backups = &self.homes[home].backups;
            let backup = backups.get(backups.len() * age as usize / 1000).cloned();
            match (self.rng.below(if loses_all { 2 } else { 5 }), backup) {
                (0 | 1, _) if self.rng.per_mille(100) && self.can_spare(member) => {
                    self.destroy(member)
                }
                (0 | 1, Some(backup)) => self.restore_backup(member, &backup),
                (2, Some(_)) => {
                    let images = self.backups.iter().filter(|(owner, _)| *owner == member);
                    let image = &self.rng.pick(&Vec::from_iter(images)).1;
                    self.homes[home].restore(image);
                    self.oracle.note_rollback(member, home);
                }
                _ => {}
            }
        }

        self.forget_stops();
        self.recover_cluster().or_else(|| {
            for member in self.members() {
                let home = self.seats[self.own_seat(member)].home;
                self.homes[home].restore(&newest[&member]);
            }
            self.recover_disks_or_backups()
        })
    }

    /// Follows the advice of a recovery that fails: restores backups of one generation, and shuts
    /// the other machines down permanently.
    pub(super) fn recover_disks_or_backups(&mut self) -> Option<Plan> {
        self.recover_cluster().or_else(|| {
            let backups = self.matching_backups(&self.members())?;
            for member in self.members() {
                match backups.get(&member) {
                    Some(backup) => self.restore_backup(member, backup),
                    None => self.destroy(member),
                }
            }
            self.forget_stops();
            self.recover_cluster()
        })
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

    /// Recovers the stopped members, destroys the machines that cannot take part, and starts the
    /// others.
    fn recover_cluster(&mut self) -> Option<Plan> {
        let plan = self.run_recovery_commands();
        self.count_action("state recover-cluster".to_owned(), plan.is_some());
        let plan = plan?;
        for KeyPlan { chain, shares, surviving, .. } in &plan.keys {
            let describe = || format!("operator: recovers {chain}: {shares:?}, {surviving:?}");
            self.trace.log(self.now, 0, describe);
        }

        let usable = &plan.participants() - &plan.mismatched();
        let unusable = &self.members() - &usable;
        if !unusable.is_empty() {
            self.forget_stops();
        }
        for member in &usable {
            let seat = self.own_seat(*member);
            self.homes[self.seats[seat].home].history = DiskHistory::default();
            self.note_act(seat, Act::Uncounted, None);
            // A boot record in another place may know a chain that no restored disk has.
            self.expect_state_current(seat, (self.plan.rates.other_launcher == 0).then_some(true));
            self.start_later(seat);

            // The other machines' backups are about to be destroyed.
            if !unusable.is_empty() {
                self.back_up(*member);
            }
        }

        unusable.into_iter().for_each(|member| self.destroy(member));
        self.faulty = None;
        Some(plan)
    }

    /// Runs `state recover-cluster --drop-unmatched-shares` on all machines, until no crash
    /// interrupts it. Each gets `--destroyed` for the members of its list that have no machine.
    fn run_recovery_commands(&mut self) -> Option<Plan> {
        let members = self.members();
        let homes = Vec::from_iter(self.member_homes().map(|home| (home.member, home.dir.clone())));
        let locks = Vec::from_iter(homes.iter().map(|(_, home)| lock_state(home).unwrap()));

        let (mut participants, mut machines) = (BTreeMap::new(), Machines::new());
        for ((member, home), locked) in homes.iter().zip(&locks) {
            let listed = BTreeSet::from_iter(home.cluster().unwrap().members().keys().copied());
            let (destroyed, next_identity) = (&listed - &members, new_identity(&mut self.rng));
            let own = Participant::prepare(home, locked, &destroyed, true, next_identity);
            let own = self.log_refusal("state recover-cluster", own)?;

            let identity = Some(self.home_of(*member).identity);
            let machine = Machine { offer: own.offer.clone(), identity, is_verified: true };
            machines.insert(*member, machine);
            participants.insert(*member, own);
        }

        let mut plan = self.agreed_plan(&machines)?;
        self.draw_recovery_id(&mut plan);
        let mut is_complete = true;
        for (member, own) in participants {
            is_complete &=
                !plan.participants().contains(&member) || self.write_plan(member, own, &plan);
        }
        drop(locks);
        if is_complete { Some(plan) } else { self.run_recovery_commands() }
    }

    /// The plan that most machines derive, if every machine that its participants hear has it too.
    fn agreed_plan(&self, machines: &Machines) -> Option<Plan> {
        let derive = |member: &MemberId| {
            let plan = Plan::new(*member, &heard_by(*member, machines));
            Some((*member, self.log_refusal("state recover-cluster", plan)??))
        };
        let plans = BTreeMap::from_iter(machines.keys().filter_map(derive));

        let is_agreed = |plan: &&Plan| {
            let participants = plan.participants().into_iter();
            let mut heard = participants.flat_map(|member| heard_by(member, machines).into_keys());
            heard.all(|member| plans.get(&member).is_some_and(|own| own.hash == plan.hash))
        };
        plans.values().filter(is_agreed).max_by_key(|plan| plan.participants().len()).cloned()
    }

    /// The random part of an ID is a hash that covers the shares, which no seed determines.
    fn draw_recovery_id(&mut self, plan: &mut Plan) {
        let last_number = plan.keys.iter().map(|key| key.surviving.last_number).max().unwrap();
        if plan.id <= last_number {
            self.report_violation("a recovery ID is above every known stop", None);
        }

        plan.id = last_number + self.rng.between(1, ID_RANGE);
        plan.keys.iter_mut().for_each(|key| key.id = plan.id);
    }

    /// Returns `false` if the command has crashed.
    fn write_plan(&mut self, member: MemberId, own: Participant<'_>, plan: &Plan) -> bool {
        let seat = self.own_seat(member);
        let crash = self.rng.per_mille(200).then(|| Crash::draw(&mut self.rng, MAX_WRITES));
        let stored = |world: &Self| world.home_at(seat).watermark().map(|stored| stored.record);
        let certificate = |world: &Self| fs::read(world.home_at(seat).dir.certificate_key()).ok();
        let before = (stored(self), certificate(self));

        let is_complete = attempt(crash, || own.write(plan).unwrap()).result.is_some();
        let is_partial = stored(self) != before.0 && certificate(self) == before.1;
        if is_partial
            && matches!(self.verdict_after_reboot(seat), Some(DiskVerdict::Unverified { .. }))
        {
            self.report_violation(
                "a disk counts as lost until its recovery is complete (I8)",
                None,
            );
        }

        self.stats.interrupted_recoveries += u64::from(!is_complete);
        is_complete
    }
}

/// The offers that a member's command gets: from the peers that it can authenticate, and from the
/// others that call it.
fn heard_by(me: MemberId, machines: &Machines) -> Machines {
    let own = (&me, &machines[&me]);
    let (mut heard, mut visitors) = (Machines::new(), Machines::new());
    for other @ (member, machine) in machines {
        if *member == me || own.1.knows(other) {
            heard.insert(*member, machine.clone());
        } else if machine.knows(own) {
            visitors.insert(*member, Machine { is_verified: false, ..machine.clone() });
        }
    }
    add_visitors(&mut heard, visitors);
    heard
}
