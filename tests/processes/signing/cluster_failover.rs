//! Measures the gap in signing when the leader dies or hangs while the nodes of both followers are
//! voting.

use std::thread;
use std::time::{Duration, Instant};

use support::cluster::{Cluster, ClusterSpec};
use support::mock_node::{Kind, MockNode, NodeRequest, SignOutcome};
use support::rng::Rng;

/// The time between votes, as on a chain with very fast blocks.
const VOTE_INTERVAL: Duration = Duration::from_millis(50);

/// The longest permitted gap between signatures when the leader dies.
const MAX_GAP_AFTER_KILL: Duration = Duration::from_millis(500);

/// The longest permitted gap when the leader hangs, which only a timeout can detect.
const MAX_GAP_AFTER_HANG: Duration = Duration::from_millis(1500);

#[derive(Clone, Copy, Debug)]
enum LeaderFailure {
    /// `kill -9`: its connections break at once.
    Dies,
    /// SIGSTOP: its connections stay open, and nothing is answered.
    Hangs,
}

/// How long CometBFT retries one vote.
const VOTE_TIMEOUT: Duration = Duration::from_secs(10);

const FAILOVERS: usize = 10;
const VOTES_BEFORE: i64 = 10;
const VOTES_AFTER: i64 = 20;

/// Both nodes request the same vote concurrently, and both must get a signature. Returns the time
/// of the later reply.
fn vote(mock_nodes: &mut [&mut MockNode], height: i64) -> Instant {
    let ask = NodeRequest::new(Kind::Prevote, height, [7; 32]);
    thread::scope(|scope| {
        let threads: Vec<_> = mock_nodes
            .iter_mut()
            .map(|mock_node| scope.spawn(|| (mock_node.ask(&ask, VOTE_TIMEOUT), Instant::now())))
            .collect();
        threads
            .into_iter()
            .map(|thread| {
                let (outcome, at) = thread.join().unwrap();
                assert!(
                    matches!(outcome, SignOutcome::Signed(_)),
                    "height {height} is lost: {outcome:?}"
                );
                at
            })
            .max()
            .unwrap()
    })
}

/// The followers' nodes vote at a steady rate. The leader fails between two votes, after a delay of
/// `phase`. Returns the longest gap between two signatures.
fn fail_over(
    cluster: &mut Cluster,
    mock_nodes: &mut [MockNode],
    height: &mut i64,
    (failure, phase): (LeaderFailure, Duration),
) -> Duration {
    let leader = cluster.wait_leader();
    let mut followers = Vec::new();
    let mut longest_gap = Duration::ZERO;
    for (index, mock_node) in mock_nodes.iter_mut().enumerate() {
        if index + 1 != leader {
            followers.push(mock_node);
        }
    }

    let end = *height + VOTES_BEFORE + VOTES_AFTER;
    let kill_at = *height + VOTES_BEFORE;
    let mut last = vote(&mut followers, *height);
    while *height < end {
        *height += 1;
        if *height == kill_at {
            thread::sleep(phase);
            match failure {
                LeaderFailure::Dies => cluster.kill(leader),
                LeaderFailure::Hangs => cluster.pause(leader),
            }
        }

        let signed_at = vote(&mut followers, *height);
        longest_gap = longest_gap.max(signed_at - last);
        thread::sleep(VOTE_INTERVAL.saturating_sub(last.elapsed()));
        last = signed_at;
    }

    *height += 1;
    match failure {
        LeaderFailure::Dies => cluster.start(leader),
        LeaderFailure::Hangs => cluster.resume(leader),
    }
    cluster.wait_ready(leader);
    longest_gap
}

fn assert_failovers_within(spec: ClusterSpec, failure: LeaderFailure, limit: Duration) {
    let mut rng = Rng::from_environment();
    let mut mock_nodes: Vec<MockNode> = (0..3).map(|_| MockNode::listen()).collect();
    let spec = mock_nodes
        .iter()
        .enumerate()
        .fold(spec, |spec, (index, mock_node)| spec.validator(index + 1, mock_node.address()));
    let mut cluster = Cluster::new(spec);
    cluster.start_all();
    for mock_node in &mut mock_nodes {
        mock_node.verify_with(cluster.public_key());
    }

    let mut height = 1;
    let mut gaps = Vec::new();
    for _ in 0..FAILOVERS {
        let phase = Duration::from_millis(rng.below(50));
        gaps.push(fail_over(&mut cluster, &mut mock_nodes, &mut height, (failure, phase)));
    }

    gaps.sort();
    println!("leader {failure:?}: longest time without a signature in each failover: {gaps:?}");
    let longest = gaps.last().copied().unwrap();
    assert!(longest <= limit, "{longest:?} without a signature; all failovers: {gaps:?}");
}

#[test]
#[ignore = "measures time, so it needs the release binary; step: failover"]
fn followers_sign_again_half_a_second_after_the_leader_died() {
    assert_failovers_within(ClusterSpec::new(2, 3), LeaderFailure::Dies, MAX_GAP_AFTER_KILL);
}

#[test]
#[ignore = "measures time, so it needs the release binary; step: failover"]
fn followers_sign_again_soon_after_the_leader_hangs() {
    assert_failovers_within(ClusterSpec::new(2, 3), LeaderFailure::Hangs, MAX_GAP_AFTER_HANG);
}

#[test]
#[ignore = "measures time, so it needs the release binary; step: failover"]
fn whole_key_followers_sign_again_half_a_second_after_the_leader_died() {
    assert_failovers_within(ClusterSpec::file(3), LeaderFailure::Dies, MAX_GAP_AFTER_KILL);
}

#[test]
#[ignore = "measures time, so it needs the release binary; step: failover"]
fn whole_key_followers_sign_again_soon_after_the_leader_hangs() {
    assert_failovers_within(ClusterSpec::file(3), LeaderFailure::Hangs, MAX_GAP_AFTER_HANG);
}
