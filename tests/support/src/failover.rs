//! Kills cosigners under a real node, and checks the node's chain afterwards.

use super::cluster::Cluster;
use super::comet::Comet;
use super::wait;
use super::wait::TIMEOUT;

/// What happened to the connection between the node and the cluster.
#[derive(Default)]
pub struct FailoverStats {
    /// How often the cosigner that held the connection was killed.
    pub holders_killed: usize,
}

/// Kills a cosigner, checks that the chain continues without it, and starts it again.
pub fn kill_and_restart(
    cluster: &mut Cluster,
    node: &mut Comet,
    id: usize,
    stats: &mut FailoverStats,
) {
    if cluster.holder() == Some(id) {
        stats.holders_killed += 1;
    }

    cluster.kill(id);
    node.wait_blocks(10, TIMEOUT);

    cluster.start(id);
    cluster.wait_ready(id);
    cluster.wait_leader();
    node.wait_blocks(5, TIMEOUT);
}

/// The cosigner that holds the node's connection. Waits if a failover is in progress.
pub fn wait_holder(cluster: &Cluster) -> usize {
    wait::some(TIMEOUT, || "a member that holds the connection".into(), || cluster.holder())
}

/// Asserts that every commit has our signature, and that each lost connection pushed at most one
/// commit past round 0.
pub fn check_every_commit(node: &Comet, stats: &FailoverStats) {
    let commits = node.commits(node.height() - 1);
    // Flag 2 is CometBFT's `BlockIDFlagCommit`: a signature for the block.
    let unsigned: Vec<_> = commits.iter().filter(|commit| commit.flag != 2).collect();
    assert!(unsigned.is_empty(), "commits without our signature: {unsigned:?}");

    let late: Vec<_> = commits.iter().filter(|commit| commit.round != 0).collect();
    assert!(
        late.len() <= stats.holders_killed,
        "{} commits after round 0, but the connection died only {} times: {late:?}",
        late.len(),
        stats.holders_killed,
    );

    println!(
        "{}: {} blocks, {} after round 0, connection holder killed {} times",
        node.version(),
        commits.len(),
        late.len(),
        stats.holders_killed,
    );
}
