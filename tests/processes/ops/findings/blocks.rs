//! With `rpc` set, the cosigners learn from the blocks which votes were missed.
//!
//! The mock chain has one letter for the validator's vote in each block: `c` for commit, `n` for
//! nil, `a` for absent, and `-` if the validator is not in the active set.

use std::sync::{Arc, Mutex};

use super::{Scenario, TIMEOUT, get, output_of, wait_finding};
use support::cluster::ClusterSpec;
use support::rpc::{Chain, serve, set_rpc};
use support::wait;

/// Starts a cluster with `rpc` on all cosigners, and waits until they have checked the first block.
fn start_with_rpc() -> (Scenario, Arc<Mutex<Chain>>) {
    let scenario = Scenario::new(ClusterSpec::new(2, 3));
    let chain = Arc::<Mutex<Chain>>::default();
    chain.lock().unwrap().letters.push('c');
    let url = serve(&chain, hex::encode_upper(scenario.cluster.public_key().address()));
    for id in scenario.cluster.ids() {
        set_rpc(&scenario.cluster, id, &url);
    }

    let scenario = scenario.started();
    // The first commit becomes final only now, after its vote was signed.
    chain.lock().unwrap().letters.push('c');
    wait_compared(&scenario, 1);
    let is_checked =
        |id| scenario.cluster.status(id)["chains"][0]["chain_check"]["is_checked"] == true;
    wait::until(
        TIMEOUT,
        || "the first look".into(),
        || scenario.cluster.ids().into_iter().all(is_checked),
    );

    chain.lock().unwrap().commits_asked.clear();
    (scenario, chain)
}

/// Waits until all running cosigners have compared the blocks up to `height`.
fn wait_compared(scenario: &Scenario, height: i64) {
    for id in scenario.cluster.running() {
        let compared =
            || Some(scenario.cluster.try_status(id)?["chains"][0]["compared_height"].clone());
        wait::until(
            TIMEOUT,
            || get(&scenario.cluster, id, "/status"),
            || compared() == Some(height.into()),
        );
    }
}

/// The number of missed precommits, summed over the metrics of all running cosigners.
fn missed_by_metric(scenario: &Scenario) -> u64 {
    let missed_on = |id| {
        let metrics = get(&scenario.cluster, id, "/metrics");
        let line =
            metrics.lines().find(|metric| metric.starts_with("cosigner_missed_precommits_total{"));
        line.unwrap().rsplit(' ').next().unwrap().parse::<u64>().unwrap()
    };
    scenario.cluster.running().into_iter().map(missed_on).sum()
}

/// All cosigners report a vote as missed if it was signed in time but is not in the block.
#[test]
fn signed_votes_absent_from_blocks_are_reported_as_missed_by_all_cosigners() {
    let (mut scenario, chain) = start_with_rpc();
    (2..=9).for_each(|_| scenario.sign_next());
    chain.lock().unwrap().letters.push_str("aancacc");
    wait_compared(&scenario, 8);

    for id in scenario.cluster.ids() {
        let finding = || wait_finding(&scenario.cluster, id, "votes_missed");
        wait::until(TIMEOUT, finding, || finding().contains("3 of the last 9 votes were missed"));
        let explained = scenario.run(id, &finding(), "explain", 0);
        assert!(explained.contains("7: absent\nnot in the block"), "{explained}");
    }
    assert_eq!(missed_by_metric(&scenario), 3);

    let mut asked = std::mem::take(&mut chain.lock().unwrap().commits_asked);
    // Several commits are requested concurrently, so their order varies.
    asked.sort_unstable();
    assert_eq!(
        asked.iter().filter(|height| **height > 1).collect::<Vec<_>>(),
        [&2, &3, &4, &5, &6, &7, &8]
    );

    // Another cosigner continues where the first one stopped, and the results survive a restart.
    scenario.cluster.kill(1);
    chain.lock().unwrap().letters.push_str("ac");
    wait_compared(&scenario, 10);
    assert_eq!(missed_by_metric(&scenario), 1);

    scenario.cluster.terminate(2);
    scenario.cluster.terminate(3);
    scenario.cluster.start(3);
    wait_compared(&scenario, 10);
    let listed = output_of(&scenario.cluster, 3, &["explain", "--missed"]);
    for line in ["3 to 4  ", "\n7  ", "\n10  ", "compared with blocks: 1 to 10", "nil votes: 5\n"] {
        assert!(listed.contains(line), "{line}: {listed}");
    }
}

/// A validator outside the active set gets a finding for that, and no missed votes.
#[test]
fn validator_outside_the_active_set_is_reported_without_missed_votes() {
    let (mut scenario, chain) = start_with_rpc();
    scenario.sign_next();
    chain.lock().unwrap().letters.push_str("---");
    scenario.run(2, &wait_finding(&scenario.cluster, 2, "not_in_set"), "address", 0);
    assert_eq!(missed_by_metric(&scenario), 0);
    scenario.height = 5;
    scenario.sign_next();
    chain.lock().unwrap().letters.push_str("cc");
    scenario.assert_healthy();
}

/// A hanging RPC endpoint is reported, and does not delay any vote.
#[test]
fn hanging_rpc_endpoint_is_reported_and_delays_no_vote() {
    let (mut scenario, chain) = start_with_rpc();
    chain.lock().unwrap().hangs = true;
    assert!(wait_finding(&scenario.cluster, 1, "rpc_silent").contains("make that RPC reachable"));

    // The mock node sends no pings, so its connection may have been closed in the meantime.
    scenario.sign_next();
    let retries = scenario.mock_node.retries();
    scenario.sign_next();
    assert_eq!(scenario.mock_node.retries(), retries);

    chain.lock().unwrap().hangs = false;
    scenario.assert_healthy();
}
