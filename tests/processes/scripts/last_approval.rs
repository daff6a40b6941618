//! `approve --yes` on the cosigner whose approval was not needed.

use support::cluster::{CHAIN, Cluster, ClusterSpec};
use support::findings::wait_finding;
use support::script::{Report, script};
use support::votes::{signs, started};
use support::wait::{self, TIMEOUT};

fn approve(cluster: &Cluster, id: usize) -> Report {
    script(cluster.home(id), &format!("approve --yes --chain-id {CHAIN}"))
}

/// Cosigner 1 proposes, and cosigner 2 completes the action.
#[track_caller]
fn complete(cluster: &Cluster, line: &str) {
    let proposed = script(cluster.home(1), line);
    assert_eq!(proposed.state, "pending", "{proposed:?}");
    let approved = approve(cluster, 2);
    assert!(approved.is(0, "done", Some(true)), "{line}: {approved:?}");
}

#[track_caller]
fn assert_missed(report: &Report, goal: &str) {
    assert!(report.is(0, "done", Some(false)) && report.message.contains(goal), "{report:?}");
}

#[track_caller]
fn assert_nothing_to_approve(report: &Report) {
    assert!(report.code == 2 && report.message.contains("nothing to approve"), "{report:?}");
}

#[test]
fn last_approval_succeeds_after_each_kind_of_action() {
    let (mut cluster, mut node) = started(ClusterSpec::new(2, 3));
    let third = cluster.home(3).to_owned();
    let bare = || script(&third, "approve --yes");
    assert_nothing_to_approve(&approve(&cluster, 3));

    let out = cluster.directory().join("state.json");
    for (line, goal) in [
        ("chain pause --at-height 9", "paused at height 9"),
        ("resume --no-other-signer", "resumed"),
        (&format!("chain export --out {} --wait 0", out.display()), "handed over"),
    ] {
        complete(&cluster, line);
        assert_missed(&approve(&cluster, 3), goal);
        assert_nothing_to_approve(&bare());
        assert_nothing_to_approve(&approve(&cluster, 2));
    }

    complete(&cluster, "begin --state-height 20");
    // If cosigner 3 has yet to follow its peers, it would still approve.
    cluster.wait_all_ready();
    assert_missed(&bare(), "activated");
    assert_nothing_to_approve(&script(cluster.home(3), "approve"));
    signs(&mut node, 21);

    // These two reload the cosigners.
    for (line, goal) in [("rename --to other-2", "renamed to other-2"), ("remove", "removed")] {
        complete(&cluster, &format!("chain {line} --chain-id {CHAIN}"));
        assert_missed(&approve(&cluster, 3), goal);
        assert_nothing_to_approve(&bare());
        assert_nothing_to_approve(&approve(&cluster, 2));
    }
}

#[test]
fn last_approval_succeeds_with_a_cosigner_that_was_offline_throughout() {
    let (mut cluster, _node) = started(ClusterSpec::new(3, 5));
    // Each command makes cosigner 4 note who is online. Just after its start, a peer that it has
    // never seen would count as a possible proposer.
    cluster.wait_peers_connected();
    assert_nothing_to_approve(&approve(&cluster, 4));
    cluster.kill(5);
    (1..=4).for_each(|id| cluster.wait_offline(id, &[5]));
    assert_nothing_to_approve(&approve(&cluster, 4));

    assert_eq!(script(cluster.home(1), "chain pause --at-height 9").state, "pending");
    assert_eq!(approve(&cluster, 2).state, "pending");
    assert!(approve(&cluster, 3).is(0, "done", Some(true)));
    assert_missed(&approve(&cluster, 4), "paused at height 9");
}

#[test]
fn earlier_action_does_not_hide_a_later_proposal() {
    let (mut cluster, _node) = started(ClusterSpec::new(2, 3));
    complete(&cluster, "chain pause --at-height 9");
    assert_eq!(script(cluster.home(1), "chain pause --at-height 5").state, "pending");
    wait_finding(&cluster, 3, "action_pending");
    assert!(script(cluster.home(3), "approve --yes").message.contains("only with --chain-id"));

    cluster.kill(1);
    assert_nothing_to_approve(&approve(&cluster, 3));
}

#[test]
fn cosigner_that_was_offline_for_an_action_hears_from_all_before_it_succeeds() {
    let (mut cluster, _node) = started(ClusterSpec::new(2, 3));
    cluster.terminate(3);
    complete(&cluster, "chain pause --at-height 9");
    assert_eq!(script(cluster.home(1), "chain pause --at-height 5").state, "pending");
    cluster.kill(1);

    cluster.start(3);
    let ceiling = || cluster.try_status(3).unwrap_or_default()["chains"][0]["ceiling"].as_i64();
    wait::until(TIMEOUT, || cluster.log(3), || ceiling() == Some(9));
    assert_nothing_to_approve(&approve(&cluster, 3));
}

#[test]
fn last_approval_fails_if_the_pause_came_too_late() {
    let (cluster, mut node) = started(ClusterSpec::new(2, 3));
    assert_eq!(script(cluster.home(1), "chain pause --at-height 2").state, "pending");
    signs(&mut node, 4);
    assert_eq!(approve(&cluster, 2).code, 3);
    assert_nothing_to_approve(&approve(&cluster, 3));
}
