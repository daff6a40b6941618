//! Suspends a key because of a foreign vote, and resumes it. A foreign vote is one on the chain
//! that has this key's signature, but that the cosigners did not sign.
//!
//! `own` is this cosigner's current record.
//!
//! A foreign vote means that another signer has the key, or that the cosigners were rolled back.
//! Either can cause a double sign, so only an operator can reactivate the key.

use super::{Event, Refusal, Reports};
use crate::privval::Fields;
use crate::types::{Height, UnixMillis};
use crate::watermark::merge::highest;
use crate::watermark::rule::{InactiveReason, Mark, Record};

/// Suspends an active key. The watermark rises to the vote, so that no command can activate the key
/// below it (I2).
pub(super) fn suspend(own: &Record, vote: &Fields, now: UnixMillis) -> Result<Record, Refusal> {
    if !own.state().is_active() {
        return Err(Refusal::Inactive);
    }

    let foreign = Mark::bytes_unknown(vote.hrs());
    let mark = highest([own.mark().cloned(), Some(foreign.clone())]).unwrap_or(foreign);
    // Height 0 has no votes, and means "not suspended" in the file.
    Ok(Record::at_mark(mark, now).suspended(vote.hrs().height.max(Height::FIRST)))
}

/// Activates a suspended key. The watermark moves to the end of `height`, or of its current height
/// if that is greater.
pub(super) fn resume(own: &Record, height: Height, now: UnixMillis) -> Result<Record, Refusal> {
    if own.suspended_at().is_none() {
        return Err(Refusal::NotSuspended);
    }
    Ok(Record::floor(own.hrs().map_or(height, |own| own.height.max(height)), now))
}

/// The suspension height that peers report, or `None` if any record is inactive for another reason.
/// `resume` lifts a suspension on another operator's approval, so a suspension must not hide that
/// the chain was removed or handed over.
pub(super) fn reported_height(own: Option<&Record>, reports: Reports<'_>) -> Option<Height> {
    let records = reports.peer_reports.iter().map(|peer| &peer.record).chain(own);
    let inactive = records.filter(|record| !record.state().is_active());
    inactive.map(Record::suspended_at).collect::<Option<Vec<Height>>>()?.into_iter().max()
}

/// Carries a suspension over to the next record, unless an operator has activated the key or it was
/// handed over.
pub(super) fn carry_over(own: &Record, next: Record, event: Event<'_>) -> Record {
    let Some(height) = own.suspended_at() else { return next };
    let is_command = matches!(
        event,
        Event::Resume(_)
            | Event::Raise(..)
            | Event::Import(_)
            | Event::Activate { .. }
            | Event::Reset
    );

    match next.inactive_reason() {
        Some(InactiveReason::HandedOver) => next,
        None if is_command => next,
        _ => next.suspended(height),
    }
}

#[cfg(test)]
mod tests {
    use super::super::{FileCondition, Reports, transition};
    use super::*;
    use crate::privval::{Vote, VoteKind};
    use crate::types::{ChainId, KeyId, Round, Threshold, Timestamp};
    use crate::watermark::{KeyState, PeerReport, Stored, WatermarkFile, peek};

    const NOW: UnixMillis = UnixMillis(1_800_000_000_000);

    fn height(height: i64) -> Height {
        Height::new(height).unwrap()
    }

    fn vote(at: i64) -> Fields {
        let kind = VoteKind::Precommit;
        let round = Round::new(0).unwrap();
        let timestamp = Timestamp::GO_ZERO;
        Fields::Vote(Vote { kind, height: height(at), round, block_id: None, timestamp })
    }

    fn after(own: &Record, event: Event<'_>) -> Result<Record, Refusal> {
        transition(Some(own), event, NOW).map(|next| next.record().clone())
    }

    fn suspended() -> Record {
        after(&Record::floor(height(5), NOW), Event::Suspend(&vote(9))).unwrap()
    }

    #[test]
    fn a_suspension_raises_the_watermark_and_a_resumption_never_lowers_it() {
        let own = suspended();
        assert_eq!((own.state(), own.hrs()), (KeyState::Suspended(height(9)), Some(vote(9).hrs())));
        let behind = after(&Record::floor(height(20), NOW), Event::Suspend(&vote(9))).unwrap();
        assert_eq!(behind.hrs().unwrap().height, height(20));

        for (requested, floor) in [(3, 9), (30, 30)] {
            let resumed = after(&own, Event::Resume(height(requested))).unwrap();
            assert_eq!(resumed.state(), KeyState::Active);
            assert_eq!(resumed.hrs(), Record::floor(height(floor), NOW).hrs());
        }
    }

    #[test]
    fn only_a_suspended_key_resumes_and_only_an_active_one_is_suspended() {
        let active = Record::floor(height(5), NOW);
        let inactive =
            [Event::HandOver, Event::LeaveOut].map(|event| after(&active, event).unwrap());
        for own in inactive.iter().chain([&Record::staged(NOW)]) {
            assert_eq!(after(own, Event::Resume(height(30))), Err(Refusal::NotSuspended));
            assert_eq!(after(own, Event::Suspend(&vote(9))), Err(Refusal::Inactive));
        }
    }

    #[test]
    fn a_recovery_adopts_a_suspension_only_if_nothing_else_stops_the_key() {
        let active = Record::floor(height(5), NOW);
        let left_out = after(&active, Event::LeaveOut).unwrap();
        let recovered_state = |own: Option<&Record>, other: &Record| {
            let peer_reports = [suspended().into(), other.clone().into()];
            let reports = Reports {
                peer_reports: &peer_reports,
                threshold: Threshold::new(2, 3).unwrap(),
                min_generation: 0,
            };
            transition(own, Event::Recover(reports), NOW).unwrap().record().state()
        };

        assert_eq!(recovered_state(Some(&active), &suspended()), KeyState::Suspended(height(9)));
        assert_eq!(recovered_state(None, &suspended()), KeyState::Suspended(height(9)));
        assert_eq!(recovered_state(Some(&active), &left_out), KeyState::LeftOut);
        assert_eq!(recovered_state(Some(&left_out), &suspended()), KeyState::LeftOut);
    }

    #[test]
    fn peer_reports_and_reshares_do_not_end_a_suspension() {
        let own = suspended();
        let threshold = Threshold::new(2, 3).unwrap();
        let ahead = Record::floor(height(50), NOW);
        let peer_reports = vec![PeerReport::from(ahead.clone()); 2];
        let records = vec![ahead.clone(); 2];
        let reports = Reports { peer_reports: &peer_reports, threshold, min_generation: 0 };

        assert_eq!(after(&own, Event::Follow(reports)), Err(Refusal::Inactive));
        for event in [
            Event::Recover(reports),
            Event::RecoverUnserved(reports),
            Event::LeaveOut,
            Event::Raise(height(50), FileCondition::RolledBack),
            Event::AddChain { first: Some(&ahead), min_generation: 0 },
            Event::AddKey { first: &ahead, is_first_generation: true, min_generation: 0 },
            Event::JoinHolders {
                records: &records,
                threshold,
                min_generation: 0,
                has_share: false,
            },
        ] {
            assert_eq!(after(&own, event).unwrap().state(), own.state(), "{event:?}");
        }
    }

    #[test]
    fn the_commands_that_activate_a_key_also_end_a_suspension() {
        let last = Mark::bytes_unknown(vote(12).hrs());
        for event in [
            Event::Raise(height(12), FileCondition::Current),
            Event::Import(Some(&last)),
            Event::Activate { last: &last, active: &[] },
            Event::Reset,
        ] {
            assert_eq!(after(&suspended(), event).unwrap().state(), KeyState::Active, "{event:?}");
        }
    }

    #[test]
    fn suspension_and_reset_persist_and_older_releases_read_left_out() {
        let dir = tempfile::tempdir().unwrap();
        let chain = ChainId::new("c").unwrap();
        let key = KeyId::from_bytes([1; 32]);
        let reset = after(&Record::never_signed(NOW), Event::Reset).unwrap();
        WatermarkFile::create(dir.path(), &chain, &key, &reset).unwrap();
        let (mut file, own, _) = WatermarkFile::open(dir.path(), &chain, &key).unwrap();

        file.commit(&transition(Some(&own), Event::Suspend(&vote(9)), NOW).unwrap()).unwrap();

        let stored = peek(dir.path(), &chain, &key).unwrap();
        assert_eq!(stored.record.state(), KeyState::Suspended(height(9)));
        assert_eq!(stored.record.reset_at(), Some(NOW));
        // `to_bytes` keeps only the first sector of the slot, which is all that older releases
        // read.
        let older_release = Stored::from_bytes(&stored.to_bytes().unwrap()).unwrap();
        assert_eq!(older_release.record.state(), KeyState::LeftOut);
    }
}
