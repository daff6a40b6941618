//! Tracks how much of a chain's record is on disk. A change applies in memory at once, but nothing
//! may be reported to an operator or a peer that a crash could take back (I2).

use super::{ChainState, Participant};
use crate::types::{ChainId, Hrs};
use crate::watermark::Transition;

/// The votes and commands that a record included at one moment.
#[derive(Clone, Copy, Debug, Default)]
pub struct Checkpoint {
    hrs: Option<Hrs>,
    revision: u64,
}

impl ChainState {
    pub(super) fn checkpoint(&self) -> Checkpoint {
        Checkpoint { hrs: self.record.hrs(), revision: self.revision }
    }

    /// Numbers a change, so that later checkpoints wait for its write.
    pub(super) const fn revise(&mut self, next: Transition) -> Transition {
        self.revision = self.revision.saturating_add(1);
        next.with_revision(self.revision)
    }
}

impl Participant {
    /// What the chain's record includes now.
    pub fn checkpoint(&self, chain: &ChainId) -> Checkpoint {
        self.chains.get(chain).map(ChainState::checkpoint).unwrap_or_default()
    }

    /// Whether everything up to a checkpoint is on disk.
    pub fn is_written(&self, chain: &ChainId, checkpoint: Checkpoint) -> bool {
        self.chains.get(chain).is_some_and(|state| {
            state.written_revision >= checkpoint.revision
                && checkpoint.hrs.is_none_or(|hrs| state.covers(hrs))
        })
    }
}
