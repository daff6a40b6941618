//! Models a playbook that runs one `begin` or `resume` command line on the cosigners, and later
//! runs it again. A repetition supplies all approvals, but must not lift a later stop.
//!
//! A [`Stop`](state::Stop) is anything that keeps a key from signing: it is staged, left out of the
//! settings, paused, suspended or handed over. A *later* stop is one that was set after the command
//! succeeded. The command has succeeded once it has taken effect on a threshold of cosigners, or
//! has found and remembered that nothing is stopped.
//!
//! The model runs the product's code for records and their transitions. `commands.rs` has its own
//! description of the commands' checks.
//!
//! These known limits are excluded:
//!
//! - Unless the command names a state, a pause at the previous ceiling counts as the same pause.
//! - The memory of a command's first use is lost with `state/`.
//! - `resume --no-other-signer` may be reused for ten minutes after its first use.
//! - While a cosigner is still active, `begin` can undo a removal on a peer that missed its first
//!   run.

mod cases;
mod commands;
mod state;
mod steps;

use crate::key::Height;

const MEMBERS: usize = 3;
const THRESHOLD: usize = 2;

/// The height of the first stop.
const STOPPED_AT: Height = 3;

/// A condition that can be removed from the protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Condition {
    /// `begin` needs a state strictly above the watermark of a handed-over or left-out key.
    BeginAboveWatermark,
    /// An equal state needs a threshold of peers that were activated after the handover, not one.
    EqualHandedOverNeedsThreshold,
    /// On a left-out key, an equal state needs a threshold of active peers, not one.
    EqualLeftOutNeedsThreshold,
    /// A peer supports the activation of a handed-over key only if the state is above its own
    /// watermark, or if it was activated after that handover.
    NoStaleSupporter,
    /// `resume --height` removes a ceiling only above the watermarks of the answering holders.
    ResumeAboveWatermark,
    /// `resume --height` lifts only a suspension below that height.
    ResumeAboveSuspension,
    /// A command without a state acts only on the stop for which it was first used.
    BoundToFirstStop,
    /// That includes its first use on any answering peer.
    PeersRememberFirstUse,
    /// With `--stopped-at`, it acts only on a stop at that height.
    MatchesStoppedAt,
    /// The height of a handover is the highest watermark of the answering holders, except those
    /// that were activated after it.
    HandoverHeightFromAllHolders,
    /// It refuses if the answers show different ceilings, or both a handover and a suspension.
    RefusesAmbiguousStop,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Verb {
    Begin,
    Resume,
    /// `resume --no-other-signer`, which leaves the watermark as it is.
    ResumeNoOtherSigner,
}

/// What ties a command line to one stop.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum StopBinding {
    /// `--state-file`, `--state-height` or `--height`.
    State(Height),
    /// The cosigners' memory of its first use.
    Remembered,
    /// `--stopped-at`.
    StoppedAt(Height),
}

#[derive(Clone, Copy, Debug)]
pub struct Repeat {
    verb: Verb,
    binding: StopBinding,
    without: Option<Condition>,
}

impl Repeat {
    fn enforces(&self, condition: Condition) -> bool {
        self.without != Some(condition)
    }
}
