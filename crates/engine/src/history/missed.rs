//! Lists the heights whose precommits were missed.

use serde::{Deserialize, Serialize};

use super::blocks::{Blocks, HeightRange, InBlock};
use super::judge::{Evidence, VoteIndex};
use super::members::{MemberHistory, unreachable_members};
use super::verdict::VoteVerdict;

/// The result of `cosigner explain --missed`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MissedVotes {
    /// The first height that is known, either from a block or from a recorded precommit.
    pub since: i64,
    pub gaps: Vec<Gap>,
    /// Members that did not respond. They may have signed additional votes.
    pub no_answer: Vec<u16>,
    /// The heights whose blocks were compared. Absent without `rpc`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub compared: Option<HeightRange>,
    /// Compared heights whose blocks contain a nil precommit. These do not count as missed.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub nil: Vec<HeightRange>,
    /// Compared heights at which the validator was jailed or not bonded.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub not_in_set: Vec<HeightRange>,
    /// Compared heights whose blocks the node had pruned, or that could not be read.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unknown: Vec<HeightRange>,
}

/// Consecutive missed heights with the same verdict.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Gap {
    pub from: i64,
    pub to: i64,
    /// What `explain` says of each of the heights. Older releases do not report it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub verdict: Option<VoteVerdict>,
    /// The outcome of the last request in the gap: `denied`, `failed` or `given_up`, or the verdict
    /// if the vote was signed. Absent if no node sent a request.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub outcome: Option<String>,
}

/// Lists the missed precommits. The histories must hold all of each cosigner's events that
/// `HistoryEvent::is_in_summary` selects.
pub fn missed(members: &[MemberHistory], blocks: &Blocks) -> MissedVotes {
    let index = VoteIndex::new(members, blocks);

    let mut gaps: Vec<Gap> = Vec::new();
    for range in index.uniform_ranges().into_iter().filter(|range| index.is_missed(range.from)) {
        let gap = gap(range, &index);
        match gaps.last_mut() {
            Some(last) if last.verdict == gap.verdict && last.to.saturating_add(1) == gap.from => {
                last.to = gap.to;
                last.outcome = gap.outcome.or(last.outcome.take());
            }
            _ => gaps.push(gap),
        }
    }

    MissedVotes {
        since: index.covered().map_or(0, |covered| covered.from),
        gaps,
        no_answer: unreachable_members(members),
        compared: blocks.compared(),
        nil: blocks.ranges_with(InBlock::Nil).collect(),
        not_in_set: blocks.ranges_with(InBlock::NotInSet).collect(),
        unknown: blocks.ranges_with(InBlock::Unknown).collect(),
    }
}

fn gap(HeightRange { from, to }: HeightRange, index: &VoteIndex<'_>) -> Gap {
    let verdict = index.judge(from, None).verdict;
    let outcome = match index.evidence(from, None) {
        Evidence::Signed(_) => Some(verdict.to_string()),
        Evidence::Unsigned((.., reply)) => Some(reply.outcome.clone()),
        Evidence::NotRequested | Evidence::Unknown(_) => None,
    };
    Gap { from, to, verdict: Some(verdict), outcome }
}

#[cfg(test)]
mod tests;
