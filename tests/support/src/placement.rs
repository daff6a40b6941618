//! Reads and forces a cluster's placement: which cosigner leads, which coordinates a chain's votes,
//! and which holds a node's connection.

use serde_json::Value;

use super::cli::run;
use super::cluster::Cluster;
use super::mock_node::MockNode;
use super::wait::{self, TIMEOUT};

/// The cosigner to which cosigner `id` sends a chain's votes.
pub fn coordinator(cluster: &Cluster, id: usize, chain: &str) -> Option<usize> {
    let status = cluster.try_status(id)?;
    let chain = status["chains"].as_array()?.iter().find(|entry| entry["id"] == chain)?;
    usize::try_from(chain["coordinator"].as_u64()?).ok()
}

/// Whether a cosigner's connection to the node at `address` is in this state.
fn is_in_state(cluster: &Cluster, id: usize, address: &str, state: &str) -> bool {
    let is_match = |node: &Value| node["address"] == address && node["state"] == state;
    let status = cluster.try_status(id).unwrap_or_default();
    status["validators"].as_array().is_some_and(|nodes| nodes.iter().any(is_match))
}

/// The holder of the node at `address`, or `None` while the connection is changing hands.
pub fn holder(cluster: &Cluster, address: &str) -> Option<usize> {
    let mut holders = cluster.running();
    holders.retain(|id| is_in_state(cluster, *id, address, "connected"));
    (holders.len() == 1).then(|| holders[0])
}

/// Waits until a cosigner is in the backlog of the node at `address`.
pub fn wait_in_backlog(cluster: &Cluster, id: usize, address: &str) {
    let is_waiting = || is_in_state(cluster, id, address, "waiting");
    wait::until(TIMEOUT, || format!("cosigner {id} to wait for {address}"), is_waiting);
}

/// Waits until cosigner `id` holds the node at `address`, and coordinates its chain.
pub fn wait_served_by(cluster: &Cluster, id: usize, chain: &str, address: &str) {
    let placement = || (holder(cluster, address), coordinator(cluster, id, chain));
    let what = || format!("cosigner {id} to hold and coordinate {chain}, not {:?}", placement());
    wait::until(TIMEOUT, what, || placement() == (Some(id), Some(id)));
}

/// Makes the node hang up on cosigners until it has accepted cosigner `id`.
pub fn force_holder(cluster: &Cluster, node: &mut MockNode, id: usize) {
    let is_holder = || {
        let is_holder = node.ask_public_key(TIMEOUT).is_some()
            && is_in_state(cluster, id, &node.address(), "connected");
        if !is_holder {
            node.hang_up();
        }
        is_holder
    };
    wait::until(TIMEOUT, || format!("the node to accept cosigner {id}"), is_holder);
}

/// Makes cosigner `id` the leader with `leader transfer`, which suspends automatic transfers for
/// ten minutes.
pub fn pin_leader(cluster: &Cluster, id: usize) {
    let transfer = ["leader", "transfer", "--to", &id.to_string()];
    let leads = || {
        let (code, output) = run(cluster.home(cluster.wait_leader()), &transfer, "");
        assert!(matches!(code, 0 | 1), "{output}");
        code == 0 && cluster.wait_leader() == id
    };
    wait::until(TIMEOUT, || format!("cosigner {id} to lead"), leads);
}

/// Makes cosigner `id` the leader as if it had won an election, so that automatic transfers are not
/// suspended.
pub fn force_unpinned_leader(cluster: &mut Cluster, id: usize) {
    let leads = || {
        pin_leader(cluster, id);
        // A restart ends the suspension. The restarted leader usually starts an election before its
        // peers time out, and wins it.
        cluster.restart(id);
        cluster.wait_all_ready();
        cluster.wait_peers_connected();
        cluster.wait_leader() == id
    };
    wait::until(TIMEOUT, || format!("cosigner {id} to lead after a restart"), leads);
}
