//! Following the blocks behind caches and failing proxies.
//!
//! A node may serve the newest commit before all votes are in it, and a cache may keep serving that
//! unfinished commit. The check must not conclude from it that the validator did not vote.

use cosigner_monitor::Code;

use super::chain::unfinished_commit;
use super::rig::{Rig, foreign};

#[test]
fn unfinished_commit_in_a_cache_does_not_hide_a_foreign_vote() {
    let mut rig = Rig::whole(1).started();
    rig.chain().proxy = Some(Box::new(|path| (path == "/commit?height=5").then(unfinished_commit)));
    rig.commit(foreign(5, 9));
    rig.wait_state("suspended");
}

#[test]
fn unreadable_commit_is_reported_blocks_no_later_height_and_is_retried() {
    let mut rig = Rig::split().started();
    let is_fifth = |path: &str| path.split('&').next() == Some("/commit?height=5");
    rig.chain().proxy = Some(Box::new(move |path| is_fifth(path).then(unfinished_commit)));
    rig.chain().commit(foreign(5, 9));
    rig.chain().letters.push_str("aaa");
    rig.wait_compared(8);
    assert!(rig.wait_finding(2, Code::ChainCheckBlind).contains("block 5"));
    assert!(rig.statuses().iter().any(|chain| chain.chain_check.unread_height == Some(5)));

    rig.chain().proxy = None;
    rig.wait_state("suspended");
    rig.wait_all(|chain| chain.chain_check.unread_height.is_none());
}

#[test]
fn check_that_stands_still_while_votes_are_signed_is_reported() {
    let mut rig = Rig::whole(1).started();
    rig.sign(8);
    rig.advance(9);
    assert_eq!(rig.status(1).chain_check.stalled_height, None);
    assert!(rig.wait_finding(1, Code::ChainCheckBlind).contains("height 2"));
    rig.wait_check(1, |check| check.stalled_height == Some(2));

    rig.chain().letters.push_str("aaaaa");
    rig.wait_check(1, |check| check.stalled_height.is_none());
}

#[test]
fn foreign_vote_in_the_newest_commit_is_found_during_a_halt() {
    let mut rig = Rig::whole(1).started();
    let mut chain = rig.chain();
    chain.commit(foreign(4, 9));
    chain.letters.pop();
    drop(chain);
    rig.wait_state("suspended");
}

/// Puts evidence of a double sign at height 3 into block 5.
fn add_evidence(rig: &mut Rig) {
    let pair = [rig.sign(3), foreign(3, 9)];
    let mut chain = rig.chain();
    chain.evidence.insert(5, pair);
    chain.letters.push_str("aaa");
}

#[test]
fn unreadable_evidence_is_reported_and_requested_again() {
    let mut rig = Rig::whole(1).started();
    rig.chain().fails_at = Some("/block");
    add_evidence(&mut rig);
    assert!(rig.wait_finding(1, Code::ChainCheckBlind).contains("block 5"));
    rig.wait_check(1, |check| check.unread_evidence_height == Some(5));

    rig.chain().fails_at = None;
    rig.wait_check(1, |check| check.evidence_height == Some(3));
    rig.wait_check(1, |check| check.unread_evidence_height.is_none());
}
