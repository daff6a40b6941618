//! What an operator sees of a cluster with several chains, and of a chain that is being added.

use serde_json::Value;

use support::cli::{output_of, run, run_ok};
use support::cluster::{CHAIN, Cluster, ClusterSpec};
use support::findings::{get, wait_finding};
use support::mock_node::MockNode;
use support::second_chain::{SECOND, SecondChain, add_chains};
use support::votes::{signs, started};
use support::wait::{self, TIMEOUT};

#[test]
fn a_staged_chain_leaves_the_cosigners_ready_and_each_unfinished_step_is_shown() {
    let (mut cluster, mut mock_node) = started(ClusterSpec::new(2, 3));
    let mut second = SecondChain::new(&cluster);
    second.split(&cluster, &["--state-later"]);

    assert_eq!(second.import(&cluster, 1).0, 0);
    assert!(
        wait_finding(&cluster, 2, "action_pending")
            .contains("cosigner 1: the key of chain second-1 is imported")
    );
    (2..=3).for_each(|id| assert_eq!(second.import(&cluster, id).0, 0));

    for id in cluster.ids() {
        assert!(
            wait_finding(&cluster, id, "key_staged")
                .starts_with("chain second-1: the key is staged")
        );
    }
    cluster.wait_all_ready();
    signs(&mut mock_node, 2);

    run_ok(cluster.home(1), &["begin", "--chain-id", SECOND, "--state-height", "5"], "");
    let pending = || wait_finding(&cluster, 3, "action_pending");
    wait::until(TIMEOUT, pending, || pending().contains("`cosigner begin` of chain second-1"));
    assert_eq!(run(cluster.home(2), &["approve", "--chain-id", CHAIN], "y\n").0, 2);
    run_ok(cluster.home(2), &["approve", "--chain-id", SECOND], "y");

    signs(&mut second.mock_node, 6);
    let findings = || cluster.status(3)["findings"].clone();
    wait::until(TIMEOUT, || findings().to_string(), || findings() == Value::Array(Vec::new()));
}

#[test]
fn doctor_checks_the_signer_port_of_a_staged_key_and_the_running_signer_keeps_the_node() {
    let (_old_signer, mut node) = started(ClusterSpec::file(1));
    let closed = format!("tcp://127.0.0.1:{}", support::ports::free());
    let staged = Cluster::new(
        ClusterSpec::file(1)
            .state_later()
            .validator(1, node.address())
            .validator(1, closed.clone()),
    );

    let report = output_of(&staged, 1, &["doctor"]);
    assert!(
        report.contains(&format!("unverified: something is listening at {}", node.address())),
        "{report}"
    );
    assert!(report.contains(&format!("nothing is listening at {closed}")), "{report}");
    signs(&mut node, 2);
    assert_eq!(node.accepted(), 1);
}

/// A chain ID mismatch is cleared once another cosigner serves the right node at the same address.
#[test]
fn a_mismatch_ends_when_another_cosigner_serves_the_right_node_at_that_address() {
    let mut wrong = MockNode::listen_for("another-1");
    let address = wrong.address();
    let mut cluster = Cluster::new(ClusterSpec::new(2, 3).shared_node(&address));
    cluster.start_all();
    assert_eq!(wrong.ask_public_key(TIMEOUT), None);
    let has_met_it = |id: &usize| cluster.status(*id)["validators"][0]["fault"] == "other_chain";
    let first = wait::some(
        TIMEOUT,
        || "a cosigner to let go".into(),
        || cluster.ids().into_iter().find(has_met_it),
    );
    wait_finding(&cluster, first, "validator_mismatch");

    cluster.pause(first);
    drop(wrong);
    let mut right = MockNode::listen_on(&address);
    right.verify_with(cluster.public_key());
    signs(&mut right, 1);
    cluster.resume(first);

    for id in cluster.ids() {
        let readyz = || get(&cluster, id, "/readyz");
        wait::until(TIMEOUT, readyz, || readyz().starts_with("ready"));
    }
}

#[test]
fn status_has_one_row_for_each_chain_with_problems_first() {
    let mut mock_node = MockNode::listen();
    let mut cluster = Cluster::new(ClusterSpec::new(2, 3).shared_node(&mock_node.address()));
    mock_node.verify_with(cluster.public_key());
    let mut nodes = add_chains(&cluster, &["a-1", "b-1", "z-1"]);
    drop(nodes.pop());
    cluster.start_all();
    nodes.iter_mut().chain([&mut mock_node]).for_each(|node| signs(node, 7));

    let table = || {
        let screen = run_ok(cluster.home(1), &["status"], "");
        let rows = screen.lines().skip_while(|line| !line.starts_with("CHAIN")).skip(1);
        rows.map(|row| row.split_whitespace().collect::<Vec<_>>().join(" ")).collect::<Vec<_>>()
    };
    let expected = [
        "z-1 active - 3, need 2 - 0 of 0 PROBLEM: validator_away".to_owned(),
        "a-1 active 7 3, need 2 connected 0 of 1 -".to_owned(),
        "b-1 active 7 3, need 2 connected 0 of 1 -".to_owned(),
        format!("{CHAIN} active 7 3, need 2 connected 0 of 1 -"),
    ];
    wait::until(TIMEOUT, || table().join("\n"), || table() == expected);

    let details = run_ok(cluster.home(1), &["status", "--chain-id", "b-1"], "");
    assert!(details.contains("b-1  threshold, 2-of-3") && !details.contains("a-1"), "{details}");
    assert_eq!(run(cluster.home(1), &["status", "--chain-id", "c-1"], "").0, 2);
}
