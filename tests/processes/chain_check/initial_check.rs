//! The chain check that a starting cosigner runs before its first signature.
//!
//! The check asks a node's RPC for votes with the validator's key that the cosigners have no record
//! of, because another signer made them or a rollback lost them. Such a vote in a block suspends
//! the key. At the height that is still being decided, it blocks only that height.
//!
//! The mock chain has one letter for each block, and `a` is a block without the validator's vote.

use std::path::PathBuf;

use support::cli::run_ok;
use support::cluster::{CHAIN, ClusterSpec, edit};
use support::disk;
use support::findings::wait_finding;
use support::mock_node::{Kind, NodeRequest, SignOutcome};
use support::rig::Rig;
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
fn node_waiting_for_a_signature_gets_it_after_its_blocks_are_checked() {
    let mut rig = Rig::new(ClusterSpec::file(1).chain_setting("chain_check", "required"));
    rig.chain().is_busy = true;
    rig.start_all();
    rig.sign(2);
    let log = || rig.cluster.log(1);
    wait::until(TIMEOUT, log, || log().contains("cannot see votes at the current height"));

    let mut rig = Rig::new(ClusterSpec::file(1).chain_setting("chain_check", "required"));
    rig.chain().is_busy = true;
    rig.chain().commit(rig.foreign(3, 9));
    rig.chain().letters.push_str("aaa");
    rig.start_all();
    rig.refuses(8);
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
