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
    let (meaning, remedy) = reason.map_or(("it is not ready", "read its log"), in_words);
    let handed_over = line.chain.filter(|chain| !chain.state().is_active());
    let awaits_begin = reason == Some(NotReady::CeilingReached)
        && line.chain.is_some_and(ChainStatus::awaits_begin);
    let meaning = if awaits_begin {
        "holds the key, and signs nothing before `cosigner begin`"
    } else {
        meaning
    };
    let remedy = match (&line.explanation, handed_over) {
        // Every member tells what the validator of one asks for.
        (Some(said), _) => wire_text::without_observer(said).to_owned(),
        (None, Some(_)) if awaits_begin => {
            "stop the old signer for good, then run `cosigner begin` on one cosigner, and `cosigner approve` on others".to_owned()
        }
        (None, Some(ChainStatus { id, .. })) if reason == Some(NotReady::CeilingReached) => {
            format!(
                "it was handed over, so run `cosigner chain remove --chain-id {id}`. To take it back instead, stop the other signer for \
                 good, and run `cosigner begin --chain-id {id} --state-height H` on each cosigner, with a height that the chain has not \
                 reached"
            )
        }
        (None, _) => remedy.to_owned(),
    };
    let member = by.map(|member| format!("member {member}: ")).unwrap_or_default();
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
            "wait some seconds; if that lasts, read the log here and on the other members",
        ),
        NotReady::BelowThreshold => ("too few members can sign", "start those that are down"),
        NotReady::KeyUnavailable => ("a key cannot be used", "read the log"),
        NotReady::StateFailed => (
            "a watermark could not be written, and its chain is no longer signed here",
            "repair the disk or make room on it, then restart this cosigner",
        ),
        NotReady::StateFenced => {
            ("the others must answer before anything is signed here", "read the log")
        }
        NotReady::CeilingReached => (
            "a chain has reached its ceiling: nothing above it is signed",
            "in a handover, nothing; clear the ceiling only if no other signer has taken over, or was set up to",
        ),
        NotReady::NoValidator => {
            ("no validator can be reached", "start the validator, or repair the network to it")
        }
        NotReady::ValidatorMismatch => {
            ("a validator asks for what the settings rule out", "read the log")
        }
        NotReady::NoKey => ("there is no key to sign with yet", "read the log"),
        NotReady::KeySuspended => ("a key is suspended", "see `cosigner resume --help`"),
        NotReady::FormerShare => {
            ("a share cannot sign", "run `cosigner reshare` on another cosigner")
        }
    }
}
