//! The parameters of one schedule, drawn from its seed: cluster size, faults and fault rates.
//!
//! Probabilities are in thousandths. `rate(p, max)` enables a fault with probability `p`, at a rate
//! up to `max`.

use std::collections::BTreeSet;
use std::time::Duration;

use cosigner::types::MemberId;

use super::random::Rng;

/// Microseconds of virtual time.
pub type Micros = u64;
pub const MS: Micros = 1_000;
pub const SECOND: Micros = 1_000_000;

pub fn micros(duration: Duration) -> Micros {
    duration.as_micros().try_into().unwrap()
}

/// The offset of a correct clock. Offsets are unsigned, so a slow clock has a smaller one.
pub const NORMAL_SKEW_MS: u64 = 10_000_000;

/// The seeds from this one up to the playbooks run the general operator.
pub const FIRST_OPERATIONS_SEED: u64 = 500_000_000_000;

/// All seeds from this one on run a playbook.
pub const FIRST_PLAYBOOK_SEED: u64 = 1_000_000_000_000;

/// How the key is held.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum KeySetup {
    /// t of n shares.
    Shares(u16, u16),
    /// A whole key and n members that approve its use.
    Whole(u16),
}

impl KeySetup {
    pub fn n(self) -> u16 {
        match self {
            Self::Shares(_, n) | Self::Whole(n) => n,
        }
    }

    /// The number of shares or approvals that a signature needs.
    pub fn t(self) -> u16 {
        match self {
            Self::Shares(t, _) => t,
            Self::Whole(n) => n / 2 + 1,
        }
    }

    pub fn is_whole(self) -> bool {
        matches!(self, Self::Whole(_))
    }
}

/// How a malicious member misbehaves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ByzantineMode {
    /// The member obeys its watermark, but its messages are corrupted. Used if 2t ≤ n + 1, where
    /// two signing sets may have only the malicious member in common.
    Corrupting,
    /// The member also counts as signing anything, and sends arbitrary requests and messages. Used
    /// if 2t > n + 1, where any two signing sets also have an honest member in common.
    Equivocating,
}

/// Fault probabilities in thousandths. 0 disables a fault.
#[derive(Clone, Debug, Default)]
pub struct Rates {
    /// A message is lost, and its link breaks.
    pub lose: u64,
    /// A message is reordered, duplicated or replayed much later, which a real stream never does.
    pub reorder: u64,
    /// A message takes 20 to 400 ms.
    pub slow_message: u64,
    /// A watermark write takes 5 to 400 ms, or seconds.
    pub slow_write: u64,
    /// A write fails, and leaves all, part or none of its data on disk.
    pub failed_write: u64,
    /// The disk is too full to store the results of a state recovery.
    pub full_store: u64,
    /// The process dies between two effects.
    pub die_at_effect: u64,
    /// A start or a command is not launched by systemd, and so has another runtime directory.
    pub other_launcher: u64,
    /// A start or a command dies between two writes.
    pub die_at_start: u64,
    /// A call to the whole key fails or signs the wrong bytes.
    pub bad_key: u64,
    /// A node requests a random block, which may conflict with the other nodes' requests.
    pub conflict: u64,
    /// A request that may carry a vote extension has one.
    pub extension: u64,
    /// A node also requests a signature of raw bytes.
    pub raw: u64,
    /// The operator restarts a member that has just received a share. Drawn at every check.
    pub restart: u64,
}

impl Rates {
    fn draw(key_setup: KeySetup, rng: &mut Rng) -> Self {
        let mut rate = |per_mille: u64, max: u64| {
            if rng.per_mille(per_mille) { rng.between(1, max) } else { 0 }
        };

        Self {
            lose: rate(300, 20),
            reorder: rate(200, 60),
            slow_message: rate(300, 60),
            slow_write: rate(300, 200),
            failed_write: rate(150, 30),
            full_store: rate(100, 200),
            die_at_effect: rate(300, 10),
            die_at_start: rate(300, 500),
            other_launcher: rate(200, 700),
            bad_key: if key_setup.is_whole() { rate(300, 300) } else { 0 },
            conflict: rate(750, 700),
            extension: rate(300, 500),
            raw: rate(100, 100),
            restart: rate(700, 500),
        }
    }
}

/// The parameters of one schedule.
#[derive(Clone, Debug)]
pub struct Plan {
    pub seed: u64,
    pub key_setup: KeySetup,
    /// The number of additional members that start without a share.
    pub others: u16,
    pub rates: Rates,
    /// The kinds of cluster-wide fault that are injected at random intervals.
    pub faults: Vec<FaultKind>,
    pub fault_interval: Micros,
    pub malicious: Option<(MemberId, ByzantineMode)>,
    /// The number of CometBFT nodes.
    pub validators: usize,
    /// The mean delay between a response to a node and its next request.
    pub pace: Micros,
    /// The base one-way network latency.
    pub base_latency: Micros,
    /// The time at which fault injection ends.
    pub faults_end_at: Micros,
    /// The clock offset of each member, in milliseconds.
    pub skews: Vec<u64>,
    /// Whether stale images are [probed](super::rollbacks), which costs an image for each write.
    pub has_probes: bool,
}

/// A fault or operator action that the schedule injects at a random time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum FaultKind {
    Kill,
    /// A process gets SIGTERM while only t members can reach each other.
    PlannedStop,
    PowerCut,
    PowerCutOfAll,
    Partition,
    OneWay,
    /// Only t randomly chosen members can reach each other.
    RotateQuorum,
    Leader,
    TwoLeaders,
    RollBack,
    /// A second process starts on a copy of a member's disk.
    Clone,
    /// One slot of a watermark file is corrupted.
    Damage,
    /// A backup is taken, for a later rollback or clone.
    Backup,
    /// A link breaks.
    BreakLink,
    /// The operator reshares the key among the same holders.
    Reshare,
    /// The operator reshares the key, adding and removing holders.
    HolderChanges,
    /// The malicious member sends unsolicited messages.
    InjectMessages,
    /// The operator raises a watermark above the chain's height.
    Raise,
    /// The operator confirms that a disk is current.
    TrustDisk,
    /// A member loses its state and rejoins.
    Rejoin,
    /// A machine is lost with its keys, and is replaced.
    LoseMachine,
    /// One at a time, all members get a ceiling, export their state or remove the chain from their
    /// settings. Then another signer starts.
    HandOver,
    /// One member removes the chain from its settings.
    LeaveOut,
    /// The key is staged while the old signer is running. The old signer then stops, and the
    /// operators approve its last state.
    OldSigner,
    /// The operators repeatedly stop the key and let it sign again, on running cosigners.
    Playbook,
    /// The [general operator](super::operations) runs random commands at random times.
    Operations,
}

impl Plan {
    pub fn new(seed: u64) -> Self {
        let mut rng = Rng::new(seed);
        let key_setup = rng.pick(&[
            KeySetup::Shares(2, 3),
            KeySetup::Shares(2, 3),
            KeySetup::Shares(2, 3),
            KeySetup::Shares(3, 4),
            KeySetup::Shares(3, 4),
            KeySetup::Shares(3, 5),
            // Whole keys need no threshold arithmetic, so their schedules are cheap.
            KeySetup::Whole(3),
            KeySetup::Whole(3),
            KeySetup::Whole(3),
            KeySetup::Whole(3),
            KeySetup::Whole(5),
            KeySetup::Whole(5),
            KeySetup::Whole(1),
        ]);
        // 4-of-6 is rare because it costs three times as much to compute.
        let key_setup = if rng.per_mille(15) { KeySetup::Shares(4, 6) } else { key_setup };

        if seed >= FIRST_PLAYBOOK_SEED {
            return Self::with_playbook(seed, key_setup, rng);
        }
        if seed >= FIRST_OPERATIONS_SEED {
            return Self::with_operations(seed, key_setup, rng);
        }
        // Each of these two scenarios takes one seed in twenty. The remainders are arbitrary.
        if key_setup.n() > 1 && seed % 20 == 11 {
            return Self::with_old_signer(seed, key_setup, rng);
        }
        if !key_setup.is_whole() && seed % 20 == 13 {
            return Self::with_one_left_out(seed, key_setup, rng);
        }

        let malicious = Self::draw_malicious_member(key_setup, &mut rng);
        if !key_setup.is_whole() && malicious.is_none() && rng.per_mille(500) {
            return Self::with_other_holders(seed, key_setup, rng);
        }
        if key_setup.n() > 1 && malicious.is_none() && rng.per_mille(60) {
            return Self::with_hand_over(seed, key_setup, rng);
        }

        let rates = Rates::draw(key_setup, &mut rng);
        let faults = FaultKind::draw(key_setup, malicious, &mut rng);
        let rotates_quorum = faults.contains(&FaultKind::RotateQuorum);
        let skews = (0..key_setup.n())
            .map(
                |_| if rng.per_mille(100) { rng.below(2 * NORMAL_SKEW_MS) } else { NORMAL_SKEW_MS },
            )
            .collect();

        Self {
            seed,
            key_setup,
            others: 0,
            rates,
            faults: faults.into_iter().collect(),
            fault_interval: rng.between(20, 400) * MS,
            malicious,
            validators: usize::try_from(rng.between(1, 3)).unwrap(),
            pace: rng.between(20, 150) * MS,
            base_latency: rng.pick(&[50, 200, 1000, 5000, 20_000]),
            faults_end_at: rng.between(600, if rotates_quorum { 3000 } else { 2000 }) * MS,
            skews,
            has_probes: rng.per_mille(400),
        }
    }

    /// A cluster in which reshares add and remove share holders. A reshare takes many steps, so the
    /// fault rates are lower.
    fn with_other_holders(seed: u64, key_setup: KeySetup, mut rng: Rng) -> Self {
        // Prefer the smallest cluster, in which one holder makes the most difference.
        let key_setup = if rng.per_mille(500) { KeySetup::Shares(2, 3) } else { key_setup };
        let others = 1 + u16::from(rng.per_mille(300));
        let mut rate = |per_mille: u64, max: u64| {
            if rng.per_mille(per_mille) { rng.between(1, max) } else { 0 }
        };

        let rates = Rates {
            lose: rate(200, 2),
            slow_message: rate(200, 10),
            slow_write: rate(200, 50),
            die_at_effect: rate(200, 2),
            die_at_start: rate(300, 400),
            other_launcher: rate(150, 700),
            conflict: rate(900, 700),
            restart: rate(700, 300),
            ..Rates::default()
        };

        let all = [
            (FaultKind::Kill, 300),
            (FaultKind::PlannedStop, 300),
            (FaultKind::PowerCut, 200),
            (FaultKind::Partition, 200),
            (FaultKind::RotateQuorum, 200),
            (FaultKind::Leader, 300),
            (FaultKind::RollBack, 900),
            (FaultKind::Clone, 100),
            (FaultKind::Backup, 500),
            (FaultKind::Raise, 100),
            (FaultKind::TrustDisk, 200),
            (FaultKind::Rejoin, 200),
            (FaultKind::LoseMachine, 200),
            (FaultKind::HandOver, 150),
        ];
        let faults = all.into_iter().filter(|(_, per_mille)| rng.per_mille(*per_mille));
        let faults = faults.map(|(fault, _)| fault).chain([FaultKind::HolderChanges]).collect();

        Self {
            seed,
            key_setup,
            others,
            rates,
            faults,
            fault_interval: rng.between(150, 1000) * MS,
            malicious: None,
            validators: usize::try_from(rng.between(2, 3)).unwrap(),
            pace: rng.between(20, 150) * MS,
            base_latency: rng.pick(&[50, 200, 1000]),
            faults_end_at: rng.between(2000, 8000) * MS,
            skews: vec![NORMAL_SKEW_MS; usize::from(key_setup.n() + others)],
            has_probes: rng.per_mille(400),
        }
    }

    /// A cluster whose faults follow a playbook. Outside them, every command must succeed.
    fn with_playbook(seed: u64, key_setup: KeySetup, mut rng: Rng) -> Self {
        use FaultKind::{BreakLink, Kill, OneWay, Partition, Playbook, PowerCut, RollBack};
        let key_setup = if key_setup.n() > 1 { key_setup } else { KeySetup::Whole(3) };
        Self {
            rates: Rates { conflict: 100, ..Rates::default() },
            faults: vec![Playbook, Kill, PowerCut, Partition, OneWay, BreakLink, RollBack],
            fault_interval: rng.between(50, 300) * MS,
            validators: 1,
            has_probes: false,
            base_latency: rng.pick(&[50, 1000, 5000, 30_000]),
            skews: (0..key_setup.n()).map(|_| rng.pick(&[0, NORMAL_SKEW_MS])).collect(),
            ..Self::with_same_holders(seed, key_setup, rng)
        }
    }

    /// A cluster with the general operator, who has chains and nodes of its own.
    fn with_operations(seed: u64, key_setup: KeySetup, mut rng: Rng) -> Self {
        use FaultKind::{
            BreakLink, Kill, Leader, OneWay, Operations, Partition, PlannedStop, PowerCut,
        };
        let key_setup = match key_setup {
            KeySetup::Whole(1 | 5) | KeySetup::Shares(4, 6) => KeySetup::Shares(2, 3),
            // A whole key has no imports, reshares or membership changes.
            KeySetup::Whole(_) if rng.per_mille(500) => KeySetup::Shares(2, 3),
            key_setup => key_setup,
        };

        let mut faults = vec![Kill, PowerCut, PlannedStop, Partition, OneWay, BreakLink, Leader];
        faults.retain(|_| rng.per_mille(400));
        faults.push(Operations);

        let fault_interval = rng.between(1, 8) * SECOND;
        let plan = Self::with_same_holders(seed, key_setup, rng);
        let rates = Rates { die_at_effect: 0, lose: 0, ..plan.rates };
        Self { rates, faults, fault_interval, validators: 0, has_probes: false, ..plan }
    }

    pub fn is_standalone(&self) -> bool {
        self.key_setup.n() == 1
    }

    /// A cluster that hands its key over to another signer.
    fn with_hand_over(seed: u64, key_setup: KeySetup, rng: Rng) -> Self {
        let mut plan = Self::with_same_holders(seed, key_setup, rng);
        plan.faults.push(FaultKind::HandOver);
        plan
    }

    /// A cluster in which one member removes the chain from its settings, and machines lose power.
    fn with_one_left_out(seed: u64, key_setup: KeySetup, rng: Rng) -> Self {
        let faults = vec![FaultKind::LeaveOut, FaultKind::PowerCut, FaultKind::PowerCutOfAll];
        let plan = Self::with_same_holders(seed, key_setup, rng);
        Self { faults, has_probes: true, rates: Rates { die_at_start: 500, ..plan.rates }, ..plan }
    }

    /// A cluster that takes a key over from an old signer. If the key is split, its holders also
    /// change in half of these schedules.
    fn with_old_signer(seed: u64, key_setup: KeySetup, mut rng: Rng) -> Self {
        let mut plan = if !key_setup.is_whole() && rng.per_mille(500) {
            Self::with_other_holders(seed, key_setup, rng)
        } else {
            Self::with_same_holders(seed, key_setup, rng)
        };

        plan.faults.retain(|fault| *fault != FaultKind::HandOver);
        plan.faults.push(FaultKind::OldSigner);
        plan
    }

    /// A cluster that runs long enough for several disks to be rolled back.
    fn with_same_holders(seed: u64, key_setup: KeySetup, rng: Rng) -> Self {
        let mut plan = Self::with_other_holders(seed, key_setup, rng);
        plan.faults
            .retain(|fault| ![FaultKind::HolderChanges, FaultKind::LoseMachine].contains(fault));
        let skews = vec![NORMAL_SKEW_MS; key_setup.n().into()];
        Self { key_setup, others: 0, skews, faults_end_at: plan.faults_end_at + 3 * SECOND, ..plan }
    }

    fn draw_malicious_member(
        key_setup: KeySetup,
        rng: &mut Rng,
    ) -> Option<(MemberId, ByzantineMode)> {
        // A whole key has no defence against a malicious member, which either has the key or can
        // claim that its use was approved.
        let KeySetup::Shares(t, n) = key_setup else { return None };
        if !rng.per_mille(300) {
            return None;
        }

        let member = MemberId::new(rng.between(1, n.into())).unwrap();
        let mode =
            if 2 * t > n + 1 { ByzantineMode::Equivocating } else { ByzantineMode::Corrupting };
        Some((member, mode))
    }

    /// Whether the key is BLS12-381. Rare, because a pairing costs as much as twenty FROST
    /// signatures.
    pub fn is_bls(&self) -> bool {
        !self.key_setup.is_whole()
            && self.seed % 25 == 7
            && !self.faults.contains(&FaultKind::Operations)
    }

    /// Whether the playbook only races commands against each other, on machines that stall.
    pub fn is_race(&self) -> bool {
        self.seed >= FIRST_PLAYBOOK_SEED && self.key_setup.is_whole() && self.seed % 2 == 1
    }

    /// Whether the playbook starts with a ceiling that only one cosigner has, and that cannot spread.
    pub fn has_ceiling_on_one_cosigner(&self) -> bool {
        matches!(self.key_setup, KeySetup::Shares(3, 4)) && self.seed % 10 == 7
    }

    /// The members at the start. Only the general operator changes them.
    pub fn members(&self) -> BTreeSet<MemberId> {
        (1..=u64::from(self.key_setup.n() + self.others))
            .map(|id| MemberId::new(id).unwrap())
            .collect()
    }
}

impl FaultKind {
    fn draw(
        key_setup: KeySetup,
        malicious: Option<(MemberId, ByzantineMode)>,
        rng: &mut Rng,
    ) -> BTreeSet<Self> {
        let all = [
            (FaultKind::Kill, 500),
            (FaultKind::PlannedStop, if key_setup.n() > 1 { 400 } else { 0 }),
            (FaultKind::PowerCut, 300),
            (FaultKind::PowerCutOfAll, 80),
            (FaultKind::Partition, 250),
            (FaultKind::OneWay, 200),
            (FaultKind::RotateQuorum, if key_setup.n() > 1 { 300 } else { 0 }),
            (FaultKind::Leader, 500),
            (FaultKind::TwoLeaders, 300),
            (FaultKind::RollBack, 450),
            (FaultKind::Clone, 250),
            (FaultKind::Damage, 150),
            (FaultKind::BreakLink, 200),
            (FaultKind::Reshare, if key_setup.is_whole() { 0 } else { 400 }),
        ];
        let mut faults: BTreeSet<FaultKind> = all
            .into_iter()
            .filter(|&(_, per_mille)| rng.per_mille(per_mille))
            .map(|(fault, _)| fault)
            .collect();

        // Stay within the fault model: a disk fault cannot be combined with a malicious member, and
        // a standalone signer has no peers that repair a damaged file.
        let disk_faults = [FaultKind::RollBack, FaultKind::Clone, FaultKind::Damage];
        if malicious.is_some() {
            faults.retain(|fault| !disk_faults.contains(fault));
        } else if key_setup.n() == 1 {
            faults.remove(&FaultKind::Damage);
        }

        if faults.contains(&FaultKind::RollBack) || faults.contains(&FaultKind::Clone) {
            faults.insert(FaultKind::Backup);
        }
        if matches!(malicious, Some((_, ByzantineMode::Equivocating))) {
            faults.insert(FaultKind::InjectMessages);
        }

        faults
    }
}
