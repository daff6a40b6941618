//! What one schedule is made of: its size, its faults and how often each comes. Drawn from the seed.

use std::collections::BTreeSet;

use cosigner::types::MemberId;

use super::random::Rng;

/// Microseconds of virtual time.
pub type Micros = u64;
pub const MS: Micros = 1_000;
pub const SECOND: Micros = 1_000_000;

/// How the key is held.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Shape {
    /// t of n shares.
    Shares(u16, u16),
    /// A whole key and n members that approve its use.
    Whole(u16),
}

impl Shape {
    pub fn n(self) -> u16 {
        match self {
            Self::Shares(_, n) | Self::Whole(n) => n,
        }
    }

    /// Shares or approvals that a signature takes.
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

/// What a member that cheats may do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cheat {
    /// Its own rule holds, but what it says to others is spoilt: 2t > n + 1 does not hold here.
    Spoils,
    /// It gives shares for everything, orders what it likes, and says what it likes.
    Lawless,
}

/// How many of a thousand choices turn out so; 0 switches a fault off.
#[derive(Clone, Debug, Default)]
pub struct Rates {
    /// A message is lost, and its link with it.
    pub lose: u64,
    /// A message comes out of order, twice, or again much later: no stream does that.
    pub jumble: u64,
    /// A message takes 20 to 400 ms.
    pub dawdle: u64,
    /// A watermark write takes 5 to 400 ms, or seconds.
    pub slow_write: u64,
    /// A write fails, with whatever left on the disk.
    pub failed_write: u64,
    /// What a state recovery stores does not fit on the disk any more.
    pub full_store: u64,
    /// The process dies between two effects.
    pub die_at_effect: u64,
    /// The process dies in the course of its start.
    pub die_at_start: u64,
    /// A whole key's call fails or signs something else.
    pub bad_key: u64,
    /// What one validator wants signed is not what the others do.
    pub conflict: u64,
    pub extension: u64,
    pub raw: u64,
    /// Who has joined is restarted, each time that the operator looks.
    pub restart: u64,
}

impl Rates {
    fn draw(shape: Shape, rng: &mut Rng) -> Self {
        let mut rate = |per_mille: u64, most: u64| {
            if rng.chance(per_mille) { rng.between(1, most) } else { 0 }
        };
        Self {
            lose: rate(300, 20),
            jumble: rate(200, 60),
            dawdle: rate(300, 60),
            slow_write: rate(300, 200),
            failed_write: rate(150, 30),
            full_store: rate(100, 200),
            die_at_effect: rate(300, 10),
            die_at_start: rate(200, 300),
            bad_key: if shape.is_whole() { rate(300, 300) } else { 0 },
            conflict: rate(750, 700),
            extension: rate(300, 500),
            raw: rate(100, 100),
            restart: rate(700, 500),
        }
    }
}

/// One schedule.
#[derive(Clone, Debug)]
pub struct Plan {
    pub seed: u64,
    pub shape: Shape,
    /// Members that have no share at first.
    pub others: u16,
    pub rates: Rates,
    /// Faults of the whole that come every so often.
    pub troubles: Vec<Trouble>,
    pub trouble_every: Micros,
    pub cheat: Option<(MemberId, Cheat)>,
    pub validators: usize,
    /// Time between a validator's answer and its next request.
    pub pace: Micros,
    /// A one-way trip.
    pub trip: Micros,
    /// Until then there are faults.
    pub active: Micros,
    /// Milliseconds by which the members' clocks are off.
    pub skews: Vec<u64>,
}

/// A fault that strikes by itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Trouble {
    Kill,
    PowerCut,
    PowerCutOfAll,
    Partition,
    OneWay,
    /// Only just enough members hear each other, and others than before.
    Turn,
    Leader,
    TwoLeaders,
    RollBack,
    Clone,
    Damage,
    Copy,
    Cut,
    /// Members get new shares.
    Reshare,
    /// Others get shares, too, and some lose theirs.
    Holders,
    Lies,
    /// An operator raises a watermark above the chain.
    Raise,
    /// He answers for a disk that is current.
    TrustDisk,
    /// A state is lost, and made anew.
    Rejoin,
    /// A machine is lost with its keys, and another one takes its place.
    LoseMachine,
    /// All members get a ceiling, export their state or take the chain out, one after the other, and then another signer begins.
    HandOver,
    /// One member takes the chain out.
    LeaveOut,
    /// The key waits at first, while another signer signs with it. That one stops, and the operators approve its state.
    OldSigner,
}

impl Plan {
    pub fn new(seed: u64) -> Self {
        let mut rng = Rng::new(seed);
        let shape = rng.pick(&[
            Shape::Shares(2, 3),
            Shape::Shares(2, 3),
            Shape::Shares(2, 3),
            Shape::Shares(3, 4),
            Shape::Shares(3, 4),
            Shape::Shares(3, 5),
            // No arithmetic: many for little.
            Shape::Whole(3),
            Shape::Whole(3),
            Shape::Whole(3),
            Shape::Whole(3),
            Shape::Whole(5),
            Shape::Whole(5),
            Shape::Whole(1),
        ]);
        // Rarely: it costs three times as much to compute.
        let shape = if rng.chance(15) { Shape::Shares(4, 6) } else { shape };
        if shape.n() > 1 && seed % 20 == 11 {
            return Self::with_old_signer(seed, shape, rng);
        }
        if !shape.is_whole() && seed % 20 == 13 {
            return Self::with_one_left_out(seed, shape, rng);
        }
        let cheat = Self::draw_cheat(shape, &mut rng);
        if !shape.is_whole() && cheat.is_none() && rng.chance(500) {
            return Self::with_other_holders(seed, shape, rng);
        }
        if shape.n() > 1 && cheat.is_none() && rng.chance(60) {
            return Self::with_hand_over(seed, shape, rng);
        }
        let rates = Rates::draw(shape, &mut rng);
        let troubles = Trouble::draw(shape, cheat, &mut rng);
        let turns = troubles.contains(&Trouble::Turn);
        let skews = (0..shape.n())
            .map(|_| if rng.chance(100) { rng.below(20_000_000) } else { 10_000_000 })
            .collect();
        Self {
            seed,
            shape,
            others: 0,
            rates,
            troubles: troubles.into_iter().collect(),
            trouble_every: rng.between(20, 400) * MS,
            cheat,
            validators: usize::try_from(rng.between(1, 3)).unwrap(),
            pace: rng.between(20, 150) * MS,
            trip: rng.pick(&[50, 200, 1000, 5000, 20_000]),
            active: rng.between(600, if turns { 3000 } else { 2000 }) * MS,
            skews,
        }
    }

    /// A cluster whose holders change: that takes many steps, so fewer faults come amid them.
    fn with_other_holders(seed: u64, shape: Shape, mut rng: Rng) -> Self {
        // The smallest changes most.
        let shape = if rng.chance(500) { Shape::Shares(2, 3) } else { shape };
        let others = 1 + u16::from(rng.chance(300));
        let mut rate = |per_mille: u64, most: u64| {
            if rng.chance(per_mille) { rng.between(1, most) } else { 0 }
        };
        let rates = Rates {
            lose: rate(200, 2),
            dawdle: rate(200, 10),
            slow_write: rate(200, 50),
            die_at_effect: rate(200, 2),
            die_at_start: rate(100, 100),
            conflict: rate(900, 700),
            restart: rate(700, 300),
            ..Rates::default()
        };
        let all = [
            (Trouble::Kill, 300),
            (Trouble::PowerCut, 200),
            (Trouble::Partition, 200),
            (Trouble::Turn, 200),
            (Trouble::Leader, 300),
            (Trouble::RollBack, 900),
            (Trouble::Clone, 100),
            (Trouble::Copy, 500),
            (Trouble::Raise, 100),
            (Trouble::TrustDisk, 200),
            (Trouble::Rejoin, 200),
            (Trouble::LoseMachine, 200),
            (Trouble::HandOver, 150),
        ];
        let troubles = all.into_iter().filter(|(_, per_mille)| rng.chance(*per_mille));
        let troubles = troubles.map(|(trouble, _)| trouble).chain([Trouble::Holders]).collect();
        Self {
            seed,
            shape,
            others,
            rates,
            troubles,
            trouble_every: rng.between(150, 1000) * MS,
            cheat: None,
            validators: usize::try_from(rng.between(2, 3)).unwrap(),
            pace: rng.between(20, 150) * MS,
            trip: rng.pick(&[50, 200, 1000]),
            active: rng.between(2000, 8000) * MS,
            skews: vec![10_000_000; usize::from(shape.n() + others)],
        }
    }

    /// A cluster that hands its key over.
    fn with_hand_over(seed: u64, shape: Shape, rng: Rng) -> Self {
        let mut plan = Self::with_same_holders(seed, shape, rng);
        plan.troubles.push(Trouble::HandOver);
        plan
    }

    /// A cluster in which one member leaves the chain out, and machines only reboot.
    fn with_one_left_out(seed: u64, shape: Shape, rng: Rng) -> Self {
        let troubles = vec![Trouble::LeaveOut, Trouble::PowerCut, Trouble::PowerCutOfAll];
        Self { troubles, ..Self::with_same_holders(seed, shape, rng) }
    }

    /// A cluster that takes a key over; the holders of half of those with shares change meanwhile.
    fn with_old_signer(seed: u64, shape: Shape, mut rng: Rng) -> Self {
        let mut plan = match !shape.is_whole() && rng.chance(500) {
            true => Self::with_other_holders(seed, shape, rng),
            false => Self::with_same_holders(seed, shape, rng),
        };
        plan.troubles.retain(|it| *it != Trouble::HandOver);
        plan.troubles.push(Trouble::OldSigner);
        plan
    }

    /// A cluster that lives long enough for several disks to go back.
    fn with_same_holders(seed: u64, shape: Shape, rng: Rng) -> Self {
        let mut plan = Self::with_other_holders(seed, shape, rng);
        plan.troubles.retain(|it| ![Trouble::Holders, Trouble::LoseMachine].contains(it));
        let skews = vec![10_000_000; shape.n().into()];
        Self { shape, others: 0, skews, active: plan.active + 3 * SECOND, ..plan }
    }

    fn draw_cheat(shape: Shape, rng: &mut Rng) -> Option<(MemberId, Cheat)> {
        // Whoever approves the use of a whole key has it, or can say that it was approved.
        let Shape::Shares(t, n) = shape else { return None };
        if !rng.chance(300) {
            return None;
        }
        let member = MemberId::new(rng.between(1, n.into())).unwrap();
        let cheat = if 2 * t > n + 1 { Cheat::Lawless } else { Cheat::Spoils };
        Some((member, cheat))
    }

    /// The key is one of BLS12-381. Rarely: a pairing costs as much as twenty FROST signatures.
    pub fn is_bls(&self) -> bool {
        !self.shape.is_whole() && self.seed % 25 == 7
    }

    pub fn members(&self) -> BTreeSet<MemberId> {
        (1..=u64::from(self.shape.n() + self.others)).map(|id| MemberId::new(id).unwrap()).collect()
    }
}

impl Trouble {
    fn draw(shape: Shape, cheat: Option<(MemberId, Cheat)>, rng: &mut Rng) -> BTreeSet<Self> {
        let all = [
            (Trouble::Kill, 500),
            (Trouble::PowerCut, 300),
            (Trouble::PowerCutOfAll, 80),
            (Trouble::Partition, 250),
            (Trouble::OneWay, 200),
            (Trouble::Turn, if shape.n() > 1 { 300 } else { 0 }),
            (Trouble::Leader, 500),
            (Trouble::TwoLeaders, 300),
            (Trouble::RollBack, 450),
            (Trouble::Clone, 250),
            (Trouble::Damage, 150),
            (Trouble::Cut, 200),
            (Trouble::Reshare, if shape.is_whole() { 0 } else { 400 }),
        ];
        let mut troubles: BTreeSet<Trouble> = all
            .into_iter()
            .filter(|&(_, per_mille)| rng.chance(per_mille))
            .map(|(trouble, _)| trouble)
            .collect();
        // Not more faults at once than DESIGN §3 counts in f.
        let disks = [Trouble::RollBack, Trouble::Clone, Trouble::Damage];
        if cheat.is_some() || shape.n() == 1 {
            troubles.retain(|trouble| !disks.contains(trouble));
        }
        if troubles.contains(&Trouble::RollBack) || troubles.contains(&Trouble::Clone) {
            troubles.insert(Trouble::Copy);
        }
        if matches!(cheat, Some((_, Cheat::Lawless))) {
            troubles.insert(Trouble::Lies);
        }
        troubles
    }
}
