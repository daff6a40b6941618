//! The precommits of the newest heights, in little memory, for a strip that is read at a glance.

use std::collections::{BTreeMap, VecDeque};
use std::mem::discriminant;

use serde::{Deserialize, Serialize};

use super::blocks::Blocks;
use super::event::{Answered, Event, What, Written};
use super::explain::{MemberPart, Record, Verdict, events};

const HEIGHTS: i64 = 100;
/// A vote leaves two events: the answer, and that this member took part.
pub(super) const MOST_EVENTS: usize = 300;
/// Where events of the same request are looked for.
const NEAR: usize = 8;

/// The newest events of one chain without explanations, which `explain` has.
#[derive(Clone, Debug, Default)]
pub(super) struct Newest(VecDeque<Event>);

/// One height of a strip.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Vote {
    pub height: i64,
    /// The word that `explain` begins with.
    pub verdict: String,
    /// When the first member heard of it, in milliseconds since the Unix epoch; absent if none did.
    pub at: Option<u64>,
    /// From the request to the signature, in microseconds.
    pub took_us: Option<u32>,
    /// Whether it is missing in its block, as far as that is known.
    pub missed: bool,
}

impl Vote {
    /// Whether a vote was due at this height, and its outcome is known.
    pub fn is_known(&self) -> bool {
        self.missed || !matches!(self.verdict.as_str(), "forgotten" | "not_reached" | "not_in_set")
    }
}

impl Newest {
    pub(super) fn push(&mut self, event: &Event) {
        let what = match &event.what {
            Some(What::Answered(answered)) if event.decides_a_vote() => {
                What::Answered(Answered { why: String::new(), ..answered.clone() })
            }
            Some(What::Coordinated(_) | What::Written(_)) if event.step == 3 => {
                What::Written(Written::default())
            }
            _ => return,
        };
        let event = Event { what: Some(what), ..event.clone() };
        // A request can fail for hours: the first and the last failure are enough.
        let of = |it: &Event| (it.height, it.round, it.step, it.what.as_ref().map(discriminant));
        let is_final = |it: &Event| it.answered().is_none_or(Answered::is_signed);
        let like = || self.0.iter().rev().take(NEAR).filter(|it| of(it) == of(&event));
        if is_final(&event) && like().any(is_final) {
            return;
        }
        let repeats = like().count() > 1;
        if repeats && self.0.back().is_some_and(|last| of(last) == of(&event) && !is_final(last)) {
            self.0.pop_back();
        }
        if self.0.len() >= MOST_EVENTS {
            self.0.pop_front();
        }
        self.0.push_back(event);
    }

    pub(super) fn events(&self) -> Vec<Event> {
        self.0.iter().cloned().collect()
    }
}

/// The newest heights of a chain, from what [`super::History::newest`] gives at each member, and from the blocks.
pub fn strip(members: &[MemberPart], blocks: &Blocks) -> Vec<Vote> {
    let mut heard: BTreeMap<i64, u64> = BTreeMap::new();
    let mut reached = Vec::from_iter(blocks.compared().into_iter().flat_map(|it| [it.from, it.to]));
    for (_, event) in events(members) {
        heard.entry(event.height).and_modify(|at| *at = event.at.min(*at)).or_insert(event.at);
        // A denied height may be far from where the chain is.
        if event.answered().is_none_or(|answered| answered.outcome != "denied") {
            reached.push(event.height);
        }
    }
    let Some((&oldest, &newest)) = reached.iter().min().zip(reached.iter().max()) else {
        return Vec::new();
    };
    let record = Record::of(members, blocks);
    let vote = |height: i64| {
        let Verdict { word, is_missed: missed, .. } = record.judge(height, None);
        let took_us = record.signed(height, None).map(|signed| signed.answered.took_us);
        Vote { height, verdict: word.to_owned(), at: heard.get(&height).copied(), took_us, missed }
    };
    let first = oldest.max(newest.saturating_sub(HEIGHTS - 1));
    (first..=newest).map(vote).collect()
}

#[cfg(test)]
mod tests {
    use super::super::Remembered;
    use super::super::event::tests::{answered, written};
    use super::super::explain::Part;
    use super::*;

    fn of(member: u16, events: &[Event]) -> MemberPart {
        let mut newest = Newest::default();
        events.iter().for_each(|event| newest.push(event));
        MemberPart { member, part: Part::Remembered(Remembered::of(newest.events(), 0)) }
    }

    fn strip(members: &[MemberPart]) -> Vec<Vote> {
        super::strip(members, &Blocks::default())
    }

    #[test]
    fn blocks_that_come_while_no_validator_asks_are_missed_votes() {
        let members = [of(1, &[answered(3, 3, "signed")])];
        let strip = super::strip(&members, &super::super::blocks::tests::blocks(3, "caa"));
        let missed: Vec<i64> = strip.iter().filter(|it| it.missed).map(|it| it.height).collect();
        assert_eq!(missed, [4, 5]);
    }

    fn words(members: &[MemberPart]) -> Vec<(i64, String)> {
        strip(members).into_iter().map(|vote| (vote.height, vote.verdict)).collect()
    }

    #[test]
    fn each_height_has_the_verdict_of_explain() {
        let one = [answered(3, 3, "signed"), written(3, 3), answered(6, 3, "signed")];
        let two = [written(3, 3), written(4, 3), answered(900, 3, "denied")];
        let expected = [(3, "signed"), (4, "forgotten"), (5, "never_asked"), (6, "signed")];
        assert_eq!(words(&[of(1, &one), of(2, &two)]), expected.map(|(h, w)| (h, w.to_owned())));
    }

    #[test]
    fn a_request_that_fails_for_hours_displaces_no_other_height() {
        let mut events: Vec<Event> = (1..=100).map(|it| answered(it, 3, "signed")).collect();
        events.extend((0..1000).map(|_| answered(101, 3, "failed")));
        let members = [of(1, &events)];
        let strip = strip(&members);
        assert_eq!((strip.len(), strip[0].height, strip[98].took_us), (100, 2, Some(2000)));
        assert_eq!((strip[99].verdict.as_str(), strip[99].took_us), ("late", None));
        let signed = answered(101, 3, "signed");
        events.extend([signed, answered(101, 3, "denied"), answered(101, 3, "denied")]);
        assert_eq!(words(&[of(1, &events)]).last().unwrap().1, "signed");
    }

    #[test]
    fn heights_at_the_end_of_all_numbers_are_harmless() {
        for height in [i64::MIN, i64::MAX] {
            let event = Event { height, ..answered(5, 3, "signed") };
            assert!(strip(&[of(1, &[answered(5, 3, "signed"), event])]).len() <= 100);
        }
    }
}
