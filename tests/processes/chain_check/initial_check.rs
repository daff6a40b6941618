//! The chain check that a starting cosigner runs before its first signature.
//!
//! The check asks a node's RPC for votes with the validator's key that the cosigners have no record
//! of, because another signer made them or a rollback lost them. Such a vote in a block suspends
//! the key. At the height that is still being decided, it blocks only that height.
//!
//! The mock chain has one letter for each block, and `a` is a block without the validator's vote.

use std::path::PathBuf;

use serde_json::Value;

use support::cli::run_ok;
use support::cluster::{CHAIN, ClusterSpec, edit};
use support::disk;
use support::findings::wait_finding;
use support::mock_node::{Kind, NodeRequest, SignOutcome};
use support::rig::Rig;
use support::rpc::{Chain, set_rpc};
use support::wait::{self, TIMEOUT};

/// Snapshots all disks, runs `meanwhile`, and then restores and reboots all machines.
fn restore_after(rig: &mut Rig, meanwhile: impl FnOnce(&mut Rig)) {
    let ids = rig.cluster.ids();
    let image = |id: &usize| disk::snapshot(&mut rig.cluster, *id, "state", &format!("image-{id}"));
    let images: Vec<PathBuf> = ids.iter().map(image).collect();
    meanwhile(rig);

    ids.iter().for_each(|id| rig.cluster.kill(*id));
    for (id, image) in ids.into_iter().zip(images) {
        disk::restore_state(&rig.cluster, id, &image);
        rig.cluster.reboot(id);
    }
}

/// A new home does not sign if a recent block has a vote from the old signer.
#[test]
fn new_home_does_not_sign_after_a_recent_vote_from_the_old_signer() {
    for spec in [ClusterSpec::new(2, 3), ClusterSpec::file(1)] {
        let mut rig = Rig::new(spec);
        rig.chain().commit(rig.foreign(30, 9));
        // Only the startup check finds this vote, because the continuous check begins at a later
        // block.
        rig.chain().letters.push_str("aaa");
        rig.start_all();
        rig.refuses(35);
        rig.wait_state("suspended");
    }
}

#[test]
fn chain_check_detects_a_rollback_of_all_disks() {
    for spec in [ClusterSpec::new(2, 3), ClusterSpec::file(1)] {
        let mut rig = Rig::new(spec).started();
        restore_after(&mut rig, |rig| {
            let vote = rig.sign(3);
            rig.chain().commit(vote);
        });

        // The validator has been absent for longer than the search of recent blocks reaches.
        rig.chain().letters.push_str(&"a".repeat(100));

        rig.start_all();
        rig.refuses(3);
        rig.wait_all(|chain| chain["key_state"] != "active");
    }
}

#[test]
fn lagging_cosigner_searches_above_the_recovered_watermark() {
    let mut rig = Rig::without_rpc(ClusterSpec::new(2, 3));
    rig.start_all();
    rig.cluster.wait_all_ready();
    let lagging_image = disk::snapshot(&mut rig.cluster, 1, "state", "behind");
    rig.chain().letters.push_str(&"a".repeat(8));
    rig.cluster.kill(1);
    let last_vote_in_images = rig.sign(10);
    rig.chain().commit(last_vote_in_images);

    let images =
        [2, 3].map(|id| disk::snapshot(&mut rig.cluster, id, "state", &format!("image-{id}")));
    let lost_vote = rig.sign(11);
    rig.chain().commit(lost_vote);
    rig.chain().letters.push_str(&"a".repeat(100));

    [2, 3].into_iter().for_each(|id| rig.cluster.kill(id));
    for (id, image) in (1..).zip([&lagging_image, &images[0], &images[1]]) {
        disk::restore_state(&rig.cluster, id, image);
        rig.cluster.reboot(id);
    }

    // Only cosigner 1 can find the vote, and it reads the chain before the others have started.
    set_rpc(&rig.cluster, 1, &rig.url);
    rig.cluster.start(1);
    rig.wait_compared(111);
    [2, 3].into_iter().for_each(|id| rig.cluster.start(id));
    rig.wait_state("suspended");
}

#[test]
fn lost_vote_at_the_open_height_blocks_only_that_height() {
    for spec in [ClusterSpec::new(2, 3), ClusterSpec::file(1)] {
        let mut rig = Rig::new(spec).started();
        restore_after(&mut rig, |rig| {
            let outcome = rig.mock_node.ask(&NodeRequest::new(Kind::Prevote, 4, [1; 32]), TIMEOUT);
            assert!(matches!(outcome, SignOutcome::Signed(_)), "{outcome:?}");
        });
        rig.chain().open_prevote = Some((4, 0));
        rig.start_all();

        assert!(rig.refuses(4).contains("not signing at height 4:"));
        assert!(wait_finding(&rig.cluster, 1, "height_held").contains("docs/chain-halts.md"));
        rig.sign(5);
    }
}

#[test]
fn rpc_errors_and_other_nodes_do_not_hide_a_lost_open_height_vote() {
    let mut rig = Rig::new(ClusterSpec::file(1).chain_setting("chain_check", "required")).started();
    rig.sign_and_commit(9);
    restore_after(&mut rig, |_| {});

    let stuck_node = rig.another_node(Chain { letters: "aaa".to_owned(), ..Chain::default() });
    let other =
        rig.another_node(Chain { letters: "a".repeat(50), id: Some("other"), ..Chain::default() });
    let urls = format!(r#"["{other}", "{stuck_node}", "{}"]"#, rig.url);
    edit(&rig.cluster, 1, |text| text.replace(&format!("\"{}\"", rig.url), &urls));
    rig.chain().open_prevote = Some((11, 0));
    rig.chain().fails_with = Some(502);
    rig.start_all();

    // At first only the stuck node answers. Then the current node answers too, but fails to report
    // the open height.
    let is_unchecked = |reason: &'static str| {
        move |chain: &Value| {
            chain["chain_check"]["unchecked"].as_str().is_some_and(|text| text.contains(reason))
        }
    };
    rig.wait_all(is_unchecked("the node is at height 3"));
    rig.chain().fails_at = Some("/consensus_state");
    rig.chain().fails_with = None;
    rig.wait_all(is_unchecked("HTTP 502"));

    rig.chain().fails_at = None;
    assert!(rig.refuses(11).contains("not signing at height 11:"));
}

#[test]
fn first_cosigner_to_start_waits_for_peers_to_evaluate_a_lost_vote() {
    let mut rig = Rig::new(ClusterSpec::new(2, 3));
    let without_vote = rig.another_node(Chain { letters: "a".to_owned(), ..Chain::default() });
    let urls = format!(r#"["{}", "{without_vote}"]"#, rig.url);
    edit(&rig.cluster, 1, |text| text.replace(&format!("\"{}\"", rig.url), &urls));

    rig.chain().open_prevote = Some((2, 0));
    rig.cluster.start(1);
    rig.wait_all(|chain| {
        chain["chain_check"]["unchecked"].as_str().is_some_and(|text| text.contains("too few"))
    });

    // The node requests a vote, but the cosigner cannot sign yet.
    assert!(rig.mock_node.is_asked_to_retry(&NodeRequest::new(Kind::Prevote, 2, [2; 32])));
    assert_eq!(rig.status(1)["chain_check"]["is_waiting"], true);
    [2, 3].into_iter().for_each(|id| rig.cluster.start(id));
    assert!(rig.refuses(2).contains("not signing at height 2:"));
}

#[test]
fn lost_vote_at_the_initial_chain_height_is_detected() {
    let mut rig = Rig::new(ClusterSpec::file(1));
    rig.chain().letters.clear();
    rig.chain().open_prevote = Some((5001, 0));
    rig.start_all();
    assert!(rig.refuses(5001).contains("not signing at height 5001:"));
}

#[test]
fn node_waiting_for_a_signature_gets_it_after_its_blocks_are_checked() {
    let mut rig = Rig::new(ClusterSpec::file(1).chain_setting("chain_check", "required"));
    rig.chain().is_busy = true;
    rig.start_all();
    rig.sign(2);
    assert!(rig.cluster.log(1).contains("cannot see votes at the current height"));

    let mut rig = Rig::new(ClusterSpec::file(1).chain_setting("chain_check", "required"));
    rig.chain().is_busy = true;
    rig.chain().commit(rig.foreign(3, 9));
    rig.chain().letters.push_str("aaa");
    rig.start_all();
    rig.refuses(8);
}

#[test]
fn halted_chain_with_current_state_resumes_after_a_power_cut() {
    let mut rig = Rig::new(ClusterSpec::new(2, 3)).started();
    // Cosigner 3 takes no part, so its watermark lags.
    rig.cluster.kill(3);
    let prevote = NodeRequest::new(Kind::Prevote, 4, [1; 32]);
    assert!(matches!(rig.mock_node.ask(&prevote, TIMEOUT), SignOutcome::Signed(_)));
    rig.chain().open_prevote = Some((4, 0));

    [1, 2].into_iter().for_each(|id| rig.cluster.kill(id));
    rig.cluster.ids().into_iter().for_each(|id| rig.cluster.reboot(id));
    rig.start_all();
    rig.sign(4);
    rig.wait_all(|chain| chain["chain_check"]["is_checked"] == true);
    rig.wait_all(|chain| chain["chain_check"]["held_height"].is_null());
}

#[test]
fn votes_from_before_a_state_reset_do_not_suspend_the_key() {
    let mut rig = Rig::new(ClusterSpec::file(1)).started();
    rig.sign_and_commit(50);
    rig.cluster.terminate(1);
    run_ok(rig.cluster.home(1), &["state", "reset", "--chain-id", CHAIN], CHAIN);

    rig.chain().open_prevote = Some((52, 0));
    rig.start_all();
    rig.sign(1);
    rig.cluster.restart(1);
    rig.sign(2);
    rig.wait_all(|chain| {
        chain["chain_check"]["is_checked"] == true && chain["key_state"] == "active"
    });
    rig.sign(52);
}

#[test]
fn cosigner_signs_and_warns_if_the_rpc_hangs_at_startup() {
    let mut rig = Rig::new(ClusterSpec::file(1));
    rig.chain().hangs = true;
    rig.start_all();
    rig.sign(2);
    wait_finding(&rig.cluster, 1, "chain_unchecked");
    assert_eq!(rig.status(1)["chain_check"]["is_waiting"], false);

    rig.chain().hangs = false;
    rig.wait_all(|chain| chain["chain_check"]["is_checked"] == true);
}

#[test]
fn required_chain_check_blocks_votes_but_not_public_key_requests() {
    let mut rig = Rig::new(ClusterSpec::file(1).chain_setting("chain_check", "required"));
    rig.chain().fails_with = Some(503);
    rig.start_all();
    assert_eq!(rig.mock_node.ask_public_key(TIMEOUT), Some(rig.cluster.public_key()));

    assert!(rig.mock_node.is_asked_to_retry(&NodeRequest::new(Kind::Prevote, 2, [1; 32])));
    wait_finding(&rig.cluster, 1, "chain_unchecked");
    assert_eq!(rig.status(1)["chain_check"]["is_waiting"], true);

    rig.chain().fails_with = None;
    rig.sign(2);
}

/// A restarted cosigner whose RPC fails accepts the chain check of a running peer.
#[test]
fn restarted_cosigner_accepts_the_chain_check_of_a_running_peer() {
    let rig = Rig::new(ClusterSpec::new(2, 3));
    let require = |text: String| text.replace("[[chain]]", "[[chain]]\nchain_check = \"required\"");
    rig.cluster.ids().into_iter().for_each(|id| edit(&rig.cluster, id, require));
    let mut rig = rig.started();
    rig.wait_all(|chain| chain["chain_check"]["is_checked"] == true);

    rig.chain().fails_with = Some(503);
    rig.cluster.restart(2);
    let is_checked = || rig.status(2)["chain_check"]["is_checked"] == true;
    wait::until(TIMEOUT, || rig.cluster.log(2), is_checked);
}
