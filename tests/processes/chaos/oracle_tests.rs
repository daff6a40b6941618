//! The oracle sees what it is there for.

use crate::chaos::oracle::{Given, one_complete_content, one_content_per_member};
use crate::support::gave::Gave;

fn gave(member: usize, content: &str, session: &str, era: usize) -> Given {
    let gave = Gave {
        member,
        chain: "test-1".into(),
        hrs: "7/0/2".into(),
        content: content.into(),
        session: session.into(),
        set: 0,
        kind: "prevote".into(),
    };
    Given { gave, era, is_last_era: era > 0 }
}

#[test]
#[should_panic(expected = "with two contents")]
fn one_member_that_gives_for_two_contents_is_seen() {
    one_content_per_member(&[gave(1, "a", "s", 0), gave(1, "b", "u", 0)]);
}

#[test]
fn what_a_member_gave_before_its_disk_went_back_is_judged_by_itself() {
    one_content_per_member(&[gave(1, "a", "s", 0), gave(1, "b", "u", 1)]);
}

#[test]
#[should_panic(expected = "DOUBLE SIGN")]
fn two_contents_that_were_both_completed_are_seen() {
    let first = [gave(1, "a", "s", 0), gave(2, "a", "s", 0)];
    let second = [gave(1, "b", "u", 1), gave(3, "b", "u", 0)];
    one_complete_content(&first.into_iter().chain(second).collect::<Vec<_>>(), 2);
}

#[test]
fn shares_of_different_sessions_complete_nothing_together() {
    let apart = [gave(1, "a", "s", 0), gave(2, "a", "other", 0)];
    assert!(one_complete_content(&apart, 2).is_empty());
}
