//! Tests real processes against broken or malicious nodes. Such a node may lose its own connection,
//! but must not affect any other node.

pub mod handshakes;
pub mod line;
pub mod messages;
pub mod rig;
pub mod secret;
pub mod streams;
pub mod wire;

use self::line::Listener;
use self::rig::{Case, MaliciousNode, Rig, Target, repeat_for};
use self::streams::FLOOD_DURATION;
use support::cluster::ClusterSpec;

/// The limit on log lines other than signatures, however fast a node sends requests.
const MAX_LOG_LINES_PER_SECOND: usize = 45;

fn standalone() -> Target {
    Target { spec: ClusterSpec::file(1), has_relays: false }
}

fn cluster() -> Target {
    Target { spec: ClusterSpec::new(2, 3), has_relays: false }
}

fn relayed() -> Target {
    Target { has_relays: true, ..cluster() }
}

/// Starts a rig with one malicious node, on `tcp://` or on a Unix socket.
fn rig(target: Target, unix: bool) -> (Rig, MaliciousNode, Option<tempfile::TempDir>) {
    let folder = unix.then(|| tempfile::tempdir().unwrap());
    let listener = match &folder {
        Some(folder) => Listener::unix(folder.path().join("privval.sock")),
        None => Listener::tcp(),
    };
    let (rig, mut bad) = Rig::new(target, vec![listener]);
    (rig, bad.remove(0), folder)
}

fn survives_messages(target: Target, unix: bool) {
    let (mut rig, mut bad, _folder) = rig(target, unix);
    let messages = messages::all();
    println!("{} messages", messages.len());
    for message in messages {
        message.check(&mut bad);
        rig.assert_unharmed(&mut bad);
    }

    // The malformed messages that `cosigner conformance` sends to any signer.
    for (name, body) in
        cosigner::conformance::malformed(support::cluster::CHAIN, bad.heights.unsigned())
    {
        println!("case: {name}");
        bad.connection().send_message(&body).unwrap();
        match bad.connection().receive() {
            Ok(reply) => assert!(reply.is_empty() || !messages::description(&reply).is_empty()),
            Err(_) => bad.hang_up(),
        }
        rig.assert_unharmed(&mut bad);
    }

    rig.run_cases(&mut bad, streams::cuts());
    streams::shortened(&mut bad);
    rig.assert_unharmed(&mut bad);
    rig.finish(vec![bad]);
}

/// Malformed messages neither crash a standalone signer nor disturb its other node.
#[test]
#[ignore = "needs a core to itself; step: heavy"]
fn standalone_signer_survives_malformed_messages() {
    survives_messages(standalone(), false);
}

#[test]
#[ignore = "needs minutes; step: hostile"]
fn cluster_survives_malformed_messages() {
    survives_messages(cluster(), false);
}

#[test]
#[ignore = "needs minutes; step: hostile"]
fn bls_cluster_survives_malformed_messages_and_floods() {
    let bls = || Target {
        spec: cluster().spec.algorithm(cosigner::types::Algorithm::Bls12381),
        ..cluster()
    };
    survives_messages(bls(), false);
    survives_floods(bls());
}

#[test]
#[ignore = "needs minutes; step: hostile"]
fn standalone_signer_survives_malformed_messages_on_a_unix_socket() {
    survives_messages(standalone(), true);
}

/// `step` is the distance in bytes between the points at which a valid request is truncated.
fn survives_streams(target: Target, unix: bool, step: usize) {
    let (mut rig, mut bad, _folder) = rig(target, unix);
    rig.run_cases(&mut bad, streams::breaks());
    streams::truncated(&mut bad, step);
    rig.assert_unharmed(&mut bad);
    rig.finish(vec![bad]);
}

/// Broken streams neither crash a standalone signer nor disturb its other node.
#[test]
#[ignore = "needs a core to itself; step: heavy"]
fn standalone_signer_survives_broken_streams() {
    survives_streams(standalone(), false, 1);
}

#[test]
#[ignore = "needs minutes; step: hostile"]
fn cluster_survives_broken_streams() {
    survives_streams(cluster(), false, 9);
}

#[test]
#[ignore = "needs minutes; step: hostile"]
fn standalone_signer_survives_broken_streams_on_a_unix_socket() {
    survives_streams(standalone(), true, 3);
}

fn survives_handshakes(target: Target) {
    let (mut rig, mut bad, _) = rig(target, false);
    rig.run_cases(&mut bad, handshakes::all());
    rig.finish(vec![bad]);
}

/// Invalid handshakes and frames neither crash a standalone signer nor disturb its other node.
#[test]
fn standalone_signer_survives_invalid_handshakes_and_frames() {
    survives_handshakes(standalone());
}

#[test]
#[ignore = "needs minutes; step: hostile"]
fn cluster_survives_invalid_handshakes_and_frames() {
    survives_handshakes(cluster());
}

/// Runs all slow cases concurrently, each on its own node.
fn survives_slowness(target: Target) {
    let cases: Vec<Case> = handshakes::slow().into_iter().chain(streams::slow()).collect();
    let listeners = cases.iter().map(|_| Listener::tcp()).collect();
    let (mut rig, bad) = Rig::new(target, listeners);

    let case_threads: Vec<_> = cases
        .into_iter()
        .zip(bad)
        .map(|(case, mut bad)| {
            std::thread::spawn(move || {
                println!("case: {}", case.name);
                (case.run)(&mut bad);
                bad
            })
        })
        .collect();

    let mut bad: Vec<MaliciousNode> =
        case_threads.into_iter().map(|thread| thread.join().unwrap()).collect();
    for bad in &mut bad {
        rig.assert_unharmed(bad);
    }
    rig.finish(bad);
}

/// Stalling nodes are disconnected from a standalone signer, and do not disturb its other node.
#[test]
fn standalone_signer_survives_stalling_nodes() {
    survives_slowness(standalone());
}

#[test]
#[ignore = "needs minutes; step: hostile"]
fn cluster_survives_stalling_nodes() {
    survives_slowness(cluster());
}

fn survives_floods(target: Target) {
    let (mut rig, mut bad, _) = rig(target, false);
    for flood in streams::floods() {
        let votes = rig.votes();
        let lines = rig.log_lines();
        let answers = repeat_for(FLOOD_DURATION, || (flood.run)(&mut bad));
        let votes = rig.votes() - votes;
        let lines = rig.log_lines() - lines;
        println!("{}: {answers} answers, {votes} votes, {lines} lines", flood.name);

        let seconds = FLOOD_DURATION.as_secs();
        if let Some(max_per_second) = flood.max_per_second {
            assert!(
                answers <= max_per_second * seconds + 1,
                "{answers} refusals in {FLOOD_DURATION:?}"
            );
        }
        assert!(votes >= 2 * seconds, "{votes} votes of the other validator in {FLOOD_DURATION:?}");
        assert!(
            lines <= MAX_LOG_LINES_PER_SECOND * FLOOD_DURATION.as_secs() as usize,
            "{lines} lines"
        );
        rig.assert_unharmed(&mut bad);
    }
    rig.finish(vec![bad]);
}

/// A standalone signer limits its refusals and log lines during a flood, and keeps serving its
/// other node.
#[test]
fn standalone_signer_survives_request_floods() {
    survives_floods(standalone());
}

#[test]
#[ignore = "needs minutes; step: hostile"]
fn cluster_survives_request_floods() {
    survives_floods(cluster());
}

#[test]
#[ignore = "needs minutes; step: hostile"]
fn relayed_cluster_survives_malformed_messages() {
    survives_messages(relayed(), false);
}

#[test]
#[ignore = "needs minutes; step: hostile"]
fn relayed_cluster_survives_broken_streams() {
    survives_streams(relayed(), true, 9);
}

#[test]
#[ignore = "needs minutes; step: hostile"]
fn relayed_cluster_survives_invalid_handshakes_and_frames() {
    survives_handshakes(relayed());
}

#[test]
#[ignore = "needs minutes; step: hostile"]
fn relayed_cluster_survives_stalling_nodes() {
    survives_slowness(relayed());
}

#[test]
#[ignore = "needs minutes; step: hostile"]
fn relayed_cluster_survives_request_floods() {
    survives_floods(relayed());
}
