//! Turns the reasons why cosigners are not ready into findings.

use std::collections::BTreeMap;

use cosigner_core::fs::shell_quote;
use cosigner_engine::wire_text;

use super::readiness::{Reason, reasons, shortfall};
use super::stops::node_advice;
use super::{Code, Finding, Stop};
use crate::status::{ChainStatus, Status};
use crate::view::View;

const TOO_FEW: &str = "too few cosigners can sign (below_threshold)";

/// A reason that every responding cosigner has becomes one cluster-wide finding, which is usually a
/// problem. Otherwise each cosigner that has it gets its own warning.
pub(super) fn findings(view: &View, own: &Status) -> Vec<Finding> {
    let mut reports: BTreeMap<_, BTreeMap<u16, (&Status, Reason<'_>)>> = BTreeMap::new();
    for status in view.statuses() {
        for reason in reasons(view, status) {
            if !is_reported_elsewhere(own, status, &reason) {
                let key = (reason.code.clone(), reason.chain);
                reports.entry(key).or_default().insert(status.node_id, (status, reason));
            }
        }
    }

    let responding = view.statuses().count();
    let findings = reports.values().flat_map(|reasons| match reasons.get(&own.node_id) {
        Some((status, reason)) if reasons.len() == responding => {
            vec![finding(view, status, reason, None)]
        }
        _ => (reasons.iter())
            .map(|(member, (status, reason))| finding(view, status, reason, Some(*member)))
            .collect(),
    });
    findings.chain(below_threshold(view, own)).collect()
}

/// Whether another finding already covers this reason.
fn is_reported_elsewhere(own: &Status, status: &Status, reason: &Reason<'_>) -> bool {
    // `member_unable` reports what the signing engine knows of a peer.
    let seen = own.members.iter().find(|member| member.id == status.node_id);
    let unable = seen.map(|member| &member.unable);
    match reason.code {
        Code::BelowThreshold | Code::KeySuspended | Code::ShareMissing | Code::WatermarkAhead => {
            true
        }
        Code::FormerShare | Code::StateFailed | Code::CeilingReached => {
            unable.zip(reason.chain).is_some_and(|(unable, chain)| unable.contains_key(chain))
        }
        Code::NoKey => unable.is_some_and(|unable| !unable.is_empty()),
        _ => false,
    }
}

/// Reports the chains for which no cosigner reaches the threshold. If there are none, reports the
/// cosigners that are cut off from a working cluster.
fn below_threshold(view: &View, own: &Status) -> Vec<Finding> {
    // The signing engines do not know of a peer's ceiling or raised watermark.
    let reported = [own].into_iter().chain(view.statuses()).find_map(|it| shortfall(view, it));
    let remedy = reported.as_deref().unwrap_or("see the other findings about this chain");
    let outage = Finding::warning(Code::BelowThreshold, TOO_FEW, remedy);

    let chains = own.chains.iter().filter(|chain| chain.stopped != Some(Stop::Removed));
    // Without a shortfall from an engine, ignore chains that are stopped, or being added or
    // removed.
    let is_short = |chain: &&ChainStatus| {
        view.chain_statuses(&chain.id).all(|(_, seen)| seen.able.len() < seen.threshold.into())
            && (reported.is_some() || (chain.stopped.is_none() && is_served_by_all(view, chain)))
    };
    let short: Vec<&ChainStatus> = chains.clone().filter(is_short).collect();

    if short.is_empty() {
        let cut_off = |status: &Status| {
            let text = format!("cosigner {}: {TOO_FEW}", status.node_id);
            let finding = Finding::warning(Code::BelowThreshold, text, shortfall(view, status)?);
            Some(finding.with_member(status.node_id))
        };
        let unready = |status: &&Status| status.not_ready.contains(&Code::BelowThreshold);
        view.statuses().filter(unready).filter_map(cut_off).collect()
    } else if short.len() == chains.count() {
        vec![outage.problem_if(true)]
    } else {
        let on_chain = |chain: &ChainStatus| {
            outage.clone().problem_if(chain.stopped.is_none()).with_chain(&chain.id)
        };
        short.into_iter().map(on_chain).collect()
    }
}

/// A chain that only some cosigners serve is being added or removed.
fn is_served_by_all(view: &View, chain: &ChainStatus) -> bool {
    view.statuses().all(|status| status.chain(&chain.id).is_some())
}

/// `reporter` is the cosigner that has the reason, or `None` if all of them do.
fn finding(view: &View, status: &Status, reason: &Reason<'_>, reporter: Option<u16>) -> Finding {
    let chain = reason.chain.and_then(|id| status.chain(id));
    let remedy = match (&reason.explanation, &reason.code, chain) {
        // Every cosigner reports a mismatch, even if only one cosigner's node sent the request.
        (Some(explanation), ..) => wire_text::without_observer(explanation).to_owned(),
        (_, Code::NoValidator, _) => {
            node_advice(view, status.running_chains().map(|chain| chain.id.as_str()))
        }
        (_, Code::StateFailed, _) => {
            "repair the disk or free up space, then restart the cosigner".to_owned()
        }
        (_, Code::CeilingReached, Some(chain)) if chain.state().is_active() => format!(
            "run `cosigner chain pause --chain-id {}` to pause all cosigners. Or stop every other \
             signer for this chain, and resume it. See docs/chains.md#pause-a-chain",
            shell_quote(&chain.id)
        ),
        _ => "check the log".to_owned(),
    };

    let member = reporter.map(|member| format!("cosigner {member}: ")).unwrap_or_default();
    let text = format!("{member}{} ({})", meaning(&reason.code, chain), reason.heading());
    let code = match &reason.code {
        Code::Other(_) => Code::NotReady,
        known => known.clone(),
    };

    // These two are only warnings: `below_threshold` reports the problem behind `no_quorum`, and a
    // mismatch at a single node is reported by every cosigner.
    let is_mild = matches!(code, Code::NoQuorum | Code::ValidatorMismatch);
    let finding = Finding::warning(code, text, remedy).problem_if(reporter.is_none() && !is_mild);
    let finding = Finding { member: reporter, ..finding };
    match reason.chain {
        Some(chain) => finding.with_chain(chain),
        None => finding,
    }
}

fn meaning(code: &Code, chain: Option<&ChainStatus>) -> &'static str {
    match code {
        Code::NoQuorum => "no leader is known",
        Code::KeyUnavailable => "the key cannot be used",
        Code::StateFailed => {
            "a watermark could not be written, so the cosigner has stopped signing"
        }
        Code::StateFenced => "signing is blocked until state recovery completes",
        Code::CeilingReached => match chain {
            Some(chain) if chain.is_staged() => "the key is staged, but active on other cosigners",
            Some(chain) if chain.state().is_active() => {
                "signing is paused, but not on all cosigners"
            }
            _ => "the key was handed over, but is active on other cosigners",
        },
        Code::NoValidator => "no node is reachable",
        Code::ValidatorMismatch => "a node's request does not match the configuration",
        Code::NoKey => "there is no key to sign with yet",
        Code::FormerShare => "the key share cannot be used for signing",
        _ => "the cosigner is not ready",
    }
}
