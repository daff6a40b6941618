//! `cosigner chain pause`, `resume`, `export` and `remove` on running cosigners.
//!
//! `pause` sets a ceiling, and `export` marks the key as handed over. Both need the approval of a
//! threshold of operators.

use std::fs;
use std::thread;

use cosigner::types::ChainId;
use cosigner_daemon::control::ControlCall;
use cosigner_engine::key_state::{Command, Progress, Request};
use cosigner_home::Home;
use serde_json::Value;
use support::cli::{run, run_ok};
use support::cluster::{CHAIN, Cluster, ClusterSpec, edit};
use support::findings::wait_finding;
use support::mock_node::{Kind, MockNode, NodeRequest, SignOutcome};
use support::rig::Rig;
use support::rpc::set_rpc;
use support::script::script;
use support::second_chain::{SECOND, add_chains};
use support::votes::{signs, started, while_voting};
use support::wait::{self, TIMEOUT};

/// A 2-of-3 cluster with two chains, and the node of each. Height 1 of both is signed.
fn two_chains() -> (Cluster, MockNode, MockNode) {
    let mut first = MockNode::listen();
    let mut cluster = Cluster::new(ClusterSpec::new(2, 3).shared_node(&first.address()));
    first.verify_with(cluster.public_key());
    let mut second = add_chains(&cluster, &[SECOND]).remove(0);

    cluster.start_all();
    signs(&mut first, 1);
    signs(&mut second, 1);
    cluster.wait_all_ready();
    (cluster, first, second)
}

#[track_caller]
fn assert_vote_refused(node: &mut MockNode, height: i64) {
    let outcome = node.ask(&NodeRequest::new(Kind::Precommit, height, [2; 32]), TIMEOUT);
    assert!(matches!(outcome, SignOutcome::Refused(_)), "height {height}: {outcome:?}");
}

#[track_caller]
fn assert_exit(cluster: &Cluster, id: usize, args: &[&str], code: i32, expected: &str) {
    let (actual, output) = run(cluster.home(id), args, "y\n");
    assert!(actual == code && output.contains(expected), "{actual}: {output}");
}

fn state_on_disk(cluster: &Cluster, id: usize) -> String {
    run_ok(cluster.home(id), &["state", "show"], "")
}

fn listed_chains(cluster: &Cluster, id: usize) -> Option<Vec<String>> {
    let (_, json) = run(cluster.home(id), &["chain", "list", "--json"], "");
    let rows: Vec<Value> = serde_json::from_str(&json).ok()?;
    Some(rows.iter().map(|row| row["chain_id"].as_str().unwrap().to_owned()).collect())
}

fn wait_removed(cluster: &Cluster) {
    for id in cluster.ids() {
        let is_removed = || listed_chains(cluster, id).is_some_and(|chains| chains == [CHAIN]);
        wait::until(TIMEOUT, || cluster.log(id), is_removed);
    }
}

/// Exports on cosigner 1, and approves on cosigner 2. Returns the state file and the output.
fn export(cluster: &Cluster, chain: &str, before_approval: impl FnOnce()) -> (Value, String) {
    let home = cluster.home(1);
    let file = cluster.directory().join("state.json");
    let args = ["chain", "export", "--chain-id", chain, "--out", file.to_str().unwrap()];
    let output = thread::scope(|scope| {
        let export_thread = scope.spawn(|| run_ok(home, &args, ""));
        assert!(wait_finding(cluster, 2, "action_pending").contains("`cosigner chain export`"));
        before_approval();
        assert!(!file.exists());
        assert!(run_ok(cluster.home(2), &["approve"], "y").contains("handed over on all"));
        export_thread.join().unwrap()
    });
    (serde_json::from_slice(&fs::read(file).unwrap()).unwrap(), output)
}

#[test]
fn chain_is_exported_and_removed_while_another_chain_keeps_signing() {
    let (mut cluster, mut first, mut second) = two_chains();
    let height = while_voting(&mut first, || {
        // One approval stops nothing. The file includes what was signed until the last approval.
        let (state, output) = export(&cluster, SECOND, || signs(&mut second, 7));
        assert!(
            output.contains("next signer may start now") && !output.contains("WARNING"),
            "{output}"
        );
        assert_eq!((&state["height"], &state["step"]), (&"7".into(), &3.into()), "{state}");
        assert_vote_refused(&mut second, 8);
        for id in cluster.ids() {
            assert!(state_on_disk(&cluster, id).contains("handed over"));
        }

        run_ok(cluster.home(3), &["chain", "remove", "--chain-id", SECOND], "");
        wait_removed(&cluster);
    });

    cluster.assert_running();
    cluster.wait_all_ready();
    signs(&mut first, height);
    let settings = fs::read_to_string(cluster.home(2).join("cosigner.toml")).unwrap();
    assert!(settings.contains(&format!("# id = \"{SECOND}\"")), "{settings}");
}

#[test]
fn exported_chain_stays_stopped_across_reboots_until_begin() {
    let (mut cluster, mut node) = started(ClusterSpec::new(2, 3));
    export(&cluster, CHAIN, || ());
    cluster.ids().into_iter().for_each(|id| cluster.kill(id));
    cluster.ids().into_iter().for_each(|id| cluster.reboot(id));
    cluster.ids().into_iter().for_each(|id| cluster.start(id));
    assert_vote_refused(&mut node, 2);

    let export_again = || run(cluster.home(3), &["chain", "export"], "");
    wait::until(TIMEOUT, || export_again().1, || export_again().0 == 0);
    assert!(export_again().1.contains("If another signer has signed since"));
    assert_exit(&cluster, 1, &["resume", "--no-other-signer"], 2, "not suspended or paused");

    for id in cluster.ids() {
        run_ok(cluster.home(id), &["begin", "--state-height", "9"], "");
    }
    cluster.wait_all_ready();
    assert_vote_refused(&mut node, 9);
    signs(&mut node, 10);
}

#[test]
fn chain_export_fails_after_a_withdrawal_or_with_a_cosigner_offline() {
    let (mut cluster, mut node) = started(ClusterSpec::new(2, 3));
    let home = cluster.home(1).to_owned();
    thread::scope(|scope| {
        let export_thread = scope.spawn(|| run(&home, &["chain", "export"], ""));
        wait_finding(&cluster, 2, "action_pending");
        // A script that approves membership changes does not approve an export.
        assert_exit(&cluster, 2, &["approve", "--yes"], 2, "only with --chain-id");
        assert!(
            run_ok(&home, &["approve", "--withdraw"], "")
                .contains("withdrawn: `cosigner chain export`")
        );

        let (code, output) = export_thread.join().unwrap();
        assert!(
            code == 1 && output.contains("DO NOT START") && !output.contains("height"),
            "{output}"
        );
    });
    assert_exit(&cluster, 2, &["approve"], 2, "no reachable cosigner has a pending proposal");

    cluster.kill(3);
    assert_exit(&cluster, 1, &["chain", "export"], 1, "no answer from cosigner 3");
    assert_exit(&cluster, 1, &["chain", "remove"], 0, "approved (1 of 2)");
    signs(&mut node, 2);
}

#[test]
fn chain_export_fails_if_a_cosigner_cannot_persist_the_handover() {
    let (cluster, _node) = started(ClusterSpec::new(2, 3));
    let home = cluster.home(1);
    thread::scope(|scope| {
        let export_thread = scope.spawn(|| run(home, &["chain", "export"], ""));
        wait_finding(&cluster, 2, "action_pending");
        // A write fails if its file has been moved.
        let watermarks = cluster.home(3).join("state/watermarks");
        fs::rename(&watermarks, watermarks.with_extension("moved")).unwrap();

        assert_exit(&cluster, 2, &["approve"], 1, "no answer from cosigner 3");
        let (code, output) = export_thread.join().unwrap();
        assert!(
            code == 1 && output.contains("DO NOT START") && !output.contains("\"height\""),
            "{output}"
        );
    });
}

#[test]
fn pause_needs_a_threshold_and_applies_to_all_cosigners_until_resume() {
    let (mut cluster, mut first, mut second) = two_chains();
    let pause = |height| ["chain", "pause", "--chain-id", SECOND, "--at-height", height];
    signs(&mut second, 3);
    assert_exit(&cluster, 1, &pause("2"), 3, "already signed up to height 3");

    let report = script(cluster.home(1), &pause("5").join(" "));
    assert!(report.is(0, "pending", Some(true)), "{report:?}");
    assert!(cluster.ids().into_iter().all(|id| !state_on_disk(&cluster, id).contains("ceiling")));
    // A script approves by running the same command on another cosigner.
    let report = script(cluster.home(3), &format!("{} --wait 60", pause("5").join(" ")));
    assert!(report.is(0, "done", Some(true)), "{report:?}");
    assert!(cluster.ids().into_iter().all(|id| state_on_disk(&cluster, id).contains("ceiling 5")));
    signs(&mut second, 5);
    assert_vote_refused(&mut second, 6);
    signs(&mut first, 2);
    assert_exit(&cluster, 1, &pause("9"), 3, "has a ceiling of 5");

    let resume = ["chain", "resume", "--chain-id", SECOND];
    assert_exit(&cluster, 2, &resume, 2, "another signer may have signed above it");
    run_ok(cluster.home(2), &[&resume[..], &["--height", "8"]].concat(), "");
    assert_vote_refused(&mut second, 9);
    assert!(run_ok(cluster.home(1), &["approve"], "y").contains("is resumed above height 8"));
    assert_vote_refused(&mut second, 8);
    signs(&mut second, 9);

    cluster.ids().into_iter().for_each(|id| cluster.restart(id));
    signs(&mut second, 10);
}

#[test]
fn pause_reports_a_late_approval_or_an_offline_cosigner() {
    let (mut cluster, mut node) = started(ClusterSpec::new(2, 3));
    run_ok(cluster.home(1), &["chain", "pause", "--at-height", "2"], "");
    signs(&mut node, 4);
    assert_exit(&cluster, 2, &["approve"], 3, "signed up to height 4, above the ceiling of 2");

    (1..=2).for_each(|id| drop(run_ok(cluster.home(id), &["resume", "--no-other-signer"], "")));
    signs(&mut node, 5);

    cluster.kill(3);
    run_ok(cluster.home(1), &["chain", "pause"], "");
    assert_exit(&cluster, 2, &["approve"], 0, "cosigner 3 will adopt the ceiling");
    assert_vote_refused(&mut node, 7);

    cluster.start(3);
    let on_disk = || state_on_disk(&cluster, 3);
    wait::until(TIMEOUT, on_disk, || on_disk().contains("ceiling 6"));
}

#[test]
fn resume_with_an_rpc_waits_until_the_other_signer_stops_voting() {
    let mut rig = Rig::new(ClusterSpec::file(1)).started();
    run_ok(rig.cluster.home(1), &["chain", "pause", "--at-height", "900"], "");
    assert_exit(&rig.cluster, 1, &["resume"], 2, "below the ceiling of 900");
    run_ok(rig.cluster.home(1), &["resume", "--no-other-signer"], "");
    rig.sign_and_commit(3);

    // Another signer takes over above the ceiling. Its vote does not count as foreign.
    run_ok(rig.cluster.home(1), &["chain", "pause", "--at-height", "3"], "");
    rig.commit(rig.foreign(4, 9));
    assert_exit(&rig.cluster, 1, &["resume", "--no-other-signer"], 3, "another signer has voted");
    let (code, output) = rig.run_with_blocks(1, &["resume"]);
    assert!(code == 0 && output.contains("is resumed above height"), "{output}");

    let resume_height = rig.watermark();
    assert!(resume_height > 9, "{resume_height}");
    rig.refuses(resume_height);
    rig.sign(resume_height + 1);
}

#[test]
fn resume_approval_is_refused_after_a_new_foreign_vote() {
    let mut rig = Rig::new(ClusterSpec::new(2, 3)).started();
    for id in [1, 2] {
        run_ok(rig.cluster.home(id), &["chain", "pause", "--at-height", "2"], "");
    }
    run_ok(rig.cluster.home(1), &["resume", "--height", "4"], "");

    rig.commit(rig.foreign(6, 9));
    let foreign_vote =
        format!("another signer has voted for this validator on chain {CHAIN} at 6/0/3");
    assert_exit(&rig.cluster, 2, &["approve"], 3, &foreign_vote);
    assert_exit(&rig.cluster, 3, &["resume"], 3, &foreign_vote);
    rig.refuses(5);
}

#[test]
fn repeated_chain_export_is_refused_after_the_next_signer_has_voted() {
    let rig = Rig::new(ClusterSpec::file(1)).started();
    run_ok(rig.cluster.home(1), &["chain", "export"], "");
    rig.commit(rig.foreign(4, 9));
    assert_exit(&rig.cluster, 1, &["chain", "export"], 3, "another signer has since voted");
}

#[test]
fn resume_and_export_find_a_later_vote_that_the_cosigner_has_not_seen() {
    let mut rig = Rig::without_rpc(ClusterSpec::file(1));
    rig.start_all();
    rig.sign(2);
    run_ok(rig.cluster.home(1), &["chain", "pause", "--at-height", "2"], "");
    rig.chain().commit(rig.foreign(4, 9));
    // Without a reload, only the commands use the RPC.
    set_rpc(&rig.cluster, 1, &rig.url);

    assert_exit(&rig.cluster, 1, &["resume", "--no-other-signer"], 3, "another signer has voted");
    assert_exit(&rig.cluster, 1, &["chain", "export"], 3, "another signer has since voted");
}

#[test]
fn chain_export_is_refused_while_a_begin_approval_is_pending() {
    let (cluster, _node) = started(ClusterSpec::new(2, 3));
    export(&cluster, CHAIN, || ());
    run_ok(cluster.home(2), &["begin", "--state-height", "9"], "");
    assert_exit(&cluster, 1, &["chain", "export"], 3, "`cosigner begin` is approved on cosigner 2");

    run(cluster.home(2), &["approve", "--withdraw"], "");
    run_ok(cluster.home(1), &["chain", "export"], "");
}

#[test]
fn chain_remove_does_not_reload_pending_settings_edits() {
    let (cluster, _first, _second) = two_chains();
    export(&cluster, SECOND, || ());
    edit(&cluster, 2, |text| text.replace("[ops]\n", "[ops]\nhosts = [\"draft.example\"]\n"));

    let remove = ["chain", "remove", "--chain-id", SECOND];
    assert_exit(
        &cluster,
        1,
        &remove,
        1,
        "cosigner 2: its cosigner.toml has changes that are not reloaded",
    );
    assert_eq!(listed_chains(&cluster, 2).unwrap().len(), 2);
}

#[test]
fn a_suspended_or_staged_key_is_not_exported() {
    let rig = Rig::new(ClusterSpec::file(1)).started();
    rig.chain().commit(rig.foreign(3, 9));
    rig.wait_state("suspended");
    assert_exit(&rig.cluster, 1, &["chain", "export"], 3, "another signer has a later state");
    assert_exit(&rig.cluster, 1, &["resume", "--no-other-signer"], 3, "is suspended");

    let mut staged = Cluster::new(ClusterSpec::file(1).state_later());
    staged.start(1);
    wait_finding(&staged, 1, "key_staged");
    assert_exit(&staged, 1, &["chain", "export"], 3, "the key is staged");
}

#[test]
fn an_active_chain_is_removed_only_with_a_threshold_of_approvals() {
    let (cluster, mut first, mut second) = two_chains();
    while_voting(&mut first, || {
        let output = run_ok(cluster.home(1), &["chain", "remove", "--chain-id", SECOND], "");
        assert!(output.contains("approved (1 of 2)"), "{output}");

        // The request with which a malicious cosigner would skip the approvals.
        let request = Request::new(ChainId::new(SECOND).unwrap(), Command::FinishRemoval);
        let mut call = ControlCall::send(&Home::new(cluster.home(3)), &request).unwrap();
        let reply = loop {
            if let Progress::Finished(result) = call.next(TIMEOUT).unwrap() {
                break format!("{result:?}");
            }
        };
        assert_eq!(reply.matches("the removal is not approved").count(), 3, "{reply}");
        signs(&mut second, 2);

        assert!(run_ok(cluster.home(2), &["approve"], "y").contains("removed from all cosigners"));
        wait_removed(&cluster);
    });
    assert!(
        cluster.ids().into_iter().all(|id| state_on_disk(&cluster, id).contains("handed over"))
    );
}

/// The other chain needs both online cosigners, so neither can reload yet.
#[test]
fn removal_works_with_a_cosigner_offline_unless_the_chain_may_still_sign() {
    let (mut cluster, mut first, mut second) = two_chains();
    let remove = format!("chain remove --chain-id {SECOND}");
    cluster.terminate(3);
    assert!(script(cluster.home(1), &remove).is(0, "pending", Some(true)));
    for changed in [true, false] {
        let report = script(cluster.home(2), &remove);
        assert!(report.is(0, "done", Some(changed)), "{report:?}");
        assert!(report.message.contains("cosigner 3 is offline"), "{report:?}");
    }
    assert_vote_refused(&mut second, 2);
    signs(&mut first, 2);

    cluster.start(3);
    for id in [1, 2] {
        let has_reloaded = || listed_chains(&cluster, id).is_some_and(|chains| chains == [CHAIN]);
        wait::until(TIMEOUT, || cluster.log(id), has_reloaded);
    }
    cluster.wait_peers_connected();
    let report = script(cluster.home(3), &remove);
    assert!(report.is(0, "done", Some(true)), "{report:?}");
    wait_removed(&cluster);

    [2, 3].into_iter().for_each(|id| cluster.terminate(id));
    let report = script(cluster.home(1), &remove);
    assert!(report.code == 1 && report.message.contains("may still be serving"), "{report:?}");
}

#[test]
fn a_standalone_signer_exports_at_once_and_keeps_its_last_chain() {
    let (mut cluster, mut node) = started(ClusterSpec::file(1));
    assert!(run_ok(cluster.home(1), &["chain", "export"], "").contains("\"height\": \"1\""));
    assert_vote_refused(&mut node, 2);
    assert_exit(&cluster, 1, &["chain", "remove"], 1, "cannot run without a chain");

    cluster.restart(1);
    assert_vote_refused(&mut node, 3);
}
