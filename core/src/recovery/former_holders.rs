//! Lets only the share holders decide the stops and liftings that a state recovery adopts.
//!
//! A leaving cosigner answers until its removal ends, because it may know signatures that nobody
//! else does. Its watermark therefore always counts, but the rest of its report does not. It may
//! have a stop that the threshold tolerated while it was a holder, but that would now stop all. Its
//! answer or approval could also stand in for that of a holder, and so lift a stop.
//!
//! A recovery adopts nothing until enough holders have answered, or the disk is known to be current.
//! The key's state is therefore the one that the same recovery would reach after the removal.

use std::collections::BTreeSet;

use crate::types::MemberId;
use crate::watermark::{PeerReport, Record};

/// The holders of the latest generation of a key on this disk.
#[derive(Clone, Debug)]
pub(crate) struct Holders {
    pub(crate) members: BTreeSet<MemberId>,
    pub(crate) generation: u32,
    /// How many reports of a stop can be ignored without losing a stop that an earlier generation
    /// on this disk would adopt.
    pub(crate) max_ignored: usize,
}

impl Holders {
    /// Removes the reports of all other members, unless they may be needed.
    pub(super) fn retain_reports(&self, reports: &mut Vec<(MemberId, PeerReport)>) {
        // A restored disk cannot tell who has held shares since.
        if reports.iter().any(|(_, it)| it.record.min_generation() > self.generation) {
            return;
        }

        let others = || reports.iter().filter(|(from, _)| !self.members.contains(from));
        let count = |has_stop: fn(&Record) -> bool| {
            others().filter(|(_, report)| has_stop(&report.record)).count()
        };
        let paused = count(|record| record.configured_ceiling().is_some());
        let inactive = count(|record| !record.state().is_active());
        if paused.max(inactive) <= self.max_ignored {
            reports.retain(|(from, _)| self.members.contains(from));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::{Height, UnixMillis};
    use crate::watermark::InactiveReason;

    const GENERATION: u32 = 2;

    fn active() -> Record {
        Record::floor(Height::new(5).unwrap(), UnixMillis(0))
    }

    fn paused() -> Record {
        active().with_ceiling(Height::new(9).ok())
    }

    fn handed_over() -> Record {
        active().with_inactive_reason(Some(InactiveReason::HandedOver))
    }

    /// The members whose reports count. The first record is from member 2, and members 1 to 3 are
    /// the holders.
    fn counted(max_ignored: usize, records: [Record; 4]) -> Vec<u64> {
        let id = |number| MemberId::new(number).unwrap();
        let holders =
            Holders { members: [1, 2, 3].map(id).into(), generation: GENERATION, max_ignored };
        let mut reports = (2..).map(id).zip(records.map(PeerReport::from)).collect();
        holders.retain_reports(&mut reports);
        reports.into_iter().map(|(from, _)| from.get().into()).collect()
    }

    #[test]
    fn only_the_reports_of_holders_count() {
        assert_eq!(counted(0, [paused(), handed_over(), active(), active()]), [2, 3]);
        assert_eq!(counted(1, [active(), active(), paused(), handed_over()]), [2, 3]);
    }

    #[test]
    fn former_holders_count_if_more_have_a_stop_than_were_tolerated() {
        for stopped in [paused, handed_over] {
            assert_eq!(counted(0, [active(), active(), active(), stopped()]), [2, 3, 4, 5]);
            assert_eq!(counted(1, [active(), active(), stopped(), stopped()]), [2, 3, 4, 5]);
        }
    }

    #[test]
    fn every_member_counts_if_the_holders_have_changed_again() {
        let since =
            |generation| [active(), active(), active(), paused().with_min_generation(generation)];
        assert_eq!(counted(1, since(GENERATION)), [2, 3]);
        assert_eq!(counted(1, since(GENERATION + 1)), [2, 3, 4, 5]);
    }
}
