//! The way back: from any state with a threshold of shares of one generation, the procedure in
//! docs/recovery.md leads back to signing.
//!
//! A *disaster* interrupts a schedule at a random time. Each member keeps its disk, gets an old
//! image or a backup, or is destroyed. The chain then advances past every watermark, and nothing
//! may be signed at the heights that it has passed.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::time::Duration;

use cosigner::types::{Height, MemberId};
use cosigner_daemon::cluster_recovery::Participant;
use cosigner_engine::custody::cluster_recovery::{KeyPlan, Machine, Plan, PlanError, ShareState};
use cosigner_engine::key_state::{Command, Request, SignedSince, StartingPoint};
use cosigner_home::keystore::StoredKeys;
use cosigner_home::load::{known_shares, lock_state};
use cosigner_home::rollback::DiskVerdict;
use futures_util::future::join_all;

use super::command_line::CommandLine;
use super::crash::{Crash, attempt};
use super::keys::{chain, identity, new_identity};
use super::plan::{FaultKind, SECOND};
use super::playbook::{is_done, request};
use super::rollbacks::{Act, DiskHistory};
use super::tasks::WorldHandle;
use super::validators::{Purpose, prevote};
use super::world::{NO_PROCESS, Violation, World};

/// Adding this to a seed interrupts its schedule with a disaster.
pub const DISASTER_OFFSET: u64 = 2_000_000_000_000;

const MAX_WRITES: u64 = 16;

impl World {
    pub fn run_with_disaster(&mut self) -> Result<(), Violation> {
        self.node_plan = None;
        let length =
            if self.has_fault(FaultKind::Playbook) { 10 * SECOND } else { self.plan.faults_end_at };
        let at = self.rng.below(length);
        self.run_after(at, |world| world.done = true);
        self.run()?;

        // A standalone signer has no cluster.
        if self.plan.is_standalone() {
            return Ok(());
        }
        self.stop_everything();
        self.replace_disks();
        self.cancel_starts();
        let Some(participants) = self.destroy_machines() else { return Ok(()) };

        let plan = self.recover_cluster(participants, false).map_err(|error| Violation {
            property: format!("a threshold of shares can be recovered: {error}"),
            hrs: None,
        })?;
        let (participants, key) = (
            plan.participants(),
            plan.keys.iter().find(|key| key.chain == *chain()).unwrap().clone(),
        );
        self.trace.log(self.now, NO_PROCESS, || format!("{participants:?} recover {key:?}"));
        participants.iter().for_each(|member| self.start_recovered(*member, &key));
        self.validators.leader = Some(self.rng.pick(&Vec::from_iter(participants.clone())));
        self.stats.recovered_clusters += 1;

        let is_holder = |member: &MemberId| key.share_of(*member) == ShareState::Current;
        let holders = Vec::from_iter(participants.iter().copied().filter(is_holder));
        self.spawn(NO_PROCESS, activate(self.tasks.handle.clone(), holders, key));
        self.done = false;
        self.run()
    }

    /// Cuts the power, and stops all operators and other signers.
    fn stop_everything(&mut self) {
        self.validators.highest = self.highest_height();
        for pid in Vec::from_iter(self.processes.keys().copied()) {
            self.kill(pid, true);
        }
        self.end_tasks(NO_PROCESS);
        self.validators.requests.clear();
        self.blocked.clear();
        self.adversary.disable();
        self.faults_ended = true;
    }

    fn cancel_starts(&mut self) {
        self.clear_queue();
        self.seats.iter_mut().for_each(|seat| seat.starting = false);
    }

    fn replace_disks(&mut self) {
        self.advance_chain();
        for member in self.plan.members() {
            let home = self.seats[self.own_seat(member)].home;
            let images: Vec<_> =
                self.backups.iter().filter(|(owner, _)| *owner == member).collect();
            if !images.is_empty() && self.rng.per_mille(300) {
                self.homes[home].restore(&self.rng.pick(&images).1);
            }
            if self.rng.per_mille(500) {
                self.lose_state(member);
            }
            self.oracle.note_rollback(member, home);
        }
        self.advance_chain();
    }

    fn advance_chain(&mut self) {
        let on_disk = self.homes.iter().filter_map(|home| home.readable_record()?.hrs());
        let signed = on_disk.chain(self.own_votes.iter().map(|vote| vote.hrs()));
        let heights = signed.map(|hrs| hrs.height.get());
        self.validators.highest = heights.fold(self.validators.highest, i64::max) + 1;

        self.oracle.other_signer_above = None;
        self.oracle.old_signer_up_to = Some(self.validators.highest);
    }

    /// Returns the survivors, or `None` if even all members have too few shares.
    fn destroy_machines(&mut self) -> Option<BTreeSet<MemberId>> {
        let mut survivors = Some(self.plan.members()).filter(|all| self.has_threshold(all))?;
        for member in self.plan.members() {
            let rest = &survivors - &BTreeSet::from([member]);
            if self.rng.per_mille(400) && self.has_threshold(&rest) {
                survivors = rest;
            }
        }
        Some(survivors)
    }

    fn has_threshold(&self, members: &BTreeSet<MemberId>) -> bool {
        if self.initial_key.is_whole() {
            return members.len() >= self.plan.key_setup.t().into();
        }

        let held = |member: &MemberId| {
            let home = self.home_of(*member);
            let keystore = StoredKeys::from_home(&home.dir).unwrap().read(None).unwrap();
            known_shares(&keystore, &home.cluster().unwrap(), chain()).unwrap().held
        };
        let all: Vec<_> = members.iter().flat_map(held).collect();
        all.iter().any(|(generation, key)| {
            let copies = all.iter().filter(|(other, _)| other == generation).count();
            copies >= key.threshold.unwrap().t().into()
        })
    }

    /// Runs `state recover-cluster` on these members, until no crash interrupts it. A member whose
    /// newer shares are of no use is destroyed, because it has no other key.
    pub fn recover_cluster(
        &mut self,
        mut members: BTreeSet<MemberId>,
        drops_unmatched: bool,
    ) -> Result<Plan, String> {
        let destroyed = &self.plan.members() - &members;
        let homes = Vec::from_iter(members.iter().map(|id| (*id, self.home_of(*id).dir.clone())));
        let locks = Vec::from_iter(homes.iter().map(|(_, home)| lock_state(home).unwrap()));

        let mut participants = BTreeMap::new();
        for ((member, home), locked) in homes.iter().zip(&locks) {
            let next_identity = new_identity(&mut self.rng);
            let prepared =
                Participant::prepare(home, locked, &destroyed, drops_unmatched, next_identity);
            participants.insert(*member, prepared.map_err(|error| error.to_string())?);
        }

        let machine = |(member, own): (&MemberId, &Participant<'_>)| {
            let identity = Some(identity(*member).pin());
            (*member, Machine { offer: own.offer.clone(), identity, is_verified: true })
        };
        let machines = participants.iter().map(machine).collect();
        let plan = match Plan::new(*members.first().unwrap(), &machines) {
            Err(PlanError::UnmatchedShares(member, _)) => {
                members.remove(&member);
                None
            }
            plan => Some(plan.map_err(|error| error.to_string())?.unwrap()),
        };

        let mut is_complete = plan.is_some();
        for (member, own) in participants {
            is_complete &= plan.as_ref().is_some_and(|plan| self.write_plan(member, own, plan));
        }
        drop(locks);
        if is_complete { Ok(plan.unwrap()) } else { self.recover_cluster(members, drops_unmatched) }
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

    fn start_recovered(&mut self, member: MemberId, key: &KeyPlan) {
        let seat = self.own_seat(member);
        if key.share_of(member) == ShareState::Current {
            // The operator adds a removed chain to the settings again.
            self.home_at(seat).add_chain(&key.chain, &self.initial_key);
        }
        self.start_after_recovery(seat);
    }

    pub fn start_after_recovery(&mut self, seat: usize) {
        self.homes[self.seats[seat].home].history = DiskHistory::default();
        self.note_act(seat, Act::Uncounted, None);
        // A boot record in another place may know a chain that no restored disk has.
        self.expect_state_current(seat, (self.plan.rates.other_launcher == 0).then_some(true));
        self.start_later(seat);
    }

    /// Asks for the last height that may have been signed before the disaster.
    fn request_passed_height(&mut self) {
        let height = Height::new(self.oracle.old_signer_up_to.unwrap()).unwrap();
        let serving = self.processes.values().filter(|own| own.has_chain_loaded);
        for pid in Vec::from_iter(serving.map(|own| own.pid)) {
            self.ask(pid, prevote(height, 1, 1), None, Purpose::Noise);
        }
    }
}

/// Runs an old playbook, then the manual's commands, and then the liveness check.
async fn activate(handle: WorldHandle, holders: Vec<MemberId>, key: KeyPlan) {
    let begin = request(&Command::Begin(StartingPoint::Chain), true);
    let id = key.stop().id;
    let mut steps = vec![
        (begin.clone(), false),
        (Request { recovery_id: Some(id - 1), ..begin.clone() }, false),
        (Request { recovery_id: Some(id), ..begin }, true),
    ];
    if key.surviving.ceiling.is_some() {
        steps.push((request(&Command::Resume(SignedSince::Nothing), true), true));
    }

    handle.sleep(SECOND).await;
    for (request, must_succeed) in steps {
        let request = Request { wait: Some(Duration::from_secs(20)), ..request };
        let run = |member: &MemberId| {
            CommandLine::default().run(handle.clone(), *member, request.clone())
        };
        let outcomes = join_all(holders.iter().map(run)).await;
        if outcomes.iter().any(|outcome| is_done(outcome) != must_succeed) {
            let property =
                format!("only the manual's commands succeed: {request:?} gives {outcomes:?}");
            handle.with(|world| world.report_violation(property, None)).await;
        }
        handle.with(World::request_passed_height).await;
    }

    let check_liveness = move |world: &mut World| {
        world.unchecked_seats = holders.iter().map(|member| world.own_seat(*member)).collect();
        world.check_next_seat();
    };
    handle.with(check_liveness).await;
}
