//! Finds the relays whose path `doctor` has verified, and the address that they dial.

use serde::Deserialize;

use super::Result;
use super::cluster::Cosigner;
use crate::types::ChainId;

#[derive(Deserialize)]
struct DoctorReport {
    findings: Vec<Finding>,
}

#[derive(Deserialize)]
struct Finding {
    check: String,
    level: String,
    text: String,
    relay: Option<Relay>,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
pub(super) struct Relay {
    chain_id: String,
    /// Where the cosigners reach it.
    pub(super) address: String,
    /// The `priv_validator_laddr` that its node needs.
    pub(super) node: String,
}

/// Returns the cosigner's relays. Unless the path `is_direct`, it must dial nothing else.
pub(super) fn verified(
    cosigner: &Cosigner,
    doctor_json: &str,
    chain: &ChainId,
    is_direct: bool,
) -> Result<Vec<Relay>> {
    let unverified = || {
        format!(
            "{} has not verified its path to the node. Run `cosigner doctor` there, or see \
             --no-relay in --help",
            cosigner.host
        )
    };
    let DoctorReport { mut findings } =
        serde_json::from_str(doctor_json).map_err(|_| unverified())?;
    findings.retain(|finding| finding.check == "signer_port");

    let prefix = format!("chain {chain}: ");
    let has_problem =
        findings.iter().any(|it| it.level == "problem" && it.text.starts_with(&prefix));
    let relays = findings.into_iter().filter(|it| it.level == "ok").filter_map(|it| it.relay);
    let relays: Vec<Relay> = relays.filter(|relay| relay.chain_id == chain.as_str()).collect();

    let dialled = cosigner.dialled();
    let is_relay = |address: &String| relays.iter().any(|relay| relay.address == *address);
    if has_problem || dialled.is_empty() || !(is_direct || dialled.iter().all(is_relay)) {
        return Err(unverified());
    }
    Ok(relays)
}

/// The address that all relays dial.
pub(super) fn common_laddr(relays: &[Relay]) -> Result<&str> {
    let first = relays.first().map(|relay| relay.node.as_str());
    let common = first.filter(|first| relays.iter().all(|relay| relay.node == *first));
    common.ok_or_else(|| "the relays dial different addresses. Cut over by hand".into())
}
