//! What running cosigners report to the operator, and commands that run alongside them.

use std::time::Duration;

use support::ceremony::cosigner;
use support::cluster::{CHAIN, Cluster, ClusterSpec};
use support::mock_node::{Kind, MockNode, NodeRequest, SignOutcome};
use support::wait;

const REPORT_TIMEOUT: Duration = Duration::from_secs(30);

/// Waits until `/readyz` of every cosigner has a line that contains all of `words`.
fn wait_all_report(cluster: &Cluster, words: &[&str]) {
    for id in cluster.ids() {
        let is_reported = || {
            let answer = cluster.get(id, "/readyz");
            let mut lines = answer.iter().flat_map(|answer| answer.body.lines());
            lines.any(|line| words.iter().all(|word| line.contains(word)))
        };
        wait::until(REPORT_TIMEOUT, || format!("member {id} to say {words:?}"), is_reported);
    }
}

/// If a node is on the wrong chain, every cosigner reports both chain IDs.
#[test]
fn every_cosigner_reports_both_chain_ids_if_a_node_is_on_the_wrong_chain() {
    let mut wrong = MockNode::listen_for("other-chain");
    let mut cluster = Cluster::new(ClusterSpec::new(2, 3).validator(2, wrong.address()));
    cluster.start_all();

    // A starting node exits if it gets no public key.
    assert_eq!(wrong.ask_public_key(REPORT_TIMEOUT), None);
    let address = wrong.address();
    drop(wrong);

    wait_all_report(&cluster, &["validator_mismatch: ", "\"other-chain\"", &format!("{CHAIN:?}")]);
    let shown = cluster.status(1)["chains"][0]["misfit"].to_string();
    assert!(shown.contains(&address) && shown.contains("says member 2"), "{shown}");
}

/// `config check` does not need the lock of a running cosigner, and `status` does not need its
/// home.
#[test]
fn config_check_needs_no_lock_and_status_needs_no_home() {
    let mut mock_node = MockNode::listen();
    // In 2-of-2, cosigner 1 signs the vote whichever cosigner leads.
    let mut cluster = Cluster::new(ClusterSpec::new(2, 2).validator(1, mock_node.address()));
    mock_node.verify_with(cluster.public_key());
    cluster.start_all();

    let home = cluster.home(1).display().to_string();
    let checked = cosigner(&["config", "check", "--home", &home]).assert_success();
    assert!(
        checked.contains("ready for the next start") && checked.contains("The cosigner is running")
    );

    let signed = mock_node.ask(&NodeRequest::new(Kind::Prevote, 1, [1; 32]), REPORT_TIMEOUT);
    assert!(matches!(signed, SignOutcome::Signed(_)), "{signed:?}");
    let ops = cluster.ops(1).to_string();
    let nowhere = ["--home", "/nonexistent", "--ops-listen", &ops];
    let table = cosigner(&[["status"].as_slice(), &nowhere].concat()).assert_success();
    assert!(table.contains("watermark 1/0/2"), "{table}");
}

#[test]
fn log_filters_and_lines_use_the_released_targets() {
    let filter = "off,cosigner::node=info,cosigner::peer=info,cosigner::validator=info";
    let (cluster, _node) = support::votes::started(ClusterSpec::new(2, 3).log_level(filter));

    let targets = ["cosigner::node::", "cosigner::peer::", "cosigner::validator::"];
    let logs = || cluster.logs().concat();
    wait::until(REPORT_TIMEOUT, logs, || targets.iter().all(|target| logs().contains(target)));
    assert!(!logs().contains("cosigner::signing::"), "{}", logs());
}
