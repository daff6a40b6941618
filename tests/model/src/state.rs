//! What a state of the model holds: disks, witnesses, processes, and everything that was ever sent.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{Hash, Hasher};

/// A member, from 0.
pub type Member = usize;
/// A process with its disk: that of a member, or, after all of these, of a copy of one.
pub type Slot = usize;
/// One of two blocks.
pub type Content = u8;
pub type Height = u8;

/// Members of the largest cluster.
pub const MOST: usize = 4;

/// A life of a disk: number, then id.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Incarnation {
    pub number: u8,
    pub id: u8,
}

impl Incarnation {
    /// What `split-key` writes. Ids of later ones lie between 0 and 255.
    pub const FIRST: Self = Self { number: 1, id: 128 };
}

/// The highest incarnation of each member that one has recorded. Its own place stays at the first.
pub type Lives = [Incarnation; MOST];

/// What a member has promised at the height that it stands at.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Mark {
    pub height: Height,
    /// `None`: nobody knows.
    pub content: Option<Content>,
}

/// What survives a process.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Disk {
    pub mark: Option<Mark>,
    /// How often the mark was written.
    pub mark_seq: u8,
    pub own: Incarnation,
    pub lives: Lives,
    pub lives_seq: u8,
    /// `None`: no witness proves this disk.
    pub tag: Option<u8>,
}

/// What survives a process, but not its machine's boot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Witness {
    pub tag: u8,
    pub mark_seq: u8,
    pub lives_seq: u8,
}

/// How far a write is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Write {
    Done,
    /// In memory alone.
    Begun,
    /// The first of disk and witness has it.
    Halfway,
}

/// Whether a process may give anything.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Standing {
    Proven,
    Asking,
    /// Enough has been answered; it is being written.
    Adopting,
}

/// Who signs together, what, and as which incarnations. Sessions that differ in nothing else are one: that
/// allows more than nonces and session ids do.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Session {
    pub height: Height,
    pub content: Content,
    pub signers: [Option<Incarnation>; MOST],
}

/// A running process.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Process {
    pub standing: Standing,
    /// It is the one that may use its machine's witness.
    pub lock: bool,
    pub mark: Option<Mark>,
    pub mark_write: Write,
    pub lives: Lives,
    pub lives_write: Write,
    /// Shares or approvals that wait for the write of the mark.
    pub withheld: BTreeSet<Session>,
    /// Answers to fences that wait for every write.
    pub due: BTreeSet<(Member, Incarnation, Option<Mark>)>,
}

/// What one answer to a fence says.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Given {
    pub own: Incarnation,
    pub mark: Option<Mark>,
    pub lives: Lives,
}

/// An answer on its way, for ever: it may come late, twice or never.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Answer {
    pub to: Member,
    pub asked: Incarnation,
    pub from: Member,
    /// `Err`: refused, this incarnation is recorded.
    pub body: Result<Given, Incarnation>,
}

/// A disk, and the process that has it open.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Place {
    /// `None`: nothing was copied here yet.
    pub disk: Option<Disk>,
    pub process: Option<Process>,
    /// How often its process has died.
    pub deaths: u8,
}

/// What must never be seen.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Wrong {
    /// A mark went down.
    Fell,
    /// A member whose disk was never touched gave for two contents at one height.
    GaveTwice,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct State {
    /// The members', then that of the copy.
    pub places: Vec<Place>,
    /// By machine: the members' own, then that of the copy.
    pub witnesses: Vec<Option<Witness>>,
    /// For each fault, the disk as it was when it was copied.
    pub snapshots: Vec<Option<Disk>>,
    /// How many of the faults have happened.
    pub faults: usize,
    /// Every question of a fence that was ever sent.
    pub asked: BTreeSet<(Member, Incarnation)>,
    pub answers: BTreeSet<Answer>,
    /// Who has given a share or an approval, as a bit each. What is complete is not kept here.
    pub shares: BTreeMap<Session, u8>,
    /// What has been signed.
    pub signed: BTreeSet<(Height, Content)>,
    /// What each member has ever given for.
    pub gave: BTreeSet<(Member, Height, Content)>,
    pub wrong: Option<Wrong>,
    /// How often somebody has begun again above a higher incarnation.
    pub again: u8,
    pub deaths: u8,
    pub names: Names,
}

/// What the members were called at the beginning: states that differ in names alone are one.
#[derive(Clone, Copy, Debug)]
pub struct Names(pub [Member; MOST]);

impl Hash for Names {
    fn hash<H: Hasher>(&self, _: &mut H) {}
}

impl PartialEq for Names {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Eq for Names {}

impl PartialOrd for Names {
    fn partial_cmp(&self, other: &Self) -> Option<std::cmp::Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Names {
    fn cmp(&self, _: &Self) -> std::cmp::Ordering {
        std::cmp::Ordering::Equal
    }
}

impl State {
    pub fn disk(&self, slot: Slot) -> Option<&Disk> {
        self.places[slot].disk.as_ref()
    }

    pub fn process(&self, slot: Slot) -> Option<&Process> {
        self.places[slot].process.as_ref()
    }

    pub fn has_signed_twice(&self) -> bool {
        let heights: BTreeSet<Height> = self.signed.iter().map(|(height, _)| *height).collect();
        heights.len() < self.signed.len()
    }
}
