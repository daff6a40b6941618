//! Decides whether a cosigner is ready, as `/readyz` reports it. During maintenance, readiness
//! tells the operator that it is safe to move on to the next machine.
//!
//! A chain that the cluster has stopped on purpose does not make a cosigner unready. Neither does
//! being a Raft follower, or a failing key of the gRPC service, which nodes do not need.

use std::collections::{BTreeMap, BTreeSet};

use super::stops::{ChainSurvey, all_chains, before_starting_a_cosigner};
use super::votes::members_ahead;
use super::{Code, Stop};
use crate::inventory::Inventory;
use crate::status::finding::name_chains;
use crate::status::{
    ChainStatus, MemberStatus, MissingStatus, NO_KEY_REMEDY, ReadinessLine, RecoveryStatus, Status,
};
use crate::view::View;

/// One reason why a cosigner is not ready.
pub(super) struct Reason<'v> {
    pub(super) code: Code,
    pub(super) chain: Option<&'v str>,
    /// The cause of `key_unavailable`, which follows the code.
    key_fault: Option<&'v str>,
    pub(super) explanation: Option<String>,
}

impl Reason<'_> {
    pub(super) fn heading(&self) -> String {
        self.key_fault.map_or(self.code.to_string(), |cause| format!("{} {cause}", self.code))
    }
}

/// Fills in the derived fields of every status: which chains are stopped, who can sign for each, and
/// whether the cosigner is ready. What the peers have derived themselves is replaced, so that all
/// releases are judged alike.
pub(super) fn derive_readiness(view: &mut View) {
    attribute_stale_shares(view);

    // For each chain: why the cluster has stopped it, the cosigners that do not sign because their
    // watermark is ahead of the chain or because only they have stopped, and who reaches or
    // serves a node.
    let chain_facts = |id: &str| {
        let reports = ChainSurvey::new(view, id);
        let stop = reports.stop();
        let mut idle = members_ahead(view, id).unwrap_or_default().1;
        if stop.is_none() {
            let stopped =
                view.chain_statuses(id).filter(|(_, it)| reports.local_stop(it).is_some());
            idle.extend(stopped.map(|(member, _)| member));
        }
        let nodes = view.nodes(id).filter(|(_, node)| view.works(node));
        let reaching_node: BTreeSet<u16> = nodes.map(|(status, _)| status.node_id).collect();
        let used = view.nodes(id).filter(|(_, node)| node.connected);
        let serving: BTreeSet<u16> = used.map(|(status, _)| status.node_id).collect();
        (id.to_owned(), (stop, idle, reaching_node, serving))
    };
    let facts: BTreeMap<String, _> = all_chains(view).into_iter().map(chain_facts).collect();

    for Status { node_id, members, chains, .. } in view.members.values_mut().flatten() {
        for chain in chains {
            let Some((stop, idle, reaching_node, serving)) = facts.get(&chain.id) else { continue };
            chain.stopped.clone_from(stop);
            chain.able = able_holders(*node_id, members, chain);
            chain.able.retain(|member| !idle.contains(member));

            // A peer's last report outlives its connection.
            let is_online = |id: &u16| members.iter().all(|it| it.id != *id || it.connected);
            chain.reaching_node = reaching_node.iter().copied().filter(is_online).collect();
            chain.serving = serving.iter().copied().filter(is_online).collect();
        }
    }

    let all_lines = view.statuses().map(|status| lines(&reasons(view, status)));
    let all_lines: Vec<Vec<ReadinessLine>> = all_lines.collect();
    for (status, lines) in view.members.values_mut().flatten().zip(all_lines) {
        status.not_ready = lines.iter().map(|line| line.code.clone()).collect();
        status.not_ready.dedup();
        status.ready = lines.is_empty();
        status.not_ready_lines = lines;
    }
}

/// Corrects which cosigner is reported as having a stale share. With a single peer online, a
/// signing engine sees only that the shares differ, and blames the peer. The generations in the
/// inventories show whose share is really the older one.
fn attribute_stale_shares(view: &mut View) {
    let inventory = |status: &Status| Some((status.node_id, status.inventory.clone()?));
    let inventories: BTreeMap<u16, Inventory> = view.statuses().filter_map(inventory).collect();
    let generation =
        |member, chain: &str| Some(inventories.get(&member)?.keys.get(chain)?.generation);

    for Status { node_id, members, chains, .. } in view.members.values_mut().flatten() {
        for chain in chains.iter_mut().filter(|chain| chain.unable.is_none()) {
            let Some(own) = generation(*node_id, &chain.id) else { continue };
            let newer =
                members.iter_mut().filter(|peer| generation(peer.id, &chain.id) > Some(own));
            chain.unable = newer.filter_map(|peer| peer.unable.remove(&chain.id)).last();
        }
    }
}

/// The holders that can sign, as cosigner `me` sees them.
fn able_holders(me: u16, members: &[MemberStatus], chain: &ChainStatus) -> Vec<u16> {
    let is_able = |member: &&MemberStatus| {
        let is_unable = if member.id == me {
            chain.unable.is_some()
        } else {
            member.unable.contains_key(&chain.id)
        };
        member.connected && member.proven != Some(false) && !is_unable
    };

    let able = members.iter().filter(is_able).map(|member| member.id);
    let standalone = (members.is_empty() && chain.unable.is_none()).then_some(me);
    able.chain(standalone).filter(|id| chain.holders.contains(id)).collect()
}

/// Why a cosigner is not ready, in the order of [`Code::REASONS`].
pub(super) fn reasons<'v>(view: &'v View, status: &'v Status) -> Vec<Reason<'v>> {
    let general = general_reasons(view, status).into_iter();
    let general = general.map(|(code, explanation)| Reason {
        code,
        chain: None,
        key_fault: None,
        explanation,
    });

    let mut all: Vec<Reason<'v>> = general.collect();
    all.extend(status.chains.iter().flat_map(|chain| chain_reasons(view, status.node_id, chain)));
    all.extend(all_chains(view).into_iter().filter_map(|id| missing_share(view, status, id)));
    all.sort_by_key(|reason| Code::REASONS.iter().position(|code| *code == reason.code));
    all
}

fn general_reasons(view: &View, status: &Status) -> Vec<(Code, Option<String>)> {
    let Status { members, chains, .. } = status;
    let mut reasons = Vec::new();

    if let Some(recovery) = &status.recovery {
        // Raft starts only after state recovery, so a missing leader is expected.
        let connected = members.iter().filter(|member| member.connected).count();
        if chains.iter().any(|chain| connected < chain.threshold.into()) {
            reasons.push((Code::BelowThreshold, shortfall(view, status)));
        }
        reasons.push((Code::StateFenced, Some(describe_recovery(view, status, recovery))));
    } else if let Some(shortfall) = shortfall(view, status) {
        // Both reasons have the same cause. Explain it only once.
        let mut explanation = Some(shortfall);
        if status.leader_id.is_none() {
            reasons.push((Code::NoQuorum, explanation.take()));
        }
        reasons.push((Code::BelowThreshold, explanation));
    } else if is_awaiting_reports(view, status) {
        let explanation = "the other cosigners have not reported their chains yet";
        reasons.push((Code::BelowThreshold, Some(explanation.to_owned())));
    }

    let is_running = |id: &str| status.chain(id).is_none_or(|chain| chain.stopped.is_none());
    let mut nodes = status.validators.iter().filter(|node| is_running(&node.chain_id)).peekable();
    if nodes.peek().is_some() && nodes.all(|node| !view.reaches(node)) {
        reasons.push((Code::NoValidator, None));
    }

    // A standalone signer without chains only serves gRPC callers.
    if !members.is_empty() && chains.is_empty() {
        let advice = status.get_key.as_deref().unwrap_or(NO_KEY_REMEDY);
        reasons.push((Code::NoKey, Some(advice.to_owned())));
    }

    // Keep the codes of a newer release, which this one cannot derive itself.
    let newer = status.not_ready.iter().filter(|code| matches!(code, Code::Other(_)));
    reasons.extend(newer.map(|code| (code.clone(), None)));
    reasons
}

/// Only the peers' reports can reveal a missing share, so a cosigner is not ready before it has
/// asked for them.
fn is_awaiting_reports(view: &View, status: &Status) -> bool {
    let me = view.me.get();
    let has_peer = status.members.iter().any(|member| member.connected && member.id != me);
    status.node_id == me && has_peer && !view.has_asked_peers && !status.chains.is_empty()
}

fn chain_reasons<'v>(view: &'v View, member: u16, chain: &'v ChainStatus) -> Vec<Reason<'v>> {
    let reason = |code, explanation: Option<&String>| Reason {
        code,
        chain: Some(&chain.id),
        key_fault: None,
        explanation: explanation.cloned(),
    };
    let mut reasons = Vec::new();

    if let Some(fault) = &chain.key_fault {
        let unavailable = reason(Code::KeyUnavailable, Some(&fault.text));
        reasons.push(Reason { key_fault: Some(&fault.cause), ..unavailable });
    }
    reasons.extend(chain.mismatch.iter().map(|text| reason(Code::ValidatorMismatch, Some(text))));

    // A stopped key makes this cosigner unready only if its peers are still signing. The signing
    // engine shows that too: it reports an inactive key as unable if the key is active on a peer.
    let unable = chain.unable.as_ref();
    let is_left_behind = chain.stopped.is_none() || unable.is_some();
    let reports = ChainSurvey::new(view, &chain.id);
    reasons.extend(match reports.local_stop(chain) {
        _ if chain.state_failed => Some(reason(Code::StateFailed, None)),
        Some(Stop::Suspended) if is_left_behind => Some(reason(Code::KeySuspended, unable)),
        _ if unable.is_some() && chain.state().is_active() => {
            Some(reason(Code::FormerShare, unable))
        }
        Some(_) if is_left_behind => Some(reason(Code::CeilingReached, unable)),
        _ => None,
    });

    // A raised watermark makes this cosigner unready only if the others can sign without it.
    // Otherwise the operator has raised the watermark of the cluster as a whole.
    let (_, ahead) = members_ahead(view, &chain.id).unwrap_or_default();
    if chain.stopped.is_none() && ahead.contains(&member) && reports.can_sign_without(ahead.len()) {
        let explanation = "it signs nothing until the chain has passed its watermark".to_owned();
        reasons.push(reason(Code::WatermarkAhead, Some(&explanation)));
    }
    reasons
}

/// Reports a chain that this cosigner should be signing for, but whose key its home directory lacks.
/// A chain that is only missing from its settings is being removed, one cosigner at a time.
fn missing_share<'v>(view: &'v View, status: &Status, id: &'v str) -> Option<Reason<'v>> {
    let is_listed = status.inventory.as_ref().is_some_and(|home| home.keys.contains_key(id));
    if is_listed || status.chain(id).is_some() {
        return None;
    }
    let reports = ChainSurvey::new(view, id);
    let is_due = reports.is_holder(status.node_id)
        && reports.is_served()
        && reports.stop() != Some(Stop::HandedOver);

    let seen = view.statuses().flat_map(|peer| &peer.members);
    let mut seen = seen.filter(|member| member.id == status.node_id);
    let explanation = seen.find_map(|member| member.unable.get(id)).cloned();
    let explanation = explanation.or_else(|| Some("it is not serving this chain".to_owned()));
    is_due.then_some(Reason {
        code: Code::ShareMissing,
        chain: Some(id),
        key_fault: None,
        explanation,
    })
}

/// The lines of `/readyz`. Chains with the same reason share a line.
fn lines(reasons: &[Reason<'_>]) -> Vec<ReadinessLine> {
    let is_same = |one: &Reason<'_>, other: &Reason<'_>| {
        one.heading() == other.heading() && one.explanation == other.explanation
    };

    let to_line = |equal: &[Reason<'_>]| {
        let first = equal.first()?;
        let chains: Vec<&str> = equal.iter().filter_map(|reason| reason.chain).collect();
        let text = match &first.explanation {
            None => first.heading(),
            // A mismatch names its chain itself.
            Some(text) if chains.is_empty() || first.code == Code::ValidatorMismatch => {
                format!("{}: {text}", first.heading())
            }
            Some(text) => format!("{}: {}: {text}", first.heading(), name_chains(&chains)),
        };
        Some(ReadinessLine { code: first.code.clone(), text })
    };
    reasons.chunk_by(is_same).filter_map(to_line).collect()
}

/// Why too few cosigners can sign, and the remedy. If a peer is running but a connection is being
/// rejected, the operator must neither start that peer nor skip its response in state recovery.
pub(super) fn shortfall(view: &View, status: &Status) -> Option<String> {
    let reported = status.cannot_sign.as_ref()?;
    let text = describe_refusals(status).unwrap_or_else(|| reported.clone());
    Some(before_starting_a_cosigner(view, &text))
}

/// Names the peers that state recovery is waiting for, with the reason if a response does not
/// count.
fn describe_recovery(view: &View, status: &Status, recovery: &RecoveryStatus) -> String {
    let RecoveryStatus { needed, answered, missing, failed, .. } = recovery;
    if *failed {
        return "the recovered state could not be written. Check the log".to_owned();
    }
    if missing.is_empty() {
        return "enough cosigners have responded, and the recovered state is being written. If \
                    this persists, check the log"
            .to_owned();
    }

    let describe = |missing: &MissingStatus| match &missing.why {
        Some(reason) => format!("cosigner {} ({reason})", missing.id),
        None => format!("cosigner {}", missing.id),
    };
    let names: Vec<String> = missing.iter().map(describe).collect();
    let remedy = describe_refusals(status).or_else(|| way_out(view, status, recovery));
    let remedy = remedy.map(|remedy| format!("; {}", before_starting_a_cosigner(view, &remedy)));

    // While the holders are changing or responses disagree, every listed peer must respond.
    let needed = if answered.len() < *needed { *needed } else { answered.len() + missing.len() };

    format!(
        "{} of {needed} responses received, waiting for {}{}",
        answered.len(),
        names.join(", "),
        remedy.unwrap_or_default()
    )
}

/// What ends a state recovery whose peers do not answer. `None` if it only waits for peers that
/// have answered or are not listed, because their reasons have their own remedies.
fn way_out(view: &View, status: &Status, recovery: &RecoveryStatus) -> Option<String> {
    // A cosigner with a lost state answers only after it has got enough answers itself.
    let lost = view.statuses().filter(|it| it.recovery.as_ref().is_some_and(|it| it.lost)).count();
    if lost > 1 && status.members.len().saturating_sub(lost) < recovery.needed {
        return Some(format!(
            "{lost} cosigners have lost their state, so waiting cannot help: stop all cosigners, \
             and run `cosigner state recover-cluster` on each. See \
             docs/recovery.md#recover-the-cluster"
        ));
    }

    let is_listed = |id| status.members.iter().any(|member| member.id == id);
    if recovery
        .missing
        .iter()
        .all(|peer| recovery.answered.contains(&peer.id) || !is_listed(peer.id))
    {
        return None;
    }

    let otherwise = if recovery.lost {
        "stop all cosigners, and run `cosigner state recover-cluster` on each. See \
         docs/recovery.md#recover-the-cluster"
    } else {
        "stop the waiting one and run `cosigner state trust-disk`, but if its disk was ever \
         restored or copied, recover the cluster instead. See docs/recovery.md#when-the-other-cosigners-are-offline"
    };
    Some(format!("start any cosigner that is offline. If you cannot, {otherwise}"))
}

/// Explains why the disconnected peers are disconnected, with the remedy for the first rejection.
/// `None` unless at least one of them is running and its connection is being rejected.
fn describe_refusals(status: &Status) -> Option<String> {
    let disconnected = status.members.iter().filter(|member| !member.connected);
    let first = disconnected.clone().find_map(|member| member.refusal.as_ref())?;

    let describe = |member: &MemberStatus| match &member.refusal {
        Some(refusal) => refusal.text.clone(),
        None => format!("cosigner {} is offline or unreachable", member.id),
    };
    let causes: Vec<String> = disconnected.map(describe).collect();
    Some(format!("{}: {}", causes.join("; "), first.remedy))
}
