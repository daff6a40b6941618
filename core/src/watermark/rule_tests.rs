//! Tests the double-sign rule with truth tables and with random requests.
//!
//! Besides regressions and conflicts, the rule must deny a request above the ceiling, and a height
//! jump that exceeds the record's credit.

use std::collections::BTreeMap;

use proptest::prelude::*;

use super::rule::MAX_CREDIT;
use super::rule::decide as decide_with_limit;
use super::{Decision, Denial, InactiveReason, JumpLimit, Mark, Record};
use crate::privval::{BlockId, Fields, Kind, Proposal, Vote, VoteKind, sign_bytes};
use crate::types::{ChainId, Height, Hrs, Round, Step, Timestamp, UnixMillis};

const KINDS: [Kind; 3] = [Kind::Proposal, Kind::Prevote, Kind::Precommit];
const NOW: UnixMillis = UnixMillis(1_700_000_000_000);

/// Applies the rule with the default jump limit.
fn decide(
    recorded: &Record,
    chain: &ChainId,
    requested: &Fields,
    now: UnixMillis,
) -> Result<Decision, Denial> {
    decide_with_limit(recorded, chain, requested, now, JumpLimit::default())
}

fn chain() -> ChainId {
    ChainId::new("test-chain-1").unwrap()
}

fn height(number: i64) -> Height {
    Height::new(number).unwrap()
}

fn round(number: i32) -> Round {
    Round::new(number).unwrap()
}

fn block(byte: u8) -> BlockId {
    BlockId { hash: Some([byte; 32]), parts_total: 7, parts_hash: Some([0xbb; 32]) }
}

fn fields(kind: Kind, h: i64, r: i32, block_id: Option<BlockId>) -> Fields {
    let height = height(h);
    let round = round(r);
    let timestamp = Timestamp::new(100, 6).unwrap();
    let vote = |kind| Vote { kind, height, round, block_id: block_id.clone(), timestamp };
    match kind {
        Kind::Prevote => Fields::Vote(vote(VoteKind::Prevote)),
        Kind::Precommit => Fields::Vote(vote(VoteKind::Precommit)),
        Kind::Proposal => {
            Fields::Proposal(Proposal { height, round, pol_round: -1, block_id, timestamp })
        }
    }
}

fn with_later_timestamp(fields: &Fields) -> Fields {
    fields.with_timestamp(Timestamp::new(100, 7).unwrap())
}

fn signed(fields: &Fields) -> Record {
    Record::at_mark(Mark::signed(fields.clone()), NOW)
}

fn unknown(hrs: Hrs) -> Record {
    Record::at_mark(Mark::bytes_unknown(hrs), NOW)
}

/// Returns the name of the rule's outcome, and checks that a denial carries both sides of the
/// comparison.
fn outcome(recorded: &Record, requested: &Fields) -> &'static str {
    let last = recorded.hrs().unwrap();
    let hrs = requested.hrs();

    match decide(recorded, &chain(), requested, NOW) {
        Ok(Decision::Advance(next)) => {
            assert_eq!(next.mark(), Some(&Mark::signed(requested.clone())));
            "advance"
        }
        Ok(Decision::Again) => "again",
        Err(denial) => {
            let expected = match &denial {
                Denial::HeightRegression { .. } => {
                    Denial::HeightRegression { asked: hrs.height, recorded: last.height }
                }
                Denial::RoundRegression { .. } => Denial::RoundRegression {
                    height: hrs.height,
                    asked: hrs.round,
                    recorded: last.round,
                },
                Denial::StepRegression { .. } => Denial::StepRegression {
                    height: hrs.height,
                    round: hrs.round,
                    asked: hrs.step,
                    recorded: last.step,
                },
                Denial::ConflictingData { .. } => {
                    let fields = recorded.mark().unwrap().fields().unwrap();
                    Denial::ConflictingData { hrs, recorded: sign_bytes(&chain(), fields) }
                }
                Denial::BytesUnknown { .. } => Denial::BytesUnknown { hrs },
                other => panic!("{other:?}"),
            };
            assert_eq!(denial, expected);
            denial.reason()
        }
    }
}

#[test]
fn signing_rule_covers_every_height_round_and_step_ordering() {
    // Rows are a lower, equal and higher height. Columns are a lower, equal and higher round. For
    // "=", `BY_STEP` decides.
    const BY_HEIGHT_AND_ROUND: [[&str; 3]; 3] = [
        ["height_regression", "height_regression", "height_regression"],
        ["round_regression", "=", "advance"],
        ["advance", "advance", "advance"],
    ];
    // Rows are the recorded step, and columns the requested step: propose, prevote, precommit.
    const BY_STEP: [[&str; 3]; 3] = [
        ["again", "advance", "advance"],
        ["step_regression", "again", "advance"],
        ["step_regression", "step_regression", "again"],
    ];

    for (recorded_kind, by_step) in KINDS.into_iter().zip(BY_STEP) {
        for (requested_kind, at_equal) in KINDS.into_iter().zip(by_step) {
            for (h, by_round) in (9..).zip(BY_HEIGHT_AND_ROUND) {
                for (r, entry) in (4..).zip(by_round) {
                    for content in [None, Some(block(0xaa))] {
                        let last = fields(recorded_kind, 10, 5, content.clone());
                        let requested = fields(requested_kind, h, r, content);
                        let expected = if entry == "=" { at_equal } else { entry };
                        let case = format!("{} after {}", requested.hrs(), last.hrs());
                        assert_eq!(outcome(&signed(&last), &requested), expected, "{case}");
                        // Content matters only at the same step, and there it must be known.
                        let unknown = outcome(&unknown(last.hrs()), &requested);
                        let expected = if expected == "again" { "bytes_unknown" } else { expected };
                        assert_eq!(unknown, expected, "{case}, bytes unknown");
                    }
                }
            }
        }
    }
}

#[test]
fn signing_again_at_the_same_step_requires_the_same_content() {
    let base = block(0xaa);
    let others = [
        ("nil", None),
        ("other hash", Some(BlockId { hash: Some([0xab; 32]), ..base.clone() })),
        ("no hash", Some(BlockId { hash: None, ..base.clone() })),
        ("other parts total", Some(BlockId { parts_total: 8, ..base.clone() })),
        ("other parts hash", Some(BlockId { parts_hash: Some([0xbc; 32]), ..base.clone() })),
        ("no parts hash", Some(BlockId { parts_hash: None, ..base.clone() })),
    ];

    for kind in KINDS {
        let same_with_time = if kind == Kind::Proposal { "conflicting_data" } else { "again" };
        for recorded in [None, Some(base.clone())] {
            let recorded = fields(kind, 10, 5, recorded);
            assert_eq!(outcome(&signed(&recorded), &recorded), "again", "{kind}");
            assert_eq!(
                outcome(&signed(&recorded), &with_later_timestamp(&recorded)),
                same_with_time,
                "{kind}"
            );
        }

        let recorded = fields(kind, 10, 5, Some(base.clone()));
        for (what, other) in &others {
            let other = fields(kind, 10, 5, other.clone());
            for (recorded, requested) in [(&recorded, &other), (&other, &recorded)] {
                assert_eq!(
                    outcome(&signed(recorded), requested),
                    "conflicting_data",
                    "{kind} {what}"
                );
                let requested = with_later_timestamp(requested);
                assert_eq!(
                    outcome(&signed(recorded), &requested),
                    "conflicting_data",
                    "{kind} {what}"
                );
            }
        }
    }
}

#[test]
fn proposal_with_a_different_pol_round_is_denied() {
    let proposal = fields(Kind::Proposal, 10, 5, Some(block(0xaa)));
    let Fields::Proposal(mut other) = proposal.clone() else { panic!("expected a proposal") };
    other.pol_round = 4;
    assert_eq!(outcome(&signed(&proposal), &Fields::Proposal(other)), "conflicting_data");
}

#[test]
fn denials_use_the_cometbft_wording() {
    let last = signed(&fields(Kind::Prevote, 10, 5, None));
    let denial_text = |kind, h, r, content| {
        decide(&last, &chain(), &fields(kind, h, r, content), NOW).unwrap_err().to_string()
    };

    assert_eq!(
        denial_text(Kind::Precommit, 9, 6, None),
        "height regression. Got 9, last height 10"
    );
    assert_eq!(
        denial_text(Kind::Precommit, 10, 4, None),
        "round regression at height 10. Got 4, last round 5"
    );
    assert_eq!(
        denial_text(Kind::Proposal, 10, 5, None),
        "step regression at height 10 round 5. Got 1, last step 2"
    );
    assert_eq!(denial_text(Kind::Prevote, 10, 5, Some(block(1))), "conflicting data");

    let floor = Record::floor(height(10), NOW);
    let at_floor = fields(Kind::Precommit, 10, i32::MAX, None);
    let denial = decide(&floor, &chain(), &at_floor, NOW).unwrap_err();
    assert!(denial.to_string().contains("no SignBytes found"), "{denial}");
}

#[test]
fn handed_over_key_is_denied_even_at_the_first_height() {
    for (recorded, requested) in [(None, 1), (Some(1), 1), (Some(1), 2), (Some(7), 8)] {
        let record = recorded.map_or(Record::never_signed(NOW), |at| signed(&prevote(at)));
        let requested = fields(Kind::Precommit, requested, 3, None);
        assert!(decide(&record, &chain(), &requested, NOW).is_ok());
        let denial = decide(
            &record.with_inactive_reason(Some(InactiveReason::HandedOver)),
            &chain(),
            &requested,
            NOW,
        )
        .unwrap_err();
        let asked = requested.hrs().height;
        assert_eq!(denial, Denial::CeilingReached { asked, ceiling: Height::FIRST });
    }
}

#[test]
fn every_request_above_the_ceiling_is_denied() {
    let block_id = || Some(block(0xaa));
    let below = height(10);
    let above = height(11);

    for kind in KINDS {
        let requested = fields(kind, 11, 0, block_id());
        let records = [
            ("never signed", Record::never_signed(NOW)),
            ("below the ceiling", signed(&prevote(5))),
            ("at the ceiling", Record::floor(below, NOW)),
            ("same content", signed(&requested)),
            ("other content", signed(&fields(kind, 11, 0, None))),
            ("unknown content", unknown(requested.hrs())),
            ("far above the ceiling", Record::floor(height(5_000), NOW)),
        ];
        for (what, record) in records {
            let record = record.with_ceiling(Some(below));
            let denial = decide(&record, &chain(), &requested, NOW).unwrap_err();
            assert_eq!(denial, Denial::CeilingReached { asked: above, ceiling: below }, "{what}");
            assert_eq!(denial.reason(), "ceiling_reached");
        }
    }

    let text = Denial::CeilingReached { asked: above, ceiling: below }.to_string();
    for word in ["11", "ceiling 10", "paused", "cosigner status"] {
        assert!(text.contains(word), "{text}");
    }
}

#[test]
fn signing_up_to_the_ceiling_works_normally_and_keeps_the_ceiling() {
    let mut record = Record::never_signed(NOW).with_ceiling(Some(height(10)));
    for (h, r) in [(9, 0), (10, 0), (10, i32::MAX)] {
        for kind in KINDS {
            let requested = fields(kind, h, r, None);
            record = advance(&record, &requested, NOW);
            assert_eq!(record.ceiling(), Some(height(10)), "a signature never changes it");
            assert_eq!(decide(&record, &chain(), &requested, NOW), Ok(Decision::Again));
        }
    }

    assert_eq!(outcome(&record, &prevote(9)), "height_regression");
    let cleared = record.with_ceiling(None);
    assert_eq!(advance(&cleared, &prevote(11), NOW).ceiling(), None);

    // A ceiling below the watermark permits nothing.
    let above_ceiling = signed(&prevote(20)).with_ceiling(Some(height(10)));
    assert_eq!(outcome(&above_ceiling, &prevote(10)), "height_regression");
    assert!(decide(&above_ceiling, &chain(), &prevote(20), NOW).is_err());
}

#[test]
fn a_floor_covers_its_height_in_every_round() {
    let floor = Record::floor(height(10), NOW);
    for kind in KINDS {
        for r in [0, 1, i32::MAX - 1] {
            let requested = fields(kind, 10, r, Some(block(1)));
            assert_eq!(outcome(&floor, &requested), "round_regression");
        }
        assert_eq!(outcome(&floor, &fields(kind, 9, i32::MAX, None)), "height_regression");
        assert_eq!(outcome(&floor, &fields(kind, 11, 0, None)), "advance");
    }
}

fn advance(recorded: &Record, requested: &Fields, now: UnixMillis) -> Record {
    match decide(recorded, &chain(), requested, now) {
        Ok(Decision::Advance(next)) => *next,
        other => panic!("{other:?}"),
    }
}

fn prevote(h: i64) -> Fields {
    fields(Kind::Prevote, h, 0, None)
}

#[test]
fn the_first_signature_may_be_at_any_height() {
    for h in [0, 1, 20_000_000, i64::MAX] {
        let next = advance(&Record::never_signed(NOW), &prevote(h), NOW);
        assert_eq!(next.hrs(), Some(prevote(h).hrs()));
        assert_eq!((next.credit(), next.at()), (MAX_CREDIT, NOW));
    }
}

fn max_height_if_denied(recorded: &Record, requested: i64, now: UnixMillis) -> Option<i64> {
    match decide(recorded, &chain(), &prevote(requested), now) {
        Ok(_) => None,
        Err(Denial::HeightJump { asked: a, recorded: r, allowed }) => {
            assert_eq!((a, Some(r)), (height(requested), recorded.hrs().map(|hrs| hrs.height)));
            Some(allowed.get())
        }
        Err(other) => panic!("{other:?}"),
    }
}

#[test]
fn a_jump_spends_credit_and_time_earns_twenty_heights_a_second() {
    for record in [signed(&prevote(100)), Record::floor(height(100), NOW)] {
        assert_eq!(max_height_if_denied(&record, 10_100, NOW), None);
        assert_eq!(max_height_if_denied(&record, 10_101, NOW), Some(10_100));

        let spent = advance(&record, &prevote(10_100), NOW);
        assert_eq!(spent.credit(), 0);
        assert_eq!(max_height_if_denied(&spent, 10_101, NOW), Some(10_100));
        assert_eq!(max_height_if_denied(&spent, 10_101, UnixMillis(NOW.0 + 49)), Some(10_100));
        assert_eq!(max_height_if_denied(&spent, 10_101, UnixMillis(NOW.0 + 50)), None);

        let in_a_minute = UnixMillis(NOW.0 + 60_000);
        assert_eq!(max_height_if_denied(&spent, 11_301, in_a_minute), Some(11_300));
        let risen = advance(&spent, &prevote(10_200), in_a_minute);
        assert_eq!((risen.credit(), risen.at()), (1_100, in_a_minute));
    }
}

#[test]
fn external_marks_have_the_same_jump_limit_as_requests() {
    let recorded = signed(&prevote(100_000));
    let limit = JumpLimit { most: 50, per_second: 20 };
    for seconds in [0, 1, 60] {
        let now = seconds_later(seconds);
        let max_height = 100_050 + 20 * i64::try_from(seconds).unwrap();
        for requested in [100_001, max_height, max_height + 1, i64::MAX] {
            let is_allowed = recorded.allows_rise_to(height(requested), now, limit);
            assert_eq!(is_allowed, requested <= max_height, "{requested} after {seconds} s");
            assert_eq!(is_allowed, try_advance(limit, &recorded, requested, now).is_some());
        }

        for lower in [0, 1, 99_999, 100_000] {
            assert!(recorded.allows_rise_to(height(lower), now, limit), "{lower}");
        }
    }

    assert!(Record::never_signed(NOW).allows_rise_to(height(i64::MAX), NOW, limit));
}

#[test]
fn day_offline_allows_a_day_of_heights_but_saved_credit_is_capped() {
    let record = signed(&prevote(100));
    let tomorrow = UnixMillis(NOW.0 + 86_400_000);
    assert_eq!(max_height_if_denied(&record, 100 + 10_000 + 1_728_000, tomorrow), None);
    assert_eq!(max_height_if_denied(&record, 100 + 10_000 + 1_728_001, tomorrow), Some(1_738_100));
    assert_eq!(advance(&record, &prevote(101), tomorrow).credit(), MAX_CREDIT);
}

#[test]
fn steps_within_one_height_earn_jump_credit() {
    let record = advance(&signed(&prevote(1)), &prevote(5_001), NOW);
    assert_eq!(record.credit(), 5_000);
    let precommit = fields(Kind::Precommit, 5_001, 0, None);
    let record = advance(&record, &precommit, UnixMillis(NOW.0 + 1_000));
    assert_eq!(record.credit(), 5_020);
}

#[test]
fn short_steps_lose_no_credit_to_rounding() {
    let mut record = advance(&signed(&prevote(0)), &prevote(9_000), NOW);
    let mut now = NOW;
    // Three steps of 18 ms make about 18 heights per second, which is less than time earns.
    for h in 9_001..12_000 {
        for kind in KINDS {
            now.0 += 18;
            record = advance(&record, &fields(kind, h, 0, None), now);
            assert!(now.0 - record.at().0 < 50);
        }
    }
    assert!(record.credit() > 1_000, "{}", record.credit());
}

#[test]
fn backwards_clock_neither_adds_nor_removes_credit() {
    let record = advance(&signed(&prevote(0)), &prevote(9_900), NOW);
    let earlier = UnixMillis(NOW.0 - 3_600_000);
    assert_eq!(max_height_if_denied(&record, 10_000, earlier), None);
    assert_eq!(max_height_if_denied(&record, 10_001, earlier), Some(10_000));
    let next = advance(&record, &prevote(9_901), earlier);
    assert_eq!((next.credit(), next.at()), (99, earlier));
    assert_eq!(advance(&record, &prevote(9_901), UnixMillis(0)).at(), UnixMillis(0));
}

#[test]
fn extreme_heights_and_times_neither_wrap_nor_panic() {
    let start = UnixMillis(0);
    let end = UnixMillis(u64::MAX);
    let zero = Record::at_mark(Mark::signed(prevote(0)), start);
    assert_eq!(max_height_if_denied(&zero, i64::MAX, start), Some(10_000));
    let earned = i64::try_from(u64::MAX / 50 + 10_000).unwrap();
    assert_eq!(max_height_if_denied(&zero, i64::MAX, end), Some(earned));

    let top = Record::at_mark(Mark::signed(prevote(i64::MAX - 1)), start);
    assert_eq!(max_height_if_denied(&top, i64::MAX, end), None);
    let top = advance(&top, &prevote(i64::MAX), end);
    assert_eq!(top.credit(), MAX_CREDIT);
    assert_eq!(outcome(&top, &fields(Kind::Precommit, i64::MAX, i32::MAX, None)), "advance");
    assert_eq!(outcome(&top, &prevote(0)), "height_regression");

    let near_top = advance(&signed(&prevote(i64::MAX - 20_000)), &prevote(i64::MAX - 10_001), NOW);
    assert_eq!(
        max_height_if_denied(&near_top, i64::MAX, UnixMillis(NOW.0)),
        Some(i64::MAX - 10_001 + 1)
    );
}

/// The record after a prevote at `requested`, or `None` if the jump is too large.
fn try_advance(
    limit: JumpLimit,
    recorded: &Record,
    requested: i64,
    now: UnixMillis,
) -> Option<Record> {
    match decide_with_limit(recorded, &chain(), &prevote(requested), now, limit) {
        Ok(Decision::Advance(next)) => Some(*next),
        Err(Denial::HeightJump { .. }) => None,
        other => panic!("{other:?}"),
    }
}

fn seconds_later(seconds: u64) -> UnixMillis {
    UnixMillis(NOW.0 + seconds * 1000)
}

#[test]
fn per_chain_jump_limit_overrides_the_default() {
    let limit = JumpLimit { most: 100, per_second: 3 };
    let first = try_advance(limit, &Record::never_signed(NOW), 1_000, NOW).unwrap();
    assert_eq!(first.credit(), 100, "the first signature grants the maximum credit");
    assert!(try_advance(limit, &first, 1_101, NOW).is_none());
    assert_eq!(try_advance(limit, &first, 1_100, NOW).unwrap().credit(), 0);
    assert!(try_advance(limit, &first, 1_131, seconds_later(10)).is_none());
    assert!(try_advance(limit, &first, 1_130, seconds_later(10)).is_some());

    let more = JumpLimit { most: 50_000, per_second: 1 };
    let first = try_advance(more, &Record::never_signed(NOW), 1, NOW).unwrap();
    assert!(try_advance(more, &first, 50_001, NOW).is_some());
    assert!(try_advance(more, &first, 50_002, NOW).is_none());
}

#[test]
fn saved_credit_is_capped_by_a_lowered_jump_limit() {
    let limit = JumpLimit { most: 10, per_second: 20 };
    let record = Record::from_parts(Some(Mark::signed(prevote(100))), NOW, u64::MAX);
    assert!(try_advance(limit, &record, 111, NOW).is_none());
    assert_eq!(try_advance(limit, &record, 105, NOW).unwrap().credit(), 5);
}

#[test]
fn zero_credit_cap_counts_only_time_since_the_last_signature() {
    let limit = JumpLimit { most: 0, per_second: 2 };
    let mut record = try_advance(limit, &Record::never_signed(NOW), 100, NOW).unwrap();
    assert!(try_advance(limit, &record, 101, NOW).is_none());
    // A chain with one block per second continues indefinitely, even after an outage.
    for second in 1..1_000 {
        let height = 100 + i64::try_from(second).unwrap();
        record = try_advance(limit, &record, height, seconds_later(second)).unwrap();
        assert_eq!(record.credit(), 0);
    }
    assert!(try_advance(limit, &record, 2_000, seconds_later(1_999)).is_some());
}

#[test]
fn zero_credit_rate_allows_only_the_saved_credit() {
    let limit = JumpLimit { most: 2, per_second: 0 };
    let first = try_advance(limit, &Record::never_signed(NOW), 100, NOW).unwrap();
    let next = try_advance(limit, &first, 102, seconds_later(86_400)).unwrap();
    assert_eq!((next.credit(), next.at()), (0, seconds_later(86_400)));
    assert!(try_advance(limit, &next, 103, seconds_later(1_000_000)).is_none());

    let none = JumpLimit { most: 0, per_second: 0 };
    assert!(try_advance(none, &first, 101, seconds_later(9)).is_none());
    let precommit = fields(Kind::Precommit, 100, 0, None);
    assert!(
        decide_with_limit(&first, &chain(), &precommit, NOW, none).is_ok(),
        "the same height needs no credit"
    );
}

#[test]
fn extreme_credit_rates_neither_wrap_nor_panic() {
    let start = Record::at_mark(Mark::signed(prevote(0)), UnixMillis(0));
    let fast = JumpLimit { most: u64::MAX, per_second: u32::MAX };
    let next = try_advance(fast, &start, i64::MAX, UnixMillis(u64::MAX)).unwrap();
    assert_eq!(next.at(), UnixMillis(u64::MAX));

    let slow = JumpLimit { most: 0, per_second: 1 };
    assert!(try_advance(slow, &start, 1, UnixMillis(999)).is_none());
    assert_eq!(try_advance(slow, &start, 1, UnixMillis(1_999)).unwrap().at(), UnixMillis(1_000));
}

/// The content by which two requests at one height, round and step are compared.
fn content(fields: &Fields) -> Fields {
    match fields {
        Fields::Vote(_) => fields.with_timestamp(Timestamp::GO_ZERO),
        Fields::Proposal(_) => fields.clone(),
    }
}

fn any_request() -> impl Strategy<Value = Fields> {
    let heights = prop_oneof![8 => 1..4_i64, 1 => 9_990..10_020_i64, 1 => Just(i64::MAX)];
    (heights, 0..3_i32, 0..3_usize, 0..4_u8, 0..2_i32).prop_map(|(h, r, kind, block_id, nanos)| {
        let block_id = Some(block(block_id)).filter(|_| block_id > 0);
        fields(KINDS[kind], h, r, block_id).with_timestamp(Timestamp::new(7, nanos).unwrap())
    })
}

proptest! {
    /// I1 and I2.
    #[test]
    fn watermark_never_decreases_and_allows_one_content_per_step(
        requests in proptest::collection::vec((any_request(), 0..2_000_000_u64), 1..60),
        start in prop_oneof![
            Just(Record::never_signed(NOW)),
            Just(Record::floor(height(1), NOW)),
            Just(unknown(Hrs { height: height(2), round: round(1), step: Step::Prevote })),
        ],
        ceiling in proptest::option::of(1..10_010_i64),
    ) {
        let ceiling = ceiling.map(height);
        let start = start.with_ceiling(ceiling);
        let floor = start.hrs();
        let mut record = start;
        let mut allowed: BTreeMap<Hrs, Fields> = BTreeMap::new();

        for (requested, clock) in requests {
            let before = record.hrs();
            match decide(&record, &chain(), &requested, UnixMillis(NOW.0 - 1_000_000 + clock)) {
                Ok(Decision::Advance(next)) => {
                    record = *next;
                    prop_assert!(record.hrs() > before);
                    prop_assert_eq!(record.hrs(), Some(requested.hrs()));
                }
                Ok(Decision::Again) => prop_assert_eq!(before, Some(requested.hrs())),
                Err(_) => continue,
            }

            prop_assert!(Some(requested.hrs()) > floor);
            prop_assert!(ceiling.is_none_or(|ceiling| requested.hrs().height <= ceiling));
            prop_assert_eq!(record.ceiling(), ceiling);
            let first = allowed.entry(requested.hrs()).or_insert_with(|| content(&requested));
            prop_assert_eq!(&content(&requested), &*first);
        }
    }

    /// The bound holds for any limit, clock and stored credit.
    #[test]
    fn credit_stays_within_the_cap_and_jumps_within_the_credit(
        most in prop_oneof![Just(0), 1..50_u64, 9_000..20_000_u64, Just(1 << 60)],
        per_second in prop_oneof![Just(0), 1..100_u32, Just(u32::MAX)],
        credit in prop_oneof![Just(0), 0..20_000_u64, Just(u64::MAX)],
        steps in proptest::collection::vec((0..30_000_i64, 0..4_000_000_u64), 1..40),
    ) {
        let limit = JumpLimit { most, per_second };
        let mut record = Record::from_parts(Some(Mark::signed(prevote(1))), NOW, credit);
        for (rise, clock) in steps {
            let now = UnixMillis(NOW.0 - 1_000_000 + clock);
            let before = record.hrs().unwrap().height.get();
            let elapsed = u128::from(now.0.saturating_sub(record.at().0));
            let earned = elapsed * u128::from(per_second) / 1000;
            let saved = record.credit().min(most);
            let available = u128::from(saved) + earned;

            let requested = before.saturating_add(rise);
            let precommit = fields(Kind::Precommit, requested, 0, None);
            match decide_with_limit(&record, &chain(), &precommit, now, limit) {
                Ok(Decision::Advance(next)) => {
                    prop_assert!(u128::try_from(rise).unwrap() <= available);
                    let left = available - u128::try_from(rise).unwrap();
                    prop_assert_eq!(u128::from(next.credit()), left.min(u128::from(most)));
                    prop_assert!(next.at() <= now);
                    record = *next;
                }
                Ok(Decision::Again) => prop_assert_eq!(rise, 0),
                Err(Denial::HeightJump { allowed, .. }) => {
                    prop_assert!(u128::try_from(rise).unwrap() > available);
                    prop_assert!(allowed.get() >= before && allowed.get() < requested);
                }
                Err(_) => prop_assert_eq!(rise, 0),
            }
        }
    }
}

#[test]
fn imported_mark_earns_credit_from_its_vote_timestamp() {
    let day = 86_400_000;
    let now = UnixMillis(100 * day);
    let limit = JumpLimit::default();
    let rises = |mark: Mark, by: i64| {
        let height = Height::new(1000 + by).unwrap();
        Record::imported(mark, now).allows_rise_to(height, now, limit)
    };
    let voted = |days: u64| {
        let seconds = i64::try_from(days * day / 1000).unwrap();
        let time = Timestamp::new(seconds, 0).unwrap();
        Mark::signed(fields(Kind::Precommit, 1000, 0, Some(block(1))).with_timestamp(time))
    };

    assert!(!rises(voted(100), 10_001), "a moment ago");
    assert!(rises(voted(95), 5 * 86_400 * 20), "five days ago");
    // A vote from the future earns no credit, and neither does a vote without a timestamp.
    assert!(!rises(voted(101), 10_001));
    let timeless = Mark::signed(
        fields(Kind::Precommit, 1000, 0, Some(block(1))).with_timestamp(Timestamp::GO_ZERO),
    );
    assert!(!rises(timeless, 10_001));
}
