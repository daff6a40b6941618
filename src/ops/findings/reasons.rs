//! The reasons of `/readyz` of all members, as findings.

use std::collections::BTreeMap;

use super::Finding;
use crate::ops::status::ready::{Line, NotReady};
use crate::ops::status::{ChainStatus, Status};
use crate::ops::view::View;
use crate::wire_text;

/// The reasons of all members. What all of them say stops the votes; what some say does not.
pub(super) fn findings(view: &View, own: &Status) -> Vec<Finding> {
    let mut said: BTreeMap<_, BTreeMap<u16, Line<'_>>> = BTreeMap::new();
    for status in view.statuses() {
        // `member_unable` says it of a chain that is served here.
        let seen = own.members.iter().find(|member| member.id == status.node_id);
        let is_told = |line: &Line<'_>| match (NotReady::of(line.word), line.chain, seen) {
            (
                Some(NotReady::FormerShare | NotReady::StateFailed | NotReady::CeilingReached),
                Some(chain),
                Some(seen),
            ) => seen.unable.contains_key(&chain.id),
            // `chain_check` says it, with the height.
            (Some(NotReady::KeySuspended), ..) => true,
            (Some(NotReady::NoKey), _, Some(seen)) => !seen.unable.is_empty(),
            _ => false,
        };
        for line in status.lines().into_iter().filter(|line| !is_told(line)) {
            let about = (NotReady::of(line.word), line.chain.map(|chain| &chain.id));
            said.entry(about).or_default().insert(status.node_id, line);
        }
    }
    let answers = view.statuses().count();
    let findings = said.values().flat_map(|lines| match lines.get(&own.node_id) {
        Some(line) if lines.len() == answers => vec![finding(line, None)],
        _ => lines.iter().map(|(member, line)| finding(line, Some(*member))).collect(),
    });
    findings.collect()
}

/// `by` is the member that says it, unless all do.
fn finding(line: &Line<'_>, by: Option<u16>) -> Finding {
    let reason = NotReady::of(line.word);
    let (meaning, remedy) = reason.map_or(("the cosigner is not ready", "check its log"), in_words);
    let handed_over = line.chain.filter(|chain| !chain.state().is_active());
    let awaits_begin = reason == Some(NotReady::CeilingReached)
        && line.chain.is_some_and(ChainStatus::awaits_begin);
    let meaning = if awaits_begin {
        "the key is staged and signs nothing until `cosigner begin` activates it"
    } else {
        meaning
    };
    let remedy = match (&line.explanation, handed_over) {
        // Every member tells what the validator of one asks for.
        (Some(said), _) => wire_text::without_observer(said).to_owned(),
        (None, Some(_)) if awaits_begin => {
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
    let member = by.map(|member| format!("cosigner {member}: ")).unwrap_or_default();
    let chain = line.chain.filter(|_| line.explanation.is_none());
    let chain = chain.map(|chain| format!("chain {}: ", chain.id)).unwrap_or_default();
    let text = format!("{member}{chain}{meaning} ({})", line.head());
    // Any member can coordinate without a leader, and every member reports the misfit of one validator.
    let is_mild = matches!(reason, Some(NotReady::NoQuorum | NotReady::ValidatorMismatch));
    let word = reason.map_or("not_ready", NotReady::word);
    let finding =
        Finding::warning(word, text, remedy).problem_if(by.is_none() && !is_mild && !awaits_begin);
    Finding { member: by, chain_id: line.chain.map(|chain| chain.id.clone()), ..finding }
}

/// What a reason means, and what to do where its line of `/readyz` does not say.
const fn in_words(reason: NotReady) -> (&'static str, &'static str) {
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
