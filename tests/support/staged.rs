//! Observes a staged key.

use std::path::Path;

use super::cli::told;
use super::cluster::Cluster;
use super::wait::{self, TIMEOUT};

pub fn waits(home: &Path) -> bool {
    told(home, &["state", "show"], "").contains("until you activate the key with `cosigner begin`")
}

/// Its state recovery has ended.
pub fn wait_proven(cluster: &Cluster, id: usize) {
    let is_proven = || {
        let said = cluster.get(id, "/readyz").map(|answer| answer.body);
        said.is_some_and(|said| {
            (said.contains("ceiling_reached") || said.contains("the key is staged"))
                && !said.contains("state_fenced")
                && !said.contains("below_threshold")
        })
    };
    wait::until(TIMEOUT, || cluster.log(id), is_proven);
}
