//! `cosigner explain`: why a vote was signed, refused or missed, according to the events that all
//! cosigners have recorded.

use serde_json::Value;

use support::cli::transfer_leadership;
use support::cluster::{Cluster, ClusterSpec, command};
use support::mock_node::{Kind, MockNode, NodeRequest, SignOutcome};
use support::votes::{signs, started};
use support::wait;
use support::wait::TIMEOUT;

/// Runs `cosigner explain` against cosigner 1, and returns its stdout.
fn explain(cluster: &Cluster, args: &[&str]) -> String {
    let mut command = command();
    command.arg("explain").args(args).arg("--ops-listen").arg(cluster.ops(1).to_string());
    let output = command.output().unwrap();
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).unwrap()
}

#[test]
fn explain_collects_the_events_of_a_vote_from_all_cosigners() {
    let mut mock_node = MockNode::listen();
    let mut cluster = Cluster::new(ClusterSpec::new(2, 3).validator(1, mock_node.address()));
    mock_node.verify_with(cluster.public_key());
    cluster.start_all();

    // Make cosigner 1 the leader. If a peer replicated a vote before cosigner 1 counted it, the gap
    // before that vote would be hidden.
    transfer_leadership(&cluster, 1);

    // Skip height 4, and request a second, conflicting block at height 6. With only two intervals
    // between heights, no uneven pace can look like a node that is catching up.
    for height in [2, 3, 5, 6] {
        for kind in [Kind::Prevote, Kind::Precommit] {
            let ending = mock_node.ask(&NodeRequest::new(kind, height, [1; 32]), TIMEOUT);
            assert!(matches!(ending, SignOutcome::Signed(_)), "{height}: {ending:?}");
        }
    }
    let conflict = mock_node.ask(&NodeRequest::new(Kind::Precommit, 6, [2; 32]), TIMEOUT);
    assert!(
        matches!(&conflict, SignOutcome::Refused(text) if text.contains("conflicting data")),
        "{conflict:?}"
    );

    // Events are recorded shortly after the response.
    let explain_json = |place: &str| -> Value {
        serde_json::from_str(&explain(&cluster, &[place, "--json"])).unwrap()
    };
    let events = |answer: &Value, what: &str| {
        let members = answer["members"].as_array().unwrap().iter();
        let events = members.flat_map(|member| member["events"].as_array().unwrap());
        events.filter(|event| event["step"] == 3 && event.get(what).is_some()).count()
    };
    let is_complete = || {
        let answer = explain_json("6");
        events(&answer, "answered") == 2 && events(&answer, "written") >= 2
    };
    wait::until(TIMEOUT, || explain_json("6").to_string(), is_complete);

    let signed = explain_json("5");
    assert_eq!(signed["verdict"], "signed", "{signed}");
    assert_eq!(events(&signed, "coordinated"), 1, "{signed}");
    assert!(events(&signed, "written") >= 2, "a quorum has written it: {signed}");
    assert_eq!(explain_json("4")["verdict"], "never_asked");
    assert_eq!(explain_json("9")["verdict"], "not_reached");

    let text = explain(&cluster, &["6"]);
    for part in ["signed in time", "conflicting_data", "watermark written in", "coordinated"] {
        assert!(text.contains(part), "{part}: {text}");
    }
    let missed = explain(&cluster, &["--missed"]);
    assert!(missed.starts_with("4  never asked\n"), "{missed}");

    // An offline cosigner is named, and the others still report their events.
    cluster.kill(3);
    let text = explain(&cluster, &["5"]);
    assert!(text.contains("signed in time") && text.contains("no response: cosigner 3"), "{text}");
    assert!(text.contains("cosigner 3 is offline or unreachable. Run"), "{text}");

    let metrics = cluster.get(1, "/metrics").unwrap().body;
    for line in [
        "cosigner_missed_precommits_total{chain_id=\"cosigner-test-1\"} 1",
        "cosigner_missed_prevotes_total{chain_id=\"cosigner-test-1\"} 1",
    ] {
        assert!(metrics.lines().any(|found| found == line), "{line} in\n{metrics}");
    }

    // The events survive a restart.
    cluster.terminate(1);
    cluster.start(1);
    wait::until(TIMEOUT, || cluster.log(1), || cluster.try_status(1).is_some());
    let text = explain(&cluster, &["5"]);
    assert!(text.contains("signed in time: cosigner 1"), "{text}");
}

#[test]
fn explain_names_the_frozen_cosigner_that_delayed_a_vote() {
    let (mut cluster, mut mock_node) = started(ClusterSpec::new(2, 3));
    (2..=8).for_each(|height| signs(&mut mock_node, height));
    let frozen = cluster.holder().unwrap();

    cluster.pause(frozen);
    // A signal takes a moment to reach all threads.
    let threads =
        || std::fs::read_dir(format!("/proc/{}/task", cluster.pid(frozen))).unwrap().flatten();
    let is_stopped = |thread: std::fs::DirEntry| {
        std::fs::read_to_string(thread.path().join("status"))
            .map_or(true, |status| status.contains("(stopped)"))
    };
    wait::until(TIMEOUT, || "all threads to stop".into(), || threads().all(is_stopped));

    signs(&mut mock_node, 9);
    cluster.resume(frozen);

    let explanation = || explain(&cluster, &["9"]);
    wait::until(TIMEOUT, explanation, || {
        explanation().contains(&format!("cosigner {frozen}, which had stopped"))
    });
}
