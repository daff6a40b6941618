//! Observes a staged key: one that is installed, but signs nothing until `cosigner begin`.

use std::path::Path;

use super::cli::run_ok;
use super::cluster::Cluster;
use super::wait::{self, TIMEOUT};

/// Whether `state show` reports that the key is staged.
pub fn has_staged_key(home: &Path) -> bool {
    run_ok(home, &["state", "show"], "")
        .contains("until you activate the key with `cosigner begin`")
}

/// Waits until a cosigner with a staged key has finished state recovery and has a quorum.
pub fn wait_recovered(cluster: &Cluster, id: usize) {
    let is_recovered = || {
        let readyz = cluster.get(id, "/readyz").map(|answer| answer.body);
        readyz.is_some_and(|readyz| {
            (readyz.contains("ceiling_reached") || readyz.contains("the key is staged"))
                && !readyz.contains("state_fenced")
                && !readyz.contains("below_threshold")
        })
    };
    wait::until(TIMEOUT, || cluster.log(id), is_recovered);
}
