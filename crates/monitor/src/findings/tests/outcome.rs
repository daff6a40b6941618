//! Checks whether a validator counts as voting, and what the status then says. The time is 600 s.

use serde_json::{Value, json};

use super::{from, healthy, view};
use crate::findings::{Code, Level, Stop};
use crate::overview::{headline, overview};
use crate::status::VoteOutcome::{NotVoting, OutsideSet, Unknown, Unseen, Voting};
use crate::status::{Status, VoteOutcome};
use crate::view::View;
use crate::view::tests::vote;

fn blocks(vote: &str, in_a_row: u64, age_seconds: u64) -> Value {
    json!({ "vote": vote, "height": 50, "in_a_row": in_a_row, "age_seconds": age_seconds,
            "is_from_history": false })
}

fn request(height: i64, at: u64) -> Value {
    json!({ "height": height, "round": 0, "step": 2, "at": at, "kind": "prevote",
            "reason": "ceiling_reached", "text": "" })
}

/// A cluster whose only key is in this state.
fn cluster(state: &str, blocks: Value) -> Vec<Status> {
    let mut all = healthy();
    for status in &mut all {
        status.chains.truncate(1);
        status.validators.truncate(1);
        status.chains[0].key_state = Some(state.into());
    }
    all[0].chains[0].latest_blocks = from(blocks);
    all
}

fn outcome(all: Vec<Status>) -> VoteOutcome {
    view(all, vec![]).own().unwrap().chains[0].outcome.clone().unwrap()
}

fn first_line(view: &View) -> String {
    headline(&view.findings, &overview(view))
}

#[test]
fn new_blocks_decide_whatever_the_state_of_the_key() {
    for state in ["active", "staged", "handed_over"] {
        for (latest, expected) in [
            (blocks("present", 1, 0), Voting),
            (blocks("absent", 2, 0), Voting),
            (blocks("absent", 3, 0), NotVoting),
            (blocks("not_in_set", 1, 0), OutsideSet),
        ] {
            assert_eq!(outcome(cluster(state, latest.clone())), expected, "{state} {latest}");
        }
    }
}

#[test]
fn stopped_key_is_unseen_once_the_blocks_with_its_votes_end() {
    let staged = |latest| outcome(cluster("staged", latest));
    assert_eq!(staged(blocks("present", 9, 59)), Voting);
    assert_eq!(staged(blocks("present", 9, 60)), Unseen);
    assert_eq!(staged(blocks("absent", 9, 600)), NotVoting);
    assert_eq!(staged(blocks("not_in_set", 9, 600)), Unknown);
    assert_eq!(staged(Value::Null), Unknown);

    let mut restarted = blocks("present", 9, 1);
    restarted["is_from_history"] = true.into();
    assert_eq!(staged(restarted), Unknown);
}

#[test]
fn key_that_was_not_exported_has_no_next_signer() {
    let mut all = cluster("handed_over", Value::Null);
    assert_eq!(outcome(all.clone()), Unknown);
    all[0].chains[0].is_left_out = true;
    assert_eq!(outcome(all), Unseen);
}

#[test]
fn chain_that_the_other_cosigners_have_dropped_is_a_problem_if_nobody_votes() {
    let mut all = cluster("handed_over", blocks("absent", 9, 0));
    all[1..].iter_mut().for_each(|peer| (peer.chains, peer.validators) = (vec![], vec![]));
    let view = view(all, vec![]);

    assert_eq!(view.own().unwrap().chains[0].stopped, Some(Stop::Removed));
    assert_eq!(view.findings[0].level, Level::Problem);
    assert_eq!(first_line(&view), "The validator is not voting");
}

#[test]
fn denied_request_counts_unless_new_blocks_have_the_vote_or_the_node_has_left() {
    let denied = |latest, at, is_connected| {
        let mut all = cluster("handed_over", latest);
        all[1].chains[0].last_denied = from(request(51, at));
        all[0].validators[0].connected = is_connected;
        outcome(all)
    };

    assert_eq!(denied(blocks("present", 9, 14), 599, true), Voting);
    assert_eq!(denied(blocks("present", 9, 15), 599, true), NotVoting);
    assert_eq!(denied(Value::Null, 100, true), NotVoting, "a halted node does not ask again");
    assert_eq!(denied(Value::Null, 599, false), NotVoting);
    assert_eq!(denied(Value::Null, 585, false), Unknown);
}

#[test]
fn failed_request_counts_only_if_nothing_was_signed_since() {
    let failed = |signed: Value, watermark: i64| {
        let mut all = cluster("active", Value::Null);
        all[0].chains[0].last_failed = from(request(51, 590));
        all[1].chains[0].last_signed = from(signed);
        all[2].chains[0].watermark = from(request(watermark, 0));
        outcome(all) == NotVoting
    };

    assert!(failed(request(50, 585), 51));
    assert!(!failed(request(50, 586), 51), "the node is still retrying");
    assert!(!failed(request(51, 500), 51), "a second node asked for the same vote");
    assert!(!failed(request(50, 500), 52), "a cosigner that is offline now has served the node");
}

#[test]
fn validator_that_is_not_voting_is_the_first_line_and_a_problem_unless_it_is_paused() {
    let staged = view(cluster("staged", blocks("absent", 7, 0)), vec![]);
    assert_eq!(first_line(&staged), "The validator is not voting");
    let [cause, symptom] = staged.findings.as_slice() else { panic!("{:?}", staged.findings) };
    assert_eq!((&cause.code, cause.level), (&Code::KeyStaged, Level::Problem));
    assert!(symptom.text.ends_with("the last 7 blocks lack its vote"), "{symptom}");

    let unseen = view(cluster("staged", blocks("present", 7, 60)), vec![]);
    assert_eq!(first_line(&unseen), "The validator is not known to be voting");

    let mut all = cluster("active", blocks("absent", 7, 0));
    for chain in all.iter_mut().map(|status| &mut status.chains[0]) {
        (chain.ceiling, chain.pause_approved, chain.compared_height) = (Some(9), true, Some(50));
    }
    let paused = view(all, vec![]);
    assert_eq!(first_line(&paused), "The validator is not voting");
    assert!(paused.findings.iter().all(|finding| finding.level == Level::Warning));
}

#[test]
fn staged_key_is_reported_if_it_cannot_be_watched_or_is_outside_the_set() {
    let unwatched = view(cluster("staged", Value::Null), vec![]);
    assert!(unwatched.findings[0].text.ends_with("its validator cannot be watched"));

    let outside = view(cluster("staged", blocks("not_in_set", 1, 0)), vec![vote(50, "not_in_set")]);
    let found: Vec<_> = outside.findings.iter().map(|it| (it.code.clone(), it.level)).collect();
    assert_eq!(found, [(Code::NotInSet, Level::Warning), (Code::KeyStaged, Level::Warning)]);
}

#[test]
fn chain_that_is_making_blocks_is_not_said_to_have_halted() {
    let may_have_halted = |age| {
        let last = cosigner_engine::history::Vote { at: Some(400_000), ..vote(1, "signed") };
        let view = view(cluster("active", blocks("present", 9, age)), vec![last]);
        view.findings[0].remedy.contains("halted")
    };
    assert_eq!([may_have_halted(3), may_have_halted(195)], [false, true]);
}
