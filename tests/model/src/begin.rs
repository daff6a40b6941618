//! A cluster holds a key while the old signer still signs with it, and begins when its operators have approved the last signature of
//! that one. No height is signed by both, though all but one of a signing set are careless: they approve a stale state, or too early.
//! Where every state recovery hears one that is not, they may also give it to their own member with `state import`.
//!
//! One content at each height: whatever is signed on both sides is signed twice. State recovery is one step, since the model around it
//! has shown what its answers are worth.

mod cases;
mod state;
mod steps;

use crate::key::Height;

/// The mark of a member that waits, and the first signature of the old signer.
const FIRST: Height = 1;
/// The height that the old signer may still sign.
const CONTESTED: Height = 2;

/// What can be taken out of the protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Condition {
    /// A member begins only at the state that its own operator has approved.
    OwnOperator,
    /// And only if, with it, as many as sign have approved the same state or sign already.
    EnoughMembers,
    /// It takes the highest mark of those that it counts because they sign.
    MarksOfSigners,
    /// The mark rises in the write that ends the waiting.
    OneWrite,
    /// Without an approval, a member follows only as many as sign.
    FollowsEnough,
    /// Who has lost its state waits if another one does.
    LostWaits,
    /// Who gets a share of a key that waits, waits too.
    JoinsWaiting,
}

/// What happens to one member, once.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// Its disk goes back to any earlier copy.
    Older,
    /// Its watermark is lost or cannot be read, and its share is not (`state rejoin`).
    Lost,
    /// It is a new machine, and the threshold rises by one.
    Joins,
    /// A new machine takes its place.
    Replaced,
}

#[derive(Clone, Copy, Debug)]
pub struct Begin {
    pub threshold: usize,
    pub members: usize,
    /// One of the careless members tells what it likes, and gives shares of anything.
    pub has_liar: bool,
    /// The highest height that is approved or signed.
    pub highest: Height,
    /// How often a member starts again, besides the fault.
    pub restarts: u8,
    pub fault: Option<Fault>,
    pub without: Option<Condition>,
}

impl Begin {
    fn keeps(&self, condition: Condition) -> bool {
        self.without != Some(condition)
    }
}
