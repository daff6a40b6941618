//! Findings about a chain's nodes and their relays.

use std::collections::BTreeMap;

use cosigner_engine::history::VoteVerdict;
use cosigner_net::node::NodeFault;

use super::stops::{NODE_ADVICE, before_connecting, is_contested, node_advice};
use super::{Code, Finding};
use crate::FaultAdvice;
use crate::status::{ChainStatus, ConnectionStatus, MisplacedStatus, Status};
use crate::view::View;

/// A node without a signer accepts one at once, or after 5 s for each dead entry in its backlog.
const MAX_WAIT_SECS: u64 = 30;
const MAX_LAG_BLOCKS: i64 = 10;

pub(super) fn findings(view: &View, own: &Status, chain: &ChainStatus) -> Vec<Finding> {
    let mut findings = faults(view, chain);
    findings.extend(unreachable_nodes(view, own, &chain.id));
    findings.extend(occupied(view, own, &chain.id));
    findings.extend(view.nodes(&chain.id).filter_map(|(_, node)| other_validator(chain, node)));
    findings.extend(lagging(view, &chain.id));
    findings.extend(view.statuses().filter_map(|status| misplaced(status, &chain.id)));
    findings
}

/// Reports why addresses are not reached. A fault that every cosigner has becomes one finding.
fn faults(view: &View, chain: &ChainStatus) -> Vec<Finding> {
    let mut by_address: BTreeMap<&str, Vec<_>> = BTreeMap::new();
    for connection @ (_, node) in view.nodes(&chain.id) {
        by_address.entry(&node.address).or_default().push(connection);
    }

    let mut findings = Vec::new();
    for all in by_address.values() {
        let is_relay = all.iter().filter_map(|(_, node)| node.is_relay).max();
        let faults = || all.iter().map(|(_, node)| view.fault(node));
        let is_shared = all.len() == view.statuses().count() && faults().min() == faults().max();

        for (status, node) in all.iter().take(if is_shared { 1 } else { all.len() }) {
            let Some(advice) = advise(view, chain, status, node, is_relay) else { continue };
            let FaultAdvice { code, cause, remedy } = advice;
            let member = (!is_shared).then_some(status.node_id);
            let prefix = member.map(|member| format!("cosigner {member}: ")).unwrap_or_default();
            let subject = match is_relay {
                Some(true) => "the relay",
                Some(false) => "the node",
                None => "the relay or node",
            };

            let text = format!("{prefix}{subject} at {} {cause}", node.address);
            let summary = format!("{prefix}{subject} {cause}{}", risk(view, &chain.id));
            let finding = Finding::warning(code, text, remedy).with_summary(summary);
            findings.push(Finding { member, ..finding });
        }
    }
    findings
}

/// `None` if there is nothing to add to `validator_away` or `validator_mismatch`.
fn advise(
    view: &View,
    chain: &ChainStatus,
    status: &Status,
    node: &ConnectionStatus,
    is_relay: Option<bool>,
) -> Option<FaultAdvice> {
    let guarded = |advice: &str| before_connecting(view, [chain.id.as_str()].into_iter(), advice);
    match view.fault(node)? {
        NodeFault::RelayWithoutNode => Some(FaultAdvice {
            code: Code::RelayWithoutNode,
            cause: "is running, but is not connected to its node",
            remedy: format!("{}. The relay's --node must match that address", guarded(NODE_ADVICE)),
        }),
        NodeFault::OtherChain => chain.mismatch.is_none().then(|| FaultAdvice {
            code: Code::ValidatorMismatch,
            cause: "belongs to another chain",
            remedy: "correct the address in cosigner.toml. If the chain has a new ID, see \
                     `cosigner chain rename --help`"
                .to_owned(),
        }),
        fault if node.address.starts_with("noise://") => {
            let signer = status.peer_id.as_deref().unwrap_or("PEERID");
            let advice = FaultAdvice::new(fault, &chain.id, signer)?;
            let remedy = match (&advice.code, is_relay) {
                (Code::RelayAway, Some(false)) => return None,
                (Code::RelayAway, None) => {
                    format!("{}. Without a relay: {NODE_ADVICE}", advice.remedy)
                }
                _ => advice.remedy,
            };
            Some(FaultAdvice { remedy: guarded(&remedy), ..advice })
        }
        _ => None,
    }
}

/// Findings with the same summary are merged, and show only one chain's remedy. This suffix keeps a
/// chain's warning about another signer visible.
fn risk(view: &View, chain: &str) -> &'static str {
    if is_contested(view, chain) { ", and another signer is suspected" } else { "" }
}

/// Reports a chain whose cosigners are all waiting in a backlog.
fn occupied(view: &View, own: &Status, chain: &str) -> Option<Finding> {
    let nodes = || view.nodes(chain).map(|(_, node)| node);
    let address = &nodes().find(|node| view.reaches(node))?.address;
    // The node may be using a cosigner that is not responding.
    let is_occupied = own.members.len() <= view.statuses().count()
        && nodes().all(|node| !node.connected && node.state_seconds >= MAX_WAIT_SECS);

    let text = format!("the node at {address} is listening, but is not accepting any cosigner");
    let remedy = "stop any other signer or relay that is connected to it. If there is none, the \
                  node or its relay is hanging, or the port belongs to another program";
    let finding = Finding::warning(Code::NodeOccupied, text, remedy).problem_if(true);
    is_occupied.then(|| finding.with_summary("the node is not accepting any cosigner"))
}

fn other_validator(chain: &ChainStatus, node: &ConnectionStatus) -> Option<Finding> {
    let text = format!(
        "the node at {} requested a vote for validator {}, but this key's address is {}",
        node.address,
        node.other_validator.as_ref()?,
        chain.address
    );
    let remedy = "connect the node only to the signer of the key that is in the validator set. If \
                  the chain has halted, also restart the node. See \
                  docs/chains.md#rotate-a-validator-key";
    let finding = Finding::warning(Code::OtherValidator, text, remedy);
    Some(finding.with_summary("a node requested a vote for another validator"))
}

fn lagging(view: &View, chain: &str) -> Vec<Finding> {
    // A node requests no votes while the validator is not in the set.
    let last_vote = view.votes.get(chain).and_then(|votes| votes.last());
    if last_vote.is_some_and(|vote| vote.verdict == VoteVerdict::NotInSet) {
        return Vec::new();
    }

    // Compare heights from one report, because the reports of two cosigners differ in age.
    let finding = |(status, node): (&Status, &ConnectionStatus)| {
        let chain = status.chain(chain)?;
        let signed = chain.watermark.filter(|mark| !mark.is_raised());
        let top = signed.map(|mark| mark.height).max(chain.compared_height)?;
        let height = node.height?;
        let lag = top.saturating_sub(height);

        let text = format!(
            "the node at {} is {lag} blocks behind: its last request was for height {height}",
            node.address
        );
        let remedy = "check the node's log, peers, disk and CPU. Its votes count again once it \
                      has caught up";
        let finding = Finding::warning(Code::NodeBehind, text, remedy);
        (lag > MAX_LAG_BLOCKS).then(|| finding.with_summary("a node is behind the chain"))
    };
    view.nodes(chain).filter_map(finding).collect()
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
            "cosigner {blocked_by} must be online. Until then, a dead connection in \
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
    let is_reachable = |node: &ConnectionStatus| view.reaches(node);
    let serves_chain = |node: &&ConnectionStatus| node.chain_id == chain;
    let reaches_no_node = |status: &Status| status.not_ready.contains(&Code::NoValidator);
    let unreachable = |prefix: &str, node: &ConnectionStatus| {
        let risk = risk(view, chain);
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
