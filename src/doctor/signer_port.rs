//! Checks the path to the nodes of staged keys, which the cosigners do not dial before the cutover.
//!
//! Only a relay can be verified. A node talks to nobody but its current signer.

use cosigner_home::config::NodeSettings;
use cosigner_monitor::{FaultAdvice, Status};
use cosigner_net::node::{Address, NodeFault, ProbeResult, RelayDescription, probe};
use cosigner_net::rpc::block_on;
use futures_util::future::join_all;
use serde::Serialize;

use super::{Check, Finding};
use crate::fs::shell_quote;
use crate::privval::noise::Identity;
use crate::types::ChainId;

/// A node or relay of a staged key.
pub struct StagedNode<'s> {
    pub settings: &'s NodeSettings,
    /// The IDs that the chain had before a rename. Its relay may still have one of them.
    pub previous_ids: Vec<ChainId>,
}

/// A relay whose identities and chain are verified.
#[derive(Clone, Debug, Serialize)]
pub struct VerifiedRelay {
    chain_id: ChainId,
    address: String,
    /// The `priv_validator_laddr` that the relay's node needs.
    node: String,
}

/// Checks all nodes concurrently. `running` is the status of the cosigner, unless it is stopped.
pub fn reach_nodes(
    nodes: &[StagedNode<'_>],
    identity: Option<&Identity>,
    running: Option<&Status>,
) -> Vec<Finding> {
    let probes = nodes.iter().map(|node| probe(&node.settings.address, identity));
    let results = match block_on(join_all(probes)) {
        Ok(results) => results,
        Err(error) => {
            let text = format!("the nodes cannot be probed: {error}");
            return vec![unverified(text, "run `cosigner doctor` again")];
        }
    };

    let signer = identity.map(|identity| identity.peer_id().to_string()).unwrap_or_default();
    let findings = nodes.iter().zip(results).flat_map(|(node, result)| {
        let name_chain = |finding: Finding| Finding {
            text: format!("chain {}: {}", node.settings.chain, finding.text),
            ..finding
        };
        let mut findings = grade(node, result, &signer);
        if let Some(stale) = running.and_then(|status| not_loaded(node.settings, &signer, status)) {
            findings.retain(|finding| finding.relay.is_none());
            findings.push(stale);
        }
        findings.into_iter().map(name_chain)
    });
    findings.collect()
}

/// The probe uses the files, but the cutover will use what the running cosigner has loaded.
fn not_loaded(node: &NodeSettings, signer: &str, running: &Status) -> Option<Finding> {
    let NodeSettings { chain, address: address @ Address::Noise { .. } } = node else {
        return None;
    };
    let has_identity = running.peer_id.as_deref() == Some(signer);
    match running.chain(chain.as_str()).map(|chain| chain.nodes.as_ref()) {
        Some(Some(loaded)) if has_identity && loaded.contains(&address.to_string()) => None,
        Some(None) => Some(unverified(
            format!("the running cosigner is too old to say whether it has loaded {address}"),
            "restart it with this version",
        )),
        _ => Some(Finding::problem(
            Check::SignerPort,
            format!("the running cosigner has not loaded {address}, or its current identity"),
            "run `cosigner reload`",
        )),
    }
}

fn unverified(text: String, remedy: impl Into<String>) -> Finding {
    Finding::warning(Check::SignerPort, format!("unverified: {text}"), remedy)
}

fn grade(node: &StagedNode<'_>, result: ProbeResult, signer: &str) -> Vec<Finding> {
    const CHECK_THE_NODE: &str = "check that this is the priv_validator_laddr of the chain's node";

    let NodeSettings { chain, address } = node.settings;
    let is_noise = matches!(address, Address::Noise { .. });
    vec![match result {
        ProbeResult::Relay(Some(description)) => return grade_relay(node, description),
        ProbeResult::Relay(None) => unverified(
            format!(
                "the relay at {address} accepts this cosigner, but is too old to name its chain"
            ),
            "upgrade the relay now. That version can take the node from the old signer",
        ),
        ProbeResult::Node => unverified(
            format!("the node at {address} accepts this cosigner, but its chain was not checked"),
            CHECK_THE_NODE,
        ),
        ProbeResult::Listening if is_noise => unverified(
            format!("no relay answers at {address}, although something is listening there"),
            "if you use a relay, correct the port: this may be the node's own. A node without a \
             relay stays silent while it has another signer",
        ),
        ProbeResult::Listening => unverified(
            format!("something is listening at {address}, but a node answers only its signer"),
            CHECK_THE_NODE,
        ),
        ProbeResult::Failed { fault: Some(fault), .. }
            if is_noise && let Some(advice) = FaultAdvice::new(&fault, chain.as_str(), signer) =>
        {
            grade_fault(address, &fault, advice)
        }
        ProbeResult::Failed { fault: Some(NodeFault::NotListening), .. } => unverified(
            format!("nothing is listening at {address}, or a firewall rejects the connection"),
            "this is expected while the node is stopped or signs with its own key file. Otherwise \
             check its priv_validator_laddr",
        ),
        ProbeResult::Failed { reason, .. } => unverified(
            format!("{address} is unreachable: {reason}"),
            "check the address and the firewall before you stop the old signer",
        ),
    }]
}

fn grade_fault(address: &Address, fault: &NodeFault, advice: FaultAdvice) -> Finding {
    let FaultAdvice { code, cause, remedy } = advice;
    let text = format!("the relay or node at {address} {cause}");

    // The address may be that of a node, which listens only from the cutover on.
    let finding = if *fault == NodeFault::NotListening {
        let exception = "Without a relay, this is expected while the node uses its own key file";
        unverified(text, format!("{remedy}. {exception}"))
    } else {
        Finding::problem(Check::SignerPort, text, remedy)
    };
    Finding { code: Some(code), ..finding }
}

fn grade_relay(staged: &StagedNode<'_>, description: RelayDescription) -> Vec<Finding> {
    let NodeSettings { chain, address } = staged.settings;
    let RelayDescription { chain: theirs, node } = description;

    if !staged.previous_ids.iter().chain([chain]).any(|id| id.as_str() == theirs) {
        let text = format!("the relay at {address} is set up for chain {theirs:?}");
        let remedy = format!(
            "if {chain} is a mistyped ID, run `cosigner chain remove --chain-id {}` and import the \
             key again. Otherwise the address or the relay is wrong \
             (docs/chains.md#correct-a-chain-id)",
            shell_quote(chain.as_str())
        );
        return vec![Finding::problem(Check::SignerPort, text, remedy)];
    }

    let node_side = unverified(
        format!("the relay will dial the node at {node}, but not before the cutover"),
        "check that this is the node's priv_validator_laddr, or will be after the cutover",
    );
    let text = format!("the relay at {address} accepts this cosigner, and is set up for the chain");
    let relay = VerifiedRelay { chain_id: chain.clone(), address: address.to_string(), node };
    vec![Finding { relay: Some(relay), ..Finding::ok(Check::SignerPort, text) }, node_side]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn relay_that_cannot_name_its_chain_must_be_upgraded_before_the_cutover() {
        let address = "tcp://127.0.0.1:26659".parse().unwrap();
        let settings = NodeSettings { chain: ChainId::new("c").unwrap(), address };
        let node = StagedNode { settings: &settings, previous_ids: Vec::new() };

        let findings = grade(&node, ProbeResult::Relay(None), "signer");

        let json = serde_json::to_string(&findings).unwrap();
        assert!(json.contains("unverified") && json.contains("upgrade the relay now"), "{json}");
    }
}
