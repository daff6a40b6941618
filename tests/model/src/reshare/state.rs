//! The state of the reshare model: what each cosigner holds and has reported.

use std::fmt;
use std::hash::{Hash, Hasher};

/// A member ID, counted from 0. Only the disk of member 0 is rolled back.
pub type Member = usize;
/// A generation of shares, counted from 0. Each change creates the next one.
pub type Generation = usize;
pub const GENERATIONS: usize = 4;

/// What a cosigner has agreed to sign at the model's single height, with shares of any generation.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Watermark {
    #[default]
    Nothing,
    Content(u8),
    /// The content is unknown, or reports about it conflict.
    Unknown,
}

impl Watermark {
    const ALL: [Self; 4] = [Self::Nothing, Self::Content(0), Self::Content(1), Self::Unknown];

    const fn swapped(self) -> Self {
        match self {
            Self::Content(content) => Self::Content(1 - content),
            watermark => watermark,
        }
    }

    /// Merges two reports. Different contents result in `Unknown`, with which nothing is signed.
    pub fn with(self, other: Self) -> Self {
        match (self, other) {
            (Self::Nothing, watermark) | (watermark, Self::Nothing) => watermark,
            (watermark, other) if watermark == other => watermark,
            _ => Self::Unknown,
        }
    }
}

impl fmt::Display for Watermark {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Nothing => write!(f, "nothing agreed to"),
            Self::Content(content) => write!(f, "block {}", content + 1),
            Self::Unknown => write!(f, "something unknown"),
        }
    }
}

/// The set of watermarks that a cosigner has reported. Any of them may arrive. Each bit stands for
/// the entry of `Watermark::ALL` at its position.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct WatermarkSet(u8);

impl WatermarkSet {
    pub fn one(watermark: Watermark) -> Self {
        let position =
            Watermark::ALL.iter().position(|candidate| *candidate == watermark).unwrap_or(0);
        Self(1 << position)
    }

    pub fn each(self) -> impl Iterator<Item = Watermark> {
        let all = Watermark::ALL.into_iter().enumerate();
        all.filter(move |(position, _)| self.0 & 1 << position != 0).map(|(_, watermark)| watermark)
    }

    const fn swapped(self) -> Self {
        // Exchange the bits of the two contents.
        Self(self.0 & 0b1001 | (self.0 & 0b0010) << 1 | (self.0 & 0b0100) >> 1)
    }

    /// Adds a watermark. A set that contains [`Watermark::Nothing`] collapses to it, because a
    /// cosigner that learns nothing may still learn anything else later.
    pub fn and(self, watermark: Watermark) -> Self {
        let nothing = Self::one(Watermark::Nothing);
        let all = Self(self.0 | Self::one(watermark).0);
        if all.0 & nothing.0 != 0 { nothing } else { all }
    }

    /// Every watermark that results from merging one of `self` with one of `others`.
    pub fn with(self, others: Self) -> Self {
        let both =
            self.each().flat_map(|watermark| others.each().map(move |other| watermark.with(other)));
        both.fold(Self::default(), |all, watermark| Self(all.0 | Self::one(watermark).0))
    }
}

/// An incarnation of member 0: its number, then its random ID.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Incarnation(pub u8, pub u8);

impl Incarnation {
    pub const FIRST: Self = Self(1, 2);
}

/// A set of generations, with one bit for each.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Generations(u8);

impl Generations {
    pub const fn only(generation: Generation) -> Self {
        Self(1 << generation)
    }

    pub const fn has(self, generation: Generation) -> bool {
        self.0 & 1 << generation != 0
    }

    pub const fn and(self, generation: Generation) -> Self {
        Self(self.0 | 1 << generation)
    }

    pub const fn is_empty(self) -> bool {
        self.0 == 0
    }

    pub const fn none_before(self, generation: Generation) -> bool {
        self.0 & ((1 << generation) - 1) == 0
    }

    pub const fn drop_before(self, generation: Generation) -> Self {
        Self(self.0 & !((1 << generation) - 1))
    }
}

/// The disk of a cosigner.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Disk {
    /// The watermark.
    pub watermark: Watermark,
    /// The highest recorded incarnation of member 0. On member 0, this is its own incarnation.
    pub incarnation: Incarnation,
    /// The generations of which the cosigner stores a share.
    pub held: Generations,
    /// The latest generation that the cosigner treats as active. It may hold no share of it, for
    /// example while joining or after leaving.
    pub active: Generation,
    /// The cosigner knows everything that was signed with the shares of previous members.
    pub is_settled: bool,
}

/// A peer's answer to a state recovery of member 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Answer {
    /// The watermark.
    pub watermark: Watermark,
    /// The generations whose members may have signed, as far as the peer knows.
    pub known: Generations,
    /// The peer is in the middle of a membership change, or has left.
    pub is_changing: bool,
    /// Shares from before this generation are retired.
    pub min_generation: Generation,
}

/// A cosigner, and everything that it has ever reported. A report may arrive late or never.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Cosigner {
    /// The generations whose member lists include this cosigner.
    pub member_of: Generations,
    /// The persistent state.
    pub disk: Disk,
    /// For each generation and content, a bit mask of the incarnations of member 0 in whose
    /// sessions this cosigner has released a share. Bit 7 stands for sessions without member 0.
    pub released: [[u8; 2]; GENERATIONS],
    /// The generations that the cosigner has reported as held.
    pub has_held: Generations,
    /// The generations that it has reported as active.
    pub has_activated: Generations,
    /// The generations that it has reported as settled.
    pub has_settled: Generations,
    /// For each generation, the watermarks that it has reported while it held no other generation.
    pub reported: [WatermarkSet; GENERATIONS],
    /// Its answer to the current incarnation of member 0. It answers at any time, but only once,
    /// because a later answer would report at least as much.
    pub answer: Option<Answer>,
    /// The cosigner has joined, and does not serve the chain until its next start.
    pub is_not_serving: bool,
    /// The cosigner takes no more steps: it has stopped permanently, or it is the malicious one,
    /// whose reports and shares are assumed to exist from the start.
    pub has_stopped: bool,
}

/// The state of the whole cluster. A content is one of the two conflicting blocks, 0 or 1.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct State {
    /// The state of each cosigner.
    pub cosigners: Vec<Cosigner>,
    /// Whether the current incarnation of member 0 has learnt from its peers what it may have lost.
    pub is_state_current: bool,
    /// The disk of member 0 as it was when it was copied.
    pub snapshot: Option<Disk>,
    /// The disk of member 0 has been restored from the copy.
    pub is_rolled_back: bool,
    /// The incarnations of member 0, in the order in which they began.
    pub incarnations: Vec<Incarnation>,
    /// Whether each content has a complete signature.
    pub signed: [bool; 2],
}

/// Hashes symmetric states alike: the two contents are interchangeable, and so are all members
/// except member 0.
impl Hash for State {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        let as_they_are = (self.sorted(false), self.snapshot, self.signed);
        let [one, other] = self.signed;
        let snapshot =
            self.snapshot.map(|disk| Disk { watermark: disk.watermark.swapped(), ..disk });
        let swapped = (self.sorted(true), snapshot, [other, one]);
        as_they_are.min(swapped).hash(hasher);
        (self.is_state_current, self.is_rolled_back, &self.incarnations).hash(hasher);
    }
}

impl State {
    /// The cosigners in an order that does not depend on their IDs, optionally with the contents
    /// swapped.
    fn sorted(&self, is_swapped: bool) -> Vec<Cosigner> {
        let mut cosigners = self.cosigners.clone();
        if is_swapped {
            cosigners.iter_mut().for_each(Cosigner::swap_contents);
        }
        if let Some(others) = cosigners.get_mut(1..) {
            others.sort_unstable();
        }
        cosigners
    }
}

impl Cosigner {
    fn swap_contents(&mut self) {
        self.disk.watermark = self.disk.watermark.swapped();
        self.released.iter_mut().for_each(|released| released.reverse());
        self.reported.iter_mut().for_each(|watermarks| *watermarks = watermarks.swapped());
        self.answer.iter_mut().for_each(|answer| answer.watermark = answer.watermark.swapped());
    }
}
