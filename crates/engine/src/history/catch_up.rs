//! Detects heights at which a node was catching up after an outage. The node requests those votes
//! in quick succession, long after the chain has committed the blocks, so the signatures are
//! useless.

use std::collections::{BTreeMap, BTreeSet};

use super::event::HistoryEvent;

/// An interval only counts as a pause if it exceeds the usual interval by at least this much.
const MIN_PAUSE_EXCESS_MS: u64 = 2000;
/// If the usual interval is shorter than this, a quick request does not indicate catching up.
const MIN_BLOCK_INTERVAL_MS: u64 = 200;

/// The timing of the recorded precommit requests.
pub(super) struct RequestTiming {
    members: BTreeMap<u16, RequestTimes>,
}

/// The request times at one cosigner. They are kept per cosigner because clocks may differ.
#[derive(Default)]
struct RequestTimes {
    /// When the node first requested each height.
    at: BTreeMap<i64, u64>,
    catch_up_heights: BTreeSet<i64>,
}

impl RequestTiming {
    pub(super) fn new<'e>(precommits: impl Iterator<Item = (u16, &'e HistoryEvent)>) -> Self {
        let mut members: BTreeMap<u16, RequestTimes> = BTreeMap::new();
        for (member, event) in precommits {
            let times = &mut members.entry(member).or_default().at;
            let first = times.entry(event.height).or_insert(event.at);
            *first = event.at.min(*first);
        }

        for times in members.values_mut() {
            times.catch_up_heights = find_catch_up_heights(&times.at);
        }
        Self { members }
    }

    /// Whether the node of `member` requested `height` after the chain had moved on.
    pub(super) fn is_catch_up(&self, member: u16, height: i64) -> bool {
        self.members.get(&member).is_some_and(|times| times.catch_up_heights.contains(&height))
    }

    /// If a pause preceded `height`, returns its length and the usual interval, in milliseconds.
    pub(super) fn pause(&self, member: u16, height: i64) -> Option<(u64, u64)> {
        let times = &self.members.get(&member)?.at;
        let waited = interval_before(times, height)?;
        let usual = usual_interval(times, height)?;
        is_pause(waited, usual).then_some((waited, usual))
    }
}

/// Returns the time from the previous vote to the first request for `height`, if it counts as a
/// pause. `first_seen` holds the time at which any cosigner first saw each height.
pub(super) fn pause_before(
    first_seen: &BTreeMap<i64, u64>,
    height: i64,
    requested_at: u64,
) -> Option<u64> {
    let (_, previous) = first_seen.range(..height).next_back()?;
    let waited = requested_at.saturating_sub(*previous);
    is_pause(waited, usual_interval(first_seen, height)?).then_some(waited)
}

/// The time between the previous height and `height`, if both are known.
fn interval_before(times: &BTreeMap<i64, u64>, height: i64) -> Option<u64> {
    let before = times.get(&height.checked_sub(1)?)?;
    Some(times.get(&height)?.saturating_sub(*before))
}

/// The median interval between the votes below the height `before`.
fn usual_interval(times: &BTreeMap<i64, u64>, before: i64) -> Option<u64> {
    let earlier = times.range(..before).filter_map(|(&height, _)| interval_before(times, height));
    let mut earlier: Vec<u64> = earlier.collect();
    earlier.sort_unstable();
    // Take the lower median, because the longer of two intervals may be an outage.
    earlier.get(earlier.len().saturating_sub(1) / 2).copied()
}

/// Whether an interval is long enough to count as a pause.
fn is_pause(waited: u64, usual: u64) -> bool {
    waited >= usual.saturating_mul(3).max(usual.saturating_add(MIN_PAUSE_EXCESS_MS))
}

/// Finds the heights at which the node was catching up. They start after a pause, and continue
/// while each request quickly follows the previous one.
fn find_catch_up_heights(times: &BTreeMap<i64, u64>) -> BTreeSet<i64> {
    let mut catch_up = BTreeSet::new();
    // Use the median of all intervals, because an outage does not shift it.
    let Some(usual) =
        usual_interval(times, i64::MAX).filter(|interval| *interval >= MIN_BLOCK_INTERVAL_MS)
    else {
        return catch_up;
    };

    for &height in times.keys() {
        // If the previous height is unknown, there may have been a pause.
        let is_after_pause =
            interval_before(times, height).is_none_or(|waited| is_pause(waited, usual));
        let is_quick =
            |height| interval_before(times, height).is_some_and(|interval| interval < usual / 2);
        let is_first = is_after_pause && is_quick(height.saturating_add(1));
        if is_first || (catch_up.contains(&height.saturating_sub(1)) && is_quick(height)) {
            catch_up.insert(height);
        }
    }

    catch_up
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the catch-up heights, given the interval before each height.
    fn late(intervals: &[u64]) -> Vec<i64> {
        let mut at = 0;
        let asked = (1..).zip(intervals).map(|(height, since)| {
            at += since;
            (height, at)
        });
        find_catch_up_heights(&asked.collect()).into_iter().collect()
    }

    #[test]
    fn catch_up_lasts_from_a_pause_until_the_usual_pace_resumes() {
        let second = [1000; 6];
        assert_eq!(late(&second), [0; 0]);
        assert_eq!(late(&[&second[..], &[10_000, 200, 200, 300], &second].concat()), [7, 8, 9, 10]);
        // The chain stalled, then resumed at its usual pace.
        assert_eq!(late(&[&second[..], &[10_000], &second].concat()), [0; 0]);
        assert_eq!(late(&[&second[..], &[200, 200], &second].concat()), [0; 0]);
        assert_eq!(late(&[0, 1, 1, 9, 9, 9, 9]), [0; 0], "no chain is that fast");
        // The node switched to this cosigner while catching up.
        assert_eq!(late(&[&[0, 200, 200], &second[..]].concat()), [1, 2, 3]);
    }
}
