//! Suspends a key because of a [foreign vote], and resumes it.
//!
//! A foreign vote means that another signer has the key, or that the cosigners were rolled back.
//! Either can cause a double sign, so only an operator can reactivate the key.
//!
//! Each record keeps the height up to which suspensions were lifted. Peers adopt a suspension
//! above that height, and drop one at or below it.
//!
//! [foreign vote]: crate::provenance::ForeignVote

use super::{KeyEvent, Refusal};
use crate::privval::Fields;
use crate::types::{Height, UnixMillis};
use crate::watermark::{KeyState, Mark, Record, highest};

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
/// if that is greater. An active key's watermark rises too, if it is below `height`.
pub(super) fn resume(own: &Record, height: Height, now: UnixMillis) -> Result<Record, Refusal> {
    let own_height = own.hrs().map(|hrs| hrs.height);
    if own.state().is_active() && own_height >= Some(height) {
        return Ok(own.clone());
    }
    if !own.state().is_active() && own.suspended_at().is_none() {
        return Err(Refusal::NotSuspended);
    }
    Ok(Record::floor(own_height.map_or(height, |own| own.max(height)), now))
}

/// Completes `next`, the result of a local event. Only an operator's activation or a handover ends
/// a suspension, and an activation records the height through which it lifts them.
pub(super) fn after_command(own: &Record, next: Record, event: KeyEvent<'_>) -> Record {
    let is_activated = !own.state().is_active() && next.state().is_active();
    let continues_at = match event {
        KeyEvent::Reset => return next,
        KeyEvent::Resume(height) => Some(height),
        KeyEvent::Raise(..) | KeyEvent::Import(_) | KeyEvent::Activate { .. } if is_activated => {
            // A handover may hide a suspension that a peer still holds.
            let may_be_suspended =
                own.suspended_at().is_some() || own.state() == KeyState::HandedOver;
            next.hrs().map(|hrs| hrs.height).filter(|_| may_be_suspended)
        }
        _ => {
            let kept = own.suspended_at().filter(|_| next.state() != KeyState::HandedOver);
            return kept.into_iter().fold(next, Record::suspended);
        }
    };

    // Exclude `continues_at` itself: a cosigner that is signing at that height can still find a
    // foreign vote there.
    let vouched = continues_at.and_then(|height| Height::new(height.get() - 1).ok());
    next.with_resumed_through(own.resumed_through().max(own.suspended_at()).max(vouched))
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

    fn after(own: &Record, event: KeyEvent<'_>) -> Result<Record, Refusal> {
        transition(Some(own), event, NOW).map(|next| next.record().clone())
    }

    fn suspended() -> Record {
        after(&Record::floor(height(5), NOW), KeyEvent::Suspend(&vote(9))).unwrap()
    }

    #[test]
    fn a_suspension_raises_the_watermark_and_a_resumption_never_lowers_it() {
        let own = suspended();
        assert_eq!((own.state(), own.hrs()), (KeyState::Suspended(height(9)), Some(vote(9).hrs())));
        let behind = after(&Record::floor(height(20), NOW), KeyEvent::Suspend(&vote(9))).unwrap();
        assert_eq!(behind.hrs().unwrap().height, height(20));

        for (requested, floor) in [(3, 9), (30, 30)] {
            let resumed = after(&own, KeyEvent::Resume(height(requested))).unwrap();
            assert_eq!(resumed.state(), KeyState::Active);
            assert_eq!(resumed.hrs(), Record::floor(height(floor), NOW).hrs());
        }
    }

    #[test]
    fn only_a_suspended_key_resumes_and_only_an_active_one_is_suspended() {
        let active = Record::floor(height(5), NOW);
        let inactive =
            [KeyEvent::HandOver, KeyEvent::LeaveOut].map(|event| after(&active, event).unwrap());
        for own in inactive.iter().chain([&Record::staged(NOW)]) {
            assert_eq!(after(own, KeyEvent::Resume(height(30))), Err(Refusal::NotSuspended));
            assert_eq!(after(own, KeyEvent::Suspend(&vote(9))), Err(Refusal::Inactive));
        }
    }

    #[test]
    fn resume_does_not_activate_a_suspended_key_that_is_also_left_out() {
        let active = Record::floor(height(5), NOW);
        let left_out = after(&active, KeyEvent::LeaveOut).unwrap();

        for own in [active, left_out] {
            let adopted = recovered(Some(&own), [suspended(), suspended()]);
            assert_eq!(adopted.state(), KeyState::Suspended(height(9)));
            assert_eq!(after(&adopted, KeyEvent::Resume(height(20))).unwrap().state(), own.state());
        }
    }

    fn recovered(own: Option<&Record>, peers: [Record; 2]) -> Record {
        let peer_reports = peers.map(PeerReport::from);
        let threshold = Threshold::new(2, 3).unwrap();
        let reports = Reports { peer_reports: &peer_reports, threshold, min_generation: 0 };
        transition(own, KeyEvent::Recover(reports), NOW).unwrap().record().clone()
    }

    #[test]
    fn restored_disk_adopts_a_suspension_that_one_peer_has_missed() {
        let active = Record::floor(height(5), NOW);
        let resumed_earlier = after(&active, KeyEvent::Resume(height(8))).unwrap();
        let has_signed_on = Record::floor(height(12), NOW);
        for other in [active.clone(), resumed_earlier, has_signed_on] {
            let state = recovered(Some(&active), [suspended(), other]).state();
            assert_eq!(state, KeyState::Suspended(height(9)));
        }
    }

    #[test]
    fn restored_disk_does_not_bring_back_a_lifted_suspension() {
        let active = Record::floor(height(5), NOW);
        let last = Mark::bytes_unknown(vote(9).hrs());
        let lifters = [
            after(&suspended(), KeyEvent::Resume(height(20))).unwrap(),
            after(&suspended(), KeyEvent::Import(Some(&last))).unwrap(),
            after(&active, KeyEvent::Resume(height(20))).unwrap(),
        ];

        for lifter in lifters {
            for own in [None, Some(&active), Some(&suspended())] {
                let next = recovered(own, [suspended(), lifter.clone()]);
                assert_eq!((next.state(), next.hrs()), (KeyState::Active, lifter.hrs()));
                assert_eq!(next.resumed_through(), lifter.resumed_through());
            }
        }
    }

    #[test]
    fn earlier_suspension_is_replaced_by_a_later_one() {
        let resumed = after(&suspended(), KeyEvent::Resume(height(20))).unwrap();
        let again = after(&resumed, KeyEvent::Suspend(&vote(30))).unwrap();
        for other in [suspended(), resumed] {
            let state = recovered(Some(&suspended()), [again.clone(), other]).state();
            assert_eq!(state, KeyState::Suspended(height(30)));
        }
    }

    #[test]
    fn lifted_suspension_does_not_hide_that_the_chain_was_left_out() {
        let resumed = after(&suspended(), KeyEvent::Resume(height(20))).unwrap();
        let left_out = after(&resumed, KeyEvent::LeaveOut).unwrap();
        let stale = Record::floor(height(5), NOW);
        assert!(!recovered(Some(&suspended()), [left_out, stale]).state().is_active());
    }

    #[test]
    fn resume_does_not_cost_a_signing_key_its_current_height() {
        let signing = Record::at_mark(Mark::signed(vote(20)), NOW);
        assert_eq!(after(&signing, KeyEvent::Resume(height(20))).unwrap().mark(), signing.mark());
    }

    #[test]
    fn suspension_at_the_height_of_a_repeated_resume_is_not_lost() {
        let resume = KeyEvent::Resume(height(20));
        let signing = after(&Record::at_mark(Mark::bytes_unknown(vote(20).hrs()), NOW), resume);
        let signing = signing.unwrap();
        let again = after(&signing, KeyEvent::Suspend(&vote(20))).unwrap();

        let state =
            recovered(Some(&signing), [again, after(&suspended(), resume).unwrap()]).state();
        assert_eq!(state, KeyState::Suspended(height(20)));
    }

    #[test]
    fn resumption_is_stored_until_a_reset() {
        let dir = tempfile::tempdir().unwrap();
        let chain = ChainId::new("c").unwrap();
        let key = KeyId::from_bytes([1; 32]);
        let resumed = after(&suspended(), KeyEvent::Resume(height(20))).unwrap();
        WatermarkFile::create(dir.path(), &chain, &key, &resumed).unwrap();

        let stored = peek(dir.path(), &chain, &key).unwrap().record;
        assert_eq!(stored.resumed_through(), Some(height(19)));
        assert_eq!(after(&stored, KeyEvent::Reset).unwrap().resumed_through(), None);
    }

    #[test]
    fn peer_reports_and_reshares_do_not_end_a_suspension() {
        let own = suspended();
        let threshold = Threshold::new(2, 3).unwrap();
        let ahead = Record::floor(height(50), NOW);
        let peer_reports = vec![PeerReport::from(ahead.clone()); 2];
        let records = vec![ahead.clone(); 2];
        let reports = Reports { peer_reports: &peer_reports, threshold, min_generation: 0 };

        assert_eq!(after(&own, KeyEvent::Follow(reports)), Err(Refusal::Inactive));
        for event in [
            KeyEvent::Recover(reports),
            KeyEvent::RecoverUnserved(reports),
            KeyEvent::LeaveOut,
            KeyEvent::Raise(height(50), FileCondition::RolledBack),
            KeyEvent::AddChain { first: Some(&ahead), min_generation: 0 },
            KeyEvent::AddKey { first: &ahead, is_first_generation: true, min_generation: 0 },
            KeyEvent::JoinHolders {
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
            KeyEvent::Raise(height(12), FileCondition::Current),
            KeyEvent::Import(Some(&last)),
            KeyEvent::Activate { last: &last, active: &[] },
            KeyEvent::Reset,
        ] {
            assert_eq!(after(&suspended(), event).unwrap().state(), KeyState::Active, "{event:?}");
        }
    }

    #[test]
    fn only_a_new_state_lets_a_suspended_key_supersede_a_handover() {
        let epoch_after = |at| {
            let last = Mark::bytes_unknown(vote(at).hrs());
            after(&suspended(), KeyEvent::Activate { last: &last, active: &[] }).unwrap().epochs()
        };

        assert_eq!(epoch_after(9), suspended().epochs());
        assert!(epoch_after(10).handover > suspended().epochs().handover);
    }

    #[test]
    fn suspension_and_reset_persist_and_older_releases_read_left_out() {
        let dir = tempfile::tempdir().unwrap();
        let chain = ChainId::new("c").unwrap();
        let key = KeyId::from_bytes([1; 32]);
        let reset = after(&Record::never_signed(NOW), KeyEvent::Reset).unwrap();
        WatermarkFile::create(dir.path(), &chain, &key, &reset).unwrap();
        let (mut file, own, _) = WatermarkFile::open(dir.path(), &chain, &key).unwrap();

        file.commit(&transition(Some(&own), KeyEvent::Suspend(&vote(9)), NOW).unwrap()).unwrap();

        let stored = peek(dir.path(), &chain, &key).unwrap();
        assert_eq!(stored.record.state(), KeyState::Suspended(height(9)));
        assert_eq!(stored.record.reset_at(), Some(NOW));
        // `to_bytes` keeps only the first sector of the slot, which is all that older releases
        // read.
        let older_release = Stored::from_bytes(&stored.to_bytes().unwrap()).unwrap();
        assert_eq!(older_release.record.state(), KeyState::LeftOut);
    }
}
