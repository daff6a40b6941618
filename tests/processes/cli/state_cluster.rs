//! A ceiling in a running cluster, and the export of its last signature.

use std::fs;
use std::io::Write as _;
use std::process::Stdio;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use ed25519_dalek::{Signature, VerifyingKey};
use serde_json::Value;
use support::cli::run;
use support::cluster::{CHAIN, Cluster, ClusterSpec, command};
use support::mock_node::{KINDS, Kind, MockNode, NodeRequest, SignOutcome};
use support::wait::TIMEOUT;
use support::{disk, wait};

const CEILING: i64 = 3;

/// Runs `cosigner state …` on the home of a stopped cosigner.
fn state(cluster: &Cluster, id: usize, args: &[&str]) -> String {
    let output = command().arg("state").args(args).arg("--home").arg(cluster.home(id)).output();
    let output = output.unwrap();
    assert!(output.status.success(), "{args:?}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

/// The height, round and step of an exported state.
fn position(state: &Value) -> (i64, i64, i64) {
    let height = state["height"].as_str().unwrap().parse().unwrap();
    (height, state["round"].as_i64().unwrap(), state["step"].as_i64().unwrap())
}

#[test]
fn cluster_stops_at_its_ceiling_and_exports_its_last_signature() {
    let mut mock_node = MockNode::listen();
    let spec = ClusterSpec::new(2, 3).shared_node(&mock_node.address());
    let mut cluster = Cluster::new(spec.give_up_after("never"));
    mock_node.verify_with(cluster.public_key());

    for id in cluster.ids() {
        state(&cluster, id, &["ceiling", "--height", &CEILING.to_string()]);
    }
    cluster.start_all();
    cluster.wait_leader();

    let mut last = None;
    for height in 1..=CEILING {
        for kind in KINDS {
            let ending = mock_node.ask(&NodeRequest::new(kind, height, [3; 32]), TIMEOUT);
            let SignOutcome::Signed(signed) = ending else {
                panic!("{height}, {kind:?}: {ending:?}")
            };
            last = Some(signed);
        }
    }
    assert!(last.is_some());

    let ending = mock_node.ask(&NodeRequest::new(Kind::Proposal, CEILING + 1, [3; 32]), TIMEOUT);
    let SignOutcome::Refused(text) = ending else { panic!("{ending:?}") };
    assert!(text.contains("above the ceiling 3"), "{text}");

    let at_ceiling = wait::some(
        TIMEOUT,
        || "a member that shows its ceiling".into(),
        || cluster.ids().into_iter().map(|id| cluster.status(id)).find(has_reached_ceiling),
    );
    assert_eq!(at_ceiling["chains"][0]["ceiling"], CEILING);
    // The first start cannot tell its disk from a restored one.
    assert_eq!(at_ceiling["chains"][0]["stopped"], "unapproved_pause");

    wait_replicated(&cluster);
    for id in cluster.ids() {
        cluster.terminate(id);
    }

    let key = VerifyingKey::try_from(cluster.public_key().as_bytes()).unwrap();
    let mut texts = Vec::new();
    for id in cluster.ids() {
        let text = state(&cluster, id, &["export"]);
        let exported: Value = serde_json::from_str(&text).unwrap();
        // A cosigner that took no part in the last signature has a replicated copy of it.
        assert_eq!(position(&exported), (CEILING, 0, 3), "member {id}: {text}");
        let signature = BASE64.decode(exported["signature"].as_str().unwrap()).unwrap();
        let bytes = hex::decode(exported["signbytes"].as_str().unwrap()).unwrap();
        key.verify_strict(&bytes, &Signature::from_slice(&signature).unwrap()).unwrap();
        texts.push(text);
    }

    // Importing an export and exporting it again yields the same file.
    let out = cluster.directory().join("exported.json");
    fs::write(&out, &texts[0]).unwrap();
    for id in cluster.ids() {
        let path = out.display().to_string();
        state(&cluster, id, &["import", "--from", "cometbft", "--chain-id", CHAIN, &path]);
        // Peers have not confirmed an imported state, so the export needs this flag.
        let export = ["export", "--disk-is-never-restored"];
        assert_eq!(state(&cluster, id, &export), texts[0], "member {id}");
    }

    // After a network restart and `state reset`, no old state remains, not even in Raft's copies.
    for id in cluster.ids() {
        reset(&cluster, id);
        assert_eq!(disk::watermark(cluster.home(id)), (0, 0, 0), "member {id}");
    }

    cluster.start_all();
    cluster.wait_leader();
    for height in 1..=CEILING + 1 {
        for kind in KINDS {
            let ending = mock_node.ask(&NodeRequest::new(kind, height, [4; 32]), TIMEOUT);
            assert!(matches!(ending, SignOutcome::Signed(_)), "{height}, {kind:?}: {ending:?}");
        }
    }
}

/// The import itself must refuse the stale file. If the operator ran `state trust-disk` next, no
/// peer would report that this cosigner has signed above the file's state.
#[test]
fn state_import_refuses_a_file_below_a_signature_on_the_same_disk() {
    let mut mock_node = MockNode::listen();
    let mut cluster = Cluster::new(ClusterSpec::new(2, 3).shared_node(&mock_node.address()));
    mock_node.verify_with(cluster.public_key());
    cluster.start_all();
    cluster.wait_peers_connected();
    cluster.wait_leader();

    for height in 5..=7 {
        let ending = mock_node.ask(&NodeRequest::new(Kind::Precommit, height, [3; 32]), TIMEOUT);
        assert!(matches!(ending, SignOutcome::Signed(_)), "{height}: {ending:?}");
    }
    wait_replicated(&cluster);

    cluster.terminate(1);
    for file in fs::read_dir(cluster.home(1).join("state/watermarks")).unwrap() {
        fs::remove_file(file.unwrap().path()).unwrap();
    }

    let import = |height: i64| {
        let file = format!(r#"{{"height":"{height}","round":0,"step":3}}"#);
        run(cluster.home(1), &["state", "import", "--from", "cometbft", "-"], &file)
    };
    let (code, output) = import(4);
    assert!(
        code == 3 && output.contains("this disk has a later signature from the key, at"),
        "{output}"
    );
    assert_eq!(import(7).0, 0);
}

fn reset(cluster: &Cluster, id: usize) {
    let mut reset = command();
    reset.args(["state", "reset", "--chain-id", CHAIN]).arg("--home").arg(cluster.home(id));
    let mut running = reset.stdin(Stdio::piped()).stdout(Stdio::null()).spawn().unwrap();
    running.stdin.take().unwrap().write_all(format!("{CHAIN}\n").as_bytes()).unwrap();
    assert!(running.wait().unwrap().success());
}

/// Waits until Raft has replicated the last signature. Replication happens after the reply and may
/// skip signatures, so there is no exact signal. Instead, all cosigners must report the same
/// applied index for 20 polls in a row.
fn wait_replicated(cluster: &Cluster) {
    let mut seen = Vec::new();
    let mut stable_polls = 0;
    let quiet = || {
        let status = |id: &usize| cluster.status(*id)["raft_applied"].clone();
        let applied: Vec<Value> = cluster.ids().iter().map(status).collect();
        let same = applied == seen && applied.iter().all(|index| *index == applied[0]);
        stable_polls = if same { stable_polls + 1 } else { 0 };
        seen = applied;
        (stable_polls >= 20).then_some(())
    };
    wait::some(TIMEOUT, || "Raft to be quiet".into(), quiet);
}

fn has_reached_ceiling(status: &Value) -> bool {
    status["findings"].as_array().unwrap().iter().any(|found| found["word"] == "ceiling_reached")
}
