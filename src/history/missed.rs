//! Lists the heights without a precommit. Blocks are used where they are known, and the cosigners'
//! histories otherwise.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::blocks::{Blocks, HeightRange, InBlock};
use super::explain::{MemberHistory, VoteIndex, events, may_be_forgotten, unreachable_members};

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

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Gap {
    pub from: i64,
    pub to: i64,
    /// The outcome of the last request in the gap: `denied`, `failed`, `given_up`, or `late` if the
    /// chain had moved on before the signature. Absent if no node sent a request.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub outcome: Option<String>,
}

/// Returns the precommits that are absent from the compared blocks. Outside those heights, returns
/// the gaps in the combined histories of all cosigners.
pub fn missed(members: &[MemberHistory], blocks: &Blocks) -> MissedVotes {
    let index = VoteIndex::new(members, blocks);
    let (first, recorded) = recorded_gaps(members, &index);
    let compared = blocks.compared();
    let all = recorded
        .into_iter()
        .flat_map(|gap| outside(gap, compared))
        .chain(blocks.ranges_with(InBlock::Absent));
    let mut gaps: Vec<Gap> =
        all.filter(|range| range.from <= range.to).map(|range| gap(range, &index)).collect();
    gaps.sort_by_key(|gap| gap.from);

    MissedVotes {
        since: first.into_iter().chain(compared.map(|range| range.from)).min().unwrap_or(0),
        gaps,
        no_answer: unreachable_members(members),
        compared,
        nil: blocks.ranges_with(InBlock::Nil).collect(),
        not_in_set: blocks.ranges_with(InBlock::NotInSet).collect(),
        unknown: blocks.ranges_with(InBlock::Unknown).collect(),
    }
}

/// Returns the first height with a vote, and the gaps from there to the last vote. A gap contains
/// only heights that are known to have no timely vote.
fn recorded_gaps(
    members: &[MemberHistory],
    index: &VoteIndex<'_>,
) -> (Option<i64>, Vec<HeightRange>) {
    let mut last_seen: BTreeMap<i64, u64> = BTreeMap::new();
    for (_, event) in events(members) {
        last_seen.entry(event.height).and_modify(|at| *at = event.at.max(*at)).or_insert(event.at);
    }

    // A height with events but no reply is not missed. The cosigner that replied has lost its
    // record of it.
    let is_missed = |height: i64| {
        index.answers.contains_key(&height)
            && !index.signed(height, None).is_some_and(|vote| vote.is_in_time())
    };
    let mut voted = last_seen.keys().copied().filter(|height| !is_missed(*height));
    let Some((first, last)) = voted.next().zip(voted.next_back()) else {
        return (last_seen.into_keys().find(|height| !is_missed(*height)), Vec::new());
    };

    let mut gaps: Vec<HeightRange> = Vec::new();
    let last_seen = last_seen.range(first..=last);
    for ((&height, &at), (&next, _)) in last_seen.clone().zip(last_seen.skip(1)) {
        let from = if is_missed(height) { height } else { height.saturating_add(1) };
        let to = if may_be_forgotten(members, Some(at)) { height } else { next.saturating_sub(1) };
        match gaps.last_mut() {
            _ if from > to => {}
            Some(gap) if gap.to.saturating_add(1) == from => gap.to = to,
            _ => gaps.push(HeightRange { from, to }),
        }
    }

    (Some(first), gaps)
}

/// Returns the parts of a gap below and above the compared heights. They may be empty.
fn outside(gap: HeightRange, compared: Option<HeightRange>) -> Vec<HeightRange> {
    let Some(HeightRange { from, to }) = compared else { return vec![gap] };
    let below = HeightRange { to: gap.to.min(from.saturating_sub(1)), ..gap };
    vec![below, HeightRange { from: gap.from.max(to.saturating_add(1)), ..gap }]
}

fn gap(HeightRange { from, to }: HeightRange, index: &VoteIndex<'_>) -> Gap {
    let outcome = index.answers.range(from..=to).next_back().and_then(|(height, answers)| {
        let (_, _, answered) = answers.iter().max_by_key(|(_, event, _)| event.at)?;
        let is_signed = index.signed(*height, None).is_some();
        Some(if is_signed { "late".to_owned() } else { answered.outcome.clone() })
    });
    Gap { from, to, outcome }
}

#[cfg(test)]
mod tests {
    use super::super::blocks::tests::blocks;
    use super::super::event::tests::{answered, written};
    use super::super::explain::tests::{part, signed};
    use super::super::{HistoryResponse, RecordedEvents};
    use super::*;

    fn gap(from: i64, to: i64, outcome: Option<&str>) -> Gap {
        Gap { from, to, outcome: outcome.map(str::to_owned) }
    }

    #[test]
    fn gap_counts_only_where_no_cosigner_signed() {
        let one = signed([1, 2, 6].into_iter());
        let two = signed([3, 9].into_iter());
        let failed = answered(8, 3, "failed");
        let offline = HistoryResponse::Unreachable { unreachable: "no route".to_owned() };
        let offline = MemberHistory { member: 3, part: offline };
        let members = [part(1, one), part(2, [two, vec![failed]].concat()), offline];

        let missed = missed(&members, &Blocks::default());
        assert_eq!(missed.gaps, [gap(4, 5, None), gap(7, 8, Some("failed"))]);
        assert_eq!((missed.since, missed.no_answer), (1, vec![3]));
    }

    #[test]
    fn possibly_forgotten_votes_are_not_gaps_but_failed_votes_are() {
        let restarted = |member| {
            let remembered = RecordedEvents { since: 8500, ..RecordedEvents::default() };
            MemberHistory { member, part: HistoryResponse::Remembered(remembered) }
        };
        let events =
            [signed([3, 9, 12].into_iter()), vec![written(4, 3), answered(6, 3, "failed")]];
        let gaps = |others: Vec<MemberHistory>| {
            missed(&[vec![part(1, events.concat())], others].concat(), &Blocks::default()).gaps
        };

        assert_eq!(
            gaps(vec![part(2, vec![]), restarted(3)]),
            [gap(5, 8, Some("failed")), gap(10, 11, None)]
        );
        assert_eq!(
            gaps(vec![restarted(2), restarted(3)]),
            [gap(6, 6, Some("failed")), gap(10, 11, None)]
        );
    }

    #[test]
    fn known_blocks_override_the_history_when_finding_gaps() {
        let members = [part(1, signed([3, 7, 8, 9, 16].into_iter()))];
        let missed = missed(&members, &blocks(6, "ccan--?a"));
        let expected =
            [gap(4, 5, None), gap(8, 8, Some("late")), gap(13, 13, None), gap(14, 15, None)];
        assert_eq!(missed.gaps, expected);

        let heights = |from, to| vec![HeightRange { from, to }];
        let not_missed = (missed.nil, missed.not_in_set, missed.unknown);
        assert_eq!(not_missed, (heights(9, 9), heights(10, 11), heights(12, 12)));
    }
}
