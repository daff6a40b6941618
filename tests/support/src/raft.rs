//! Checks that a cluster's Raft group is working.

use std::fs;

use super::cluster::{Cluster, confirm_state_command};
use super::wait::{self, TIMEOUT};

/// The highest term of any running cosigner.
pub fn term(cluster: &Cluster) -> u64 {
    let term = |id| cluster.status(id)["term"].as_u64().unwrap();
    cluster.running().into_iter().map(term).max().unwrap()
}

fn applied_index(cluster: &Cluster, id: usize) -> Option<u64> {
    cluster.status(id)["raft_applied"].as_u64()
}

/// Waits until all running cosigners have applied a new entry. A node must be voting.
pub fn wait_commit(cluster: &Cluster) {
    let applied = || cluster.running().into_iter().map(|id| applied_index(cluster, id));
    let before = applied().max().unwrap();
    let what = || format!("an entry after {before:?}: {:?}", applied().collect::<Vec<_>>());
    wait::until(TIMEOUT, what, || applied().all(|index| index > before));
}

/// Erases a cosigner's state, runs `state rejoin`, and waits until it signs and votes again.
pub fn rejoin(cluster: &mut Cluster, id: usize) {
    cluster.kill(id);
    cluster.reboot(id);
    fs::remove_dir_all(cluster.home(id).join("state")).unwrap();
    confirm_state_command(cluster.home(id), "rejoin", "rejoin");

    cluster.start(id);
    cluster.wait_ready(id);
    let is_voter = || cluster.status(id)["raft_voter"] == true;
    wait::until(TIMEOUT, || format!("cosigner {id} to vote in elections"), is_voter);
}
