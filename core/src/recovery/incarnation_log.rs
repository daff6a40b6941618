//! Shows that a disk has missed a start of its cosigner, whatever the numbers of its own starts are.
//!
//! Peers store an incarnation before they answer its recovery, so every later recovery hears of each
//! one that has completed. A disk that has not begun that incarnation is stale. Its own failed starts
//! cannot hide this, and look like it only if they overflow its log.

use std::collections::{BTreeMap, BTreeSet};

use crate::types::{Incarnation, MemberId};

/// Incarnations of one member. A cosigner logs the latest that it has recorded of each peer. Its log
/// of itself begins with the last one that enough peers have answered, or else with the oldest known.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct IncarnationLog(BTreeSet<Incarnation>);

/// The logs on one cosigner's disk.
pub type IncarnationLogs = BTreeMap<MemberId, IncarnationLog>;

/// Every entry, with its member.
pub fn entries(logs: &IncarnationLogs) -> impl Iterator<Item = (MemberId, Incarnation)> + '_ {
    logs.iter().flat_map(|(member, log)| log.iter().map(|entry| (*member, entry)))
}

impl IncarnationLog {
    /// The most entries in a log.
    pub const MAX_LEN: usize = 32;

    /// The entries, in ascending order.
    pub fn iter(&self) -> impl Iterator<Item = Incarnation> + '_ {
        self.0.iter().copied()
    }

    /// Adds an incarnation of a peer.
    pub fn record(&mut self, incarnation: Incarnation) {
        self.0.insert(incarnation);
        if self.0.len() > Self::MAX_LEN {
            self.0.pop_first();
        }
    }

    /// Adds an incarnation of this cosigner, and keeps the first entry. That leaves room for fewer
    /// starts than a peer logs, so they cannot displace a missed one without showing a gap.
    pub fn begin(&mut self, incarnation: Incarnation) {
        self.0.insert(incarnation);
        if let Some(second) = self.0.iter().nth(1).copied().filter(|_| self.0.len() > Self::MAX_LEN)
        {
            self.0.remove(&second);
        }
    }

    /// Whether a cosigner's log of itself has missed this incarnation.
    pub(super) fn lacks(&self, incarnation: Incarnation) -> bool {
        self.0.first().is_some_and(|first| first.number <= incarnation.number)
            && !self.0.contains(&incarnation)
    }
}

impl From<Incarnation> for IncarnationLog {
    fn from(first: Incarnation) -> Self {
        Self([first].into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn incarnation(number: u64, disk: u8) -> Incarnation {
        Incarnation { number, id: [disk; 16] }
    }

    /// Whether a disk looks stale after its starts, which all reach the peer or all do not.
    fn is_stale(missed: Option<Incarnation>, starts: u64, is_reached: bool) -> bool {
        let mut own = IncarnationLog::from(incarnation(5, 1));
        let mut peer = own.clone();
        missed.into_iter().for_each(|missed| peer.record(missed));
        for number in 6..6 + starts {
            own.begin(incarnation(number, 1));
            if is_reached {
                peer.record(incarnation(number, 1));
            }
        }

        assert!(own.iter().count().max(peer.iter().count()) <= IncarnationLog::MAX_LEN);
        peer.iter().any(|recorded| own.lacks(recorded))
    }

    #[test]
    fn no_number_of_failed_starts_hides_a_later_incarnation() {
        for (starts, is_reached) in (0..100).flat_map(|starts| [(starts, false), (starts, true)]) {
            for missed in [incarnation(5, 2), incarnation(6, 0), incarnation(9, 2)] {
                assert!(is_stale(Some(missed), starts, is_reached), "{starts}, {is_reached}");
            }
        }
    }

    /// After an older release, the first entry may be a failed start that has reused a number.
    #[test]
    fn other_incarnation_with_the_first_number_looks_missed() {
        assert!(is_stale(Some(incarnation(5, 0)), 1, true));
    }

    #[test]
    fn own_starts_and_earlier_incarnations_do_not_look_missed() {
        assert!(!is_stale(Some(incarnation(4, 0)), 31, true));
        assert!(!is_stale(None, 1000, false));
    }
}
