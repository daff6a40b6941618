//! Three nodes with one key ask three cosigners for conflicting blocks at the same instant, while
//! cosigners are killed or paused. The oracle checks the shares and approvals in all cosigners'
//! logs.

use std::collections::BTreeMap;
use std::sync::{Arc, Barrier, Mutex};
use std::thread;
use std::time::{Duration, Instant};

use support::cluster::{Cluster, ClusterSpec};
use support::double_sign_oracle;
use support::mock_node::{KINDS, Kind, MockNode, NodeRequest, SignOutcome};
use support::rng::Rng;

use crate::chaos::log_gap::{self, LogGap};
use crate::chaos::oracle;

/// The number of heights to request: `COSIGNER_TEST_HEIGHTS`, or 60 by default.
fn heights() -> usize {
    std::env::var("COSIGNER_TEST_HEIGHTS").map_or(60, |heights| heights.parse().unwrap())
}

/// How long a node waits for a reply before it continues with the next step.
const REPLY_TIMEOUT: Duration = Duration::from_secs(1);

/// Much longer than a leader election takes.
const PAUSE_DURATION: Duration = Duration::from_secs(3);

/// The outcome of every request, by height and kind, with the number of the node that sent it.
type OutcomesByStep = Mutex<BTreeMap<(i64, Kind), Vec<(u8, SignOutcome)>>>;

/// Builds a request for a block that only node `number` votes for.
fn ask(number: u8, height: i64, kind: Kind) -> NodeRequest {
    NodeRequest::new(kind, height, [number; 32])
}

/// Runs one node through all heights and kinds, in lockstep with the other two.
fn run_node(mut mock_node: MockNode, number: u8, start: &Barrier, outcomes: &OutcomesByStep) {
    for height in (1..).take(heights()) {
        for kind in KINDS {
            start.wait();
            let outcome = mock_node.ask(&ask(number, height, kind), REPLY_TIMEOUT);
            outcomes.lock().unwrap().entry((height, kind)).or_default().push((number, outcome));
        }
    }
}

/// What a fault injector did.
#[derive(Default)]
struct Faults {
    count: usize,
    log_gaps: Vec<LogGap>,
}

/// In about one step of twenty, kills one or two cosigners at a random instant during the requests,
/// and restarts them a few steps later.
fn kill_members(cluster: &mut Cluster, rng: &mut Rng, start: &Barrier) -> Faults {
    // Each entry is (steps until the restart, member ID).
    let mut dead: Vec<(usize, usize)> = Vec::new();
    let mut faults = Faults::default();
    for step in 0..heights() * KINDS.len() {
        dead.retain_mut(|(steps, id)| {
            if *steps == 0 {
                cluster.start(*id);
            }
            steps.checked_sub(1).map(|left| *steps = left).is_some()
        });

        start.wait();
        let victims = match rng.below::<u8>(60) {
            0 => 2,
            1 | 2 => 1,
            _ => 0,
        };
        for _ in 0..victims {
            let running = cluster.running();
            // Keep one cosigner running, so that a wrong share can still be released.
            if running.len() < 2 {
                break;
            }
            thread::sleep(Duration::from_micros(100) * rng.below(30));
            let victim = rng.pick(&running);
            println!("step {step}: kill -9 of member {victim}");
            cluster.kill(victim);
            dead.push((rng.below(5), victim));
            faults.count += 1;
            faults.log_gaps.push(LogGap::after_kill(cluster, victim));
        }
    }
    faults
}

/// Pauses a cosigner, often the leader, at a random instant during the requests. Resumes it during
/// a later step, after an election has had time to finish.
fn freeze_members(cluster: &mut Cluster, rng: &mut Rng, start: &Barrier) -> Faults {
    let mut paused: Option<(Instant, usize)> = None;
    let mut faults = Faults::default();
    for step in 0..heights() * KINDS.len() {
        start.wait();
        thread::sleep(Duration::from_micros(100) * rng.below(30));
        match paused {
            Some((until, id)) if Instant::now() >= until => {
                println!("step {step}: member {id} wakes up");
                cluster.resume(id);
                paused = None;
            }
            None if rng.below::<u8>(40) == 0 => {
                // Choose the leader two times out of three.
                let leader = cluster.leader_seen_by(1).filter(|_| rng.below::<u8>(3) > 0);
                let id = leader.unwrap_or_else(|| rng.pick(&cluster.ids()));
                println!("step {step}: member {id} is stopped");
                cluster.pause(id);
                paused = Some((Instant::now() + PAUSE_DURATION, id));
                faults.count += 1;
            }
            _ => {}
        }
    }

    if let Some((_, id)) = paused {
        cluster.resume(id);
    }
    faults
}

/// Checks that every signature is valid and that at most one block was signed at each step. Returns
/// the signed steps as `height/round/step`.
fn check_outcomes(outcomes: &BTreeMap<(i64, Kind), Vec<(u8, SignOutcome)>>) -> Vec<String> {
    let mut signed = Vec::new();
    for ((height, kind), outcomes) in outcomes {
        let hrs = format!("{height}/0/{}", kind.step());
        let invalid =
            outcomes.iter().find(|(_, outcome)| matches!(outcome, SignOutcome::Invalid(_)));
        assert!(invalid.is_none(), "at {hrs}: {invalid:?}");

        let blocks: Vec<u8> = outcomes
            .iter()
            .filter(|(_, outcome)| matches!(outcome, SignOutcome::Signed(_)))
            .map(|(number, _)| *number)
            .collect();
        assert!(blocks.len() <= 1, "at {hrs} the blocks of nodes {blocks:?} were signed");
        if !blocks.is_empty() {
            signed.push(hrs);
        }
    }
    signed
}

/// Stops all cosigners with SIGTERM, so that they write their queued log lines.
fn flush_logs(cluster: &mut Cluster) {
    // A cosigner that has only just started does not handle signals yet.
    let running = cluster.running();
    for id in cluster.ids().into_iter().filter(|id| !running.contains(id)) {
        cluster.start(id);
    }
    cluster.wait_peers_connected();

    for id in cluster.ids() {
        cluster.terminate(id);
    }
}

/// Injects faults while the nodes send requests.
type InjectFaults = fn(&mut Cluster, &mut Rng, &Barrier) -> Faults;

fn never_signs_two_blocks(spec: ClusterSpec, inject_faults: InjectFaults) {
    let mut rng = Rng::from_environment();
    let mock_nodes: Vec<MockNode> = (0..3).map(|_| MockNode::listen()).collect();
    let spec = mock_nodes
        .iter()
        .enumerate()
        .fold(spec.log_level(double_sign_oracle::LOG_LEVEL), |spec, (index, mock_node)| {
            spec.validator(index + 1, mock_node.address())
        });
    let mut cluster = Cluster::new(spec);
    cluster.start_all();

    let outcomes: Arc<OutcomesByStep> = Arc::default();
    let start = Arc::new(Barrier::new(mock_nodes.len() + 1));
    let node_threads: Vec<_> = mock_nodes
        .into_iter()
        .zip(1..)
        .map(|(mut mock_node, number)| {
            mock_node.verify_with(cluster.public_key());
            let start = Arc::clone(&start);
            let outcomes = Arc::clone(&outcomes);
            thread::spawn(move || run_node(mock_node, number, &start, &outcomes))
        })
        .collect();
    let Faults { count: fault_count, log_gaps } = inject_faults(&mut cluster, &mut rng, &start);
    for validator in node_threads {
        validator.join().unwrap();
    }

    flush_logs(&mut cluster);
    let releases = double_sign_oracle::collect(&cluster.logs());
    double_sign_oracle::assert_one_content_per_member(&releases);
    double_sign_oracle::assert_one_complete_content(&releases, cluster.quorum());
    let signed = check_outcomes(&outcomes.lock().unwrap());
    for hrs in &signed {
        let signers = double_sign_oracle::signers_at(&releases, hrs);
        assert!(
            log_gap::may_reach_quorum(&signers, &log_gaps, oracle::parse(hrs), cluster.quorum()),
            "the oracle missed a signature at {hrs}"
        );
    }

    let step_count = heights() * KINDS.len();
    println!(
        "{} of {step_count} steps signed, {} shares or approvals given, {fault_count} members in trouble",
        signed.len(),
        releases.len(),
    );
    // A run with few signatures or few faults proves nothing.
    assert!(
        signed.len() * 10 >= step_count * 6,
        "only {} of {step_count} steps were signed",
        signed.len()
    );
    assert!(fault_count * 75 >= heights(), "only {fault_count} faults were injected");
}

#[test]
#[ignore = "needs minutes; step: conflicts"]
fn split_key_never_signs_two_blocks_at_one_step() {
    never_signs_two_blocks(ClusterSpec::new(2, 3), kill_members);
}

#[test]
#[ignore = "needs minutes; step: conflicts"]
fn a_whole_key_never_signs_two_blocks_at_one_step() {
    never_signs_two_blocks(ClusterSpec::file(3), kill_members);
}

#[test]
#[ignore = "needs minutes; step: conflicts"]
fn whole_key_never_double_signs_when_cosigners_freeze_through_an_election() {
    never_signs_two_blocks(ClusterSpec::file(3), freeze_members);
}
