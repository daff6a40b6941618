//! Measures how much noisy chains slow down the votes of the other chains on one cluster.
//!
//! A 2-of-3 cluster has one key per chain, and each chain has two nodes that request the same
//! votes. In the first run, all chains behave. In the second, one chain sends garbage as fast as it
//! is answered, and another requests conflicting votes. In the third, one chain has a 1 MiB vote
//! extension every second. The latency of the quiet chains is compared with the first run.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use cosigner::privval::proto::message::Sum;
use cosigner::privval::{VoteKind, proto};
use cosigner::types::PublicKey;
use support::cluster::{Cluster, ClusterSpec};
use support::node::{Node, Outcome, content};
use tokio::runtime::Builder;
use tokio::sync::Barrier;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until};

use crate::chains::{Chain, configure, make_chains, vote};
use crate::row::percentile;

/// What to run.
pub(crate) struct Plan {
    /// The number of chains. The last one or two make the noise.
    pub(crate) chains: usize,
    /// The number of votes that each node requests in each run.
    pub(crate) votes: u64,
}

/// The time between a node's votes.
const VOTE_INTERVAL: Duration = Duration::from_millis(100);

/// How often the losing node repeats its conflicting request.
const CONFLICT_RETRIES: u32 = 10;

/// Length of the large extension.
const EXTENSION_BYTES: usize = 1024 * 1024;

/// The results of the quiet chains in one run.
#[derive(Default)]
struct Run {
    took: Vec<Duration>,
    lost: u64,
}

/// What the noisy chains do.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Noise {
    None,
    GarbageAndConflict,
    Extensions,
}

/// Performs the three runs and prints their results.
pub(crate) fn measure(plan: &Plan) {
    let runtime = Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap();
    let mut cluster = Cluster::new(ClusterSpec::new(2, 3));
    let mut chains = runtime.block_on(make_chains::<2>(&cluster, plan.chains));
    configure(&cluster, &chains);
    cluster.start_all();

    println!(
        "2-of-3 shares, {} chains with 2 validators each, a vote every {} ms, {} votes each:",
        plan.chains,
        VOTE_INTERVAL.as_millis(),
        plan.votes,
    );

    let noises = [
        ("all behave", Noise::None),
        ("one chain sends garbage, one asks for conflicts", Noise::GarbageAndConflict),
        ("one chain has an extension of 1 MiB each second", Noise::Extensions),
    ];
    let mut baseline = None;
    for (number, (name, noise)) in noises.into_iter().enumerate() {
        // Each run starts above the heights of the previous one, which cannot be signed again.
        let first = 1 + i64::try_from(number).unwrap() * 1_000;
        let (run, noisy) = runtime.block_on(votes(&mut chains, plan.votes, first, noise));

        let p99 = print(name, run, noisy);
        let baseline = *baseline.get_or_insert(p99);
        println!("    p99 / p99 of the first run: {:.2}", p99 / baseline);
        let mebibytes = |id| format!("{:.1}", cluster.resident_kib(id) as f64 / 1024.0);
        let memory: Vec<String> = cluster.ids().into_iter().map(mebibytes).collect();
        println!("    resident memory of each member: {} MiB", memory.join(", "));
    }

    cluster.assert_running();
}

fn print(name: &str, run: Run, noisy: u64) -> f64 {
    let [p50, p99, max] = [50, 99, 100].map(|percent| percentile(&run.took, percent));
    println!("  {name}:");
    println!(
        "    {} votes of the other chains, {} lost; {p50:.3} {p99:.3} {max:.3} ms (p50 p99 most)",
        run.took.len(),
        run.lost,
    );
    if noisy > 0 {
        println!("    {noisy} noisy requests meanwhile");
    }
    p99
}

/// Runs all nodes at once, from height `first`. The last two chains make the noise, and are never
/// measured. Returns the quiet chains' results and the number of noisy requests.
async fn votes(chains: &mut [Chain<2>], votes: u64, first: i64, noise: Noise) -> (Run, u64) {
    let quiet = chains.len() - 2;
    let ended = Arc::new(AtomicBool::new(false));
    let noisy = Arc::new(AtomicU64::new(0));
    let mut others = JoinSet::new();
    for chain in &mut chains[quiet..] {
        let nodes = chain.nodes.take().unwrap();
        let key = chain.key.clone();
        let is_last = others.len() == 1;
        let ended = ended.clone();
        let noisy = noisy.clone();
        others.spawn(async move {
            let nodes = match (noise, is_last) {
                (Noise::None, _) => vote_in_lockstep(nodes, key, votes, first).await.0,
                (Noise::GarbageAndConflict, false) => send_garbage(nodes, &ended, &noisy).await,
                (Noise::GarbageAndConflict, true) => {
                    send_conflicts(nodes, first, &ended, &noisy).await
                }
                (Noise::Extensions, false) => vote_in_lockstep(nodes, key, votes, first).await.0,
                (Noise::Extensions, true) => {
                    send_extensions(nodes, &key, first, &ended, &noisy).await
                }
            };
            (is_last, nodes)
        });
    }

    let mut running = JoinSet::new();
    for (number, chain) in chains[..quiet].iter_mut().enumerate() {
        let nodes = chain.nodes.take().unwrap();
        let key = chain.key.clone();
        running.spawn(async move {
            // Stagger the chains.
            sleep(VOTE_INTERVAL * u32::try_from(number).unwrap() / 20).await;
            (number, vote_in_lockstep(nodes, key, votes, first).await)
        });
    }

    let mut run = Run::default();
    while let Some(done) = running.join_next().await {
        let (number, (nodes, part)) = done.unwrap();
        chains[number].nodes = Some(nodes);
        run.took.extend(part.took);
        run.lost += part.lost;
    }

    ended.store(true, Ordering::Relaxed);
    while let Some(done) = others.join_next().await {
        let (is_last, nodes) = done.unwrap();
        chains[quiet + usize::from(is_last)].nodes = Some(nodes);
    }

    (run, noisy.load(Ordering::Relaxed))
}

/// Runs the two nodes of one chain in lockstep.
async fn vote_in_lockstep(
    nodes: [Node; 2],
    key: PublicKey,
    votes: u64,
    first: i64,
) -> ([Node; 2], Run) {
    let step = Arc::new(Barrier::new(2));
    let begin = Instant::now();

    let [a, b] = nodes.map(|mut node| {
        let step = step.clone();
        let key = key.clone();
        tokio::spawn(async move {
            let mut run = Run::default();
            for number in 0..votes {
                sleep_until(begin + VOTE_INTERVAL * u32::try_from(number).unwrap()).await;
                step.wait().await;
                let fields = vote(first, number);
                let asked = node.ask(&fields, None).await;
                match asked.outcome {
                    Outcome::Signed(signed) => {
                        content::verify(node.chain(), &key, &fields, None, &signed).unwrap();
                        run.took.push(asked.took);
                    }
                    _ => run.lost += 1,
                }
            }
            (node, run)
        })
    });

    let (a, mut run) = a.await.unwrap();
    let (b, other) = b.await.unwrap();
    run.took.extend(other.took);
    run.lost += other.lost;
    ([a, b], run)
}

/// Sends invalid requests as fast as they are answered. One in a hundred breaks the connection.
async fn send_garbage(mut nodes: [Node; 2], ended: &AtomicBool, noisy: &AtomicU64) -> [Node; 2] {
    let mut number = 0_u64;
    while !ended.load(Ordering::Relaxed) {
        for node in &mut nodes {
            number += 1;
            let wrong =
                proto::SignVoteRequest { chain_id: node.chain().to_owned(), ..Default::default() };
            // Two consecutive numbers, so that each of the two nodes sends bytes that do not
            // decode.
            let answered = if number % 200 < 2 {
                match node.accept().await {
                    Ok(wire) => wire.send_raw(&[0xff; 64]).await,
                    Err(fault) => Err(fault),
                }
            } else {
                node.exchange(Sum::SignVoteRequest(wrong)).await.map(drop)
            };
            match answered {
                Ok(()) => drop(noisy.fetch_add(1, Ordering::Relaxed)),
                Err(_) => node.hang_up(),
            }
        }
    }
    nodes
}

/// Requests two different blocks at each height. The losing node keeps retrying.
async fn send_conflicts(
    mut nodes: [Node; 2],
    first: i64,
    ended: &AtomicBool,
    noisy: &AtomicU64,
) -> [Node; 2] {
    let mut number = 0;
    while !ended.load(Ordering::Relaxed) {
        let height = first + number;
        number += 1;

        let [a, b] = &mut nodes;
        let precommit =
            |block| content::vote(VoteKind::Precommit, height, 0, content::block(block));
        let one = precommit(1);
        let other = precommit(2);
        let (first, second) = tokio::join!(a.ask(&one, None), b.ask(&other, None));
        let signed = |asked: &Outcome| matches!(asked, Outcome::Signed(_));
        assert!(!(signed(&first.outcome) && signed(&second.outcome)), "two blocks at {height}");

        let (loser, fields) = if signed(&first.outcome) { (b, &other) } else { (a, &one) };
        for _ in 0..CONFLICT_RETRIES {
            assert!(!signed(&loser.ask(fields, None).await.outcome), "two blocks at {height}");
        }

        noisy.fetch_add(u64::from(CONFLICT_RETRIES) + 2, Ordering::Relaxed);
        sleep(VOTE_INTERVAL).await;
    }
    nodes
}

/// Requests a precommit with a large extension every second.
async fn send_extensions(
    mut nodes: [Node; 2],
    key: &PublicKey,
    first: i64,
    ended: &AtomicBool,
    noisy: &AtomicU64,
) -> [Node; 2] {
    let extension = vec![0xe7; EXTENSION_BYTES];
    let mut height = first;
    while !ended.load(Ordering::Relaxed) {
        let fields = content::vote(VoteKind::Precommit, height, 0, content::block(1));
        let asked = nodes[0].ask(&fields, Some(&extension)).await;
        let Outcome::Signed(signed) = asked.outcome else { panic!("{asked:?}") };
        content::verify(nodes[0].chain(), key, &fields, Some(&extension), &signed).unwrap();
        noisy.fetch_add(1, Ordering::Relaxed);
        height += 1;
        sleep(Duration::from_secs(1)).await;
    }
    nodes
}
