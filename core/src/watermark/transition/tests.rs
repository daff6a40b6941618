//! Tests the state diagram of docs/internals/design.md, and exhaustively checks on small values
//! what every event preserves.

use super::{FileCondition, KeyEvent, Refusal, Reports, transition};
use crate::privval::{BlockId, Fields, Vote, VoteKind};
use crate::types::{ChainId, Height, Round, Threshold, Timestamp, UnixMillis};
use crate::watermark::{InactiveReason, JumpLimit, KeyState, Mark, PeerReport, Record, decide};

const THEN: UnixMillis = UnixMillis(7_000);
const NOW: UnixMillis = UnixMillis(9_000);

fn height(height: i64) -> Height {
    Height::new(height).unwrap()
}

fn vote(at: i64, block: u8) -> Mark {
    let hash = Some([block; 32]);
    Mark::signed(Fields::Vote(Vote {
        kind: VoteKind::Precommit,
        height: height(at),
        round: Round::new(0).unwrap(),
        block_id: Some(BlockId { hash, parts_total: 1, parts_hash: hash }),
        timestamp: Timestamp::new(1, 0).unwrap(),
    }))
}

fn floor(at: i64) -> Option<Mark> {
    Record::floor(height(at), NOW).mark().cloned()
}

fn marks() -> Vec<Option<Mark>> {
    let unknown = Mark::bytes_unknown(vote(5, 1).hrs());
    let votes = [vote(5, 1), vote(5, 2), unknown, vote(6, 1)].map(Some);
    [None, floor(1), floor(5)].into_iter().chain(votes).collect()
}

fn records_of(marks: &[Option<Mark>], generations: &[u32]) -> Vec<Record> {
    let mut records = Vec::new();
    for mark in marks {
        for ceiling in [None, Some(height(5))] {
            for reason in [None, Some(InactiveReason::LeftOut), Some(InactiveReason::HandedOver)] {
                for &min_generation in generations {
                    let record = Record::from_parts(mark.clone(), THEN, 3)
                        .with_min_generation(min_generation);
                    records.push(record.with_ceiling(ceiling).with_inactive_reason(reason));
                }
            }
        }
    }
    records
}

fn records() -> Vec<Record> {
    records_of(&marks(), &[0, 2])
}

/// Every combination of reports from up to two peers.
fn report_combinations() -> Vec<Vec<PeerReport>> {
    let records = records_of(&[None, floor(1), Some(vote(5, 1)), Some(vote(6, 1))], &[1]);
    let reports_for = |record: Record| {
        [true, false].map(|is_served| PeerReport { record: record.clone(), is_served })
    };
    let peers: Vec<PeerReport> = records.into_iter().flat_map(reports_for).collect();

    let mut report_combinations = vec![Vec::new()];
    for (index, first) in peers.iter().enumerate() {
        report_combinations.push(vec![first.clone()]);
        report_combinations
            .extend(peers[index..].iter().map(|second| vec![first.clone(), second.clone()]));
    }
    report_combinations
}

fn reports(peer_reports: &[PeerReport]) -> Reports<'_> {
    Reports { peer_reports, threshold: Threshold::new(2, 3).unwrap(), min_generation: 0 }
}

/// A record in each state: staged, active, active up to height 9, left out, handed over.
fn in_each_state() -> [Record; 5] {
    let active = Record::at_mark(vote(5, 1), THEN);
    [
        Record::staged(THEN),
        active.clone(),
        active.clone().with_ceiling(Some(height(9))),
        active.clone().with_inactive_reason(Some(InactiveReason::LeftOut)),
        active.with_inactive_reason(Some(InactiveReason::HandedOver)),
    ]
}

/// Applies `event` to each record of [`in_each_state`], and compares the outcomes in that order.
#[track_caller]
fn assert_leads_to(event: KeyEvent<'_>, expected: [Result<KeyState, Refusal>; 5]) {
    let next = |own: Record| transition(Some(&own), event, NOW).map(|next| next.record().state());
    assert_eq!(in_each_state().map(next), expected, "{event:?}");
}

const STAGED: Result<KeyState, Refusal> = Ok(KeyState::Staged);
const ACTIVE: Result<KeyState, Refusal> = Ok(KeyState::Active);
const LEFT_OUT: Result<KeyState, Refusal> = Ok(KeyState::LeftOut);
const HANDED_OVER: Result<KeyState, Refusal> = Ok(KeyState::HandedOver);

fn up_to(ceiling: i64) -> KeyState {
    KeyState::ActiveUpTo(height(ceiling))
}

#[test]
fn commands_change_key_state_as_in_the_diagram() {
    let limited = Ok(up_to(9));
    let lower = Ok(up_to(7));
    let is_staged = Err(Refusal::Staged);
    let is_inactive = Err(Refusal::Inactive);

    let set_ceiling = KeyEvent::SetCeiling(Some(height(7)));
    assert_leads_to(set_ceiling, [is_inactive, lower, lower, is_inactive, is_inactive]);
    assert_leads_to(
        KeyEvent::SetCeiling(None),
        [is_inactive, ACTIVE, ACTIVE, is_inactive, is_inactive],
    );
    assert_leads_to(
        KeyEvent::HandOver,
        [is_staged, HANDED_OVER, HANDED_OVER, HANDED_OVER, HANDED_OVER],
    );
    assert_leads_to(KeyEvent::LeaveOut, [STAGED, LEFT_OUT, LEFT_OUT, LEFT_OUT, HANDED_OVER]);
    assert_leads_to(KeyEvent::Reset, [is_staged, ACTIVE, ACTIVE, ACTIVE, ACTIVE]);

    let last = vote(6, 1);
    let is_active = Err(Refusal::AlreadyActive);
    assert_leads_to(KeyEvent::Import(Some(&last)), [ACTIVE, ACTIVE, limited, ACTIVE, ACTIVE]);
    let begin = KeyEvent::Activate { last: &last, active: &[] };
    assert_leads_to(begin, [ACTIVE, is_active, is_active, ACTIVE, ACTIVE]);
}

#[test]
fn raising_a_stale_or_damaged_file_does_not_activate_the_key() {
    let raise = |file| KeyEvent::Raise(height(6), file);
    let limited = Ok(up_to(9));

    assert_leads_to(raise(FileCondition::Current), [ACTIVE, ACTIVE, limited, ACTIVE, ACTIVE]);
    assert_leads_to(
        raise(FileCondition::Unverified),
        [ACTIVE, ACTIVE, limited, ACTIVE, HANDED_OVER],
    );
    for file in [FileCondition::RolledBack, FileCondition::Damaged] {
        assert_leads_to(raise(file), [LEFT_OUT, ACTIVE, limited, LEFT_OUT, HANDED_OVER]);
    }
}

#[test]
fn peer_reports_change_key_state_as_in_the_diagram() {
    let [_, active, _, left_out, handed_over] = in_each_state().map(PeerReport::from);
    let limited = Ok(up_to(9));

    let all_active = [active.clone(), active.clone()];
    let is_active = Err(Refusal::AlreadyActive);
    let too_few = Err(Refusal::TooFewActive);
    assert_leads_to(
        KeyEvent::Follow(reports(&all_active)),
        [ACTIVE, is_active, is_active, ACTIVE, too_few],
    );

    let one_left_out = [active.clone(), left_out.clone()];
    assert_leads_to(
        KeyEvent::Recover(reports(&one_left_out)),
        [LEFT_OUT, ACTIVE, limited, LEFT_OUT, HANDED_OVER],
    );
    let all_left_out = [left_out.clone(), left_out];
    assert_leads_to(
        KeyEvent::Recover(reports(&all_left_out)),
        [LEFT_OUT, LEFT_OUT, LEFT_OUT, LEFT_OUT, HANDED_OVER],
    );
    assert_leads_to(KeyEvent::Recover(reports(&[active, handed_over])), [HANDED_OVER; 5]);
}

/// Returns the next record, unless the event is refused.
#[track_caller]
fn assert_only_tightens(own: &Record, event: KeyEvent<'_>) -> Option<Record> {
    let next = transition(Some(own), event, NOW).ok()?.record().clone();

    assert!(next.min_generation() >= own.min_generation(), "{own:?}, {event:?}");
    if !matches!(event, KeyEvent::Reset) {
        assert!(next.hrs() >= own.hrs(), "{own:?}, {event:?}");
    }
    if let Some(ceiling) = own.configured_ceiling()
        && !matches!(event, KeyEvent::Reset | KeyEvent::SetCeiling(_))
    {
        assert!(
            next.configured_ceiling().is_some_and(|next| next <= ceiling),
            "{own:?}, {event:?}"
        );
    }
    Some(next)
}

#[test]
fn commands_never_lower_a_watermark_or_lift_a_limit_as_a_side_effect() {
    let marks = marks();
    let records = records();
    let mut events =
        vec![KeyEvent::HandOver, KeyEvent::LeaveOut, KeyEvent::Reset, KeyEvent::SetCeiling(None)];
    events.extend([1, 5, 6].map(|to| KeyEvent::Raise(height(to), FileCondition::Current)));
    events.extend(marks.iter().map(|mark| KeyEvent::Import(mark.as_ref())));
    events.extend(marks.iter().flatten().map(|last| KeyEvent::Activate { last, active: &[] }));
    for first in &records {
        events.push(KeyEvent::AddChain { first: Some(first), min_generation: 0 });
        events.push(KeyEvent::AddKey { first, is_first_generation: true, min_generation: 0 });
    }

    for own in &records {
        for &event in &events {
            assert_only_tightens(own, event);
        }
    }
}

#[test]
fn recovery_and_reshare_reports_never_activate_a_key() {
    let records = records();
    for peer_reports in &report_combinations() {
        let holder_records: Vec<Record> =
            peer_reports.iter().map(|peer| peer.record.clone()).collect();
        let threshold = reports(peer_reports).threshold;
        let join = KeyEvent::JoinHolders {
            records: &holder_records,
            threshold,
            min_generation: 0,
            has_share: true,
        };
        for own in &records {
            for event in [
                KeyEvent::Recover(reports(peer_reports)),
                KeyEvent::RecoverUnserved(reports(peer_reports)),
                join,
            ] {
                let next = assert_only_tightens(own, event).unwrap();
                assert!(own.state().is_active() || !next.state().is_active(), "{own:?}, {event:?}");
            }
        }
    }
}

#[test]
fn key_staged_at_genesis_keeps_its_signatures_and_can_sign_height_1() {
    let staged = Record::staged_at_genesis(THEN);
    let after = |own: &Record, event| transition(Some(own), event, NOW).unwrap().record().clone();
    let first_vote = vote(1, 1);
    let may_sign = |own: &Record| {
        let (chain, asked) = (ChainId::new("c").unwrap(), first_vote.fields().unwrap());
        decide(own, &chain, asked, NOW, JumpLimit::default()).is_ok()
    };

    let genesis = floor(0).unwrap();
    let activate = KeyEvent::Activate { last: &genesis, active: &[] };
    assert!(staged.is_staged_at_genesis() && !may_sign(&staged));
    assert!(may_sign(&after(&staged, activate)));
    assert!(after(&staged, activate).allows_rise_to(height(5_200_791), NOW, JumpLimit::default()));
    assert!(!may_sign(&after(&Record::staged(THEN), activate)));

    // The same ID is added again, after it has signed another block at height 1.
    let signed = Record::at_mark(vote(1, 2), THEN);
    let add = KeyEvent::AddKey { first: &staged, is_first_generation: true, min_generation: 0 };
    let added = after(&after(&signed, KeyEvent::LeaveOut), add);
    assert_eq!((added.state(), added.mark()), (KeyState::LeftOut, signed.mark()));
    assert!(!may_sign(&after(&added, activate)));
}
