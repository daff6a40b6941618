//! Findings about a chain's nodes, and about its settings on each cosigner.

use super::stops::{is_contested, node_advice};
use super::{Code, Finding};
use crate::ops::status::{
    ChainStatus, MisplacedStatus, NodeState, RawRefusal, Status, ValidatorStatus,
};
use crate::ops::view::View;

pub(super) fn node_findings(view: &View, own: &Status, chain: &ChainStatus) -> Vec<Finding> {
    let mut findings = unreachable_nodes(view, own, &chain.id);
    findings.extend(view.statuses().filter_map(|status| misplaced(status, &chain.id)));
    findings
}

pub(super) fn setting_findings(view: &View, own: &ChainStatus) -> Vec<Finding> {
    let of_member = |(member, other)| {
        [raw_refused(member, other), ceiling(own, member, other), settings(own, member, other)]
    };
    view.chain_statuses(&own.id).flat_map(of_member).flatten().collect()
}

/// Reports a node that another cosigner would serve better, but whose connection the cosigner of
/// `status` cannot hand over without the risk of stalling the node.
fn misplaced(status: &Status, chain: &str) -> Option<Finding> {
    let mut nodes = status.validators.iter().filter(|node| node.chain_id == chain);
    let (address, misplaced) = nodes.find_map(|node| Some((&node.address, node.misplaced?)))?;
    let MisplacedStatus { successor, vote_ms, successor_vote_ms, blocked_by, is_unreported } =
        misplaced;

    let holder = status.node_id;
    let gain = if successor_vote_ms < vote_ms {
        format!("votes would take about {successor_vote_ms} ms instead of {vote_ms} ms")
    } else {
        format!("fewer of the chain's nodes would depend on cosigner {holder}")
    };
    let text = format!(
        "the node at {address} is using cosigner {holder}. With cosigner \
         {successor}, {gain}"
    );

    let remedy = if is_unreported {
        format!(
            "cosigner {blocked_by} must be online and upgraded. Until then, a dead connection in \
             the node's backlog cannot be ruled out, and a handover could stall the node for 5 s"
        )
    } else {
        format!(
            "restart the node when convenient. Cosigner {blocked_by} may have left a dead connection \
             in its backlog, so a handover could stall the node for 5 s"
        )
    };
    let summary = format!("a node is using cosigner {holder}, although another would be better");
    Some(Finding::warning(Code::Placement, text, remedy).with_member(holder).with_summary(summary))
}

/// Reports a chain whose node is unreachable from all or some cosigners. A cosigner that reaches no
/// node at all is covered by `no_validator` instead.
fn unreachable_nodes(view: &View, own: &Status, chain: &str) -> Vec<Finding> {
    let is_reachable = |node: &ValidatorStatus| node.state != NodeState::Dialling;
    let serves_chain = |node: &&ValidatorStatus| node.chain_id == chain;
    let reaches_no_node = |status: &Status| status.not_ready.contains(&Code::NoValidator);
    let unreachable = |prefix: &str, node: &ValidatorStatus| {
        // Findings with the same summary are merged, and show only one chain's remedy. A different
        // summary keeps this chain's warning about another signer visible.
        let risk = if is_contested(view, chain) { ", and another signer is suspected" } else { "" };
        let text = format!("{prefix}the node at {} is unreachable", node.address);
        Finding::warning(Code::ValidatorAway, text, node_advice(view, [chain].into_iter()))
            .with_summary(format!("{prefix}the node is unreachable{risk}"))
    };

    let all = view.statuses().flat_map(|status| &status.validators);
    if all.clone().filter(serves_chain).any(is_reachable) {
        let of_member = |status: &Status| {
            let mut nodes = status.validators.iter().filter(serves_chain);
            let is_unreachable = !nodes.clone().any(is_reachable) && !reaches_no_node(status);
            let node = nodes.next().filter(|_| is_unreachable)?;
            let finding = unreachable(&format!("cosigner {}: ", status.node_id), node);
            Some(finding.with_member(status.node_id))
        };
        return view.statuses().filter_map(of_member).collect();
    }

    // The node may be configured on a cosigner that is not responding.
    let all_responded = own.members.len() <= view.statuses().count();
    let finding = match all.clone().find(serves_chain) {
        _ if view.statuses().all(reaches_no_node) => None,
        Some(node) => Some(unreachable("", node)),
        None if all_responded && all.count() > 0 => Some(Finding::warning(
            Code::ValidatorAway,
            "no cosigner has a [[validator]] section for this chain",
            "add one to cosigner.toml and run `cosigner reload`",
        )),
        None => None,
    };
    finding.map(|finding| finding.problem_if(true)).into_iter().collect()
}

pub(super) fn raw_refused(member: u16, status: &ChainStatus) -> Option<Finding> {
    let RawRefusal { form, text } = status.raw_refusal.as_ref()?;
    let text = format!(
        "cosigner {member} refused a request for raw bytes, so proposals may be lost \
         ({text})"
    );

    let remedy = if !status.state().is_active() {
        format!(
            "the key is {} on that cosigner, so it signs nothing. Run `cosigner status \
             --chain-id {}` to see how to activate it",
            status.state(),
            status.id
        )
    } else if status.settings.get("raw_bytes") == Some(&format!("\"{form}\"")) {
        format!(
            "check that every cosigner has raw_bytes = \"{form}\". See docs/reference/raw-bytes.md \
             for the requests that are refused even then"
        )
    } else {
        format!(
            "if the chain needs these signatures, set raw_bytes = \"{form}\" in its [[chain]] \
             section on every cosigner and run `cosigner reload`"
        )
    };

    Some(Finding::warning(Code::RawBytesRefused, text, remedy).with_member(member))
}

/// Reports differing ceilings. An inactive key has its own finding.
fn ceiling(own: &ChainStatus, member: u16, other: &ChainStatus) -> Option<Finding> {
    let describe =
        |chain: &ChainStatus| chain.ceiling.map_or("none".to_owned(), |height| height.to_string());
    let text = format!(
        "cosigner {member} has a different ceiling ({} there, {} here)",
        describe(other),
        describe(own)
    );
    let lowest = own.ceiling.into_iter().chain(other.ceiling).min()?;
    let id = &own.id;
    let remedy = format!(
        "to set it on all cosigners, run `cosigner chain pause --chain-id {id} --at-height \
         {lowest}`. To remove it from all, see `cosigner resume --help`"
    );

    (own.ceiling != other.ceiling && own.state().is_active() && other.state().is_active())
        .then(|| Finding::warning(Code::SettingsDiffer, text, remedy).with_member(member))
}

fn settings(own: &ChainStatus, member: u16, other: &ChainStatus) -> Option<Finding> {
    let differs = |(name, ours): (&String, &String)| {
        let theirs = other.settings.get(name).filter(|theirs| *theirs != ours)?;
        Some(format!("{name} = {theirs} there, {ours} here"))
    };
    let differences: Vec<String> = own.settings.iter().filter_map(differs).collect();

    let text = format!("cosigner {member} has different settings ({})", differences.join("; "));
    let remedy = "use the same [[chain]] settings in every cosigner.toml, and run `cosigner \
                  reload` on each cosigner that you change";
    (!differences.is_empty())
        .then(|| Finding::warning(Code::SettingsDiffer, text, remedy).with_member(member))
}
