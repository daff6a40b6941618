//! Checks that [`super::oracle`] detects the violations that it exists to find.

use support::double_sign_oracle::ReleasedShare;

use crate::chaos::load::{LoadResults, Position};
use crate::chaos::log_gap::LogGap;
use crate::chaos::oracle::{
    ReleaseInEra, assert_one_complete_content, assert_one_content_per_era,
    assert_signatures_are_logged,
};

fn release(member: usize, content: &str, session: &str, era: usize) -> ReleaseInEra {
    let share = ReleasedShare {
        member,
        chain: "test-1".into(),
        hrs: "7/0/2".into(),
        content: content.into(),
        session: session.into(),
        set: 0,
        kind: "prevote".into(),
    };
    ReleaseInEra { share, era, is_last_era: era > 0 }
}

#[test]
#[should_panic(expected = "with two contents")]
fn oracle_detects_shares_for_two_contents_from_one_cosigner() {
    assert_one_content_per_era(&[release(1, "a", "s", 0), release(1, "b", "u", 0)]);
}

/// Two contents from one cosigner are allowed if a rollback lies between them.
#[test]
fn oracle_allows_two_contents_from_one_cosigner_across_a_rollback() {
    assert_one_content_per_era(&[release(1, "a", "s", 0), release(1, "b", "u", 1)]);
}

#[test]
#[should_panic(expected = "DOUBLE SIGN")]
fn oracle_detects_two_completed_contents() {
    let first = [release(1, "a", "s", 0), release(2, "a", "s", 0)];
    let second = [release(1, "b", "u", 1), release(3, "b", "u", 0)];
    assert_one_complete_content(&first.into_iter().chain(second).collect::<Vec<_>>(), 2);
}

#[test]
fn oracle_does_not_combine_shares_from_different_sessions() {
    let separate_sessions = [release(1, "a", "s", 0), release(2, "a", "other", 0)];
    assert!(assert_one_complete_content(&separate_sessions, 2).is_empty());
}

/// The gap of a cosigner whose last whole release line is at `last_logged`.
fn gap(member: usize, last_logged: &str, watermark: Position) -> LogGap {
    let line = |hrs: &str| {
        serde_json::json!({
            "target": "cosigner::gave", "chain": "test-1", "hrs": hrs, "kind": "prevote",
            "content": "a", "session": "s", "set": 0,
        })
    };
    let log = format!("{}\n{}\nanother line\n{}", line("1/0/2"), line(last_logged), line("9/0/2"));
    LogGap::new(member, &log, watermark)
}

/// Checks a 2-of-3 signature at 7/0/2 that only cosigner 1 has logged.
fn check_half_logged_signature(gaps: &[LogGap]) -> usize {
    let results = LoadResults { contents: [((7, 0, 2), vec![])].into(), ..LoadResults::default() };
    assert_signatures_are_logged(&results, &[release(1, "a", "s", 0)], gaps, 2)
}

#[test]
fn oracle_counts_a_signature_whose_log_line_a_kill_lost() {
    assert_eq!(check_half_logged_signature(&[gap(2, "6/0/3", (7, 0, 2))]), 1);
}

#[test]
#[should_panic(expected = "no session has completed")]
fn oracle_detects_a_signature_that_no_kill_explains() {
    let below_the_signature = gap(2, "6/0/3", (7, 0, 1));
    let logged_later_releases = gap(3, "7/0/3", (8, 0, 2));
    let same_cosigner = gap(1, "6/0/3", (7, 0, 2));
    check_half_logged_signature(&[below_the_signature, logged_later_releases, same_cosigner]);
}
