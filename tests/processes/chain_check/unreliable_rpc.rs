//! The chain check with unusual or hostile responses. Some tests use the response format of Sei, a
//! chain with its own fork of Tendermint.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use support::cli::run;
use support::cluster::{Cluster, ClusterSpec, edit};
use support::mock_node::MockNode;
use support::rig::Rig;
use support::rpc::{Chain, serve};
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
