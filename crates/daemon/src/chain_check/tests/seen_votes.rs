//! Votes that too few cosigners can judge at first. They are stored, and passed to the peers.

use cosigner_monitor::Code;

use super::driver::id;
use super::rig::{Rig, foreign};

/// Removes all votes from the RPC, so that only the cosigners' own knowledge is left.
fn erase_votes(rig: &Rig) {
    let mut chain = rig.chain();
    chain.votes.clear();
    chain.evidence.clear();
    chain.letters = "a".repeat(chain.letters.len());
}

#[test]
fn votes_seen_without_a_quorum_suspend_the_key_when_a_peer_returns() {
    for rig in [Rig::split(), Rig::whole(3)] {
        let mut rig = rig.started();
        rig.kill(&[2, 3]);
        [5, 6, 7].into_iter().for_each(|height| rig.commit(foreign(height, 9)));
        assert!(rig.wait_finding(1, Code::VoteUnexplained).contains("block 7"));
        assert!(rig.wait_finding(1, Code::ChainCheckBlind).contains("1 of the required 2"));

        erase_votes(&rig);
        rig.kill(&[1]);
        rig.start(&[1]);
        rig.wait_check(1, |check| check.unexplained_height == Some(7));

        rig.start(&[2]);
        rig.refuses(8);
        rig.wait_state("suspended");

        // The third cosigner has seen nothing itself.
        rig.start(&[3]);
        rig.wait_check(3, |check| check.seen_height == Some(7));
    }
}

#[test]
fn vote_is_held_while_a_frozen_peer_is_being_asked() {
    let mut rig = Rig::split().without_rpc(&[2, 3]).started();
    rig.kill(&[2]);
    rig.cluster.freeze(id(3));

    rig.chain().commit(foreign(5, 9));
    rig.wait(|rig| rig.chain().commits_asked.contains(&5));
    erase_votes(&rig);
    rig.start(&[2]);
    rig.refuses(5);
}

/// Has cosigners 2 and 3 sign a vote and puts it in a block. Waits until cosigner 1, which is cut
/// off, reports the vote as unexplained.
fn commit_own(rig: &mut Rig, height: i64) {
    let vote = rig.sign(height);
    rig.chain().commit(vote);
    rig.wait_check(1, |check| check.unexplained_height == Some(height));
}

#[test]
fn own_votes_seen_during_a_partition_are_cleared_by_their_signers() {
    let mut rig = Rig::partitioned();
    [4, 5].into_iter().for_each(|height| commit_own(&mut rig, height));

    rig.kill(&[3]);
    rig.cluster.connect(id(1));
    rig.sign(6);
    rig.wait_check(1, |check| {
        [check.unexplained_height, check.unconfirmed_height, check.seen_height] == [None; 3]
    });
}

#[test]
fn own_vote_does_not_clear_a_foreign_vote_below_it() {
    let mut rig = Rig::partitioned();
    rig.chain().commit(foreign(4, 9));
    rig.wait_check(1, |check| check.unexplained_height == Some(4));
    commit_own(&mut rig, 6);

    erase_votes(&rig);
    rig.cluster.connect(id(1));

    // Cosigner 1 may first catch up with the others' watermark, and then cannot deny the vote.
    rig.wait(|rig| rig.statuses().iter().filter_map(|chain| chain.suspended_height).count() >= 2);
}

/// The block's vote differs from the cluster's in its timestamp, which restarted signers cannot
/// notice.
#[test]
fn restarted_signers_cannot_tell_so_the_cluster_reports_and_signs_above() {
    let mut rig = Rig::partitioned();
    rig.sign(4);
    rig.sign(5);
    rig.chain().commit(foreign(4, 1));
    rig.wait_check(1, |check| check.unexplained_height == Some(4));

    rig.kill(&[2, 3]);
    rig.cluster.connect(id(1));
    rig.start(&[2]);

    let finding = rig.wait_finding(2, Code::VoteUnconfirmed);
    assert!(finding.contains("block 4") && finding.contains("cosigner explain 4"), "{finding}");
    assert!(!finding.contains("other signer"), "{finding}");
    rig.sign(6);
    rig.wait_state("active");
}

#[test]
fn aggregated_commit_at_a_height_that_no_cosigner_signed_is_reported() {
    let mut rig = Rig::split().started();
    rig.sign(4);
    rig.chain().letters.push_str("ga");
    rig.wait_compared(4);
    rig.wait_all(|chain| chain.chain_check.unverified_height.is_none());

    rig.sign(7);
    rig.chain().letters.push_str("ga");
    assert!(rig.wait_finding(2, Code::VoteUnverified).contains("block 6"));
    rig.sign(8);
}
