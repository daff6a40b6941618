//! Distinguishes a request that was refused from one that was never decided.
//!
//! Silence alone proves nothing: on a busy machine, a signature that must not exist may simply be
//! late. A request counts as refused only in these cases:
//!
//! - The double-sign rule has denied it.
//! - Every cosigner that was asked for a share has answered, and too few have agreed.
//! - The cosigners that could have received it report that they cannot sign.

use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use serde_json::Value;

use super::cluster::Cluster;
use super::mock_node::{MockNode, NodeRequest, SignOutcome};
use super::wait::TIMEOUT;

/// How long a request stays open before the cosigners are asked why there is no answer.
const SILENCE_INTERVAL: Duration = Duration::from_secs(3);

/// Fragments of the rule's denials. Any other error only means that a cosigner has given up.
const DENIALS: [&str; 4] = ["regression", "conflicting data", "no SignBytes found", "ceiling"];

/// The failure text if some cosigners deny a request, while those that are offline might not. A
/// request that fails because an answer is missing has a different text.
const TOO_FEW_AGREED: &str = "too few cosigners could sign";

/// The reason codes with which a cosigner reports that it cannot get a signature.
const CANNOT_SIGN: [&str; 6] = [
    "state_fenced",
    "below_threshold",
    "ceiling_reached",
    "former_share",
    "key_unavailable",
    "no_key",
];

#[track_caller]
pub fn assert_refused(cluster: &Cluster, node: &mut MockNode, request: &NodeRequest) {
    assert!(is_refused(cluster, node, request), "{} was signed", request.fields.hrs());
}

/// Whether a request is refused (`true`) or signed (`false`). Panics if there is no evidence of
/// either.
#[track_caller]
pub fn is_refused(cluster: &Cluster, node: &mut MockNode, request: &NodeRequest) -> bool {
    let deadline = Instant::now() + TIMEOUT;
    let asked_at = SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_secs();

    loop {
        let outcome = node.ask(request, SILENCE_INTERVAL);
        match &outcome {
            SignOutcome::Signed(_) | SignOutcome::Invalid(_) => return false,
            SignOutcome::Refused(text) if DENIALS.iter().any(|part| text.contains(part)) => {
                return true;
            }
            SignOutcome::Refused(_) | SignOutcome::Silent => {}
        }

        let signers = signers(cluster, &node.address());
        if signers.iter().any(|status| too_few_agreed(status, request, asked_at))
            || (!signers.is_empty() && signers.iter().all(cannot_sign))
        {
            return true;
        }

        let reasons: Vec<_> = signers.iter().map(|status| &status["not_ready"]).collect();
        assert!(
            Instant::now() < deadline,
            "{} was neither signed nor refused: {outcome:?}; not ready: {reasons:?}",
            request.fields.hrs()
        );
    }
}

/// The status of each running cosigner that dials this address.
fn signers(cluster: &Cluster, address: &str) -> Vec<Value> {
    let dials = |status: &Value| {
        status["validators"].as_array().unwrap().iter().any(|node| node["address"] == address)
    };
    cluster.running().into_iter().map(|id| cluster.status(id)).filter(dials).collect()
}

fn cannot_sign(status: &Value) -> bool {
    let mut codes = status["not_ready"].as_array().into_iter().flatten().filter_map(Value::as_str);
    // A staged key leaves the cosigner ready, but its node is not dialled.
    let is_staged = |chain: &Value| chain["stopped"] == "staged";
    codes.any(|code| CANNOT_SIGN.contains(&code))
        || status["chains"].as_array().unwrap().iter().all(is_staged)
}

/// Whether the last failure in `status` is this request, and failed because too few cosigners
/// agreed.
fn too_few_agreed(status: &Value, request: &NodeRequest, asked_at: u64) -> bool {
    let mut failures =
        status["chains"].as_array().unwrap().iter().map(|chain| &chain["last_failed"]);
    failures.any(|failed| {
        failed["at"].as_u64().is_some_and(|at| at >= asked_at)
            && format!("{}/{}/{}", failed["height"], failed["round"], failed["step"])
                == request.fields.hrs().to_string()
            && failed["text"].as_str().is_some_and(|text| text.contains(TOO_FEW_AGREED))
    })
}
