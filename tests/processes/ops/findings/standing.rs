//! With `rpc` set, the cosigners report the validator's standing in the chain's slashing module:
//! how many blocks it has missed, and whether it is jailed or tombstoned. The remedy must match.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use serde_json::Value;

use super::{CHAIN, ClusterSpec, TIMEOUT, command, get, output_of, wait, wait_finding};
use support::rig::Rig;
use support::slashing::Slashing;

/// A time in the year 2100.
const FAR_FUTURE: i64 = 4_102_444_800;

/// Changes the validator's slashing record, and adds one block for each letter: `a` if its vote is
/// absent, and `-` if it is not in the active set.
fn advance(rig: &Rig, slashing: Slashing, letters: &str) {
    let mut chain = rig.chain();
    chain.slashing = Some(slashing);
    chain.letters.push_str(letters);
}

fn wait_standing(rig: &Rig, id: usize, field: &str, expected: impl Into<Value>) {
    let expected = expected.into();
    let is_shown = |status: Value| status["chains"][0]["standing"][field] == expected;
    let holds = || rig.cluster.try_status(id).is_some_and(is_shown);
    wait::until(TIMEOUT, || get(&rig.cluster, id, "/status"), holds);
}

fn doctor(rig: &Rig, id: usize) -> String {
    let output = command().args(["doctor", "--home"]).arg(rig.cluster.home(id)).output().unwrap();
    String::from_utf8(output.stdout).unwrap()
}

#[test]
fn every_cosigner_follows_the_validator_into_jail_and_back() {
    let rig = Rig::new(ClusterSpec::new(2, 3));
    advance(&rig, Slashing::default(), "");
    let mut rig = rig.started();
    advance(&rig, Slashing { missed: 16, ..Slashing::default() }, &"a".repeat(16));

    for id in rig.cluster.ids() {
        assert!(wait_finding(&rig.cluster, id, "jail_near").contains("16 of 20 allowed"));
    }
    for args in [&["status", "--chain-id", CHAIN], &["chain", "list"][..]] {
        assert!(output_of(&rig.cluster, 3, args).contains("16 of 20 allowed"), "{args:?}");
    }
    let metric = format!("cosigner_slashing_missed_blocks{{chain_id=\"{CHAIN}\"}} 16\n");
    assert!(get(&rig.cluster, 3, "/metrics").contains(&metric));

    // Another cosigner takes over the polling.
    rig.cluster.kill(1);
    advance(&rig, Slashing { jailed_until: FAR_FUTURE, ..Slashing::default() }, "---");
    wait_standing(&rig, 3, "state", "jailed");
    let finding = || wait_finding(&rig.cluster, 3, "not_in_set");
    wait::until(TIMEOUT, finding, || finding().contains("jailed until 2100-01-01 00:00:00 UTC"));
    assert!(output_of(&rig.cluster, 3, &["chain", "list"]).contains("not_in_set (jailed)"));

    // The standing affects neither readiness nor signing. The mock node has been silent for about
    // 8 s by now, so its cosigner may be reconnecting.
    let is_ready_in_jail = || {
        let status = rig.cluster.status(3);
        status["ready"] == true && status["chains"][0]["standing"]["state"] == "jailed"
    };
    wait::until(TIMEOUT, || get(&rig.cluster, 3, "/status"), is_ready_in_jail);
    let vote = rig.sign(24);
    rig.chain().letters.push('-');
    advance(&rig, Slashing { start_height: 24, ..Slashing::default() }, "");
    rig.commit(vote);
    wait_standing(&rig, 3, "state", "active");
    let status = output_of(&rig.cluster, 3, &["status"]);
    assert!(
        status.contains("missed 0 of 20 allowed") && !status.contains("were missed"),
        "{status}"
    );
}

#[test]
fn tombstoned_validator_is_never_told_to_unjail_or_resume() {
    let rig = Rig::new(ClusterSpec::file(1));
    advance(&rig, Slashing::default(), "");
    let mut rig = rig.started();
    rig.commit(rig.foreign(5, 9));
    assert!(wait_finding(&rig.cluster, 1, "key_suspended").contains("cosigner resume"));

    let tombstoned =
        Slashing { jailed_until: FAR_FUTURE, is_tombstoned: true, ..Default::default() };
    advance(&rig, tombstoned, "---");
    let assert_advice = |text: String| {
        assert!(text.contains("is tombstoned"), "{text}");
        assert!(!text.contains("unjail") && !text.contains("resume"), "{text}");
    };

    for is_restarted in [false, true] {
        if is_restarted {
            rig.cluster.terminate(1);
            assert_advice(doctor(&rig, 1));
            rig.cluster.start(1);
        }
        wait_finding(&rig.cluster, 1, "tombstoned");
        assert_advice(output_of(&rig.cluster, 1, &["status"]));
        assert_advice(get(&rig.cluster, 1, "/status"));
        assert_advice(doctor(&rig, 1));
    }
}

#[test]
fn chain_without_the_module_is_asked_once_and_gets_no_warning() {
    let rig = Rig::new(ClusterSpec::file(1));
    let queries = Arc::new(AtomicUsize::new(0));
    let counter = Arc::clone(&queries);
    rig.chain().proxy = Some(Box::new(move |path| {
        counter.fetch_add(path.starts_with("/abci_query").into(), Ordering::Relaxed);
        None
    }));
    let rig = rig.started();
    wait::until(TIMEOUT, || "a query".into(), || queries.load(Ordering::Relaxed) > 0);

    rig.chain().letters.push_str("---");
    wait_finding(&rig.cluster, 1, "not_in_set");
    assert!(!get(&rig.cluster, 1, "/status").contains("standing"));
    assert_eq!(queries.load(Ordering::Relaxed), 1);
}

#[test]
fn jailed_governance_record_hides_nothing_while_the_key_is_in_the_set() {
    let rig = Rig::new(ClusterSpec::file(1));
    let governor = Slashing { missed: 16, jailed_until: FAR_FUTURE, ..Slashing::default() };
    advance(&rig, governor, "");
    let mut rig = rig.started();
    advance(&rig, governor, "aaaa");

    wait_standing(&rig, 1, "height", 7);
    wait_finding(&rig.cluster, 1, "jail_near");
    wait_finding(&rig.cluster, 1, "votes_missed");
    let metric = format!("cosigner_slashing_missed_blocks{{chain_id=\"{CHAIN}\"}} 16\n");
    assert!(get(&rig.cluster, 1, "/metrics").contains(&metric));

    rig.cluster.terminate(1);
    let text = doctor(&rig, 1);
    assert!(text.contains("approaching jail") && !text.contains("unjail"), "{text}");
}

#[test]
fn blocked_queries_are_reported() {
    let mut rig = Rig::new(ClusterSpec::file(1));
    rig.chain().proxy =
        Some(Box::new(|path| path.starts_with("/abci_query").then(|| (403, "".into()))));
    let stopped = doctor(&rig, 1);
    rig.start_all();

    for text in [stopped, wait_finding(&rig.cluster, 1, "standing_unreadable")] {
        assert!(text.contains("standing cannot be read") && text.contains("HTTP 403"), "{text}");
    }
}
