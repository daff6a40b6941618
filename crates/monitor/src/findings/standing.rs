//! Findings about the validator's standing on its chain: tombstoned, close to being jailed, outside
//! the validator set, or unreadable.

use cosigner_core::fs::shell_quote;
use cosigner_engine::history::{Vote, VoteVerdict};
use cosigner_engine::standing::Advice;

use super::{Code, Finding, Stop};
use crate::status::ChainStatus;
use crate::view::View;

pub(super) fn finding(view: &View, chain: &str) -> Option<Finding> {
    let Some(standing) = view.standing(chain) else {
        let advice = Advice::unreadable(view.standing_error(chain)?);
        return Some(from_advice(Code::StandingUnreadable, advice));
    };
    if standing.is_tombstoned() {
        return Some(from_advice(Code::Tombstoned, exclusion(view, chain)?).problem_if(true));
    }

    // The count cannot rise while no vote is due.
    let warning = standing.jail_warning(chain).filter(|_| view.is_in_set(chain) != Some(false))?;
    Some(from_advice(Code::JailNear, warning))
}

/// The blocks decide whether the validator is in the set. The standing only supplies the reason.
pub(super) fn not_in_set(view: &View, chain: &str, votes: &[Vote]) -> Option<Finding> {
    const SUMMARY: &str = "the validator is not in the validator set";

    let last = votes.last().filter(|vote| vote.verdict == VoteVerdict::NotInSet)?;
    let fact = format!("{SUMMARY} at height {}", last.height);
    let advice = match exclusion(view, chain) {
        Some(reason) => Advice { text: format!("{} ({fact})", reason.text), ..reason },
        None => Advice {
            summary: SUMMARY,
            text: fact,
            remedy: format!(
                "check on the chain whether it is jailed, tombstoned or short of stake. If it should \
                 be in the set, compare its key there with `cosigner address --chain-id {chain}`",
                chain = shell_quote(&chain)
            ),
        },
    };
    Some(from_advice(Code::NotInSet, advice).problem_if(true))
}

/// Warns of a staged key that the chain does not know, which is often the wrong key.
pub(super) fn staged_outside_set(view: &View, chain: &ChainStatus) -> Option<Finding> {
    let votes = view.votes.get(&chain.id).filter(|_| chain.stopped == Some(Stop::Staged))?;
    Some(not_in_set(view, &chain.id, votes)?.problem_if(false))
}

/// Whether the usual remedy of this finding is to start signing again, which a tombstoned validator
/// cannot do.
pub(super) const fn is_moot_if_tombstoned(code: &Code) -> bool {
    matches!(
        code,
        Code::KeySuspended
            | Code::CeilingReached
            | Code::KeyStaged
            | Code::KeyRecovered
            | Code::MemberUnable
            | Code::NotInSet
    )
}

/// Gives the moot findings of each tombstoned chain the remedy for the tombstone.
pub(super) fn replace_moot_remedies(view: &View, findings: &mut [Finding]) {
    for finding in findings.iter_mut().filter(|finding| is_moot_if_tombstoned(&finding.code)) {
        let chain = finding.chain_id.as_deref();
        let chain = chain.filter(|chain| view.standing(chain).is_some_and(|it| it.is_tombstoned()));
        if let Some(advice) = chain.and_then(|chain| exclusion(view, chain)) {
            finding.remedy = advice.remedy;
        }
    }
}

fn exclusion(view: &View, chain: &str) -> Option<Advice> {
    view.standing(chain)?.exclusion(chain, view.now.0 / 1000)
}

fn from_advice(code: Code, advice: Advice) -> Finding {
    Finding::warning(code, advice.text, advice.remedy).with_summary(advice.summary)
}
