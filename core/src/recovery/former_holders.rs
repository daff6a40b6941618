//! Keeps a stop that only a former share holder has from spreading through state recovery.
//!
//! A leaving cosigner answers until its removal ends, because it may know signatures that nobody
//! else does. It may also have a pause or handover that the threshold tolerated while it was a
//! holder, but that would stop the remaining cosigners.
//!
//! Such a stop is ignored only if the holders' answers would complete the same recovery after the
//! removal. The stops are then as safe as in any cluster of those holders. Watermarks, liftings and
//! suspensions always count.

use std::collections::BTreeSet;

use crate::types::{MemberId, Threshold};
use crate::watermark::PeerReport;

/// The holders of the latest generation of a key on this disk.
#[derive(Clone, Debug)]
pub(crate) struct Holders {
    pub(crate) members: BTreeSet<MemberId>,
    pub(crate) threshold: Threshold,
    pub(crate) generation: u32,
}

impl Holders {
    /// Removes the stops from the reports of all other members, if the holders' reports suffice.
    pub(super) fn remove_other_stops(&self, reports: &mut [(MemberId, PeerReport)]) {
        let serving =
            reports.iter().filter(|(from, it)| it.is_served && self.members.contains(from));
        let have_holders_answered = serving.count() >= usize::from(self.threshold.intersecting());
        // A restored disk cannot tell who has held shares since.
        let is_outdated =
            reports.iter().any(|(_, it)| it.record.min_generation() > self.generation);
        if !have_holders_answered || is_outdated {
            return;
        }

        for (_, report) in reports.iter_mut().filter(|(from, _)| !self.members.contains(from)) {
            if let Some(record) = report.record.without_shared_stops() {
                *report = PeerReport { record, is_served: false };
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::{Height, UnixMillis};
    use crate::watermark::{KeyEvent, KeyState, Record, Reports, transition};

    const NOW: UnixMillis = UnixMillis(0);
    const GENERATION: u32 = 2;

    fn height(height: i64) -> Height {
        Height::new(height).unwrap()
    }

    fn active() -> Record {
        Record::floor(height(5), NOW)
    }

    fn after(record: &Record, event: KeyEvent<'_>) -> Record {
        transition(Some(record), event, NOW).unwrap().record().clone()
    }

    fn stops() -> [KeyEvent<'static>; 2] {
        [KeyEvent::SetCeiling(Some(height(9))), KeyEvent::HandOver]
    }

    fn merge(
        own: Option<&Record>,
        threshold: Threshold,
        reports: Vec<(u64, PeerReport)>,
    ) -> Record {
        let peer_reports: Vec<_> = reports.into_iter().map(|(_, report)| report).collect();
        let reports = Reports { peer_reports: &peer_reports, threshold, min_generation: 0 };
        transition(own, KeyEvent::Recover(reports), NOW).unwrap().record().clone()
    }

    /// The record of cosigner 1 after a recovery. Cosigners 1 to n are the holders.
    fn recover(
        own: Option<&Record>,
        threshold: Threshold,
        reports: Vec<(u64, PeerReport)>,
    ) -> Record {
        let id = |number| MemberId::new(number).unwrap();
        let members = (1..=threshold.n().into()).map(id).collect();
        let mut reports: Vec<_> = reports.into_iter().map(|(from, it)| (id(from), it)).collect();
        Holders { members, threshold, generation: GENERATION }.remove_other_stops(&mut reports);
        merge(
            own,
            threshold,
            reports.into_iter().map(|(from, it)| (from.get().into(), it)).collect(),
        )
    }

    fn state_in_3_of_3(reports: Vec<(u64, PeerReport)>) -> KeyState {
        recover(Some(&active()), Threshold::new(3, 3).unwrap(), reports).state()
    }

    #[test]
    fn former_holder_passes_on_its_watermark_but_not_its_stop() {
        for stop in stops() {
            let former = after(&Record::floor(height(7), NOW), stop);
            let reports = vec![(2, active().into()), (4, former.clone().into())];
            let recovered = recover(Some(&active()), Threshold::new(3, 3).unwrap(), reports);
            assert_eq!((recovered.state(), recovered.hrs()), (KeyState::Active, former.hrs()));
        }
    }

    #[test]
    fn stop_of_a_remaining_holder_counts() {
        for stopped in stops().map(|stop| after(&active(), stop)) {
            let reports = vec![(2, active().into()), (3, stopped.clone().into())];
            assert_eq!(state_in_3_of_3(reports), stopped.state());
        }
    }

    #[test]
    fn stop_of_a_former_holder_counts_if_too_few_holders_answer() {
        for former in stops().map(|stop| after(&active(), stop)) {
            let idle = PeerReport { record: active(), is_served: false };
            assert_eq!(
                state_in_3_of_3(vec![(2, idle), (4, former.clone().into())]),
                former.state()
            );

            let reports = vec![(2, active().into()), (4, former.clone().into())];
            let recovered = recover(Some(&active()), Threshold::new(2, 3).unwrap(), reports);
            assert_eq!(recovered.state(), former.state());
        }
    }

    #[test]
    fn stop_of_any_member_counts_if_the_holders_have_changed_again() {
        for stopped in stops().map(|stop| after(&active(), stop)) {
            let later = stopped.clone().with_min_generation(GENERATION + 1);
            assert_eq!(
                state_in_3_of_3(vec![(2, active().into()), (4, later.into())]),
                stopped.state()
            );
        }
    }

    #[test]
    fn unnumbered_stop_of_a_former_holder_counts() {
        let former = active().with_ceiling(Some(height(9)));
        assert_eq!(
            state_in_3_of_3(vec![(2, active().into()), (4, former.clone().into())]),
            former.state()
        );
    }

    /// Tries every combination of short histories on this disk, two holders and a former holder.
    #[test]
    fn ignoring_a_stop_allows_no_more_than_a_recovery_after_the_removal() {
        let [pause, export] = stops();
        let paused = after(&active(), pause);
        let records = [
            active(),
            Record::staged(NOW),
            after(&active(), KeyEvent::LeaveOut),
            after(&active(), export),
            after(&paused, KeyEvent::SetCeiling(None)),
            after(&paused, export),
            active().with_ceiling(Some(height(8))),
            paused,
        ];
        let highest_signable = |record: Record| match record.state() {
            KeyState::Active => i64::MAX,
            KeyState::ActiveUpTo(ceiling) => ceiling.get(),
            _ => 0,
        };

        let pairs = || records.iter().flat_map(|one| records.iter().map(move |other| [one, other]));
        for (t, n) in [(2, 3), (3, 3), (3, 4)] {
            let threshold = Threshold::new(t, n).unwrap();
            for own in records.iter().map(Some).chain([None]) {
                for (holders, former) in
                    pairs().flat_map(|it| records.iter().map(move |of| (it, of)))
                {
                    let holders: Vec<_> = (2..).zip(holders.map(|it| it.clone().into())).collect();
                    let all = [holders.clone(), vec![(9, former.clone().into())]].concat();

                    let allowed = [holders, all.clone()].map(|it| merge(own, threshold, it));
                    let allowed = allowed.map(highest_signable).into_iter().max().unwrap();
                    let recovered = highest_signable(recover(own, threshold, all.clone()));
                    assert!(recovered <= allowed, "{t}-of-{n}: {own:?} with {all:?}");
                }
            }
        }
    }
}
