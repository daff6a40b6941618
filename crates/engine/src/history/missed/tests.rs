//! Tests for the list of missed heights, and for its agreement with `explain`.

use sha2::{Digest as _, Sha256};

use super::super::blocks::tests::blocks;
use super::super::event::tests::{answered, written};
use super::super::explain::tests::{change, part, signed};
use super::super::{CONTEXT_HEIGHTS, HistoryEvent, HistoryResponse, RecordedEvents, explain};
use super::*;

/// Each gap as `FROM-TO verdict`.
fn gaps(members: &[MemberHistory], blocks: &Blocks) -> Vec<String> {
    let gaps = missed(members, blocks).gaps.into_iter();
    gaps.map(|gap| format!("{}-{} {}", gap.from, gap.to, gap.verdict.unwrap())).collect()
}

fn without_quorum(height: i64, step: u32) -> HistoryEvent {
    change(answered(height, step, "failed"), |reply| reply.reason = "no_quorum".to_owned())
}

fn nil_without_prevote(height: i64) -> HistoryEvent {
    change(answered(height, 3, "signed"), |reply| (reply.nil, reply.no_prevote) = (true, true))
}

#[test]
fn gap_counts_only_where_no_cosigner_signed() {
    let one = signed([1, 2, 6].into_iter());
    let two = [signed([3, 9].into_iter()), vec![answered(8, 3, "failed")]].concat();
    let offline = HistoryResponse::Unreachable { unreachable: "no route".to_owned() };
    let members = [part(1, one), part(2, two), MemberHistory { member: 3, part: offline }];

    let expected = ["4-5 never_asked", "7-7 never_asked", "8-8 late"];
    assert_eq!(gaps(&members, &Blocks::default()), expected);
    let missed = missed(&members, &Blocks::default());
    let outcomes: Vec<_> = missed.gaps.iter().map(|gap| gap.outcome.as_deref()).collect();
    assert_eq!(outcomes, [None, None, Some("failed")]);
    assert_eq!((missed.since, missed.no_answer), (1, vec![3]));
}

#[test]
fn possibly_forgotten_votes_are_not_gaps_but_failed_votes_are() {
    let restarted = |member| {
        let remembered = RecordedEvents { since: 8500, ..RecordedEvents::default() };
        MemberHistory { member, part: HistoryResponse::Remembered(remembered) }
    };
    let events = [signed([3, 9, 12].into_iter()), vec![written(4, 3), without_quorum(6, 3)]];
    let with = |second| gaps(&[part(1, events.concat()), second, restarted(3)], &Blocks::default());

    assert_eq!(with(part(2, vec![])), ["5-5 never_asked", "6-8 no_quorum", "10-11 never_asked"]);
    assert_eq!(with(restarted(2)), ["6-6 no_quorum", "10-11 never_asked"]);
}

#[test]
fn known_blocks_override_the_history_when_finding_gaps() {
    let members = [part(1, signed([3, 7, 8, 9, 99].into_iter()))];
    assert_eq!(missed(&members, &blocks(6, "c?c")).unknown, [HeightRange { from: 7, to: 7 }]);

    let blocks = blocks(6, "ccan--ca");
    assert_eq!(gaps(&members, &blocks), ["4-5 never_asked", "8-8 absent", "13-98 never_asked"]);

    let missed = missed(&members, &blocks);
    assert_eq!(missed.gaps[1].outcome.as_deref(), Some("absent"));
    let heights = |from, to| vec![HeightRange { from, to }];
    assert_eq!((missed.nil, missed.not_in_set), (heights(9, 9), heights(10, 11)));
}

#[test]
fn heights_lost_while_catching_up_after_an_outage_have_its_verdict() {
    let after_outage =
        |event: HistoryEvent, delay: u64| HistoryEvent { at: 40_000 + delay, ..event };
    let history = |delay| {
        let stuck = [without_quorum(5, 2), after_outage(without_quorum(5, 2), 0)];
        let catch_up = (6..=30).map(nil_without_prevote).chain(signed(31..=32));
        let catch_up = catch_up.map(|event| after_outage(event, delay));
        [part(1, signed(1..=4).into_iter().chain(stuck).chain(catch_up).collect())]
    };

    assert_eq!(gaps(&history(100), &Blocks::default()), ["5-30 no_quorum"]);
    // The node stayed away long after the cosigners could sign again.
    assert_eq!(gaps(&history(60_000), &Blocks::default()), ["5-5 no_quorum", "6-30 behind"]);
}

#[test]
fn nil_vote_is_not_missed_before_its_block_is_known() {
    let members = [part(1, [signed(1..=3), vec![nil_without_prevote(4)]].concat())];
    for letters in ["", "cc", "cccn"] {
        assert_eq!(gaps(&members, &blocks(1, letters)), [""; 0], "{letters}");
    }
    assert_eq!(gaps(&members, &blocks(1, "ccca")), ["4-4 behind"]);

    let after_a_miss = [part(1, [signed(1..=3), vec![nil_without_prevote(5)]].concat())];
    assert_eq!(gaps(&after_a_miss, &blocks(1, "ccca")), ["4-4 never_asked"]);
}

#[test]
fn retried_request_is_not_missed_before_the_deadline() {
    let failing_for = |millis: u64| {
        let last = HistoryEvent { at: 3000 + millis, ..without_quorum(3, 2) };
        let events = [signed(1..=2), vec![without_quorum(3, 2), last]].concat();
        gaps(&[part(1, events)], &Blocks::default())
    };
    assert_eq!(failing_for(4000), [""; 0]);
    assert_eq!(failing_for(5000), ["3-3 no_quorum"]);
}

#[test]
fn raised_watermark_or_denied_jump_creates_no_gap() {
    let raised = HistoryEvent { round: i32::MAX, ..written(160, 3) };
    let events = [signed(1..=3), vec![raised, answered(900, 3, "denied")]].concat();
    assert_eq!(gaps(&[part(1, events)], &Blocks::default()), [""; 0]);
}

/// Three histories of 60 heights with every kind of event, and blocks for some of the heights.
fn random_history(seed: u64) -> (Vec<Vec<HistoryEvent>>, Blocks) {
    let mut state = Sha256::digest(seed.to_le_bytes());
    let mut below = |limit: usize| {
        state = Sha256::digest(state);
        usize::from(state[0]) % limit
    };

    let mut histories = vec![Vec::new(); 3];
    let (mut at, mut member) = (1000, 0);
    for height in 1..=60 {
        at += [100, 1000, 1000, 1000, 1000, 20_000][below(6)];
        member = if below(8) == 0 { below(3) } else { member };
        for _ in 0..below(4) {
            let event = match below(9) {
                0 => without_quorum(height, 2),
                1 => answered(height, 3, ["failed", "denied", "given_up"][below(3)]),
                2 => nil_without_prevote(height),
                3 => written(height, 3),
                4 => answered(height, 2, "signed"),
                _ => answered(height, 3, "signed"),
            };
            histories[member].push(HistoryEvent { at: at + [0, 0, 2000, 6000][below(4)], ..event });
        }
    }

    let letters: String = (0..below(60)).map(|_| char::from(b"cccaaan-?"[below(9)])).collect();
    (histories, blocks(10, &letters))
}

#[test]
fn list_and_explanation_agree_on_every_height() {
    let mut listed = 0;
    for seed in 0..60 {
        let (histories, blocks) = random_history(seed);
        let select = |is_wanted: &dyn Fn(&HistoryEvent) -> bool| -> Vec<MemberHistory> {
            let events = histories.iter().map(|all| all.iter().filter(|it| is_wanted(it)).cloned());
            (1..).zip(events).map(|(member, events)| part(member, events.collect())).collect()
        };
        let gaps = missed(&select(&HistoryEvent::is_in_summary), &blocks).gaps;
        listed += gaps.len();

        for height in 1..=75 {
            let is_near = |event: &HistoryEvent| (event.height - height).abs() <= CONTEXT_HEIGHTS;
            let members = select(&|event| event.is_in_summary() || is_near(event));
            let explained = explain("c".to_owned(), height, None, members, &blocks);

            let gap = gaps.iter().find(|gap| (gap.from..=gap.to).contains(&height));
            assert_eq!(
                gap.and_then(|gap| gap.verdict.clone()),
                explained.missed.then_some(explained.verdict),
                "seed {seed}, height {height}"
            );
        }
    }
    assert!(listed > 500, "{listed}");
}
