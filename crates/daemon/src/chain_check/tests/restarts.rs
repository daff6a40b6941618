//! Restarts and short outages raise no suspicion of the cluster's own votes, and hide no other vote.
//!
//! Cosigner 1 reads the blocks, and cosigners 2 and 3 have signed without it.

use cosigner_monitor::Code;

use super::driver::id;
use super::rig::{Rig, foreign};

#[track_caller]
fn assert_no_suspicion(rig: &Rig, members: &[u64]) {
    for member in members {
        let mut findings = rig.cluster.view(id(*member)).findings;
        findings.retain(|it| [Code::VoteUnconfirmed, Code::VoteUnexplained].contains(&it.code));
        assert!(findings.is_empty(), "cosigner {member}: {findings:?}");
    }
}

/// Checks the findings after every tick, until all questions have timed out.
#[track_caller]
fn assert_no_suspicion_follows(rig: &mut Rig, members: &[u64]) {
    for _ in 0..200 {
        assert_no_suspicion(rig, members);
        rig.cluster.tick();
    }
}

#[test]
fn signers_remember_their_votes_after_a_reload() {
    let mut rig = Rig::partitioned();
    let vote = rig.sign(4);
    rig.sign(5);

    rig.reload(&[2, 3]);
    rig.commit(vote);
    assert_no_suspicion_follows(&mut rig, &[1, 2, 3]);
    assert_eq!(rig.status(1).chain_check.seen_height, None);
}

#[test]
fn reloaded_signers_do_not_claim_a_vote_with_another_timestamp() {
    let mut rig = Rig::partitioned();
    rig.sign(4);
    rig.sign(5);

    rig.reload(&[2, 3]);
    rig.commit(foreign(4, 1));
    assert!(rig.wait_finding(1, Code::VoteUnconfirmed).contains("block 4"));
}

/// The previous release stores no votes either.
#[test]
fn last_vote_before_a_crash_is_remembered_after_the_next_one() {
    let mut rig = Rig::partitioned();
    let vote = rig.sign(4);
    rig.kill(&[2, 3]);
    rig.start(&[2, 3]);
    rig.cluster.cut_off(id(1));
    rig.sign(5);

    rig.cluster.connect(id(1));
    rig.commit(vote);
    assert_no_suspicion_follows(&mut rig, &[1, 2, 3]);
}

#[test]
fn stored_votes_do_not_hide_a_rollback_of_the_watermarks() {
    let mut rig = Rig::split().started();
    let images = rig.images();
    let vote = rig.sign(4);

    (1..=3).for_each(|member| rig.cluster.save_history(id(member)));
    rig.restore(images);
    rig.chain().commit(vote);
    rig.start_all();
    rig.wait_state("suspended");
}

#[test]
fn signer_that_connects_late_confirms_a_vote_that_the_other_has_forgotten() {
    let mut rig = Rig::partitioned();
    let vote = rig.sign(4);
    rig.sign(5);
    rig.kill(&[2]);
    rig.start(&[2]);
    rig.cluster.cut_off(id(3));

    rig.chain().commit(vote);
    rig.wait_check(1, |check| check.seen_height == Some(4));
    rig.cluster.connect(id(3));
    assert_no_suspicion_follows(&mut rig, &[1, 2, 3]);
}

#[test]
fn denial_that_arrives_late_still_suspends_the_key() {
    let mut rig = Rig::partitioned();
    rig.sign(5);
    rig.kill(&[2]);
    rig.start(&[2]);
    rig.cluster.cut_off(id(3));

    rig.chain().commit(foreign(4, 9));
    rig.wait_check(1, |check| check.seen_height == Some(4) && check.unexplained_height.is_none());
    rig.cluster.connect(id(3));
    rig.wait_finding(1, Code::KeySuspended);
}

#[test]
fn unexplained_vote_is_not_reported_while_the_returning_peers_are_being_asked() {
    let mut rig = Rig::partitioned();
    let vote = rig.sign(4);
    rig.chain().commit(vote);
    rig.wait_finding(1, Code::VoteUnexplained);
    rig.advance(10);

    rig.cluster.connect(id(1));
    rig.cluster.engines.run();
    assert_eq!(rig.status(1).chain_check.unexplained_height, Some(4));
    assert_no_suspicion_follows(&mut rig, &[1, 2, 3]);
}

#[test]
fn unexplained_vote_is_reported_if_a_connected_quorum_does_not_answer() {
    let mut rig = Rig::partitioned();
    rig.cluster.connect(id(1));
    [2, 3].into_iter().for_each(|member| rig.cluster.freeze(id(member)));

    rig.chain().commit(foreign(4, 9));
    rig.wait_check(1, |check| check.unexplained_height == Some(4));
    rig.advance(6);
    let view = rig.cluster.view(id(1));
    assert_eq!(view.own().unwrap().chains[0].able.len(), 3);
    assert!(view.findings.iter().any(|finding| finding.code == Code::VoteUnexplained));
}
