//! Chooses the shares with which a key continues, when the disks and backups differ in age.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::custody::Generation;

/// A participant's shares of one key. A whole key counts as one generation that all members hold.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct OfferedShares {
    /// The generation in its member list, if that has the key.
    pub listed: Option<Generation>,
    /// The generations that it holds, each with its threshold. Empty if the key is not listed.
    pub held: BTreeSet<(Generation, u16)>,
    /// The generations in its `keys/`, even if an interrupted addition or an earlier recovery has
    /// left the key out of its member list. They count only if some participant has them in `held`.
    pub stored: BTreeSet<Generation>,
    /// The generations of other chain IDs from which a rename would create the listed one.
    pub copied_from: BTreeSet<Generation>,
}

/// How a participant's shares of a key compare with the chosen generation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ShareState {
    Current,
    /// It has only older shares, which the next reshare replaces.
    Stale,
    /// It has no share, and gets one in the next reshare.
    Missing,
    /// The others have the matching shares under another chain ID, and must repeat the rename.
    Renamed,
    /// Too few others have its generation, which is newer than any chosen one. It would block every
    /// reshare, but it also shows that better backups may exist.
    Unmatched,
}

impl OfferedShares {
    pub(super) fn all(&self) -> impl Iterator<Item = Generation> {
        self.held.iter().map(|(held, _)| *held).chain(self.stored.iter().copied())
    }

    pub(super) fn holds(&self, generation: Generation) -> bool {
        self.all().any(|held| held == generation)
    }

    /// `usable` are the chosen generations that the participant holds of this key, under any chain ID.
    pub(super) fn state(
        &self,
        chosen: Option<Generation>,
        mut usable: impl Iterator<Item = Generation>,
    ) -> ShareState {
        match (chosen, self.listed) {
            (Some(chosen), _) if self.holds(chosen) => ShareState::Current,
            (Some(chosen), _) if self.all().any(|held| held > chosen) => ShareState::Unmatched,
            (Some(_), Some(listed)) if self.holds(listed) => ShareState::Stale,
            (Some(_), _) | (None, None) => ShareState::Missing,
            (None, Some(_)) if usable.any(|it| self.copied_from.contains(&it)) => {
                ShareState::Renamed
            }
            (None, Some(_)) => ShareState::Unmatched,
        }
    }
}

/// Chooses the newest generation that reaches its threshold. One that no participant has activated
/// is the last choice, because its reshare may have been abandoned.
pub(super) fn choose_generation(offered: &[&OfferedShares]) -> Option<Generation> {
    let is_complete = |(held, threshold): &&(Generation, u16)| {
        offered.iter().filter(|shares| shares.holds(*held)).count() >= usize::from(*threshold)
    };
    let is_listed = |held: &Generation| offered.iter().any(|shares| shares.listed == Some(*held));

    let complete = offered.iter().flat_map(|shares| &shares.held).filter(is_complete);
    complete.map(|(held, _)| *held).max_by_key(|held| (is_listed(held), *held))
}
