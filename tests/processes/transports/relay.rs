//! A relay between a mock node and real cosigners. The relay first sends each request to one
//! cosigner, its primary, and asks the others if that one fails. The conformance, hostile-node and
//! real-node tests also run through a relay.

use std::fs;
use std::io::Write as _;
use std::net::{Ipv4Addr, TcpStream};
use std::os::unix::fs::PermissionsExt as _;

use serde_json::Value;

use support::cli::output_of;
use support::cluster::{CHAIN, Cluster, ClusterSpec, command};
use support::failover::wait_holder;
use support::mock_node::{Kind, MockNode, NodeRequest, SignOutcome};
use support::network::Network;
use support::paced_node::run_height;
use support::relay::Relay;
use support::second_chain::add_chain_at;
use support::votes::signs;
use support::wait::{self, TIMEOUT};

struct Rig {
    cluster: Cluster,
    network: Network,
    relay: Relay,
    node: MockNode,
    height: i64,
}

impl Rig {
    fn new(spec: ClusterSpec) -> Self {
        Self::with_node(spec, MockNode::listen())
    }

    fn with_node(spec: ClusterSpec, mut node: MockNode) -> Self {
        let mut cluster = Cluster::new(spec.give_up_after("never"));
        node.verify_with(cluster.public_key());
        let network = Network::proxied(&cluster);
        let relay = Relay::start_for(&cluster, &node.address());
        cluster.ids().into_iter().for_each(|id| cluster.start(id));

        let mut rig = Self { cluster, network, relay, node, height: 0 };
        rig.settle();
        rig
    }

    /// Waits until all cosigners are connected to each other and to the relay.
    fn settle(&mut self) {
        self.cluster.wait_peers_connected();
        self.relay.wait_cosigners(3);
        self.vote();
    }

    fn vote(&mut self) {
        self.height += 1;
        let votes = run_height(&mut self.node, self.height);
        assert!(votes.iter().all(|vote| vote.took.is_some()), "{votes:?}\n{}", self.relay.log());
    }

    /// The sum of one of `counts` in the status of all cosigners.
    fn total(&self, result: &str) -> u64 {
        let count = |id| self.cluster.status(id)["chains"][0]["counts"][result].as_u64().unwrap();
        self.cluster.ids().into_iter().map(count).sum()
    }

    fn states(&self) -> Vec<String> {
        let state =
            |id| self.cluster.status(id)["validators"][0]["state"].as_str().unwrap().to_owned();
        let mut states: Vec<String> = self.cluster.ids().into_iter().map(state).collect();
        states.sort();
        states
    }
}

#[test]
fn node_never_retries_while_the_primary_is_killed_frozen_or_cut_off() {
    let mut rig = Rig::new(ClusterSpec::new(2, 3));
    type Action = fn(&mut Rig, usize);
    let faults: [[Action; 2]; 3] = [
        [|rig, id| rig.cluster.kill(id), |rig, id| rig.cluster.start(id)],
        [|rig, id| rig.cluster.pause(id), |rig, id| rig.cluster.resume(id)],
        [|rig, id| rig.network.cut_off(id), |rig, id| rig.network.heal(id)],
    ];

    for [fail, repair] in faults {
        let primary = wait_holder(&rig.cluster);
        fail(&mut rig, primary);
        (0..3).for_each(|_| rig.vote());
        repair(&mut rig, primary);
        rig.settle();
    }

    assert_eq!((rig.node.accepted(), rig.node.retries()), (1, 0));
    assert_eq!(rig.relay.metric("sign_requests_total", "signed"), 2 * rig.height.unsigned_abs());
    assert!(rig.relay.metric("failovers_total", "") >= 2);
}

#[test]
fn duplicates_are_neither_counted_nor_explained() {
    let mut rig = Rig::new(ClusterSpec::new(2, 3));

    // The frozen cosigner finds a request that is several heights old when it thaws.
    let primary = wait_holder(&rig.cluster);
    rig.cluster.pause(primary);
    (0..3).for_each(|_| rig.vote());
    rig.cluster.resume(primary);
    rig.settle();
    assert_eq!((rig.total("denied"), rig.total("failed")), (0, 0));
    assert!(rig.total("signed") + rig.total("repeated") >= 2 * rig.height.unsigned_abs());

    let missed: Value =
        serde_json::from_str(&output_of(&rig.cluster, 1, &["explain", "--missed", "--json"]))
            .unwrap();
    assert_eq!(missed["gaps"], serde_json::json!([]), "{missed}");
}

#[test]
fn denial_is_passed_on_and_many_extensions_stay_below_the_limit() {
    let mut rig = Rig::new(ClusterSpec::new(2, 3));
    let outcome = rig.node.ask(&NodeRequest::new(Kind::Precommit, 1, [9; 32]), TIMEOUT);
    assert!(
        matches!(&outcome, SignOutcome::Refused(why) if why.contains("conflicting data")),
        "{outcome:?}"
    );
    assert_eq!(rig.relay.metric("sign_requests_total", "denied"), 1);
    // All three cosigners have denied it.
    wait::until(TIMEOUT, || "the denial to be counted".into(), || rig.total("denied") > 0);
    assert_eq!(rig.total("denied"), 1);

    // Each request reaches two cosigners, and a height allows 16 different extensions.
    for byte in 0..16 {
        let primary = wait_holder(&rig.cluster);
        rig.cluster.pause(primary);
        let request = NodeRequest {
            extension: Some(vec![byte; 2000]),
            ..NodeRequest::new(Kind::Precommit, 2, [1; 32])
        };
        let outcome = rig.node.ask(&request, TIMEOUT);
        assert!(matches!(outcome, SignOutcome::Signed(_)), "extension {byte}: {outcome:?}");
        rig.cluster.resume(primary);
        rig.relay.wait_cosigners(3);
    }
}

#[test]
fn signing_resumes_after_restarts_in_any_order() {
    // A TCP port could be in use when the node returns.
    let directory = tempfile::tempdir().unwrap();
    let socket = directory.path().join("privval.sock");
    let address = format!("unix://{}", socket.display());
    let mut rig = Rig::with_node(ClusterSpec::new(2, 3), MockNode::listen_on(&address));

    for order in ["nrc", "ncr", "rnc", "rcn", "cnr", "crn"] {
        rig.relay.process().kill();
        rig.cluster.ids().into_iter().for_each(|id| rig.cluster.kill(id));
        rig.node = MockNode::listen();
        fs::remove_file(&socket).unwrap();

        for part in order.chars() {
            match part {
                'n' => rig.node = MockNode::listen_on(&address),
                'r' => rig.relay.start(),
                _ => rig.cluster.ids().into_iter().for_each(|id| rig.cluster.start(id)),
            }
        }
        rig.node.verify_with(rig.cluster.public_key());
        rig.vote();
    }
    assert!(rig.relay.process().terminate().success());
}

#[test]
fn status_shows_one_cosigner_in_use_and_reports_a_missing_node() {
    let mut rig = Rig::new(ClusterSpec::new(2, 3));
    let is_normal = || {
        rig.node.ask_public_key(TIMEOUT);
        rig.states() == ["connected", "waiting", "waiting"]
    };
    wait::until(TIMEOUT, || "one primary and two standbys".into(), is_normal);
    assert_eq!(rig.relay.get("/readyz").unwrap().status, 200);

    rig.node = MockNode::listen();
    wait::until(TIMEOUT, || format!("{:?}", rig.states()), || rig.states() == ["dialling"; 3]);
    let readyz = rig.relay.get("/readyz").unwrap();
    assert!(readyz.status == 503 && readyz.body.starts_with("no_node"), "{}", readyz.body);
    assert!(rig.cluster.log(1).contains("the relay is not connected to its node"));
}

#[test]
fn strangers_and_stalled_handshakes_displace_no_cosigner() {
    let mut rig = Rig::new(ClusterSpec::new(2, 3));
    let mut stranger = Cluster::new(ClusterSpec::file(1).validator(1, rig.relay.address.clone()));
    stranger.start(1);

    let connect = |number: usize| {
        let mut stream = TcpStream::connect(rig.relay.listen).unwrap();
        stream.write_all([&b""[..], &[0, 32, 1], &[0, 1, 0]][number % 3]).unwrap();
        stream
    };
    let _stalled: Vec<TcpStream> = (0..400).map(connect).collect();
    rig.vote();
    assert!(!rig.relay.log().contains("cosigner disconnected"), "{}", rig.relay.log());

    rig.cluster.restart(2);
    rig.settle();
    wait::until(TIMEOUT, || stranger.log(1), || stranger.log(1).contains("relay init --signer"));
    assert!(rig.relay.metric("refused_connections_total", "") > 100);
}

#[test]
fn each_of_twenty_chains_has_its_own_relay() {
    let first = MockNode::listen();
    let spec = ClusterSpec::new(2, 3).give_up_after("never").shared_node(&first.address());
    let mut cluster = Cluster::new(spec);
    let chains: Vec<String> = (1..=20).map(|number| format!("chain-{number}")).collect();
    let start_relay = |chain: &String| {
        let mut node = MockNode::listen_for(chain);
        let mut relay = Relay::init(&cluster, chain, &node.address(), Ipv4Addr::LOCALHOST.into());
        node.verify_with(add_chain_at(&cluster, chain, &relay.address));
        relay.start();
        (node, relay)
    };
    let mut nodes: Vec<(MockNode, Relay)> = chains.iter().map(start_relay).collect();
    cluster.ids().into_iter().for_each(|id| cluster.start(id));

    for (height, id) in (1..).zip(cluster.ids()) {
        cluster.wait_peers_connected();
        nodes.iter().for_each(|(_, relay)| relay.wait_cosigners(3));
        cluster.pause(id);
        nodes.iter_mut().for_each(|(node, _)| signs(node, height));
        cluster.resume(id);
    }
    assert!(nodes.iter().all(|(node, _)| node.accepted() == 1));
}

#[test]
fn standalone_signer_works_through_a_relay_on_a_unix_socket() {
    let mut cluster = Cluster::new(ClusterSpec::file(1));
    let socket = format!("unix://{}", cluster.directory().join("privval.sock").display());
    let mut node = MockNode::listen_on(&socket);
    node.verify_with(cluster.public_key());
    let _relay = Relay::start_for(&cluster, &socket);
    cluster.start(1);
    signs(&mut node, 1);
}

#[test]
fn init_can_be_repeated_and_refuses_what_cannot_work() {
    let cluster = Cluster::new(ClusterSpec::file(1));
    let config = cluster.directory().join("new/relay.toml");
    let init = |flags: &[&str]| {
        let mut init = command();
        init.args(["relay", "init", "--chain-id", CHAIN, "--signer", &cluster.peer_id(1)]);
        let output = init.arg("--config").arg(&config).args(flags).output().unwrap();
        (
            output.status.code().unwrap(),
            String::from_utf8([output.stdout, output.stderr].concat()).unwrap(),
        )
    };
    let peer_id =
        |text: &str| text.split_once("noise://").unwrap().1.split_once('@').unwrap().0.to_owned();

    let (_, first) = init(&["--listen", "10.0.0.1:26659"]);
    assert_eq!(fs::metadata(&config).unwrap().permissions().mode() & 0o777, 0o600);
    assert!(init(&["--listen", "10.0.0.1:26659"]).1.contains("is up to date"));
    assert_eq!(peer_id(&init(&["--listen", "10.0.0.2:26659"]).1), peer_id(&first));

    let written = fs::read(&config).unwrap();
    for (flags, reason) in [
        (&["--listen", "0.0.0.0:26659"][..], "cannot both listen"),
        (&["--listen", "10.0.0.1:0"], "fixed port"),
        (&["--listen", "127.0.0.1:2224"], "different ports"),
        (&["--listen", "10.0.0.1:1", "--node", "unix://here.sock"], "absolute path"),
    ] {
        let (code, text) = init(flags);
        assert!(code == 2 && text.contains(reason), "{flags:?}: {text}");
    }
    assert_eq!(fs::read(&config).unwrap(), written);

    // A damaged file may still hold the identity that the cosigners pin.
    fs::write(&config, "node = ").unwrap();
    assert_eq!(init(&["--listen", "10.0.0.1:26659"]).0, 2);
    assert_eq!(fs::read(&config).unwrap(), b"node = ");
}
