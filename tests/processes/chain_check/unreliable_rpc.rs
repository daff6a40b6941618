//! The chain check behind caches and failing proxies, and with unusual or hostile responses.
//!
//! A node may serve the newest commit before all votes are in it, and a cache may keep serving that
//! unfinished commit. The check must not conclude from it that the validator did not vote. Some
//! tests use the response format of Sei, a chain with its own fork of Tendermint.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;

use serde_json::Value;

use support::cli::run;
use support::cluster::{Cluster, ClusterSpec, edit};
use support::findings::wait_finding;
use support::mock_node::MockNode;
use support::rig::Rig;
use support::rpc::{Chain, serve, unfinished_commit};
use support::second_chain::add_chains;
use support::votes::signs;
use support::wait::{self, TIMEOUT};

fn staged(chain: impl FnOnce(&mut Chain)) -> Rig {
    let mut rig = Rig::new(ClusterSpec::file(1).state_later());
    chain(&mut rig.chain());
    rig.start_all();
    rig.wait_state("staged");
    rig
}

#[test]
fn unfinished_commit_in_a_cache_does_not_hide_a_foreign_vote() {
    let rig = Rig::new(ClusterSpec::file(1)).started();
    rig.chain().proxy = Some(Box::new(|path| (path == "/commit?height=5").then(unfinished_commit)));
    rig.commit(rig.foreign(5, 9));
    rig.wait_state("suspended");
}

#[test]
fn unreadable_commit_is_reported_blocks_no_later_height_and_is_retried() {
    let rig = Rig::new(ClusterSpec::new(2, 3)).started();
    let is_fifth = |path: &str| path.split('&').next() == Some("/commit?height=5");
    rig.chain().proxy = Some(Box::new(move |path| is_fifth(path).then(unfinished_commit)));
    rig.chain().commit(rig.foreign(5, 9));
    rig.chain().letters.push_str("aaa");
    rig.wait_compared(8);
    assert!(wait_finding(&rig.cluster, 2, "chain_check_blind").contains("block 5"));
    let is_unread = |id| rig.status(id)["chain_check"]["unread_height"] == 5;
    assert!(rig.cluster.ids().into_iter().any(is_unread));

    rig.chain().proxy = None;
    rig.wait_state("suspended");
    rig.wait_all(|chain| chain["chain_check"]["unread_height"].is_null());
}

#[test]
fn check_that_stands_still_while_votes_are_signed_is_reported() {
    let mut rig = Rig::new(ClusterSpec::file(1)).started();
    rig.sign(8);
    assert!(wait_finding(&rig.cluster, 1, "chain_check_blind").contains("height 2"));
    rig.wait_check(1, "stalled_height", 2);

    rig.chain().letters.push_str("aaaaa");
    rig.wait_check(1, "stalled_height", Value::Null);
}

#[test]
fn foreign_vote_in_the_newest_commit_is_found_during_a_halt() {
    let rig = Rig::new(ClusterSpec::file(1)).started();
    let mut chain = rig.chain();
    chain.commit(rig.foreign(4, 9));
    chain.letters.pop();
    drop(chain);
    rig.wait_state("suspended");
}

/// The old signer is slow, so only the final commits have its vote.
#[test]
fn begin_from_chain_does_not_take_cached_commits_for_blocks_without_a_vote() {
    let is_cached = |path: &str| path.starts_with("/commit") && !path.contains("nocache");
    let rig = staged(|chain| {
        chain.proxy = Some(Box::new(move |path| is_cached(path).then(unfinished_commit)));
    });
    let home = rig.cluster.home(1).to_owned();
    let command = thread::spawn(move || run(&home, &["begin", "--from-chain"], ""));

    for height in (3..=21).step_by(3) {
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
    assert!(code == 0 && text.contains("block 21 has a vote"), "{text}");
}

#[test]
fn begin_from_chain_outlasts_a_failing_proxy() {
    // The cosigner itself has no RPC, so the failures all reach the command. There are more of them
    // than one call retries.
    let mut rig = Rig::without_rpc(ClusterSpec::file(1).state_later());
    let mut requests = 0;
    rig.chain().proxy = Some(Box::new(move |_| {
        requests += 1;
        (5..15).contains(&requests).then(|| (502, "Bad Gateway".into()))
    }));
    rig.start_all();
    rig.wait_state("staged");

    let (code, text) = rig.run_with_blocks(1, &["begin", "--from-chain", "--rpc", &rig.url]);
    assert!(code == 0 && text.contains("HTTP 502"), "{text}");
}

#[test]
fn begin_sees_a_vote_at_seis_open_height_and_names_a_missing_route() {
    let rig = staged(|chain| {
        (chain.is_sei, chain.letters, chain.open_prevote) = (true, "aaaa".into(), Some((5, 0)));
    });
    let state = r#"{"height":"4","round":0,"step":3}"#;
    let begin = || run(rig.cluster.home(1), &["begin", "--state-file", "-"], state);
    let (code, text) = begin();
    assert!(code == 3 && text.contains("the open height has a vote"), "{text}");

    let hidden = |path: &str| path.starts_with("/consensus_state").then(|| (401, "".into()));
    rig.chain().proxy = Some(Box::new(hidden));
    let (code, text) = begin();
    assert!(code == 0 && text.contains("does not offer /consensus_state"), "{text}");
}

/// Puts evidence of a double sign at height 3 into block 5.
fn add_evidence(rig: &mut Rig) {
    let pair = [rig.sign(3), rig.foreign(3, 9)];
    let mut chain = rig.chain();
    chain.evidence.insert(5, pair);
    chain.letters.push_str("aaa");
}

#[test]
fn evidence_is_read_in_seis_form_and_from_a_block_of_32_mib() {
    for (is_sei, transaction_bytes) in [(true, 0), (false, (32 << 20) / 3 * 4)] {
        let mut rig = Rig::new(ClusterSpec::file(1)).started();
        rig.chain().is_sei = is_sei;
        rig.chain().transaction_bytes = transaction_bytes;
        add_evidence(&mut rig);
        rig.wait_check(1, "evidence_height", 3);
        rig.wait_state("suspended");
    }
}

#[test]
fn unreadable_evidence_is_reported_and_requested_again() {
    let mut rig = Rig::new(ClusterSpec::file(1)).started();
    rig.chain().fails_at = Some("/block");
    add_evidence(&mut rig);
    assert!(wait_finding(&rig.cluster, 1, "chain_check_blind").contains("block 5"));
    rig.wait_check(1, "unread_evidence_height", 5);

    rig.chain().fails_at = None;
    rig.wait_check(1, "evidence_height", 3);
    rig.wait_check(1, "unread_evidence_height", Value::Null);
}

const MAX_MEMORY_KIB: u64 = 128 << 10;

/// Responses of the largest permitted size that cost a parser the most memory: small objects in a
/// list that is read, one long string, one long key, and deep nesting.
fn worst_responses(bytes: usize, [before, after]: [&str; 2]) -> [Arc<str>; 4] {
    let room = bytes - 200;
    let fillers = [
        r#"{"":0},"#.repeat(room / 7) + "0",
        format!(r#"{{"signature":"{}"}}"#, "A".repeat(room)),
        format!(r#"{{"{}":0}}"#, "A".repeat(room)),
        "[".repeat(room),
    ];
    fillers.map(|filler| format!("{before}[{filler}]{after}").into())
}

/// Returns the peak memory of cosigner 1 while it checks 20 chains. Each chain has `urls` RPCs,
/// which answer with `worst_responses`. Only the commit at height 40 is small: it announces
/// evidence, so that the cosigner also requests the block.
fn peak_memory_kib(urls: usize, responses_per_chain: usize) -> u64 {
    let commit = [r#"{"canonical":true,"signed_header":{"commit":{"signatures":"#, "}}}"];
    let commits = worst_responses(8 << 20, commit);
    let blocks = worst_responses(64 << 20, [r#"{"block":{"evidence":"#, "}}"]);
    let announcement =
        r#"{"signed_header":{"header":{"evidence_hash":"AB"},"commit":{"signatures":[]}}}"#;

    let ids: Vec<&'static str> = (0..20).map(|number| &*format!("c-{number}").leak()).collect();
    let first_node = MockNode::listen();
    let mut cluster = Cluster::new(ClusterSpec::new(2, 3).shared_node(&first_node.address()));
    let mut nodes = add_chains(&cluster, &ids);

    let mut served = Vec::new();
    for (number, id) in ids.into_iter().enumerate() {
        let count = Arc::new(AtomicUsize::new(0));
        served.push(Arc::clone(&count));
        let (commits, block) = (commits.clone(), Arc::clone(&blocks[number % 4]));
        let proxy = move |path: &str| match path.split(['?', '&']).collect::<Vec<_>>()[..] {
            ["/commit", "height=40", ..] => Some((200, announcement.into())),
            ["/commit", ..] => {
                Some((200, Arc::clone(&commits[count.fetch_add(1, Ordering::Relaxed) % 4])))
            }
            ["/block", ..] => Some((200, Arc::clone(&block))),
            _ => None,
        };

        let chain = Chain {
            letters: "a".repeat(40),
            id: Some(id),
            proxy: Some(Box::new(proxy)),
            ..Chain::default()
        };
        let chain = Arc::new(chain.into());
        let urls: Vec<String> = (0..urls).map(|_| serve(&chain, "00".repeat(20))).collect();
        let line = format!("\nid = \"{id}\"\n");
        edit(&cluster, 1, |text| text.replacen(&line, &format!("{line}rpc = {urls:?}\n"), 1));
    }

    cluster.start_all();
    let has_served =
        |count: &Arc<AtomicUsize>| count.load(Ordering::Relaxed) >= responses_per_chain;
    wait::until(TIMEOUT, || cluster.log(1), || served.iter().all(has_served));
    signs(&mut nodes[0], 41);

    let peak = cluster.peak_kib(1);
    println!("peak memory with {urls} URLs for each chain: {} MiB", peak >> 10);
    peak
}

#[test]
#[ignore = "keeps both cores busy; step: rpc-memory"]
fn worst_responses_on_twenty_chains_take_less_than_128_mib() {
    for urls in [1, 3] {
        let peak = peak_memory_kib(urls, 16 * urls);
        assert!(peak < MAX_MEMORY_KIB, "{peak} KiB");
    }
}
