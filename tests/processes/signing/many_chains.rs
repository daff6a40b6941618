//! One cluster of real processes serves several chains, and several nodes of one chain. What
//! happens on one chain must not affect the others. Meanwhile a background chain signs
//! continuously, and must lose no vote.
//!
//! A handed-over chain reports `ceiling_reached`, just as a chain at its ceiling does.

#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing,
    clippy::string_slice
)]

use std::fs;
use std::path::Path;
use std::process::Output;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::sync::{Arc, Barrier};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use cosigner::types::PublicKey;
use support::cli::transfer_leadership;
use support::cluster::{Cluster, ClusterSpec, command, edit};
use support::mock_node::{KINDS, Kind, MockNode, NodeRequest, SignOutcome};
use support::placement::pin_leader;
use support::{key, secret, wait};

/// A vote that takes longer counts as lost, even if it is signed later.
const VOTE_TIMEOUT: Duration = Duration::from_secs(5);

/// Load on this machine does not explain a slower vote, but waiting for a timeout does.
const MAX_VOTE_LATENCY: Duration = Duration::from_millis(900);

/// The block hash in all requests that do not conflict.
const BLOCK: [u8; 32] = [7; 32];

/// A disturbance lasts until the background chain has requested this many heights.
const MIN_BACKGROUND_HEIGHTS: i64 = 10;

/// A chain that signs continuously in its own thread.
struct BackgroundChain {
    stop: Arc<AtomicBool>,
    heights: Arc<AtomicI64>,
    thread: JoinHandle<BackgroundResults>,
}

#[derive(Debug, Default)]
struct BackgroundResults {
    heights: i64,
    lost: Vec<String>,
    slowest: Duration,
}

impl BackgroundChain {
    fn start(mut mock_node: MockNode) -> Self {
        let stop = Arc::new(AtomicBool::new(false));
        let heights = Arc::new(AtomicI64::new(0));
        let (stopped, finished) = (Arc::clone(&stop), Arc::clone(&heights));
        let thread = thread::spawn(move || {
            let mut results = BackgroundResults::default();
            while !stopped.load(Ordering::Relaxed) {
                results.heights += 1;
                for kind in KINDS {
                    match mock_node
                        .ask(&NodeRequest::new(kind, results.heights, BLOCK), VOTE_TIMEOUT)
                    {
                        SignOutcome::Signed(_) => {
                            results.slowest = results.slowest.max(mock_node.took())
                        }
                        other => {
                            results.lost.push(format!("{kind:?} {}: {other:?}", results.heights))
                        }
                    }
                }
                finished.store(results.heights, Ordering::Relaxed);
                // Advance slowly enough to stay within the height jump limit.
                thread::sleep(Duration::from_millis(20));
            }
            results
        });
        Self { stop, heights, thread }
    }

    fn needs_more_heights(&self) -> bool {
        self.heights.load(Ordering::Relaxed) < MIN_BACKGROUND_HEIGHTS && !self.thread.is_finished()
    }

    fn stop_and_check(self) {
        wait::until(wait::TIMEOUT, || "the background chain".into(), || !self.needs_more_heights());
        self.stop.store(true, Ordering::Relaxed);
        let results = self.thread.join().unwrap();
        println!(
            "the steady chain: {} heights, slowest vote {:?}",
            results.heights, results.slowest
        );
        assert!(results.lost.is_empty(), "lost votes: {:#?}", results.lost);
    }
}

/// Creates a 2-of-3 cluster and the node of the background chain, which every cosigner dials.
fn cluster() -> (Cluster, MockNode) {
    let mut mock_node = MockNode::listen();
    let cluster = Cluster::new(ClusterSpec::new(2, 3).shared_node(&mock_node.address()));
    mock_node.verify_with(cluster.public_key());
    (cluster, mock_node)
}

fn assert_success(output: &Output, what: &str) {
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    let printed = format!("{}{}", text(&output.stdout), text(&output.stderr));
    assert!(output.status.success(), "{what}: {}\n{printed}", output.status);
}

/// Creates a key and mock nodes for a chain. Returns the `split-key` arguments and the nodes.
fn new_chain(cluster: &Cluster, chain: &str, node_count: usize) -> (Vec<String>, Vec<MockNode>) {
    let file = cluster.directory().join(format!("{chain}.json"));
    let public = key::write_throwaway(&file);
    let mock_node = |_| {
        let mut mock_node = MockNode::listen_for(chain);
        mock_node.verify_with(PublicKey::ed25519(public));
        mock_node
    };
    let mock_nodes: Vec<MockNode> = (0..node_count).map(mock_node).collect();

    let mut args: Vec<String> =
        ["split-key", "--chain-id", chain, "--threshold", "2", "--never-signed"]
            .map(str::to_owned)
            .to_vec();
    args.extend(["--key-file".to_owned(), file.display().to_string()]);
    for mock_node in &mock_nodes {
        args.extend(["--validator".to_owned(), mock_node.address()]);
    }
    (args, mock_nodes)
}

/// Adds a chain to the home directories of a stopped cluster.
fn join(cluster: &Cluster, chain: &str, node_count: usize) -> Vec<MockNode> {
    let (args, mock_nodes) = new_chain(cluster, chain, node_count);
    let homes = cluster.ids().into_iter().map(|id| cluster.home(id).to_owned());
    let output = command().args(args).arg("--join").args(homes).output().unwrap();
    assert_success(&output, "split-key --join");
    mock_nodes
}

fn settings_path(cluster: &Cluster, id: usize) -> std::path::PathBuf {
    cluster.home(id).join("cosigner.toml")
}

/// Returns the byte range of the tables that `split-key` added to the settings for a chain.
fn chain_tables_range(text: &str, chain: &str) -> (usize, usize) {
    let from = text.find(&format!("\n[[chain]]\nid = \"{chain}\"")).unwrap();
    let rest = &text[from + 1..];
    let to = rest.find("\n[[chain]]").map_or(text.len(), |at| from + 1 + at);
    (from, to)
}

/// Removes a chain and its nodes from a cosigner's settings. Returns the previous settings.
fn unconfigure_chain(cluster: &Cluster, id: usize, chain: &str) -> String {
    let before = fs::read_to_string(settings_path(cluster, id)).unwrap();
    let (from, to) = chain_tables_range(&before, chain);
    fs::write(settings_path(cluster, id), [&before[..from], &before[to..]].concat()).unwrap();
    before
}

/// Adds a line to the chain's table in every cosigner's settings.
fn add_chain_setting(cluster: &Cluster, chain: &str, line: &str) {
    for id in cluster.ids() {
        let text = fs::read_to_string(settings_path(cluster, id)).unwrap();
        let head = format!("\n[[chain]]\nid = \"{chain}\"\n");
        fs::write(settings_path(cluster, id), text.replace(&head, &format!("{head}{line}\n")))
            .unwrap();
    }
}

fn run_in_home(cluster: &Cluster, id: usize, args: &[&str]) {
    let output = command().args(args).arg("--home").arg(cluster.home(id)).output().unwrap();
    assert_success(&output, &args.join(" "));
}

#[track_caller]
fn sign(mock_node: &mut MockNode, height: i64) -> Duration {
    for kind in KINDS {
        let outcome = mock_node.ask(&NodeRequest::new(kind, height, BLOCK), VOTE_TIMEOUT);
        assert!(matches!(outcome, SignOutcome::Signed(_)), "{kind:?} {height}: {outcome:?}");
    }
    mock_node.took()
}

#[track_caller]
fn refused(mock_node: &mut MockNode, ask: &NodeRequest) -> String {
    match mock_node.ask(ask, VOTE_TIMEOUT) {
        SignOutcome::Refused(reason) => reason,
        other => panic!("{other:?}"),
    }
}

/// Returns the last denial for a chain, from the status of the first cosigner that has one.
fn last_denied(cluster: &Cluster, chain: &str) -> serde_json::Value {
    let denial_at = |id: usize| {
        let status = cluster.try_status(id)?;
        let chains = status["chains"].as_array()?.clone();
        let chain = chains.into_iter().find(|known| known["id"] == chain)?;
        Some(chain["last_denied"].clone()).filter(|denied| denied.is_object())
    };
    wait::some(
        VOTE_TIMEOUT,
        || format!("a denial of {chain} in a status"),
        || cluster.running().into_iter().find_map(denial_at),
    )
}

#[test]
fn refusals_and_floods_on_other_chains_do_not_disturb_a_healthy_chain() {
    let (mut cluster, mock_node) = cluster();
    let mut capped_node = join(&cluster, "capped-1", 1).remove(0);
    let mut partly_served_node = join(&cluster, "partly-1", 1).remove(0);
    let flooding_nodes = join(&cluster, "flooded-1", 2);

    for id in cluster.ids() {
        run_in_home(&cluster, id, &["state", "ceiling", "--chain-id", "capped-1", "--height", "3"]);
    }
    add_chain_setting(&cluster, "partly-1", "height_jump = { most = 50, per_second = 1 }");
    unconfigure_chain(&cluster, 1, "partly-1");
    cluster.start_all();

    // Without `--chain-id`, `explain` covers all chains.
    let mut missed = command();
    missed.args(["explain", "--missed", "--ops-listen", &cluster.ops(1).to_string()]);
    let missed = String::from_utf8(missed.output().unwrap().stdout).unwrap();
    assert!(missed.contains("capped-1:\n") && missed.contains("flooded-1:\n"), "{missed}");

    let background = BackgroundChain::start(mock_node);
    // Do this first, because a cosigner that has reached a ceiling is not ready.
    transfer_leadership(&cluster, 1);

    let stop = Arc::new(AtomicBool::new(false));
    let floods: Vec<_> = (1..)
        .zip(flooding_nodes)
        .map(|(number, mock_node)| {
            let stop = Arc::clone(&stop);
            thread::spawn(move || flood(mock_node, number, &stop))
        })
        .collect();

    for height in 1..=3 {
        sign(&mut capped_node, height);
    }
    for height in 4..30 {
        let reason = refused(&mut capped_node, &NodeRequest::new(Kind::Prevote, height, BLOCK));
        assert!(reason.contains("above the ceiling 3"), "{reason}");
    }
    let denied = last_denied(&cluster, "capped-1");
    assert_eq!(denied["reason"], "ceiling_reached");

    let slowest = (1..=20).map(|height| sign(&mut partly_served_node, height)).max().unwrap();
    assert!(slowest < MAX_VOTE_LATENCY, "a leader without the chain: {slowest:?}");
    let reason = refused(&mut partly_served_node, &NodeRequest::new(Kind::Proposal, 5_000, BLOCK));
    assert!(reason.contains("cosigner state raise"), "{reason}");
    let denied = last_denied(&cluster, "partly-1");
    assert_eq!((&denied["reason"], &denied["height"]), (&"height_jump".into(), &5_000.into()));
    assert!(denied["text"].as_str().unwrap().contains("cosigner state raise"));
    let shown = cluster.running().into_iter().any(|id| {
        let output = command()
            .args(["status", "--chain-id", "partly-1", "--home"])
            .arg(cluster.home(id))
            .output()
            .unwrap();
        String::from_utf8_lossy(&output.stdout).contains("last denied 5000/0/1")
    });
    assert!(shown, "`cosigner status` must show the denial");
    sign(&mut partly_served_node, 21);

    background.stop_and_check();
    stop.store(true, Ordering::Relaxed);
    let signed: usize = floods.into_iter().map(|flood| flood.join().unwrap()).sum();
    assert!(signed > 0);
    cluster.assert_running();

    // The message appears at most once per peer connection, not once per request.
    for log in cluster.logs() {
        let count = log.matches("is not serving this chain; the others are signing").count();
        assert!(count <= 12, "the message was logged {count} times");
    }
}

/// Requests this node's own block as fast as the replies arrive. Returns the number of signatures.
fn flood(mut mock_node: MockNode, number: u8, stop: &AtomicBool) -> usize {
    let mut signed = 0;
    let started_at = Instant::now();
    let mut requests: Option<(i64, [NodeRequest; 3])> = None;
    while !stop.load(Ordering::Relaxed) {
        // Derive the height from the clock, so that both nodes request the same heights together.
        let height = 1 + i64::try_from(started_at.elapsed().as_millis() / 100).unwrap();
        // A repeated proposal must keep its timestamp, because the stored signature covers that.
        requests.take_if(|(last, _)| *last != height);
        let new = || (height, KINDS.map(|kind| NodeRequest::new(kind, height, [number; 32])));
        for request in &requests.get_or_insert_with(new).1 {
            match mock_node.ask(request, VOTE_TIMEOUT) {
                SignOutcome::Signed(_) => signed += 1,
                SignOutcome::Refused(_) => {}
                other => panic!("{other:?}"),
            }
        }
    }
    signed
}

#[test]
fn two_nodes_with_conflicting_votes_get_at_most_one_signed_and_stay_connected() {
    let (mut cluster, mock_node) = cluster();
    let mut two = join(&cluster, "two-nodes-1", 2);
    // Only the leader dials the two nodes, because placement would otherwise spread them.
    for id in [2, 3] {
        edit(&cluster, id, |text| {
            let mut config: toml::Table = text.parse().unwrap();
            let nodes = config["validator"].as_array_mut().unwrap();
            nodes.retain(|node| node["chain_id"].as_str() != Some("two-nodes-1"));
            toml::to_string(&config).unwrap()
        });
    }
    cluster.start_all();
    pin_leader(&cluster, 1);
    let background = BackgroundChain::start(mock_node);

    let mut second = two.remove(1);
    let mut first = two.remove(0);
    sign(&mut first, 1);
    sign(&mut second, 2);
    let connections = (first.accepted(), second.accepted());

    let (mut races, mut wins) = (0, 0);
    while races < 25 || background.needs_more_heights() {
        let height = 10 + 2 * races;
        races += 1;

        // Send conflicting votes at the same instant.
        let requests =
            [[1; 32], [2; 32]].map(|block| NodeRequest::new(Kind::Prevote, height, block));
        let outcomes = ask_concurrently(&mut first, &mut second, &requests);
        let winners =
            outcomes.iter().filter(|outcome| matches!(outcome, SignOutcome::Signed(_))).count();
        // If the leader is slow, two cosigners coordinate, and each may be blocked by the other's
        // vote. Then neither wins.
        assert!(winners <= 1, "{outcomes:?}");
        wins += winners;
        let lost = outcomes.iter().find_map(|outcome| match outcome {
            SignOutcome::Refused(reason) => Some(reason),
            _ => None,
        });
        assert!(lost.is_some_and(|reason| reason.contains("conflicting data")), "{outcomes:?}");

        // Both nodes then precommit the same block with different timestamps, and get the same
        // signature.
        let requests = [0, 1].map(|_| NodeRequest::new(Kind::Precommit, height + 1, BLOCK));
        assert_ne!(requests[0].fields.timestamp(), requests[1].fields.timestamp());
        match ask_concurrently(&mut first, &mut second, &requests) {
            [SignOutcome::Signed(one), SignOutcome::Signed(other)] => {
                assert_eq!(one.signature, other.signature);
                assert_eq!(one.timestamp, other.timestamp);
            }
            outcomes => panic!("{outcomes:?}"),
        }
    }

    assert!(i64::try_from(wins).unwrap() * 5 >= races * 4, "only {wins} of {races} were signed");
    assert_eq!((first.accepted(), second.accepted()), connections, "a connection was dropped");
    background.stop_and_check();
}

fn ask_concurrently(
    first: &mut MockNode,
    second: &mut MockNode,
    requests: &[NodeRequest; 2],
) -> [SignOutcome; 2] {
    let barrier = Barrier::new(2);
    let ask = |mock_node: &mut MockNode, ask: &NodeRequest| {
        barrier.wait();
        mock_node.ask(ask, VOTE_TIMEOUT)
    };
    thread::scope(|scope| {
        let other = scope.spawn(|| ask(second, &requests[1]));
        [ask(first, &requests[0]), other.join().unwrap()]
    })
}

#[test]
fn chain_is_added_one_cosigner_at_a_time_while_another_chain_signs() {
    let (mut cluster, mock_node) = cluster();
    cluster.start_all();
    let background = BackgroundChain::start(mock_node);

    let passphrase = cluster.directory().join("passphrase");
    secret::write(&passphrase, "correct horse");
    let (args, mut mock_nodes) = new_chain(&cluster, "added-1", 1);
    let out = cluster.directory().join("files");
    let list = cluster.home(2).join("cluster.toml");
    let output = command()
        .args(args)
        .args([Path::new("--members"), &list, Path::new("--out"), &out])
        .arg("--passphrase-file")
        .arg(&passphrase)
        .output()
        .unwrap();
    assert_success(&output, "split-key --members");

    let mut added_chain_node = mock_nodes.remove(0);
    let passphrase = passphrase.display().to_string();
    for (index, id) in cluster.ids().into_iter().enumerate() {
        let file = out.join(format!("cosigner-{id}.share")).display().to_string();
        let import = ["share", "import", &file, "--passphrase-file", &passphrase];
        cluster.terminate(id);
        run_in_home(&cluster, id, &import);
        run_in_home(&cluster, id, &["config", "check"]);
        cluster.start(id);
        cluster.wait_ready(id);

        // The cosigner asks its peers first, because they may know of a ceiling or another signer.
        assert!(cluster.log(id).contains(": waiting for cosigners"), "{}", cluster.log(id));
        // The chain signs as soon as two of the three cosigners have their shares.
        if index > 0 {
            sign(&mut added_chain_node, i64::try_from(id).unwrap());
        }
    }

    for leader in cluster.ids() {
        transfer_leadership(&cluster, leader);
        sign(&mut added_chain_node, 10 + i64::try_from(leader).unwrap());
    }
    background.stop_and_check();
}

/// A chain that was unconfigured at the first start counts as handed over when it returns, because
/// another signer may have used the key meanwhile.
#[test]
fn chain_removed_before_its_first_start_is_handed_over_when_added_back() {
    let (mut cluster, _mock_node) = cluster();
    let mut removed_chain_node = join(&cluster, "removed-1", 1).remove(0);
    let before: Vec<String> =
        cluster.ids().into_iter().map(|id| unconfigure_chain(&cluster, id, "removed-1")).collect();
    cluster.start_all();
    cluster.wait_all_ready();

    for (id, text) in (1..).zip(before) {
        cluster.terminate(id);
        fs::write(settings_path(&cluster, id), text).unwrap();
    }
    cluster.ids().into_iter().for_each(|id| cluster.start(id));

    for id in cluster.ids() {
        wait_handed_over(&cluster, id);
    }
    let reason = refused(&mut removed_chain_node, &NodeRequest::new(Kind::Prevote, 12, BLOCK));
    assert!(reason.contains("handed over to another signer"), "{reason}");
}

#[test]
fn chain_is_removed_and_added_back_one_cosigner_at_a_time_while_another_signs() {
    let (mut cluster, mock_node) = cluster();
    let mut removed_chain_node = join(&cluster, "removed-1", 1).remove(0);
    cluster.start_all();
    let background = BackgroundChain::start(mock_node);
    sign(&mut removed_chain_node, 5);

    let mut before = Vec::new();
    for id in cluster.ids() {
        cluster.terminate(id);
        before.push(unconfigure_chain(&cluster, id, "removed-1"));
        run_in_home(&cluster, id, &["config", "check"]);
        cluster.start(id);
        cluster.wait_ready(id);
        // The other two cosigners sign without waiting for the one that lacks the chain.
        if id == 1 {
            let slowest =
                (6..20).map(|height| sign(&mut removed_chain_node, height)).max().unwrap();
            assert!(slowest < MAX_VOTE_LATENCY, "{slowest:?}");
        }
    }

    for (id, text) in (1..).zip(before) {
        cluster.terminate(id);
        fs::write(settings_path(&cluster, id), text).unwrap();
        cluster.start(id);
        // Another signer may have used the key while nobody served the chain.
        wait_handed_over(&cluster, id);
    }

    background.stop_and_check();
    for id in cluster.ids() {
        cluster.terminate(id);
    }
    for id in cluster.ids() {
        run_in_home(&cluster, id, &["state", "raise", "--chain-id", "removed-1", "--height", "20"]);
    }
    cluster.start_all();
    cluster.wait_all_ready();

    let reason = refused(&mut removed_chain_node, &NodeRequest::new(Kind::Prevote, 12, BLOCK));
    assert!(reason.contains("height regression"), "the watermark must be kept: {reason}");
    sign(&mut removed_chain_node, 21);
}

/// Waits until a cosigner is ready, and has a key that is handed over.
fn wait_handed_over(cluster: &Cluster, id: usize) {
    let is_handed_over = |status: serde_json::Value| {
        let mut chains = status["chains"].as_array().unwrap().iter();
        status["ready"] == true && chains.any(|chain| chain["key_state"] == "handed_over")
    };
    let holds = || cluster.try_status(id).is_some_and(is_handed_over);
    wait::until(VOTE_TIMEOUT, || cluster.log(id), holds);
}
