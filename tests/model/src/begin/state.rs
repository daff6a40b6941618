//! What the members and the old signer know.

use std::hash::{Hash, Hasher};

use crate::key::{Height, Key};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Member {
    pub is_careless: bool,
    /// `None` if it is lost.
    pub record: Option<Key>,
    pub copy: Option<Key>,
    /// In memory only.
    pub approved: Option<Height>,
    pub is_proven: bool,
    /// It has given a share at the contested height.
    pub has_given: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct State {
    /// All but the liar, which has no state.
    pub members: Vec<Member>,
    pub threshold: usize,
    /// The last signature of the old signer.
    pub last: Height,
    pub has_stopped: bool,
    pub restarts: u8,
    pub has_failed: bool,
}

/// Two states are one if they differ in the names of members alone.
impl Hash for State {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        let mut members = self.members.clone();
        members.sort_unstable();
        (members, self.last, self.has_stopped, self.restarts, self.has_failed).hash(hasher);
    }
}

impl Member {
    pub const fn new(is_careless: bool, record: Key) -> Self {
        let record = Some(record);
        Self { is_careless, record, copy: None, approved: None, is_proven: true, has_given: false }
    }

    pub fn mark(&self) -> Height {
        self.record.map_or(0, |record| record.mark)
    }

    pub fn is_left_out(&self) -> bool {
        self.record.is_some_and(|record| !record.is_active())
    }

    /// An approval is dropped when it has been carried out.
    pub fn signs(&self) -> bool {
        self.is_proven && !self.is_left_out() && self.approved.is_none()
    }
}
