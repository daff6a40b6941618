//! The chain check during a cutover. Until a staged key is active, `begin` and `approve` compare
//! the old signer's state file with the chain. A later vote means that the file is stale or that
//! the old signer is still running, so the key must stay staged.
//!
//! The mock chain has one letter for each block, and `a` is a block without the validator's vote.

use support::cli::{run, run_ok};
use support::cluster::ClusterSpec;
use support::rig::Rig;
use support::rpc::Chain;
use support::wait::{self, TIMEOUT};

const STATE: &str = r#"{"height":"4","round":0,"step":3}"#;

/// Starts the cosigners with a staged key. The old signer's last vote is in block 4 of 5.
fn staged(mut rig: Rig) -> Rig {
    rig.chain().commit(rig.foreign(4, 9));
    rig.start_all();
    rig.cluster.wait_leader();
    let has_recovered =
        |id| rig.cluster.try_status(id).is_some() && rig.cluster.recovery_status(id).is_none();
    wait::until(
        TIMEOUT,
        || "state recovery".into(),
        || rig.cluster.ids().into_iter().all(has_recovered),
    );
    rig
}

fn begin(rig: &Rig, extra_args: &[&str]) -> (i32, String) {
    run(rig.cluster.home(1), &[&["begin", "--state-file", "-"], extra_args].concat(), STATE)
}

#[test]
fn vote_from_the_old_signer_withdraws_a_begin_approval() {
    let rig = staged(Rig::without_rpc(ClusterSpec::new(2, 3).state_later()));
    assert_eq!(begin(&rig, &["--rpc", &rig.url]).0, 0);

    rig.chain().commit(rig.foreign(6, 9));
    let is_withdrawn = || rig.cluster.log(1).contains("approval withdrawn: the old signer");
    wait::until(TIMEOUT, || rig.cluster.log(1), is_withdrawn);
    assert_eq!(run(rig.cluster.home(2), &["approve", "--yes"], "").0, 2);
    rig.wait_state("staged");
}

#[test]
fn key_stays_staged_while_its_rpc_returns_errors() {
    let mut rig = staged(Rig::without_rpc(ClusterSpec::new(2, 3).state_later()));
    assert_eq!(begin(&rig, &["--rpc", &rig.url]).0, 0);
    rig.chain().fails_with = Some(502);
    let is_waiting = || rig.cluster.log(1).contains("so the key is not activated yet");
    wait::until(TIMEOUT, || rig.cluster.log(1), is_waiting);

    run_ok(rig.cluster.home(2), &["approve", "--yes"], "");
    let has_stored_approval = || rig.status(2)["watermark"]["height"].as_i64() > Some(1);
    wait::until(TIMEOUT, || rig.cluster.log(2), has_stored_approval);
    assert_ne!(rig.status(2)["key_state"], "active");
    assert_eq!(rig.status(1)["key_state"], "staged");

    rig.chain().fails_with = None;
    rig.wait_state("active");
    rig.sign(6);
}

/// Activation is refused after an RPC error, after a vote at the open height, and at a height far
/// ahead of the chain. `--far-ahead` overrides the last refusal.
#[test]
fn begin_refuses_rpc_errors_open_height_votes_and_far_ahead_heights() {
    let mut rig = staged(Rig::new(ClusterSpec::file(1).state_later()));
    rig.chain().fails_with = Some(502);
    let (code, text) = begin(&rig, &[]);
    assert!(
        code == 1 && text.contains("HTTP 502") && text.contains("--skip-chain-check"),
        "{text}"
    );

    rig.chain().fails_with = None;
    rig.chain().open_prevote = Some((6, 0));
    let (code, text) = begin(&rig, &[]);
    assert!(code == 3 && text.contains("the open height has a vote"), "{text}");

    let far = ["begin", "--state-height", "1006"];
    let (code, text) = run(rig.cluster.home(1), &far, "");
    assert!(code == 3 && text.contains("1001 blocks ahead"), "{text}");
    rig.wait_state("staged");
    run_ok(rig.cluster.home(1), &[&far[..], &["--far-ahead"]].concat(), "");
    rig.sign(1007);
}

#[test]
fn begin_from_chain_activates_above_the_open_height_once_the_key_is_idle() {
    let mut rig = staged(Rig::new(ClusterSpec::new(2, 3).state_later()));
    let home = rig.cluster.home(1).to_owned();
    let url = rig.url.clone();
    let command =
        std::thread::spawn(move || run(&home, &["begin", "--from-chain", "--rpc", &url], ""));

    // The old signer votes in every fifth block, and then stops.
    for height in [9, 14, 19] {
        rig.commit(rig.foreign(height, 9));
        assert!(!command.is_finished(), "{:?}", command.join());
    }

    let add_block = || {
        rig.chain().letters.push('a');
        let height = i64::try_from(rig.chain().letters.len()).unwrap();
        rig.wait_compared(height - 1);
        command.is_finished()
    };
    wait::until(TIMEOUT, || "the command to end".into(), add_block);
    let (code, text) = command.join().unwrap();
    assert!(code == 0 && text.contains("new blocks in a row"), "{text}");

    run_ok(rig.cluster.home(2), &["approve", "--yes"], "");
    rig.wait_state("active");

    let activation_height = rig.watermark();
    // The last vote is followed by five blocks without a vote, and then by the open height.
    assert!(activation_height > 19 + 5 + 1, "{activation_height}");
    rig.sign(activation_height + 1);
}

#[test]
fn lagging_or_wrong_chain_node_does_not_replace_a_failing_rpc() {
    let rig = staged(Rig::without_rpc(ClusterSpec::file(1).state_later()));
    let lagging_node = rig.another_node(Chain { letters: "a".repeat(4), ..Chain::default() });
    let other =
        rig.another_node(Chain { letters: "a".repeat(50), id: Some("other"), ..Chain::default() });
    let urls = ["--rpc", &other, "--rpc", &lagging_node, "--rpc", &rig.url];
    rig.chain().commit(rig.foreign(8, 9));

    rig.chain().fails_at = Some("/commit");
    let (code, text) = begin(&rig, &urls);
    assert!(code == 1 && text.contains("HTTP 502"), "{text}");
    rig.chain().fails_at = None;
    let (code, text) = begin(&rig, &urls);
    assert!(code == 3 && text.contains("block 8 has a vote"), "{text}");
}

#[test]
fn begin_fails_when_the_rpc_hangs() {
    let rig = staged(Rig::new(ClusterSpec::file(1).state_later()));
    rig.chain().hangs = true;
    let (code, text) = begin(&rig, &[]);
    assert!(code == 1 && text.contains("no response within"), "{text}");
}

#[test]
fn begin_accepts_a_node_waiting_for_a_signature_only_if_configured() {
    let rig = staged(Rig::new(ClusterSpec::file(1).state_later()));
    rig.chain().is_busy = true;
    let (code, text) = begin(&rig, &["--rpc", &rig.url]);
    assert!(code == 1 && text.contains("waiting for a signature"), "{text}");
    let (code, text) = begin(&rig, &[]);
    assert!(code == 0 && text.contains("does not show the open height"), "{text}");
    rig.wait_state("active");
}
