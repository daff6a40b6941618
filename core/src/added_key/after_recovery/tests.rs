use super::KeyOrigin::{LostIn, NewSince};
use super::KnownRecovery::{Latest, Never, NoRecords, Unreadable};
use super::*;
use crate::privval::{Fields, Vote, VoteKind};
use crate::types::{Height, Round, Timestamp};
use crate::watermark::Mark;

pub(super) const NOW: UnixMillis = UnixMillis(1);

pub(super) fn signed(height: i64) -> Record {
    let vote = Vote {
        kind: VoteKind::Precommit,
        height: Height::new(height).unwrap(),
        round: Round::new(0).unwrap(),
        block_id: None,
        timestamp: Timestamp::GO_ZERO,
    };
    Record::at_mark(Mark::signed(Fields::Vote(vote)), NOW)
}

/// An import of an unknown key on a running cosigner.
pub(super) const fn import(origin: Option<KeyOrigin>) -> NewKey<'static> {
    let by = AddedBy::Operator(origin);
    NewKey { by, own: None, renamed: None, is_listed: false, is_proven: true }
}

/// The first record of a key whose state file ends at height 5.
pub(super) fn first(key: NewKey<'_>, recovery: &KnownRecovery) -> Result<Record, OriginError> {
    Ok(admit(key, recovery)?.first_record(signed(5), NOW).0)
}

/// The record of a key that a running cosigner has admitted as new.
pub(super) fn admitted(record: Record) -> Record {
    record.with_admission(Some(20), None)
}

pub(super) fn stop_id(record: Record) -> Option<u64> {
    record.recovery_stop().map(|stop| stop.id)
}

#[test]
fn unknown_key_needs_an_origin_that_names_the_latest_recovery() {
    let stop = |origin, recovery| first(import(origin), &recovery).map(stop_id);

    for earlier in [None, Some(NewSince(10)), Some(LostIn(10))] {
        assert_eq!(stop(earlier, Latest(20)), Err(OriginError::Unknown(20)));
    }
    assert_eq!(stop(Some(LostIn(20)), Latest(20)), Ok(Some(20)));
    assert_eq!(stop(Some(NewSince(20)), Latest(20)), Ok(None));
    assert_eq!(stop(Some(LostIn(20)), Never), Err(OriginError::NoRecovery));
    assert_eq!(stop(Some(NewSince(20)), NoRecords), Err(OriginError::NoRecovery));
    assert_eq!(first(import(None), &Never), Ok(signed(5)));

    let added = |by| first(NewKey { by, ..import(None) }, &Latest(20));
    assert_eq!([AddedBy::Dkg, AddedBy::Peers].map(added), [Ok(admitted(signed(5))), Ok(signed(5))]);
}

#[test]
fn unreadable_record_refuses_only_an_unknown_key() {
    let (own, unreadable) = (signed(9), Unreadable("damaged".to_owned()));
    for is_proven in [true, false] {
        let key = NewKey { is_proven, ..import(None) };
        assert!(matches!(admit(key, &unreadable), Err(OriginError::Unreadable(_))));
        assert!(admit(NewKey { own: Some(&own), is_listed: true, ..key }, &unreadable).is_ok());
    }
}

#[test]
fn unlisted_key_is_known_after_a_recovery_only_if_its_watermark_has_the_stop() {
    let (dropped, from_peer) = (lost_key(20, NOW), admitted(signed(9)));
    let with = |own, origin| admit(NewKey { own: Some(own), ..import(origin) }, &Latest(20));

    assert!(with(&dropped, None).is_ok());
    assert!(with(&dropped, Some(LostIn(20))).unwrap().stop(&dropped, 0, NOW).is_none());
    assert_eq!(with(&from_peer, None).unwrap_err(), OriginError::Unknown(20));

    let stopped = with(&from_peer, Some(LostIn(20))).unwrap().stop(&from_peer, 0, NOW).unwrap();
    assert_eq!(stopped.record().hrs(), from_peer.hrs());
    assert_eq!(stop_id(stopped.record().clone()), Some(20));
}

#[test]
fn new_chain_id_needs_an_origin_unless_the_old_one_is_still_stopped() {
    let rename = |old: &Record, origin| {
        first(NewKey { renamed: Some(old), ..import(origin) }, &Latest(20)).map(stop_id)
    };
    let was_stopped = SurvivingState { is_stopped: true, ..SurvivingState::default() };

    assert_eq!(rename(&lost_key(20, NOW), None), Ok(Some(20)));
    assert_eq!(rename(recover_key(was_stopped, 20, 0, NOW).record(), None), Ok(Some(21)));
    assert_eq!(rename(&signed(900), None), Err(OriginError::Unknown(20)));
    assert_eq!(rename(&signed(900), Some(NewSince(20))), Ok(None));
}

#[test]
fn watermarks_show_the_recovery_id_that_was_printed_for_all_chains() {
    let stopped = SurvivingState { is_stopped: true, ..SurvivingState::default() };
    let stopped = recover_key(stopped, 20, 0, NOW).record().clone();
    let unchecked = first(NewKey { is_proven: false, ..import(None) }, &NoRecords).unwrap();
    let records = [unchecked, Record::staged(NOW), stopped, lost_key(10, NOW)];
    let known = |count, stored| KnownRecovery::from_records(records.iter().take(count), stored);

    assert_eq!([known(4, Some(30)), known(2, Some(30))], [Latest(20), Latest(30)]);
    assert_eq!([known(2, None), known(1, None)], [Never, NoRecords]);
    assert_eq!(latest_recovery(records.iter(), 2), Some(10));
}
