//! `cosigner explain`: why a vote was signed, refused or missed, from what all members remember.

use serde_json::Value;

use crate::support::asker::{Ask, Asker, Ending, Kind};
use crate::support::cli::hand_over;
use crate::support::cluster::{Cluster, Shape, command};
use crate::support::votes::{signs, started};
use crate::support::wait;
use crate::support::wait::TIMEOUT;

/// What the command prints on the machine of member 1.
fn explain(cluster: &Cluster, args: &[&str]) -> String {
    let mut command = command();
    command.arg("explain").args(args).arg("--ops-listen").arg(cluster.ops(1).to_string());
    let done = command.output().unwrap();
    assert!(done.status.success(), "{done:?}");
    String::from_utf8(done.stdout).unwrap()
}

#[test]
fn the_story_of_a_vote_is_gathered_from_all_members() {
    let mut asker = Asker::listen();
    let mut cluster = Cluster::new(Shape::new(2, 3).validator(1, asker.address()));
    asker.verify_with(cluster.public_key());
    cluster.start_all();
    // A vote that another member has replicated before it is counted hides the gap before it.
    hand_over(&cluster, 1);
    // Height 4 is left out, and at 6 another block is asked for after the first.
    for height in [1, 2, 3, 5, 6] {
        for kind in [Kind::Prevote, Kind::Precommit] {
            let ending = asker.ask(&Ask::new(kind, height, [1; 32]), TIMEOUT);
            assert!(matches!(ending, Ending::Signed(_)), "{height}: {ending:?}");
        }
    }
    let conflict = asker.ask(&Ask::new(Kind::Precommit, 6, [2; 32]), TIMEOUT);
    assert!(
        matches!(&conflict, Ending::Refused(text) if text.contains("conflicting data")),
        "{conflict:?}"
    );

    // Events are kept a moment after the answer.
    let told = |place: &str| -> Value {
        serde_json::from_str(&explain(&cluster, &[place, "--json"])).unwrap()
    };
    let events = |answer: &Value, what: &str| {
        let members = answer["members"].as_array().unwrap().iter();
        let events = members.flat_map(|member| member["events"].as_array().unwrap());
        events.filter(|event| event["step"] == 3 && event.get(what).is_some()).count()
    };
    let is_whole = || {
        let answer = told("6");
        events(&answer, "answered") == 2 && events(&answer, "written") >= 2
    };
    wait::until(TIMEOUT, || told("6").to_string(), is_whole);

    let signed = told("5");
    assert_eq!(signed["verdict"], "signed", "{signed}");
    assert_eq!(events(&signed, "coordinated"), 1, "{signed}");
    assert!(events(&signed, "written") >= 2, "a quorum has written it: {signed}");
    assert_eq!(told("4")["verdict"], "never_asked");
    assert_eq!(told("9")["verdict"], "not_reached");
    let text = explain(&cluster, &["6"]);
    for part in ["signed in time", "conflicting_data", "watermark written in", "coordinated"] {
        assert!(text.contains(part), "{part}: {text}");
    }
    let missed = explain(&cluster, &["--missed"]);
    assert!(missed.starts_with("4  not requested by any node\n"), "{missed}");

    // A member that is away is named, and the others still tell their part.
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

    // What is remembered outlives the process.
    cluster.terminate(1);
    cluster.start(1);
    wait::until(TIMEOUT, || cluster.log(1), || cluster.try_status(1).is_some());
    let text = explain(&cluster, &["5"]);
    assert!(text.contains("signed in time: cosigner 1"), "{text}");
}

#[test]
fn a_vote_that_waited_for_a_frozen_cosigner_is_late() {
    let (mut cluster, mut asker) = started(Shape::new(2, 3));
    (2..=8).for_each(|height| signs(&mut asker, height));
    let frozen = cluster.holder().unwrap();

    cluster.stop(frozen);
    // A signal takes a moment to reach all threads.
    let threads =
        || std::fs::read_dir(format!("/proc/{}/task", cluster.pid(frozen))).unwrap().flatten();
    let is_stopped = |thread: std::fs::DirEntry| {
        std::fs::read_to_string(thread.path().join("status"))
            .map_or(true, |status| status.contains("(stopped)"))
    };
    wait::until(TIMEOUT, || "all threads to stop".into(), || threads().all(is_stopped));
    signs(&mut asker, 9);
    cluster.cont(frozen);

    let story = || explain(&cluster, &["9"]);
    wait::until(TIMEOUT, story, || {
        story().contains(&format!("cosigner {frozen}, which had stopped"))
    });
}
