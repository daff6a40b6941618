//! `begin` and `approve` compare the state of the old signer with the chain, until the key is active.

use std::time::{Duration, SystemTime};

use crate::support::cli::{run, told};
use crate::support::cluster::Shape;
use crate::support::rig::Rig;
use crate::support::rpc::Chain;
use crate::support::wait::{self, TIMEOUT};

const STATE: &str = r#"{"height":"4","round":0,"step":3}"#;

/// The key is staged, and the old signer's last vote is in block 4 of 5.
fn staged(mut rig: Rig) -> Rig {
    rig.chain().commit(rig.foreign(4, 9));
    rig.start_all();
    rig.cluster.wait_leader();
    let is_proven = |id| rig.cluster.try_status(id).is_some() && rig.cluster.fenced(id).is_none();
    wait::until(
        TIMEOUT,
        || "state recovery".into(),
        || rig.cluster.ids().into_iter().all(is_proven),
    );
    rig
}

fn begin(rig: &Rig, more: &[&str]) -> (i32, String) {
    run(rig.cluster.home(1), &[&["begin", "--state-file", "-"], more].concat(), STATE)
}

#[test]
fn a_vote_of_the_old_signer_after_an_approval_withdraws_it() {
    let rig = staged(Rig::without_rpc(Shape::new(2, 3).state_later()));
    assert_eq!(begin(&rig, &["--rpc", &rig.url]).0, 0);

    rig.chain().commit(rig.foreign(6, 9));
    let is_withdrawn = || rig.cluster.log(1).contains("approval withdrawn: the old signer");
    wait::until(TIMEOUT, || rig.cluster.log(1), is_withdrawn);
    assert_eq!(run(rig.cluster.home(2), &["approve", "--yes"], "").0, 2);
    rig.wait_state("staged");
}

#[test]
fn a_key_is_not_activated_while_its_rpc_answers_with_errors() {
    let mut rig = staged(Rig::without_rpc(Shape::new(2, 3).state_later()));
    assert_eq!(begin(&rig, &["--rpc", &rig.url]).0, 0);
    rig.chain().fails_with = Some(502);
    let is_waiting = || rig.cluster.log(1).contains("so the key is not activated yet");
    wait::until(TIMEOUT, || rig.cluster.log(1), is_waiting);

    told(rig.cluster.home(2), &["approve", "--yes"], "");
    wait::until(TIMEOUT, || rig.cluster.log(2), || rig.status(2)["key_state"] == "active");
    assert!(rig.refuses(6).contains("handed over"));
    assert_eq!(rig.status(1)["key_state"], "staged");

    rig.chain().fails_with = None;
    rig.wait_state("active");
    rig.sign(6);
}

#[test]
fn an_error_a_vote_at_the_open_height_and_a_far_height_are_refused() {
    let mut rig = staged(Rig::new(Shape::file(1).state_later()));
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
    told(rig.cluster.home(1), &[&far[..], &["--far-ahead"]].concat(), "");
    rig.sign(1007);
}

#[test]
fn from_the_chain_a_key_begins_above_the_open_height_once_it_is_unused() {
    let mut rig = staged(Rig::new(Shape::new(2, 3).state_later()));
    let (home, url) = (rig.cluster.home(1).to_owned(), rig.url.clone());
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

    told(rig.cluster.home(2), &["approve", "--yes"], "");
    rig.wait_state("active");
    let above = rig.watermark();
    assert!(above > 19 + 5 + 1, "{above}");
    rig.sign(above + 1);
}

#[test]
fn a_node_that_is_behind_or_of_another_chain_does_not_stand_in_for_one_that_fails() {
    let rig = staged(Rig::without_rpc(Shape::file(1).state_later()));
    let behind = rig.another_node(Chain { letters: "a".repeat(4), ..Chain::default() });
    let other =
        rig.another_node(Chain { letters: "a".repeat(50), id: Some("other"), ..Chain::default() });
    let urls = ["--rpc", &other, "--rpc", &behind, "--rpc", &rig.url];
    rig.chain().commit(rig.foreign(8, 9));

    rig.chain().fails_at = Some("/commit");
    let (code, text) = begin(&rig, &urls);
    assert!(code == 1 && text.contains("HTTP 502"), "{text}");
    rig.chain().fails_at = None;
    let (code, text) = begin(&rig, &urls);
    assert!(code == 3 && text.contains("block 8 has a vote"), "{text}");
}

#[test]
fn an_rpc_that_hangs_does_not_count_as_one_without_a_later_vote() {
    let rig = staged(Rig::new(Shape::file(1).state_later()));
    rig.chain().hangs = true;
    let (code, text) = begin(&rig, &[]);
    assert!(code == 1 && text.contains("no response within"), "{text}");
}

#[test]
fn old_blocks_of_a_lagging_node_do_not_show_that_a_key_is_unused() {
    let rig = staged(Rig::without_rpc(Shape::file(1).state_later()));
    rig.chain().block_time = Some(SystemTime::now() - Duration::from_secs(10));
    let (home, url) = (rig.cluster.home(1).to_owned(), rig.url.clone());
    let command =
        std::thread::spawn(move || run(&home, &["begin", "--from-chain", "--rpc", &url], ""));

    // Only the command reads blocks here. It would end after five, if they were new.
    let reads = || {
        let mut chain = rig.chain();
        chain.letters.push('a');
        chain.commits_asked.len()
    };
    let mut read = 0;
    for _ in 0..3 {
        read = wait::some(
            TIMEOUT,
            || "the command to read on".into(),
            || Some(reads()).filter(|it| *it > read + 5),
        );
    }

    rig.chain().block_time = None;
    wait::until(TIMEOUT, || "the command to end".into(), || reads() > 0 && command.is_finished());
    assert_eq!(command.join().unwrap().0, 0);
}

#[test]
fn a_node_that_is_waiting_for_the_old_signer_suffices_only_in_the_settings() {
    let rig = staged(Rig::new(Shape::file(1).state_later()));
    rig.chain().is_busy = true;
    let (code, text) = begin(&rig, &["--rpc", &rig.url]);
    assert!(code == 1 && text.contains("waiting for a signature"), "{text}");
    let (code, text) = begin(&rig, &[]);
    assert!(code == 0 && text.contains("does not show the open height"), "{text}");
    rig.wait_state("active");
}
