//! The check that a starting cosigner runs before its first signature.

use cosigner_engine::signing::SignVerdict;
use cosigner_home::config::ChainCheck;
use cosigner_monitor::{ChainStatus, Code};

use super::chain::Chain;
use super::nodes::MAIN;
use super::rig::{Rig, foreign, prevote};

fn is_unchecked(reason: &str) -> impl Fn(&ChainStatus) -> bool {
    move |chain| chain.chain_check.unchecked.as_ref().is_some_and(|text| text.contains(reason))
}

#[test]
fn new_home_does_not_sign_after_a_recent_vote_from_the_old_signer() {
    for mut rig in [Rig::split(), Rig::whole(1)] {
        rig.chain().commit(foreign(30, 9));
        // Only the startup check finds this vote, because the continuous check begins at a later
        // block.
        rig.chain().letters.push_str("aaa");
        rig.start_all();
        rig.refuses(35);
        rig.wait_state("suspended");
    }
}

#[test]
fn lagging_cosigner_searches_above_the_recovered_watermark() {
    let mut rig = Rig::split().without_rpc(&[1, 2, 3]);
    rig.start_all();
    rig.advance(1);
    rig.chain().letters.push_str(&"a".repeat(8));
    rig.kill(&[1]);
    rig.asked = 2;
    let last_vote_in_images = rig.sign(10);
    rig.chain().commit(last_vote_in_images);

    let images = rig.images();
    let lost_vote = rig.sign(11);
    rig.chain().commit(lost_vote);
    rig.chain().letters.push_str(&"a".repeat(100));

    rig.restore(images);

    // Only cosigner 1 can find the vote, and it reads the chain before the others have started.
    rig.set_rpc(1, &[MAIN]);
    rig.start(&[1]);
    rig.wait_compared(111);
    rig.start(&[2, 3]);
    rig.wait_state("suspended");
}

#[test]
fn rpc_errors_and_other_nodes_do_not_hide_a_lost_open_height_vote() {
    let mut rig = Rig::whole(1).with_mode(&[1], ChainCheck::Required).started();
    rig.sign_and_commit(9);
    rig.kill(&[1]);

    rig.nodes.add("stuck", Chain { letters: "aaa".to_owned(), ..Chain::default() });
    rig.nodes
        .add("other", Chain { letters: "a".repeat(50), id: Some("other"), ..Chain::default() });
    rig.set_rpc(1, &["other", "stuck", MAIN]);
    rig.chain().open_prevote = Some((11, 0));
    rig.chain().fails_with = Some(502);
    rig.start_all();

    // At first only the stuck node answers. Then the current node answers too, but fails to report
    // the open height.
    rig.wait_all(is_unchecked("the node is at height 3"));
    rig.chain().fails_at = Some("/consensus_state");
    rig.chain().fails_with = None;
    rig.wait_all(is_unchecked("HTTP 502"));

    rig.chain().fails_at = None;
    assert!(rig.refuses(11).contains("not signing at height 11:"));
}

#[test]
fn first_cosigner_to_start_waits_for_peers_to_evaluate_a_lost_vote() {
    let mut rig = Rig::split();
    rig.nodes.add("without-vote", Chain { letters: "a".to_owned(), ..Chain::default() });
    rig.set_rpc(1, &[MAIN, "without-vote"]);

    rig.chain().open_prevote = Some((2, 0));
    rig.start(&[1]);
    rig.wait_all(is_unchecked("too few"));

    // The node requests a vote, but the cosigner cannot sign yet.
    assert!(matches!(rig.ask_once(&prevote(2, 2)), SignVerdict::NotNow(_)));
    assert!(rig.status(1).chain_check.is_waiting);
    rig.start(&[2, 3]);
    assert!(rig.refuses(2).contains("not signing at height 2:"));
}

#[test]
fn lost_vote_at_the_initial_chain_height_is_detected() {
    let mut rig = Rig::whole(1);
    rig.chain().letters.clear();
    rig.chain().open_prevote = Some((5001, 0));
    rig.start_all();
    assert!(rig.refuses(5001).contains("not signing at height 5001:"));
}

#[test]
fn halted_chain_with_current_state_resumes_after_a_power_cut() {
    let mut rig = Rig::split().started();
    // Cosigner 3 takes no part, so its watermark lags.
    rig.kill(&[3]);
    assert!(matches!(rig.ask(&prevote(4, 1)), SignVerdict::Signed(_)));
    rig.chain().open_prevote = Some((4, 0));

    rig.restore(rig.images());
    rig.start_all();
    rig.sign(4);
    rig.wait_all(|chain| chain.chain_check.is_checked);
    rig.wait_all(|chain| chain.chain_check.held_height.is_none());
}

#[test]
fn cosigner_signs_and_warns_if_the_rpc_hangs_at_startup() {
    let mut rig = Rig::whole(1);
    rig.chain().hangs = true;
    rig.start_all();
    rig.sign(2);
    rig.wait_finding(1, Code::ChainUnchecked);
    assert!(!rig.status(1).chain_check.is_waiting);

    rig.chain().hangs = false;
    rig.wait_all(|chain| chain.chain_check.is_checked);
}
