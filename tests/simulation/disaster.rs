//! The way back: from any state with a threshold of shares of one generation, the procedure in
//! docs/recovery.md leads back to signing.
//!
//! A *disaster* interrupts a schedule at a random time. Each member keeps its disk, gets an old
//! image or a backup, or is destroyed. The chain then advances past every watermark, and nothing
//! may be signed at the heights that it has passed.

use std::collections::BTreeSet;
use std::time::Duration;

use cosigner::types::{CertificatePin, Height, MemberId};
use cosigner::watermark::{BootRecord, Opened, Record, Tag, WatermarkFile};
use cosigner_engine::custody::Generation;
use cosigner_engine::custody::cluster_recovery::{
    KeyOffer, KeyPlan, Machine, Offer, OfferedShares, Plan, PlanError, ShareState,
};
use cosigner_engine::key_state::{Command, Request, SignedSince, StartingPoint};
use futures_util::future::join_all;

use super::command_line::CommandLine;
use super::home::{Home, erase_boot_records};
use super::keys::chain;
use super::plan::{FaultKind, SECOND};
use super::playbook::{is_done, request};
use super::start::owner;
use super::tasks::WorldHandle;
use super::validators::{Purpose, prevote};
use super::world::{NO_PROCESS, Violation, World};

/// Adding this to a seed interrupts its schedule with a disaster.
pub const DISASTER_OFFSET: u64 = 2_000_000_000_000;

impl World {
    pub fn run_with_disaster(&mut self) -> Result<(), Violation> {
        self.node_plan = None;
        let length =
            if self.has_fault(FaultKind::Playbook) { 10 * SECOND } else { self.plan.faults_end_at };
        let at = self.rng.below(length);
        self.run_after(at, |world| world.done = true);
        self.run()?;

        // A standalone signer has no cluster.
        if self.plan.key_setup.n() == 1 {
            return Ok(());
        }
        self.stop_everything();
        self.replace_disks();
        let Some(participants) = self.destroy_machines() else { return Ok(()) };

        let plan = self.agree(participants).map_err(|error| Violation {
            property: format!("a threshold of shares can be recovered: {error}"),
            hrs: None,
        })?;
        let (participants, key) = (plan.participants(), plan.keys[0].clone());
        self.trace.log(self.now, NO_PROCESS, || format!("{participants:?} recover {key:?}"));
        participants.iter().for_each(|member| self.write_plan(*member, &key));
        self.validators.leader = Some(self.rng.pick(&Vec::from_iter(participants.clone())));
        self.stats.recovered_clusters += 1;

        let is_holder = |member: &MemberId| key.share_of(*member) == ShareState::Current;
        let holders = Vec::from_iter(participants.iter().copied().filter(is_holder));
        self.spawn(NO_PROCESS, activate(self.tasks.handle.clone(), holders, key));
        self.done = false;
        self.run()
    }

    fn home_of(&self, member: MemberId) -> &Home {
        &self.homes[self.seats[self.own_seat(member)].home]
    }

    /// Cuts the power, and stops all operators and other signers.
    fn stop_everything(&mut self) {
        self.validators.highest = self.highest_height();
        for pid in Vec::from_iter(self.processes.keys().copied()) {
            self.kill(pid, true);
        }
        self.end_tasks(NO_PROCESS);
        self.clear_queue();
        self.seats.iter_mut().for_each(|seat| seat.starting = false);
        self.validators.requests.clear();
        self.blocked.clear();
        self.adversary.disable();
        self.faults_ended = true;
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
                self.homes[home].lose_state(self.rng.incarnation(1));
            }
            self.oracle.note_rollback(member, home);
        }
        self.advance_chain();
    }

    fn advance_chain(&mut self) {
        let on_disk = self.homes.iter().filter_map(|home| self.readable_record(home)?.hrs());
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
        let all: Vec<_> = members.iter().flat_map(|member| self.shares_of(*member).held).collect();
        all.iter().any(|held| all.iter().filter(|other| *other == held).count() >= held.1.into())
    }

    /// Mirrors `cosigner_daemon::cluster_recovery::keys`.
    fn shares_of(&self, member: MemberId) -> OfferedShares {
        let keys = &self.home_of(member).keys;
        if self.initial_key.is_whole() {
            let whole = Generation { number: 1, setup: self.initial_key.key.setup };
            return OfferedShares {
                listed: Some(whole),
                held: [(whole, self.plan.key_setup.t())].into(),
                ..OfferedShares::default()
            };
        }
        let held = keys.known().into_iter().map(|(it, key)| (it, key.threshold.unwrap().t()));
        OfferedShares {
            listed: keys.active_generation(),
            held: held.collect(),
            ..OfferedShares::default()
        }
    }

    fn readable_record(&self, home: &Home) -> Option<Record> {
        match WatermarkFile::open_for_recovery(&home.dir, chain(), &self.initial_key.key.id).ok()? {
            Opened::Whole(file) => Some(file.record().clone()),
            Opened::Damaged { best, .. } => best,
        }
    }

    /// A member whose newer shares are of no use is destroyed, because it has no other key.
    fn agree(&mut self, mut participants: BTreeSet<MemberId>) -> Result<Plan, PlanError> {
        let certificate = CertificatePin(self.rng.bytes());
        let offer = |member: &MemberId| {
            let home = self.home_of(*member);
            let key = KeyOffer::new(
                chain().clone(),
                self.initial_key.key.id,
                self.readable_record(home).as_ref(),
                self.shares_of(*member),
                home.keys.is_chain_configured,
            );
            let participants = participants.clone();
            let offer = Offer {
                participants,
                certificate,
                previous_certificates: [].into(),
                keys: vec![key],
                member_list: String::new(),
                drops_unmatched: false,
            };
            (*member, Machine { offer, identity: None, is_verified: true })
        };
        let machines = participants.iter().map(offer).collect();

        match Plan::new(*participants.first().unwrap(), &machines) {
            Err(PlanError::UnmatchedShares(member, _)) => {
                participants.remove(&member);
                self.agree(participants)
            }
            plan => plan.map(Option::unwrap),
        }
    }

    /// Mirrors `ClusterRecovery::run` and `StoppedDisk::recover`, then starts the cosigner.
    fn write_plan(&mut self, member: MemberId, key: &KeyPlan) {
        let seat = self.own_seat(member);
        let next = key.record(self.wall(seat));
        let home = &mut self.homes[self.seats[seat].home];
        if home.file().exists() {
            WatermarkFile::replace(&home.dir, chain(), &key.key, &next, 0).unwrap();
        } else {
            WatermarkFile::create(&home.dir, chain(), &key.key, next.record()).unwrap();
        }

        if let Some(shares) = home.keys.known().remove(&key.generation.unwrap()) {
            home.keys.cluster = home.keys.cluster.with_key(shares).unwrap();
            // The operator adds a removed chain to the settings again.
            home.keys.is_chain_configured = true;
        }

        let tag = Tag(self.rng.bytes());
        home.incarnations.begin(self.rng.incarnation(home.incarnations.own.number + 1));
        home.incarnations.recorded.clear();
        home.incarnations.prove(tag);
        let boot_records = &self.machines[self.seats[seat].machine].boot_records;
        erase_boot_records(boot_records);
        let boot_record = BootRecord::open(boot_records, &owner(member)).unwrap();
        drop(boot_record.begin(&tag, &home.sequences(home.incarnations.seq)).unwrap());

        self.expect_state_current(seat, Some(true));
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
