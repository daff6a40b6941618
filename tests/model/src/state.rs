//! The state of the main model: disks, boot records, processes and every message that was sent.
//!
//! The main model searches signing and state recovery for a double sign, while processes die and
//! disks are rolled back or cloned. A clone is a second process that runs on a copy of a member's
//! disk. A cosigner releases a share (a partial signature) for a split key, or an approval for a
//! whole key.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{Hash, Hasher};

/// A member ID, counted from 0.
pub type Member = usize;
/// The index of a disk and its process. The members come first, followed by one slot for a clone.
pub type Slot = usize;
/// What a vote is for: one of two conflicting blocks.
pub type Content = u8;
pub type Height = u8;

/// The size of the largest cluster.
pub const MAX_MEMBERS: usize = 4;

/// An incarnation of a cosigner, ordered by number and then by random ID.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Incarnation {
    /// Raised by each state recovery.
    pub number: u8,
    /// Stands for the random ID that distinguishes incarnations with the same number.
    pub id: u8,
}

impl Incarnation {
    /// The incarnation that `split-key` writes. Later ones have IDs between 0 and 255.
    pub const FIRST: Self = Self { number: 1, id: 128 };
}

/// The highest incarnation that a cosigner has recorded for each member. Its own entry stays at
/// [`Incarnation::FIRST`].
pub type Incarnations = [Incarnation; MAX_MEMBERS];

/// A watermark: the highest height that a cosigner has agreed to sign, and the content.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Watermark {
    /// The block height.
    pub height: Height,
    /// `None` if the content is unknown.
    pub content: Option<Content>,
}

/// The state that survives the death of a process.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Disk {
    /// The watermark.
    pub watermark: Option<Watermark>,
    /// The write count of `watermark`. Only differences matter, so the search renumbers it.
    pub watermark_seq: u8,
    /// The cosigner's own incarnation.
    pub own_incarnation: Incarnation,
    /// The highest recorded incarnation of each peer.
    pub incarnations: Incarnations,
    /// The write count of the file that holds `own_incarnation`, `incarnations` and `tag`.
    pub incarnations_seq: u8,
    /// A random ID that ties the disk to a boot record. With `None`, no boot record proves this disk.
    pub tag: Option<u8>,
}

/// A boot record. It survives the death of a process, but not a reboot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct BootRecord {
    /// Must match the tag of the disk.
    pub tag: u8,
    /// The disk's `watermark_seq` as last recorded. A disk with a lower one was rolled back.
    pub watermark_seq: u8,
    /// The disk's `incarnations_seq` as last recorded, which is checked in the same way.
    pub incarnations_seq: u8,
}

/// The progress of a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Write {
    Done,
    /// The value is only in memory.
    Started,
    /// The value has reached the first of the disk and the boot record, but not the second.
    Halfway,
}

/// The progress of state recovery, which decides whether a process may release shares.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum RecoveryPhase {
    /// The disk is known to be current, by the boot record or by a finished state recovery.
    Proven,
    /// The process is waiting for the answers of its peers.
    Asking,
    /// Enough peers have answered, and the adopted state is being written.
    Adopting,
}

/// A signing session: the content, the signers and their incarnations. Sessions that agree in these
/// are treated as one, which permits more than the product's nonces and session IDs do.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Session {
    /// The block height.
    pub height: Height,
    /// The block that is voted for.
    pub content: Content,
    /// The incarnation that the session names for each member; `None` if it is not a signer.
    pub signers: [Option<Incarnation>; MAX_MEMBERS],
}

/// A running process.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Process {
    /// The progress of state recovery.
    pub phase: RecoveryPhase,
    /// Whether the process holds the lock on its machine's boot record.
    pub has_lock: bool,
    /// The watermark in memory, which is ahead of the disk during a write.
    pub watermark: Option<Watermark>,
    /// The progress of writing `watermark` to the disk and counting it in the boot record.
    pub watermark_write: Write,
    /// The highest known incarnation of each peer, in memory.
    pub incarnations: Incarnations,
    /// The progress of writing `incarnations` to the disk and counting it in the boot record.
    pub incarnations_write: Write,
    /// Shares or approvals that are waiting for the watermark write.
    pub withheld: BTreeSet<Session>,
    /// State recovery answers that are waiting for all pending writes: the recovering member, its
    /// incarnation, and the watermark to report.
    pub pending_answers: BTreeSet<(Member, Incarnation, Option<Watermark>)>,
}

/// What a peer reports in answer to a state recovery.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RecoveryReport {
    /// The answering peer's incarnation.
    pub own_incarnation: Incarnation,
    /// The answering peer's watermark when it received the request.
    pub watermark: Option<Watermark>,
    /// The highest incarnation that the answering peer knows for each other member.
    pub incarnations: Incarnations,
}

/// An answer in transit. It stays in the state, so it may arrive late, twice or never.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Answer {
    /// The recovering member.
    pub to: Member,
    /// The incarnation that sent the request.
    pub asked: Incarnation,
    /// The answering peer.
    pub from: Member,
    /// `Err` is a refusal, with the higher incarnation that the peer has recorded.
    pub body: Result<RecoveryReport, Incarnation>,
}

/// A disk, and the process that has it open.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SlotState {
    /// `None` in the clone's slot until a disk is copied there.
    pub disk: Option<Disk>,
    /// The running process, if any.
    pub process: Option<Process>,
    /// How often the process has died.
    pub deaths: u8,
}

/// A safety violation that a step has caused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Violation {
    /// A watermark went down.
    WatermarkRegressed,
    /// A cosigner whose disk had no fault released shares for two contents at one height.
    ConflictingShares,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct State {
    /// Indexed by [`Slot`].
    pub slot_states: Vec<SlotState>,
    /// One for each machine: those of the members, followed by that of the clone.
    pub boot_records: Vec<Option<BootRecord>>,
    /// For each fault (a rollback or a clone), the copy of the disk that the fault will use.
    pub snapshots: Vec<Option<Disk>>,
    /// How many of the faults have happened.
    pub faults: usize,
    /// The state recovery requests that were sent and can still have an effect.
    pub recovery_requests: BTreeSet<(Member, Incarnation)>,
    /// The answers that were sent to state recoveries that are still waiting.
    pub answers: BTreeSet<Answer>,
    /// For each incomplete session, a bit mask of the members that have released a share or
    /// approval.
    pub shares: BTreeMap<Session, u8>,
    /// What has been signed.
    pub signed: BTreeSet<(Height, Content)>,
    /// Every height and content for which each member has released a share or approval.
    pub released: BTreeSet<(Member, Height, Content)>,
    /// The safety violation that a step has caused, if any.
    pub violation: Option<Violation>,
    /// How often a state recovery has restarted above a higher incarnation.
    pub recovery_restarts: u8,
    /// The number of kills and reboots so far, across all slots.
    pub deaths: u8,
    /// The original member IDs, for printing a trace after symmetry reduction.
    pub original_ids: OriginalIds,
}

/// The members' original IDs, for printing a trace. Comparison and hashing ignore them, so states
/// that differ only in member IDs are equal.
#[derive(Clone, Copy, Debug)]
pub struct OriginalIds(pub [Member; MAX_MEMBERS]);

impl Hash for OriginalIds {
    fn hash<H: Hasher>(&self, _: &mut H) {}
}

impl PartialEq for OriginalIds {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Eq for OriginalIds {}

impl PartialOrd for OriginalIds {
    fn partial_cmp(&self, other: &Self) -> Option<std::cmp::Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for OriginalIds {
    fn cmp(&self, _: &Self) -> std::cmp::Ordering {
        std::cmp::Ordering::Equal
    }
}

impl State {
    pub fn disk(&self, slot: Slot) -> Option<&Disk> {
        self.slot_states[slot].disk.as_ref()
    }

    pub fn process(&self, slot: Slot) -> Option<&Process> {
        self.slot_states[slot].process.as_ref()
    }

    pub fn has_signed_twice(&self) -> bool {
        let heights: BTreeSet<Height> = self.signed.iter().map(|(height, _)| *height).collect();
        heights.len() < self.signed.len()
    }
}
