//! The heights without a precommit: from the blocks where they are known, else from what the members remember.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::blocks::{Blocks, Heights, InBlock};
use super::explain::{MemberPart, Record, events, may_be_forgotten, silent};

/// The answer to `cosigner explain --missed`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Missed {
    /// The first height that is known: from the blocks, or with a precommit that a member remembers.
    pub since: i64,
    pub gaps: Vec<Gap>,
    /// Members that gave no answer: they may have signed more.
    pub no_answer: Vec<u16>,
    /// The heights whose blocks were compared; absent without `rpc`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub compared: Option<Heights>,
    /// Those of them whose blocks have a precommit for no block. They are not missed.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub nil: Vec<Heights>,
    /// Those at which the validator was jailed or not bonded.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub not_in_set: Vec<Heights>,
    /// Those that the node had pruned.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unknown: Vec<Heights>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Gap {
    pub from: i64,
    pub to: i64,
    /// The outcome of the last request for one of them: `denied`, `failed`, `given_up`, or `late`, where the chain had gone on before
    /// the signature; absent if no validator asked.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub outcome: Option<String>,
}

/// What the blocks lack, and beyond them the gaps between the precommits that all members together remember.
pub fn missed(members: &[MemberPart], blocks: &Blocks) -> Missed {
    let record = Record::of(members, blocks);
    let (first, remembered) = remembered_gaps(members, &record);
    let compared = blocks.compared();
    let all = remembered
        .into_iter()
        .flat_map(|gap| outside(gap, compared))
        .chain(blocks.with(InBlock::Absent));
    let mut gaps: Vec<Gap> = all.filter(|it| it.from <= it.to).map(|it| gap(it, &record)).collect();
    gaps.sort_by_key(|gap| gap.from);
    Missed {
        since: first.into_iter().chain(compared.map(|it| it.from)).min().unwrap_or(0),
        gaps,
        no_answer: silent(members),
        compared,
        nil: blocks.with(InBlock::Nil).collect(),
        not_in_set: blocks.with(InBlock::NotInSet).collect(),
        unknown: blocks.with(InBlock::Unknown).collect(),
    }
}

/// The first height with a vote, and the heights up to the last one that are known to have none that can be in the block.
fn remembered_gaps(members: &[MemberPart], record: &Record<'_>) -> (Option<i64>, Vec<Heights>) {
    let mut heard: BTreeMap<i64, u64> = BTreeMap::new();
    for (_, event) in events(members) {
        heard.entry(event.height).and_modify(|at| *at = event.at.max(*at)).or_insert(event.at);
    }
    // Without an answer, the member that gave it has forgotten it.
    let is_missed = |height: i64| {
        record.answers.contains_key(&height)
            && !record.signed(height, None).is_some_and(|it| it.is_in_time())
    };
    let mut voted = heard.keys().copied().filter(|height| !is_missed(*height));
    let Some((first, last)) = voted.next().zip(voted.next_back()) else {
        return (heard.into_keys().find(|height| !is_missed(*height)), Vec::new());
    };
    let mut gaps: Vec<Heights> = Vec::new();
    let heard = heard.range(first..=last);
    for ((&height, &at), (&next, _)) in heard.clone().zip(heard.skip(1)) {
        let from = if is_missed(height) { height } else { height.saturating_add(1) };
        let to = if may_be_forgotten(members, Some(at)) { height } else { next.saturating_sub(1) };
        match gaps.last_mut() {
            _ if from > to => {}
            Some(gap) if gap.to.saturating_add(1) == from => gap.to = to,
            _ => gaps.push(Heights { from, to }),
        }
    }
    (Some(first), gaps)
}

/// The parts of a gap below and above the compared heights. They may be empty.
fn outside(gap: Heights, compared: Option<Heights>) -> Vec<Heights> {
    let Some(Heights { from, to }) = compared else { return vec![gap] };
    let below = Heights { to: gap.to.min(from.saturating_sub(1)), ..gap };
    vec![below, Heights { from: gap.from.max(to.saturating_add(1)), ..gap }]
}

fn gap(Heights { from, to }: Heights, record: &Record<'_>) -> Gap {
    let last = record.answers.range(from..=to).next_back().and_then(|(height, answers)| {
        let (_, _, answered) = answers.iter().max_by_key(|(_, event, _)| event.at)?;
        let is_signed = record.signed(*height, None).is_some();
        Some(if is_signed { "late".to_owned() } else { answered.outcome.clone() })
    });
    Gap { from, to, outcome: last }
}

#[cfg(test)]
mod tests {
    use super::super::blocks::tests::blocks;
    use super::super::event::tests::{answered, written};
    use super::super::explain::tests::{part, signed};
    use super::super::{Part, Remembered};
    use super::*;

    fn gap(from: i64, to: i64, outcome: Option<&str>) -> Gap {
        Gap { from, to, outcome: outcome.map(str::to_owned) }
    }

    #[test]
    fn a_gap_counts_only_where_no_member_has_signed() {
        let (one, two) = (signed([1, 2, 6].into_iter()), signed([3, 9].into_iter()));
        let failed = answered(8, 3, "failed");
        let away = Part::Unreachable { unreachable: "no route".to_owned() };
        let away = MemberPart { member: 3, part: away };
        let members = [part(1, one), part(2, [two, vec![failed]].concat()), away];
        let missed = missed(&members, &Blocks::default());
        assert_eq!(missed.gaps, [gap(4, 5, None), gap(7, 8, Some("failed"))]);
        assert_eq!((missed.since, missed.no_answer), (1, vec![3]));
    }

    #[test]
    fn what_two_members_may_have_signed_and_forgotten_is_no_gap_but_what_has_failed_is() {
        let restarted = |member| {
            let remembered = Remembered { since: 8500, ..Remembered::default() };
            MemberPart { member, part: Part::Remembered(remembered) }
        };
        let events =
            [signed([3, 9, 12].into_iter()), vec![written(4, 3), answered(6, 3, "failed")]];
        let gaps = |others: Vec<MemberPart>| {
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
    fn where_the_blocks_are_known_only_they_count() {
        let members = [part(1, signed([3, 7, 8, 9, 16].into_iter()))];
        let missed = missed(&members, &blocks(6, "ccan--?a"));
        let expected =
            [gap(4, 5, None), gap(8, 8, Some("late")), gap(13, 13, None), gap(14, 15, None)];
        assert_eq!(missed.gaps, expected);
        let heights = |from, to| vec![Heights { from, to }];
        let apart = (missed.nil, missed.not_in_set, missed.unknown);
        assert_eq!(apart, (heights(9, 9), heights(10, 11), heights(12, 12)));
    }
}
