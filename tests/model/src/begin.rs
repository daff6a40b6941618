//! Models the activation of a staged key. The cluster holds the key while the old signer is still
//! signing with it, and activates it when the operators have approved the old signer's last
//! signature.
//!
//! No height may be signed by both, even if t − 1 operators are careless and approve a stale state
//! or approve too early. If every state recovery hears at least one careful operator's cosigner,
//! the careless operators may also load a stale state with `state import`.
//!
//! Each height has one block, and a height that both sides sign counts as a double sign. State
//! recovery is one step, because the main model has already checked it.
//!
//! A cosigner without an approval may instead follow its peers: it activates the key because enough
//! of them are signing.

mod cases;
mod merge;
mod newcomer;
mod state;
mod steps;

use crate::key::Height;

/// The watermark of a staged key, and the height of the old signer's first signature.
const STAGED_HEIGHT: Height = 1;
/// The height that the old signer may still sign, and that the cluster must then not sign.
const CONTESTED_HEIGHT: Height = 2;

/// A condition that can be removed from the protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Condition {
    /// A cosigner activates the key only at the state that its own operator has approved.
    OwnOperatorApproves,
    /// A threshold of cosigners, including this cosigner, must have approved the same state or be
    /// signing already.
    ThresholdApproves,
    /// A cosigner adopts the highest watermark of the signing peers that it counts.
    AdoptsActivePeerWatermarks,
    /// One write both raises the watermark and activates the key.
    AtomicActivation,
    /// Without an approval, a cosigner follows only a threshold of signing peers.
    FollowingNeedsThreshold,
    /// A cosigner that has lost its state keeps the key staged if a peer does.
    LostStateStaysStaged,
    /// A cosigner that receives a share of a staged key keeps it staged.
    NewShareStaysStaged,
    /// A new machine takes over the holders' inactive state, in its state recovery and its reshare.
    NewMachineStaysStaged,
}

/// A fault that happens once, to one cosigner.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// Its disk is rolled back to any earlier snapshot.
    RolledBack,
    /// Its watermark is lost or unreadable, but its share is intact (`state rejoin`).
    StateLost,
    /// It is a new machine, and the threshold rises by one.
    MemberJoins,
    /// A new machine takes its place.
    MemberReplaced,
    /// It dies permanently. A new machine starts without a state, runs state recovery, and later
    /// gets its share in a reshare. Operators approve and activate in between.
    MemberReplacedInSteps,
    /// A new machine joins in the same steps, and the threshold rises by one.
    MemberJoinsInSteps,
}

/// A cluster with a staged key, and the faults that may happen to it.
#[derive(Clone, Copy, Debug)]
pub struct Begin {
    pub threshold: usize,
    pub members: usize,
    /// One of the careless cosigners is malicious: it reports anything and releases any share.
    pub has_malicious: bool,
    /// The highest height that is approved or signed.
    pub max_height: Height,
    /// The total number of cosigner restarts allowed, in addition to the fault.
    pub max_restarts: u8,
    pub fault: Option<Fault>,
    pub without: Option<Condition>,
}

impl Begin {
    fn enforces(&self, condition: Condition) -> bool {
        self.without != Some(condition)
    }
}
