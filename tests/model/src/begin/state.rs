//! The state of the activation model: the cosigners and the old signer.

use std::hash::{Hash, Hasher};

use crate::key::{Height, Key};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Member {
    /// The operator may approve a stale height, or approve while the old signer is running.
    pub is_careless: bool,
    /// `None` if the state is lost.
    pub record: Option<Key>,
    /// A backup of `record`, for a later rollback.
    pub backup: Option<Key>,
    /// The height that the operator has approved. It is kept only in memory.
    pub approved: Option<Height>,
    /// The disk is known to be current, so no state recovery is pending.
    pub is_state_current: bool,
    /// The cosigner has released a share at the contested height.
    pub has_released: bool,
    /// The cosigner has joined in steps.
    pub is_new: bool,
}

/// A new machine that has no share yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Newcomer {
    /// A replacement inherits the dead cosigner's operator, and the shares that it has released.
    pub member: Member,
    pub is_replacement: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct State {
    /// All cosigners except the malicious one, which has no state.
    pub members: Vec<Member>,
    /// The number of cosigners needed to sign.
    pub threshold: usize,
    /// The last signature of the old signer.
    pub old_signer_height: Height,
    /// The old signer has stopped permanently.
    pub old_signer_stopped: bool,
    /// The number of kills and reboots so far, across all cosigners.
    pub cosigner_restarts_used: u8,
    /// The case's single fault has happened.
    pub fault_injected: bool,
    pub newcomer: Option<Newcomer>,
    /// A threshold of approvals has activated the key. Tracked only in cases with a newcomer.
    pub is_activated: bool,
}

/// Hashes states alike if they differ only in member IDs.
impl Hash for State {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        let mut members = self.members.clone();
        members.sort_unstable();
        (
            members,
            self.old_signer_height,
            self.old_signer_stopped,
            self.cosigner_restarts_used,
            self.fault_injected,
            self.newcomer,
            self.is_activated,
        )
            .hash(hasher);
    }
}

impl Member {
    pub const fn new(is_careless: bool, record: Key) -> Self {
        let record = Some(record);
        Self {
            is_careless,
            record,
            backup: None,
            approved: None,
            is_state_current: true,
            has_released: false,
            is_new: false,
        }
    }

    pub fn watermark(&self) -> Height {
        self.record.map_or(0, |record| record.watermark)
    }

    pub fn is_staged(&self) -> bool {
        self.record.is_some_and(|record| !record.is_active())
    }

    /// Whether the cosigner is signing. An approval is dropped once it has been applied.
    pub fn signs(&self) -> bool {
        self.is_state_current && !self.is_staged() && self.approved.is_none()
    }
}
