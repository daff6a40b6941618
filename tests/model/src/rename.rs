//! Models `chain rename`, which adds a new chain ID as a staged key, and the `begin` that activates
//! it. A playbook repeats both commands at any time, while cosigners restart, are offline, remove
//! the ID, or are restored one after the other.
//!
//! Each ID has its own watermark, so a search follows only the ID that is being added. The other ID
//! merely supplies the share, and is assumed to be always there. To rename back is to add an ID
//! that has signed before.
//!
//! The model runs the product's code for records, their transitions and the double-sign rule.

mod cases;
mod state;
mod steps;

use crate::key::Height;

/// A condition that can be removed from the protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Condition {
    /// A rename never replaces an existing watermark.
    KeepsWatermark,
    /// A rename creates a staged key, not an active one.
    StagesKey,
    /// State recovery stores the watermarks of chains that the disk does not know.
    LearnsUnknownIds,
    /// The key is staged below height 1, so that no activation has to lower a watermark.
    StagedAtGenesis,
}

/// What a search must be able to reach. Each goal ends with a signature at the last height.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Goal {
    /// The first height is signed while n − t cosigners are offline. Then one of them signs.
    OfflineCatchesUp,
    /// A cosigner signs although it was restored to a disk from before the rename.
    RestoredCatchesUp,
    /// The ID has signed, is removed everywhere, and signs again.
    SignsAgain,
}

#[derive(Clone, Copy, Debug)]
pub struct Rename {
    threshold: usize,
    members: usize,
    /// The nodes ask for votes up to this height, and `begin` names any lower one.
    last_height: Height,
    /// Whether the cluster is signing for the ID at the start.
    is_old_id: bool,
    has_removals: bool,
    has_restores: bool,
    /// Whether a cosigner renames during its state recovery, which the product refuses.
    renames_during_recovery: bool,
    goal: Option<Goal>,
    without: Option<Condition>,
}

impl Rename {
    fn enforces(&self, condition: Condition) -> bool {
        self.without != Some(condition)
    }
}
