//! Keeps a stop that only a former share holder has from spreading through state recovery.
//!
//! A leaving cosigner answers until its removal ends, because it may know signatures that nobody
//! else does. It may also have a pause or handover that the threshold tolerated while it was a
//! holder, but that would stop the remaining cosigners.
//!
//! Ignoring that stop is safe, because a recovery adopts nothing until enough holders have answered,
//! or the disk is known to be current. The same recovery would therefore end without the stop after
//! the removal. Watermarks, liftings and suspensions always count.

use std::collections::BTreeSet;

use crate::types::MemberId;
use crate::watermark::PeerReport;

/// The holders of the latest generation of a key on this disk.
#[derive(Clone, Debug)]
pub(crate) struct Holders {
    pub(crate) members: BTreeSet<MemberId>,
    pub(crate) generation: u32,
    /// How many other members' stops can be ignored without losing one that an earlier generation on
    /// this disk would adopt.
    pub(crate) max_ignored: usize,
}

impl Holders {
    /// Removes the stops from the reports of all other members, unless they may be needed.
    pub(super) fn remove_other_stops(&self, reports: &mut [(MemberId, PeerReport)]) {
        // A restored disk cannot tell who has held shares since.
        if reports.iter().any(|(_, it)| it.record.min_generation() > self.generation) {
            return;
        }

        let others = reports.iter_mut().filter(|(from, _)| !self.members.contains(from));
        let stopped: Vec<_> =
            others.filter_map(|(_, it)| Some((it.record.without_shared_stops()?, it))).collect();
        if stopped.len() > self.max_ignored {
            return;
        }
        for (record, report) in stopped {
            *report = PeerReport { record, is_served: false };
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::{Height, Threshold, UnixMillis};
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
        Holders { members, generation: GENERATION, max_ignored: 1 }
            .remove_other_stops(&mut reports);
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
    fn stops_of_more_former_holders_than_were_tolerated_count() {
        for former in stops().map(|stop| after(&active(), stop)) {
            let reports = [(2, active()), (4, former.clone()), (5, former.clone())];
            assert_eq!(
                state_in_3_of_3(reports.map(|(from, it)| (from, it.into())).into()),
                former.state()
            );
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
