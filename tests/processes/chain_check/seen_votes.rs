//! What cosigners do with a vote on the chain that they do not know to be their own. They store
//! it and pass it to their peers. It must survive restarts, and commands must not resume or export
//! the key below it.

use std::fs;
use std::thread;

use serde_json::Value;

use support::cli::{run, run_ok};
use support::cluster::{CHAIN, ClusterSpec, edit};
use support::findings::{get, wait_finding};
use support::mock_node::{Kind, NodeRequest};
use support::rig::Rig;
use support::rpc::set_rpc;
use support::wait::{self, TIMEOUT};
use support::{disk, holders, secret};

const APPROVE: [&str; 4] = ["approve", "--yes", "--chain-id", CHAIN];

/// Starts the cluster, and waits until every cosigner with an RPC has finished its first check.
fn checked(rig: Rig) -> Rig {
    let rig = rig.started();
    rig.wait_all(|chain| chain["chain_check"]["is_checked"] == true || chain["rpc"].is_null());
    rig.cluster.wait_peers_connected();
    rig
}

/// Waits until a cosigner's disk has a vote at this height.
fn wait_stored(rig: &Rig, id: usize, height: i64) {
    let state = rig.cluster.home(id).join("state");
    let has_vote = || {
        let mut files = fs::read_dir(&state).unwrap().flatten();
        let file = files.find(|file| file.file_name().to_string_lossy().starts_with("seen-votes"));
        let text = file.and_then(|file| fs::read_to_string(file.path()).ok());
        text.is_some_and(|text| text.contains(&hex::encode(height.to_le_bytes())))
    };
    wait::until(TIMEOUT, || rig.cluster.log(id), has_vote);
}

/// Removes all votes from the RPC, so that only the cosigners' own knowledge is left.
fn erase_votes(rig: &Rig) {
    let mut chain = rig.chain();
    chain.votes.clear();
    chain.evidence.clear();
    chain.letters = "a".repeat(chain.letters.len());
}

fn wait_recovered(rig: &Rig, id: usize) {
    let cluster = &rig.cluster;
    let has_recovered =
        || cluster.try_status(id).is_some() && cluster.recovery_status(id).is_none();
    wait::until(TIMEOUT, || cluster.log(id), has_recovered);
}

fn pause_at(rig: &Rig, height: &str) {
    run_ok(rig.cluster.home(1), &["chain", "pause", "--at-height", height], "");
    run_ok(rig.cluster.home(2), &APPROVE, "");
}

/// Runs `chain export` on cosigner 1, and approves it on cosigner 2.
fn export(rig: &Rig) -> (i32, String) {
    let home = rig.cluster.home(1);
    thread::scope(|scope| {
        let export = scope.spawn(|| run(home, &["chain", "export"], ""));
        wait_finding(&rig.cluster, 2, "action_pending");
        run(rig.cluster.home(2), &APPROVE, "");
        export.join().unwrap()
    })
}

#[test]
fn cosigner_with_a_stale_share_passes_a_foreign_vote_on() {
    let rig = Rig::without_rpc(ClusterSpec::new(2, 3));
    set_rpc(&rig.cluster, 1, &rig.url);
    let mut rig = checked(rig);
    let [backup, passphrase] =
        ["backup", "passphrase"].map(|name| rig.cluster.directory().join(name));
    secret::write(&passphrase, "correct horse battery");
    let [backup, passphrase] = [&backup, &passphrase].map(|path| path.to_str().unwrap());
    run_ok(rig.cluster.home(1), &["backup", "--out", backup, "--passphrase-file", passphrase], "");
    holders::reshare(&rig.cluster, 2, &[]).unwrap();

    rig.cluster.kill(1);
    rig.cluster.reboot(1);
    fs::remove_dir_all(rig.cluster.home(1)).unwrap();
    run_ok(rig.cluster.home(1), &["restore", backup, "--passphrase-file", passphrase], "restore\n");
    rig.cluster.start(1);
    wait_recovered(&rig, 1);
    rig.sign_and_commit(4);

    rig.chain().commit(rig.foreign(6, 9));
    let is_suspended = |id| rig.status(id)["key_state"] == "suspended";
    wait::until(TIMEOUT, || rig.cluster.log(1), || is_suspended(2) && is_suspended(3));
}

#[test]
fn one_restored_disk_neither_loses_a_suspension_nor_brings_it_back() {
    let mut rig = checked(Rig::new(ClusterSpec::new(2, 3)));
    let image = disk::snapshot(&mut rig.cluster, 1, "state", "image");
    let restore = |rig: &mut Rig| {
        rig.cluster.kill(1);
        disk::restore_state(&rig.cluster, 1, &image);
        rig.cluster.start(1);
        wait_recovered(rig, 1);
    };

    // Cosigner 3 misses the suspension, and cannot judge the vote afterwards.
    rig.cluster.kill(3);
    edit(&rig.cluster, 3, |text| text.replace("[[chain]]", "[[chain]]\nchain_check = \"off\""));
    rig.commit(rig.foreign(5, 9));
    rig.wait_state("suspended");
    erase_votes(&rig);
    rig.cluster.start(3);
    restore(&mut rig);
    assert_eq!(rig.status(1)["key_state"], "suspended");
    rig.refuses(6);

    // Cosigner 2 misses the resumption.
    rig.cluster.kill(2);
    run_ok(rig.cluster.home(1), &["resume", "--height", "8"], "");
    rig.sign(9);
    rig.cluster.start(2);
    restore(&mut rig);
    assert_eq!(rig.status(1)["key_state"], "active");
    rig.sign(10);
}

#[test]
fn paused_chain_is_neither_resumed_nor_exported_below_a_vote_that_was_seen() {
    let mut rig = checked(Rig::new(ClusterSpec::new(2, 3)));
    pause_at(&rig, "3");
    rig.commit(rig.foreign(9, 9));
    rig.wait_all(|chain| chain["chain_check"]["seen_height"] == 9);
    rig.wait_all(|chain| chain["chain_check"]["unexplained_height"].is_null());

    // Only the stored votes are left: a crash loses the history.
    rig.cluster.ids().into_iter().for_each(|id| wait_stored(&rig, id, 9));
    rig.cluster.ids().into_iter().for_each(|id| rig.cluster.kill(id));
    erase_votes(&rig);
    for args in [&["state", "ceiling", "--clear"][..], &["state", "export"]] {
        let (code, text) = run(rig.cluster.home(3), args, "");
        assert!(code == 3 && text.contains(" 9"), "{text}");
    }

    rig.start_all();
    rig.cluster.wait_leader();
    let (code, text) = run(rig.cluster.home(1), &["resume", "--no-other-signer"], "");
    assert!(code == 3 && text.contains("at 9/0/3"), "{text}");
    let (code, text) = export(&rig);
    assert!(code == 3 && text.contains("voted at 9/0/3"), "{text}");

    let state = r#"{"height":"8","round":0,"step":3}"#;
    let (code, text) = run(rig.cluster.home(1), &["begin", "--state-file", "-"], state);
    assert!(code == 2 && text.contains("in block 9"), "{text}");
}

#[test]
fn suspended_key_is_neither_resumed_nor_exported_below_the_latest_foreign_vote() {
    let mut rig = checked(Rig::new(ClusterSpec::file(1)));
    [5, 9].into_iter().for_each(|height| rig.commit(rig.foreign(height, 9)));
    assert!(wait_finding(&rig.cluster, 1, "key_suspended").contains("is in block 9"));
    let explained: Value =
        serde_json::from_str(&get(&rig.cluster, 1, "/explain?height=9")).unwrap();
    assert_eq!(explained["verdict"], "other_signer");

    rig.chain().letters.truncate(4);
    let (code, text) = run(rig.cluster.home(1), &["resume", "--height", "7"], "");
    assert!(code == 3 && text.contains("block 9 already exists"), "{text}");

    wait_stored(&rig, 1, 9);
    rig.cluster.terminate(1);
    let (code, text) = run(rig.cluster.home(1), &["state", "export"], "");
    assert!(code == 3 && text.contains("at 9/0/3"), "{text}");

    // Raising the watermark above the foreign vote allows the export.
    run_ok(rig.cluster.home(1), &["state", "raise", "--height", "12"], "");
    assert!(run_ok(rig.cluster.home(1), &["state", "export"], "").contains(r#""12""#));
}

#[test]
fn idle_cosigner_at_height_one_is_not_taken_for_staged_by_an_export() {
    let mut rig = Rig::without_rpc(ClusterSpec::new(2, 3).begin("--state-height", 1));
    rig.start_all();
    rig.cluster.wait_all_ready();

    // A signature would be replicated, and cosigner 3 could catch up with it.
    for id in [1, 2] {
        rig.cluster.terminate(id);
        run_ok(rig.cluster.home(id), &["state", "raise", "--height", "4"], "");
        rig.cluster.start(id);
        rig.cluster.wait_all_ready();
    }
    rig.cluster.wait_peers_connected();
    assert_eq!(rig.status(3)["watermark"]["height"], 1);

    let (code, text) = export(&rig);
    assert!(code == 0 && text.contains(r#""4""#), "{text}");
}

#[test]
fn required_check_is_repeated_at_a_second_cutover() {
    let spec = ClusterSpec::file(1).chain_setting("chain_check", "required");
    let mut rig = checked(Rig::new(spec));
    run_ok(rig.cluster.home(1), &["chain", "export"], "");

    rig.chain().fails_with = Some(500);
    run_ok(rig.cluster.home(1), &["begin", "--state-height", "8", "--skip-chain-check"], "");
    rig.wait_state("active");
    assert!(rig.mock_node.is_asked_to_retry(&NodeRequest::new(Kind::Prevote, 9, [1; 32])));
    rig.chain().fails_with = None;
    rig.sign(9);
}

/// Cosigner 1 has the node but no chain check, so it asks its peers to sign at once. They must
/// refuse until their own required check has succeeded.
#[test]
fn required_check_holds_for_requests_from_peers() {
    for spec in [ClusterSpec::new(2, 3), ClusterSpec::file(3)] {
        let mut rig = Rig::without_rpc(spec);
        for id in [2, 3] {
            let required = format!("[[chain]]\nchain_check = \"required\"\nrpc = \"{}\"", rig.url);
            edit(&rig.cluster, id, |text| {
                let (settings, _) = text.split_once("\n[[validator]]").unwrap();
                settings.replace("[[chain]]", &required)
            });
        }
        rig.chain().fails_with = Some(500);
        rig.start_all();
        rig.cluster.wait_leader();

        assert!(rig.mock_node.is_asked_to_retry(&NodeRequest::new(Kind::Prevote, 2, [1; 32])));
        rig.chain().fails_with = None;
        rig.sign(2);
    }
}

#[test]
fn evidence_of_a_double_sign_reaches_all_cosigners_and_survives_a_restart() {
    let mut rig = checked(Rig::new(ClusterSpec::new(2, 3)));
    let pair = [rig.sign(3), rig.foreign(3, 9)];
    rig.chain().evidence.insert(5, pair);
    rig.chain().letters.push_str("aaa");
    rig.wait_all(|chain| chain["chain_check"]["evidence_height"] == 3);
    rig.wait_state("suspended");

    rig.cluster.ids().into_iter().for_each(|id| wait_stored(&rig, id, 3));
    erase_votes(&rig);
    rig.cluster.ids().into_iter().for_each(|id| rig.cluster.terminate(id));
    rig.start_all();
    rig.cluster.wait_leader();
    wait_finding(&rig.cluster, 3, "double_sign_evidence");
    rig.wait_check(3, "evidence_height", 3);
    let text = run_ok(rig.cluster.home(1), &["resume", "--height", "20"], "");
    assert!(text.contains("double-signed at height 3"), "{text}");
}
