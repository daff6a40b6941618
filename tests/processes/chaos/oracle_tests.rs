//! Checks that [`super::oracle`] detects the violations that it exists to find.

use support::double_sign_oracle::ReleasedShare;

use crate::chaos::oracle::{ReleaseInEra, assert_one_complete_content, assert_one_content_per_era};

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
