//! Checks and waits for a staged key, which is installed but signs nothing until `cosigner begin`
//! activates it.

use std::path::Path;

use serde_json::Value;

use super::cli::run_ok;
use super::cluster::Cluster;
use super::wait::{self, TIMEOUT};

/// Whether `state show` reports that the key is staged.
pub fn has_staged_key(home: &Path) -> bool {
    run_ok(home, &["state", "show"], "")
        .contains("until you activate the key with `cosigner begin`")
}

/// Waits until a cosigner with an inactive key has finished state recovery and has a quorum.
pub fn wait_recovered(cluster: &Cluster, id: usize) {
    let is_recovered = || cluster.try_status(id).is_some_and(|status| awaits_activation(&status));
    wait::until(TIMEOUT, || cluster.log(id), is_recovered);
}

/// Whether a status has a key that does not sign, although the cosigner has a quorum.
pub fn awaits_activation(status: &Value) -> bool {
    let has_reason = |code: &str| status["not_ready"].as_array().unwrap().contains(&code.into());
    let chains = status["chains"].as_array().unwrap();
    // Earlier releases report only `key_state`.
    let is_stopped =
        chains.iter().any(|chain| !chain["stopped"].is_null() || chain["key_state"] == "staged");
    (is_stopped || has_reason("ceiling_reached"))
        && !has_reason("state_fenced")
        && !has_reason("below_threshold")
}
