//! A relay that is set up wrongly stops no other signer, and `doctor` and `status` name the mistake.

use std::fs;
use std::io::ErrorKind;
use std::net::{Ipv4Addr, TcpListener};
use std::path::PathBuf;
use std::time::Duration;

use serde_json::Value;

use support::cli::{output_of, run_ok};
use support::cluster::{CHAIN, Cluster, ClusterSpec, binary, command};
use support::comet::{Comet, Signer};
use support::findings::wait_finding;
use support::mock_node::MockNode;
use support::paced_node::{Pace, PacedNode};
use support::ports;
use support::relay::Relay;
use support::staged::wait_recovered;
use support::votes::{signs, started};
use support::wait::{self, TIMEOUT};

const OTHER_ID: &str = "12D3KooWA4Xop1JaT3MHxwYMkCepYsv4iPVopMXwCz5iHYdBfeSB";

/// The `signer_port` findings of `doctor`, as `level text` lines.
fn doctor(cluster: &Cluster) -> String {
    let output = command().args(["doctor", "--json", "--home"]).arg(cluster.home(1)).output();
    let report: Value = serde_json::from_slice(&output.unwrap().stdout).unwrap();
    let findings = report["findings"].as_array().unwrap().iter();
    let line =
        |finding: &Value| ["level", "text"].map(|it| finding[it].as_str().unwrap()).join(" ");
    let lines: Vec<String> = findings.filter(|it| it["check"] == "signer_port").map(line).collect();
    lines.join("\n")
}

#[test]
fn doctor_verifies_the_relay_of_a_staged_key_and_the_node_is_never_dialled() {
    let node = TcpListener::bind("127.0.0.1:0").unwrap();
    let mut cluster = Cluster::new(ClusterSpec::file(1).state_later());
    cluster.start(1);
    wait_recovered(&cluster, 1);
    let mut relay = Relay::start_for(&cluster, &format!("tcp://{}", node.local_addr().unwrap()));

    let report = doctor(&cluster);
    assert!(report.contains("has not loaded") && !report.contains("\nok "), "{report}");
    run_ok(cluster.home(1), &["reload"], "");

    let report = doctor(&cluster);
    assert!(
        report.contains("unverified: the relay will dial") && report.contains("\nok "),
        "{report}"
    );

    // The cutover writes this address into the node's settings, where it must name the relay.
    let at = node.local_addr().unwrap();
    relay.change(CHAIN, &["--node", &format!("noise://{OTHER_ID}@{at}")]);
    let laddr = relay.address.replace(&relay.listen.to_string(), &at.to_string());
    assert!(doctor(&cluster).contains(&laddr));

    for (chain, flags, named) in [
        ("other-1", &[][..], "is set up for chain \"other-1\""),
        (CHAIN, &["--signer", OTHER_ID], "refuses the cosigner's identity"),
    ] {
        relay.change(chain, flags);
        let report = doctor(&cluster);
        assert!(report.starts_with("problem ") && report.ends_with(named), "{report}");
    }

    node.set_nonblocking(true).unwrap();
    assert_eq!(node.accept().unwrap_err().kind(), ErrorKind::WouldBlock);
}

#[test]
fn relay_leaves_the_node_when_its_last_cosigner_has_gone() {
    let mut node = MockNode::listen();
    let mut cluster = Cluster::new(ClusterSpec::new(2, 3).give_up_after("never"));
    node.verify_with(cluster.public_key());
    let mut relay = Relay::init(&cluster, CHAIN, &node.address(), Ipv4Addr::LOCALHOST.into());
    cluster.add_validator_at(&[1], &relay.address.replace("127.0.0.1", "localhost"));
    cluster.add_validator_at(&[3], &node.address());
    relay.start();

    cluster.start(1);
    relay.wait_cosigners(1);
    node.ask_public_key(TIMEOUT).unwrap();
    [2, 3].into_iter().for_each(|id| cluster.start(id));
    cluster.wait_peers_connected();
    signs(&mut node, 1);

    cluster.kill(1);
    signs(&mut node, 2);
    assert_eq!(relay.metric("node_connected", ""), 0);
}

/// Starts a signer and a relay for another chain than that of the node.
fn other_chain_dials(node: &str) -> (Cluster, Relay) {
    let mut other = Cluster::new(ClusterSpec::file(1).chain("other-1"));
    let mut relay = Relay::init(&other, "other-1", node, Ipv4Addr::LOCALHOST.into());
    other.add_validator_for("other-1", &[1], &relay.address);
    relay.start();
    other.start(1);
    (other, relay)
}

/// If both signers raced, one of them would win each start about half of the time.
#[test]
#[ignore = "needs Go; step: node"]
fn node_restarts_with_its_own_signer_although_a_relay_of_another_chain_dials_it() {
    let mut node = Comet::init(false);
    node.set_genesis(CHAIN, 1);
    node.pace_blocks("200ms");
    let address = format!("tcp://127.0.0.1:{}", ports::free());
    let mut own_signer = Cluster::new(ClusterSpec::file(1).key_file(node.take_key()));
    let mut own_relay = Relay::start_for(&own_signer, &address);
    own_signer.start(1);
    own_relay.wait_cosigners(1);
    node.start(&Signer::Remote(address.clone()));
    node.wait_blocks(2, TIMEOUT);

    let (_other, mut other_relay) = other_chain_dials(&address);
    for is_reboot in [true, false].repeat(8) {
        let log = || other_relay.log();
        let is_in_backlog = |line: &str| line.contains("waiting for the node");
        let is_current = |line: &&str| !line.contains("relay started");
        wait::until(TIMEOUT, log, || log().lines().rev().take_while(is_current).any(is_in_backlog));

        let height = node.height();
        node.stop();
        if is_reboot {
            for relay in [&mut other_relay, &mut own_relay] {
                relay.process().kill();
                relay.start();
                relay.wait_cosigners(1);
            }
        }
        node.start(&Signer::Remote(address.clone()));
        node.wait_height(height + 3, TIMEOUT);
    }
}

#[test]
fn relay_of_another_chain_returns_the_node_without_losing_a_vote() {
    let (mut own_signer, mut node) = started(ClusterSpec::file(1));
    let (other, relay) = other_chain_dials(&node.address());
    let is_in_backlog = || {
        node.ask_public_key(TIMEOUT).unwrap();
        relay.log().contains("waiting for the node")
            && other
                .try_status(1)
                .is_some_and(|status| status["validators"][0]["state"] == "waiting")
    };
    wait::until(TIMEOUT, || relay.log(), is_in_backlog);

    own_signer.restart(1);
    signs(&mut node, 2);
    assert!(relay.metric("sign_requests_total", "failed") > 0);
    assert!(wait_finding(&other, 1, "validator_mismatch").contains("the relay's --node"));
}

#[test]
fn status_tells_a_stopped_node_a_stopped_relay_and_a_refused_identity_apart() {
    let mut cluster = Cluster::new(ClusterSpec::file(1));
    let socket = format!("unix://{}", cluster.directory().join("privval.sock").display());
    let mut relay = Relay::start_for(&cluster, &socket);
    cluster.start(1);
    let assert_cause = |code, remedy: &str| {
        assert!(wait_finding(&cluster, 1, code).contains(remedy), "{code}");
        let screen = output_of(&cluster, 1, &["status"]);
        assert!(screen.starts_with("Votes are not being signed\n"), "{screen}");
    };

    assert_cause("relay_without_node", "priv_validator_laddr");
    relay.process().kill();
    assert_cause("relay_away", "start the relay");
    relay.change(CHAIN, &["--signer", OTHER_ID]);
    assert_cause("handshake_refused", &format!("--signer {}", cluster.peer_id(1)));

    relay.change(CHAIN, &["--signer", &cluster.peer_id(1)]);
    let mut node = MockNode::listen_on(&socket);
    node.verify_with(cluster.public_key());
    let _node = PacedNode::start(node, Pace::new(1, Duration::from_millis(200)));
    let screen = || output_of(&cluster, 1, &["status"]);
    wait::until(TIMEOUT, screen, || screen().starts_with("All is well\n"));
}

#[test]
fn relay_signs_although_its_metrics_port_is_taken() {
    let mut node = MockNode::listen();
    let mut cluster = Cluster::new(ClusterSpec::file(1));
    node.verify_with(cluster.public_key());
    let mut relay = Relay::start_for(&cluster, &node.address());
    cluster.start(1);
    signs(&mut node, 1);

    relay.change(CHAIN, &["--ops-listen", &cluster.ops(1).to_string()]);
    signs(&mut node, 2);
    wait::until(TIMEOUT, || relay.log(), || relay.log().contains("running without health checks"));
}

#[test]
fn init_keeps_its_settings_and_shares_no_node_or_port_silently() {
    let directory = tempfile::tempdir().unwrap();
    let relay = |line: &str, code, expected: &str| {
        let output =
            command().current_dir(&directory).arg("relay").args(line.split(' ')).output().unwrap();
        let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        assert!(output.status.code() == Some(code) && text.contains(expected), "{line}: {text}");
    };

    let first = "init --config a.toml --chain-id a";
    relay(first, 2, "pass --listen");
    relay(&format!("{first} --listen 10.0.0.1:1"), 0, "--validator noise://");
    relay("start --config a.toml", 2, "with --signer");
    relay("init --config a-2.toml --chain-id a-2", 2, "--chain-id a --config a.toml");

    let second = r#"init --config b.toml --chain-id b"$1"#;
    relay(&format!("{second} --listen 10.0.0.1:2"), 2, "already dials the node");
    let flags = "--listen 10.0.0.1:2 --ops-listen 127.0.0.1:3 --node tcp://localhost:26659";
    relay(&format!("{second} {flags}"), 0, "warning: the relay of chain a (a.toml) already dials");
    relay(&format!("{second} --node tcp://127.0.0.1:4"), 0, r#"--chain-id 'b"$1'"#);

    let read = || fs::read_to_string(directory.path().join("b.toml")).unwrap();
    let before = read();
    relay(&format!("{second} --signer {OTHER_ID}"), 0, r#"chain_id = 'b"$1'"#);
    let node = TcpListener::bind("127.0.0.1:0").unwrap();
    relay(&format!("{second} --listen {}", node.local_addr().unwrap()), 2, "is in use");
    assert_eq!(read().replace(&format!("signer = \"{OTHER_ID}\"\n"), ""), before);
}

#[test]
#[ignore = "needs the binary of the previous release; step: upgrade"]
fn relays_and_cosigners_of_the_previous_release_work_with_the_current_ones() {
    let released = PathBuf::from(std::env::var_os("COSIGNER_TEST_RELEASED").unwrap());
    for (relay_binary, cosigner_binary) in [(&released, &binary()), (&binary(), &released)] {
        let mut node = MockNode::listen();
        let mut cluster = Cluster::new(ClusterSpec::new(2, 3).give_up_after("never"));
        node.verify_with(cluster.public_key());
        let mut relay = Relay::init(&cluster, CHAIN, &node.address(), Ipv4Addr::LOCALHOST.into());
        cluster.add_validator(&relay.address);
        relay.start_as(relay_binary);
        cluster.ids().into_iter().for_each(|id| cluster.start_as(id, cosigner_binary));

        for (height, id) in (1..).zip(cluster.ids()) {
            cluster.wait_peers_connected();
            relay.wait_cosigners(3);
            cluster.pause(id);
            signs(&mut node, height);
            cluster.resume(id);
        }
        assert_eq!(node.accepted(), 1);
    }

    let staged = Cluster::new(ClusterSpec::file(1).state_later());
    let mut relay = Relay::init(&staged, CHAIN, "unix:///nowhere", Ipv4Addr::LOCALHOST.into());
    staged.add_validator(&relay.address);
    relay.start_as(&released);
    let report = doctor(&staged);
    assert!(report.lines().any(|line| line.starts_with("ok ")), "{report}");
}
