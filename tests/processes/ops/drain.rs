//! `cosigner drain`, and the same graceful shutdown after SIGTERM.

use std::process::Output;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use support::cli::output_of;
use support::cluster::{Cluster, ClusterSpec, command, edit};
use support::holders::reload;
use support::mock_node::{Kind, MockNode, NodeRequest, SignOutcome};
use support::relay::Relay;
use support::script::{at_once_on, script};
use support::votes::{started, while_voting};
use support::wait;
use support::wait::TIMEOUT;

/// Faster votes would reach the height jump limit.
const VOTE_INTERVAL: Duration = Duration::from_millis(10);

fn drain(cluster: &Cluster, id: usize, flags: &[&str]) -> Output {
    command().arg("drain").args(flags).arg("--home").arg(cluster.home(id)).output().unwrap()
}

fn assert_refused(output: &Output, expected: &[&str]) {
    let text = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(1), "{text}");
    for part in expected {
        assert!(text.contains(part), "{part}: {text}");
    }
}

/// Whether the last leader that a stopped cosigner logged was another cosigner.
fn has_seen_successor(cluster: &Cluster, id: usize) -> bool {
    let log = cluster.log(id);
    let mut leaders = log.lines().filter(|line| line.contains("the cluster has a leader"));
    let last: serde_json::Value = serde_json::from_str(leaders.next_back().unwrap()).unwrap();
    last["leader"].as_str().unwrap().parse::<usize>().unwrap() != id
}

fn precommit(height: i64) -> NodeRequest {
    NodeRequest::new(Kind::Precommit, height, [7; 32])
}

#[test]
fn draining_all_cosigners_at_once_stops_only_those_that_can_be_spared() {
    let (cluster, mut node) = started(ClusterSpec::new(2, 3));
    while_voting(&mut node, || {
        let homes = cluster.ids().into_iter().map(|id| (id, cluster.home(id)));
        let reports = at_once_on(homes, "drain");
        assert_eq!(reports.iter().filter(|report| report.code == 0).count(), 1, "{reports:#?}");
    });
}

/// No vote is lost while the cosigner that is the leader and has the node's connection is drained.
#[test]
fn draining_the_leader_with_the_node_connection_loses_no_vote() {
    let mut mock_node = MockNode::listen();
    let mut cluster = Cluster::new(ClusterSpec::new(2, 3).shared_node(&mock_node.address()));
    cluster.start_all();
    mock_node.verify_with(cluster.public_key());
    assert!(matches!(mock_node.ask(&precommit(1), TIMEOUT), SignOutcome::Signed(_)));

    let drained = wait::some(TIMEOUT, || "the validator's cosigner".into(), || cluster.holder());
    let lead = || {
        // Keep the connection active. A silent node is disconnected, and another cosigner would get
        // it.
        assert!(mock_node.ask_public_key(TIMEOUT).is_some());
        let leading = cluster.wait_leader();
        if leading != drained {
            let mut transfer = command();
            transfer.args(["leader", "transfer", "--to", &drained.to_string(), "--home"]);
            transfer.arg(cluster.home(leading)).output().unwrap();
        }
        leading == drained
    };
    wait::until(TIMEOUT, || format!("member {drained} to lead"), lead);

    let finished = AtomicBool::new(false);
    let (output, height) = thread::scope(|scope| {
        let votes = scope.spawn(|| {
            let mut height = 1;
            while height == 1 || !finished.load(Ordering::SeqCst) {
                height += 1;
                let ending = mock_node.ask(&precommit(height), TIMEOUT);
                assert!(matches!(ending, SignOutcome::Signed(_)), "height {height}: {ending:?}");
                thread::sleep(VOTE_INTERVAL);
            }
            height
        });

        let output = drain(&cluster, drained, &[]);
        finished.store(true, Ordering::SeqCst);
        (output, votes.join().unwrap())
    });

    assert!(matches!(mock_node.ask(&precommit(height + 1), TIMEOUT), SignOutcome::Signed(_)));
    let text = String::from_utf8(output.stdout).unwrap();
    assert!(output.status.success(), "{text}{}", String::from_utf8_lossy(&output.stderr));

    let lines: Vec<&str> = text.lines().collect();
    assert!(
        lines[0].ends_with(" is the leader") && !lines[0].contains(&drained.to_string()),
        "{text}"
    );
    assert!(lines[1].ends_with("disconnecting from its node"), "{text}");
    assert_eq!(lines[2..], ["stopped"]);
    // `drain` returns only after the process has exited.
    assert_eq!(cluster.ended(drained).and_then(|status| status.code()), Some(0));
}

#[test]
fn leader_transfers_leadership_before_exiting_on_sigterm() {
    let mut cluster = Cluster::split(2, 3);
    cluster.start_all();
    let leader = cluster.wait_leader();
    cluster.terminate(leader);
    assert!(has_seen_successor(&cluster, leader));
}

/// `drain` is refused without `--force` if the remaining cosigners could not sign.
#[test]
fn drain_requires_force_if_the_remaining_cosigners_cannot_sign() {
    let mut mock_node = MockNode::listen();
    let mut cluster = Cluster::new(ClusterSpec::new(2, 3).shared_node(&mock_node.address()));
    cluster.start_all();
    mock_node.verify_with(cluster.public_key());

    cluster.kill(3);
    let is_disconnected = || cluster.status(1)["members"][2]["connected"] == false;
    wait::until(TIMEOUT, || "member 1 to miss member 3".into(), is_disconnected);
    let expected = ["needs 2 cosigners", "only cosigner 2 can sign", "--force"];
    assert_refused(&drain(&cluster, 1, &[]), &expected);
    assert!(matches!(mock_node.ask(&precommit(1), TIMEOUT), SignOutcome::Signed(_)));

    let forced = drain(&cluster, 1, &["--force"]);
    assert!(forced.status.success(), "{}", String::from_utf8_lossy(&forced.stderr));
    assert_eq!(cluster.wait_ended(1).code(), Some(0));
}

#[test]
fn drain_succeeds_if_the_cosigner_is_draining_or_stopped() {
    let (mut cluster, _node) = started(ClusterSpec::new(2, 3));
    let reports = at_once_on([(1, cluster.home(1)); 3], "drain");
    assert!(reports.iter().all(|report| report.code == 0), "{reports:#?}");
    assert_eq!(cluster.wait_ended(1).code(), Some(0));

    cluster.kill(2);
    for id in [1, 2] {
        let report = script(cluster.home(id), "drain");
        assert!(report.is(0, "done", Some(false)), "{report:?}");
    }

    // Neither a wrong directory nor a running cosigner without its socket counts as stopped.
    std::fs::remove_file(cluster.home(3).join("state/control")).unwrap();
    for home in [cluster.directory(), cluster.home(3)] {
        let report = script(home, "drain --force");
        assert!(report.is(1, "failed", None), "{report:?}");
    }
}

#[test]
fn drain_refuses_to_stop_the_only_cosigner_that_reaches_the_node() {
    let mut mock_node = MockNode::listen();
    let mut cluster = Cluster::new(ClusterSpec::new(2, 3).validator(1, mock_node.address()));
    cluster.start_all();
    cluster.wait_peers_connected();
    mock_node.verify_with(cluster.public_key());

    while_voting(&mut mock_node, || {
        wait::until(TIMEOUT, || cluster.log(1), || cluster.holder() == Some(1));
        assert!(output_of(&cluster, 1, &["status"]).contains("no redundancy left"));
        assert_refused(&drain(&cluster, 1, &[]), &["no other cosigner can reach a node"]);
        assert!(drain(&cluster, 2, &[]).status.success());
    });
}

/// The relay does not answer `tcp://`, so those connections look as if they were in a backlog.
#[test]
fn drain_does_not_count_peers_that_dial_the_relay_with_another_transport() {
    let mut mock_node = MockNode::listen();
    let mut cluster = Cluster::split(2, 3);
    let relay = Relay::start_for(&cluster, &mock_node.address());
    let wrong = format!("tcp://{}", relay.listen);
    for id in [2, 3] {
        edit(&cluster, id, |text| text.replace(&relay.address, &wrong));
    }
    cluster.start_all();
    cluster.wait_peers_connected();
    mock_node.verify_with(cluster.public_key());

    while_voting(&mut mock_node, || {
        let is_connected = || cluster.holder() == Some(1);
        wait::until(TIMEOUT, || cluster.log(1), is_connected);
        assert_refused(&drain(&cluster, 1, &[]), &["no other cosigner can reach a node"]);
        assert!(output_of(&cluster, 1, &["status"]).contains("no redundancy left"));

        edit(&cluster, 2, |text| text.replace(&wrong, &relay.address));
        reload(&cluster, 2);
        cluster.wait_peers_connected();
        assert!(drain(&cluster, 1, &[]).status.success());
    });
}

/// A standalone signer is drained only with `--force`.
#[test]
fn drain_requires_force_for_a_standalone_signer() {
    let mut cluster = Cluster::new(ClusterSpec::file(1));
    cluster.start(1);
    cluster.wait_ready(1);
    assert_refused(&drain(&cluster, 1, &[]), &["standalone signer", "--force"]);
    cluster.assert_running();
    assert!(drain(&cluster, 1, &["--force"]).status.success());
    assert_eq!(cluster.wait_ended(1).code(), Some(0));
}
