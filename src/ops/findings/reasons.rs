//! Turns the `/readyz` reasons of all cosigners into findings.

use std::collections::BTreeMap;

use super::{Code, Finding};
use crate::ops::status::ready::{NotReady, ReadinessLine};
use crate::ops::status::{ChainStatus, Status};
use crate::ops::view::View;
use crate::wire_text;

/// A reason that every responding cosigner reports becomes one cluster-wide finding, which is
/// usually a problem. Otherwise each cosigner that reports it gets its own warning.
pub(super) fn findings(view: &View, own: &Status) -> Vec<Finding> {
    let mut reports: BTreeMap<_, BTreeMap<u16, ReadinessLine<'_>>> = BTreeMap::new();
    for status in view.statuses() {
        // For chains that this cosigner serves, `member_unable` already covers these reasons.
        let seen = own.members.iter().find(|member| member.id == status.node_id);
        let is_covered =
            |line: &ReadinessLine<'_>| match (NotReady::from_code(line.code), line.chain, seen) {
                (
                    Some(NotReady::FormerShare | NotReady::StateFailed | NotReady::CeilingReached),
                    Some(chain),
                    Some(seen),
                ) => seen.unable.contains_key(&chain.id),
                // `chain_check` reports this, with the height.
                (Some(NotReady::KeySuspended), ..) => true,
                (Some(NotReady::NoKey), _, Some(seen)) => !seen.unable.is_empty(),
                _ => false,
            };

        for mut line in status.lines().into_iter().filter(|line| !is_covered(line)) {
            let key = (NotReady::from_code(line.code), line.chain.map(|chain| &chain.id));
            // `/readyz` names the missing cosigners only once, but this finding must stand alone.
            if key.0 == Some(NotReady::BelowThreshold) {
                line.explanation.clone_from(&status.cannot_sign);
            }
            reports.entry(key).or_default().insert(status.node_id, line);
        }
    }

    let responding = view.statuses().count();
    let findings = reports.values().flat_map(|lines| match lines.get(&own.node_id) {
        Some(line) if lines.len() == responding => vec![finding(line, None)],
        _ => lines.iter().map(|(member, line)| finding(line, Some(*member))).collect(),
    });
    findings.collect()
}

/// `reporter` is the cosigner that reports the reason, or `None` if all of them do.
fn finding(line: &ReadinessLine<'_>, reporter: Option<u16>) -> Finding {
    let reason = NotReady::from_code(line.code);
    let (meaning, remedy) =
        reason.map_or(("the cosigner is not ready", "check its log"), meaning_and_remedy);
    // This matches any inactive key. A staged key gets its own text and remedy below.
    let handed_over = line.chain.filter(|chain| !chain.state().is_active());
    let is_staged =
        reason == Some(NotReady::CeilingReached) && line.chain.is_some_and(ChainStatus::is_staged);
    let meaning = if is_staged {
        "the key is staged and signs nothing until `cosigner begin` activates it"
    } else {
        meaning
    };

    let remedy = match (&line.explanation, handed_over) {
        // Every cosigner reports a mismatch, even if only one cosigner's node sent the request.
        (Some(explanation), _) => wire_text::without_observer(explanation).to_owned(),
        (None, Some(_)) if is_staged => {
            "stop the old signer permanently, then run `cosigner begin` with its final state on \
             one cosigner and `cosigner approve` on the others"
                .to_owned()
        }
        (None, Some(ChainStatus { id, .. })) if reason == Some(NotReady::CeilingReached) => {
            format!(
                "the key was handed over, so run `cosigner chain remove --chain-id {id}`. To take \
                 the key back instead, first stop the other signer permanently. Then run `cosigner \
                 begin --chain-id {id} --state-height H` on each cosigner, where H is a height \
                 that the chain has not reached yet"
            )
        }
        (None, _) => remedy.to_owned(),
    };

    let member = reporter.map(|member| format!("cosigner {member}: ")).unwrap_or_default();
    let chain = line.chain.filter(|_| line.explanation.is_none());
    let chain = chain.map(|chain| format!("chain {}: ", chain.id)).unwrap_or_default();
    let text = format!("{member}{chain}{meaning} ({})", line.heading());

    // These two are only warnings: `below_threshold` reports the problem behind `no_quorum`, and a
    // mismatch at a single node is reported by every cosigner.
    let is_mild = matches!(reason, Some(NotReady::NoQuorum | NotReady::ValidatorMismatch));
    let code = reason.map_or(Code::NotReady, NotReady::code);
    let finding = Finding::warning(code, text, remedy)
        .problem_if(reporter.is_none() && !is_mild && !is_staged);
    Finding { member: reporter, chain_id: line.chain.map(|chain| chain.id.clone()), ..finding }
}

/// Returns the meaning of a reason, and the remedy to use if its `/readyz` line has none.
const fn meaning_and_remedy(reason: NotReady) -> (&'static str, &'static str) {
    match reason {
        NotReady::NoQuorum => (
            "no leader is known",
            "wait a few seconds. If no leader is elected, check the logs of all cosigners",
        ),
        NotReady::BelowThreshold => (
            "too few cosigners can sign",
            "start the cosigners that are \
            offline",
        ),
        NotReady::KeyUnavailable => ("a key cannot be used", "check the log"),
        NotReady::StateFailed => (
            "a watermark could not be written, so the cosigner has stopped signing for this chain",
            "repair the disk or free up space, then restart the cosigner",
        ),
        NotReady::StateFenced => {
            ("signing is blocked until state recovery completes", "check the log")
        }
        NotReady::CeilingReached => (
            "the ceiling has been reached, and nothing above it is signed",
            "this is expected while the chain is paused or migrating. Run `cosigner chain resume` \
             only if no other signer has taken over or has been set up to take over",
        ),
        NotReady::NoValidator => {
            ("no node is reachable", "start the node, or check the network connection to it")
        }
        NotReady::ValidatorMismatch => {
            ("a node's request does not match the configuration", "check the log")
        }
        NotReady::NoKey => ("there is no key to sign with yet", "check the log"),
        NotReady::KeySuspended => ("a key is suspended", "see `cosigner resume --help`"),
        NotReady::FormerShare => {
            ("a key share cannot be used for signing", "run `cosigner reshare` on another cosigner")
        }
    }
}
