//! Heights that a node makes up for after an outage: it asks for their votes one right after the other, when the chain has long
//! decided without them. A signature is of no use there.

use std::collections::{BTreeMap, BTreeSet};

use super::event::Event;

/// An interval is no sign of trouble unless it is longer than usual by this much, in milliseconds.
const UNUSUAL_MS: u64 = 2000;
/// Where heights are usually closer than this, in milliseconds, a quick one says nothing.
const FASTEST_PACE_MS: u64 = 200;

/// When validators asked for the precommits that are remembered.
pub(super) struct Pace {
    members: BTreeMap<u16, Asked>,
}

/// Of one member: the clocks of two may differ.
#[derive(Default)]
struct Asked {
    /// When the validator first asked for each height.
    at: BTreeMap<i64, u64>,
    made_up: BTreeSet<i64>,
}

impl Pace {
    pub(super) fn of<'e>(precommits: impl Iterator<Item = (u16, &'e Event)>) -> Self {
        let mut all: BTreeMap<u16, Asked> = BTreeMap::new();
        for (member, event) in precommits {
            let asked = &mut all.entry(member).or_default().at;
            let first = asked.entry(event.height).or_insert(event.at);
            *first = event.at.min(*first);
        }
        all.values_mut().for_each(|asked| asked.made_up = made_up(&asked.at));
        Self { members: all }
    }

    /// Whether this member's validator asked for a height when the chain had gone on.
    pub(super) fn is_made_up(&self, member: u16, height: i64) -> bool {
        self.members.get(&member).is_some_and(|asked| asked.made_up.contains(&height))
    }

    /// How long after the height before this one was asked for, and how long that usually takes, if it is a pause.
    pub(super) fn pause(&self, member: u16, height: i64) -> Option<(u64, u64)> {
        let asked = &self.members.get(&member)?.at;
        let (waited, usual) = (since_last(asked, height)?, usual(asked, height)?);
        is_pause(waited, usual).then_some((waited, usual))
    }
}

/// How long after the previous vote a height was first asked for, if that is a pause. `heard` has
/// the time at which any member first heard of each height.
pub(super) fn pause_before(heard: &BTreeMap<i64, u64>, height: i64, asked_at: u64) -> Option<u64> {
    let (_, previous) = heard.range(..height).next_back()?;
    let waited = asked_at.saturating_sub(*previous);
    is_pause(waited, usual(heard, height)?).then_some(waited)
}

/// The time from the height before to this one, where both are known.
fn since_last(asked: &BTreeMap<i64, u64>, height: i64) -> Option<u64> {
    let before = asked.get(&height.checked_sub(1)?)?;
    Some(asked.get(&height)?.saturating_sub(*before))
}

/// How far apart the votes before this height usually are.
fn usual(asked: &BTreeMap<i64, u64>, before: i64) -> Option<u64> {
    let earlier = asked.range(..before).filter_map(|(&height, _)| since_last(asked, height));
    let mut earlier: Vec<u64> = earlier.collect();
    earlier.sort_unstable();
    // Of two, the shorter one: the other may be an outage.
    earlier.get(earlier.len().saturating_sub(1) / 2).copied()
}

/// Whether the validator paused before it asked for this height.
fn is_pause(waited: u64, usual: u64) -> bool {
    waited >= usual.saturating_mul(3).max(usual.saturating_add(UNUSUAL_MS))
}

/// The heights that were made up for: from a pause on, as long as each next one is asked for right away.
fn made_up(asked: &BTreeMap<i64, u64>) -> BTreeSet<i64> {
    let mut late = BTreeSet::new();
    // The median of all: an outage does not move it.
    let Some(usual) = usual(asked, i64::MAX).filter(|it| *it >= FASTEST_PACE_MS) else {
        return late;
    };
    for &height in asked.keys() {
        // Before the first height that is known here, the validator may have been silent.
        let is_after_pause = since_last(asked, height).is_none_or(|waited| is_pause(waited, usual));
        let is_quick = |height| since_last(asked, height).is_some_and(|it| it < usual / 2);
        let is_first = is_after_pause && is_quick(height.saturating_add(1));
        if is_first || (late.contains(&height.saturating_sub(1)) && is_quick(height)) {
            late.insert(height);
        }
    }
    late
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each height with the time since the one before.
    fn late(intervals: &[u64]) -> Vec<i64> {
        let mut at = 0;
        let asked = (1..).zip(intervals).map(|(height, since)| {
            at += since;
            (height, at)
        });
        made_up(&asked.collect()).into_iter().collect()
    }

    #[test]
    fn heights_are_made_up_for_from_a_pause_until_the_usual_pace_is_back() {
        let second = [1000; 6];
        assert_eq!(late(&second), [0; 0]);
        assert_eq!(late(&[&second[..], &[10_000, 200, 200, 300], &second].concat()), [7, 8, 9, 10]);
        // The chain stood still, and goes on at its pace.
        assert_eq!(late(&[&second[..], &[10_000], &second].concat()), [0; 0]);
        assert_eq!(late(&[&second[..], &[200, 200], &second].concat()), [0; 0]);
        assert_eq!(late(&[0, 1, 1, 9, 9, 9, 9]), [0; 0], "no chain is that fast");
        // It came to this member in the middle of it.
        assert_eq!(late(&[&[0, 200, 200], &second[..]].concat()), [1, 2, 3]);
    }
}
