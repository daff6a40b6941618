//! What each mode does about another signer's vote in a new block.

use cosigner_home::config::ChainCheck;
use cosigner_monitor::Code;

use super::chain::Chain;
use super::rig::{Rig, foreign};

/// Cosigners with the chain check on read the blocks themselves, even if a peer with the check off
/// counts the missed votes.
#[test]
fn cosigners_check_blocks_even_if_a_peer_has_the_chain_check_off() {
    let mut rig = Rig::split().with_mode(&[1], ChainCheck::Off).started();
    assert!([2, 3].iter().all(|id| rig.status(*id).chain_check.is_checked));

    rig.commit(foreign(5, 9));
    rig.wait(|rig| [2, 3].iter().all(|id| rig.status(*id).suspended_height == Some(5)));
    rig.refuses(7);
}

#[test]
fn warn_mode_reports_foreign_votes_and_evidence_but_keeps_signing() {
    let mut rig = Rig::split().with_mode(&[1, 2, 3], ChainCheck::Warn).started();
    let own = rig.sign(3);
    let foreign = foreign(3, 9);
    rig.commit(own.clone());
    assert!(rig.status(1).chain_check.foreign_height.is_none());

    let mut chain = rig.chain();
    chain.evidence.insert(4, [own, foreign]);
    chain.letters.push('a');
    drop(chain);
    assert!(rig.wait_finding(2, Code::DoubleSignEvidence).contains("at height 3"));
    rig.wait_finding(2, Code::ForeignVote);
    rig.wait_state("active");
    rig.sign(6);
}

#[test]
fn off_mode_ignores_foreign_votes() {
    let mut rig = Rig::whole(1).with_mode(&[1], ChainCheck::Off).started();
    rig.commit(foreign(4, 9));
    rig.sign(5);
    assert!(rig.status(1).chain_check.foreign_height.is_none());
}

#[test]
fn foreign_vote_that_suspends_no_key_is_reported_for_ten_minutes() {
    let mut rig = Rig::whole(1).with_mode(&[1], ChainCheck::Warn).started();
    rig.commit(foreign(4, 9));
    rig.advance(595);
    assert_eq!(rig.status(1).chain_check.foreign_height, Some(4));
    rig.advance(10);
    assert_eq!(rig.status(1).chain_check.foreign_height, None);
}

/// Cosigner 1 reads a node that stops at the foreign vote in block 4.
fn suspended_with_a_frozen_rpc() -> Rig {
    let mut rig = Rig::split();
    let mut frozen = Chain::default();
    frozen.commit(foreign(4, 9));
    rig.nodes.add("frozen", frozen);
    rig.set_rpc(1, &["frozen"]);
    rig.chain().commit(foreign(4, 9));
    rig.start_all();
    rig.wait_state("suspended");
    rig
}

#[test]
fn peer_follows_the_blocks_of_a_stopped_chain_if_the_first_rpc_is_frozen() {
    let mut rig = suspended_with_a_frozen_rpc();
    rig.chain().letters.push_str("aaaaa");
    rig.advance(40);
    assert_eq!(rig.status(1).compared_height, Some(9));
}

#[test]
fn active_key_keeps_its_rpc_while_the_chain_is_halted() {
    let mut rig = Rig::split().started();
    rig.advance(100);
    assert!(rig.statuses().iter().all(|chain| chain.rpc.as_ref().unwrap().turn == 0));
}
