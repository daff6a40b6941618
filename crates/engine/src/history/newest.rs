//! A compact record of the latest precommits, for findings and for the status page's row of recent
//! votes.

use std::collections::VecDeque;
use std::mem::discriminant;

use serde::{Deserialize, Serialize};

use super::VoteVerdict;
use super::blocks::Blocks;
use super::event::{EventKind, HistoryEvent, ReplyEvent, WriteEvent};
use super::judge::{Judgement, VoteIndex};
use super::members::MemberHistory;

const MAX_HEIGHTS: i64 = 100;
/// A vote produces two events: the reply, and a record that this cosigner took part.
pub(super) const MAX_EVENTS: usize = 300;
/// How many of the latest events are searched for duplicates of the same request.
const DEDUP_WINDOW: usize = 8;

/// The newest events of one chain, without explanations. `explain` reads those from the ring.
#[derive(Clone, Debug, Default)]
pub(super) struct RecentEvents(VecDeque<HistoryEvent>);

/// The outcome of the precommit at one height.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Vote {
    pub height: i64,
    pub verdict: VoteVerdict,
    /// When any cosigner first saw this height, in Unix milliseconds. Absent if none did.
    pub at: Option<u64>,
    /// From the request to the signature, in microseconds.
    pub took_us: Option<u32>,
    /// Whether the vote is missing from its block, as far as is known.
    pub missed: bool,
}

impl Vote {
    /// Whether a vote was due at this height, and its outcome is known.
    pub const fn is_known(&self) -> bool {
        use VoteVerdict::{Nil, OtherSigner, Signed, Unconfirmed};
        self.missed
            || (self.took_us.is_some() && !matches!(self.verdict, VoteVerdict::NotInSet))
            || matches!(self.verdict, Signed | Nil | OtherSigner | Unconfirmed)
    }
}

impl RecentEvents {
    /// Keeps an event that decides a vote, without its explanation. Coordinating a precommit (step
    /// 3) and writing its watermark both become an empty `Written`, which shows only that this
    /// cosigner took part.
    pub(super) fn push(&mut self, event: &HistoryEvent) {
        let what = match &event.what {
            Some(EventKind::Answered(answered)) if event.decides_a_vote() => {
                EventKind::Answered(ReplyEvent { why: String::new(), ..answered.clone() })
            }
            Some(EventKind::Coordinated(_) | EventKind::Written(_)) if event.step == 3 => {
                EventKind::Written(WriteEvent::default())
            }
            _ => return,
        };
        let event = HistoryEvent { what: Some(what), ..event.clone() };

        // A request can keep failing for hours. Keep only the first and the last failure.
        let key = |recorded: &HistoryEvent| {
            (
                recorded.height,
                recorded.round,
                recorded.step,
                recorded.what.as_ref().map(discriminant),
            )
        };
        let is_final =
            |recorded: &HistoryEvent| recorded.answered().is_none_or(ReplyEvent::is_signed);
        let duplicates = || {
            self.0.iter().rev().take(DEDUP_WINDOW).filter(|recorded| key(recorded) == key(&event))
        };
        if is_final(&event) && duplicates().any(is_final) {
            return;
        }
        let repeats = duplicates().count() > 1;
        if repeats && self.0.back().is_some_and(|last| key(last) == key(&event) && !is_final(last))
        {
            self.0.pop_back();
        }

        if self.0.len() >= MAX_EVENTS {
            self.0.pop_front();
        }
        self.0.push_back(event);
    }

    pub(super) fn events(&self) -> Vec<HistoryEvent> {
        self.0.iter().cloned().collect()
    }
}

/// Returns the outcomes of a chain's latest heights, from each cosigner's
/// [`super::History::newest`] and from the blocks.
pub fn recent_votes(members: &[MemberHistory], blocks: &Blocks) -> Vec<Vote> {
    let index = VoteIndex::new(members, blocks);
    let Some(covered) = index.covered() else { return Vec::new() };

    let vote = |height: i64| {
        let Judgement { verdict, is_missed: missed } = index.judge(height, None);
        let took_us = index.signed(height, None).map(|signed| signed.reply.took_us);
        Vote { height, verdict, at: index.first_seen(height), took_us, missed }
    };
    let first = covered.from.max(covered.to.saturating_sub(MAX_HEIGHTS - 1));
    (first..=covered.to).map(vote).collect()
}

#[cfg(test)]
mod tests {
    use super::super::HistoryResponse;
    use super::super::RecordedEvents;
    use super::super::event::tests::{answered, written};
    use super::*;

    fn member_history(member: u16, events: &[HistoryEvent]) -> MemberHistory {
        let mut newest = RecentEvents::default();
        events.iter().for_each(|event| newest.push(event));
        MemberHistory {
            member,
            part: HistoryResponse::Remembered(RecordedEvents::new(newest.events(), 0)),
        }
    }

    fn strip(members: &[MemberHistory]) -> Vec<Vote> {
        recent_votes(members, &Blocks::default())
    }

    #[test]
    fn blocks_without_a_sign_request_count_as_missed_votes() {
        let members = [member_history(1, &[answered(3, 3, "signed")])];
        let strip = recent_votes(&members, &super::super::blocks::tests::blocks(3, "caa"));
        let missed: Vec<i64> =
            strip.iter().filter(|vote| vote.missed).map(|vote| vote.height).collect();
        assert_eq!(missed, [4, 5]);
    }

    fn verdicts(members: &[MemberHistory]) -> Vec<(i64, String)> {
        strip(members).into_iter().map(|vote| (vote.height, vote.verdict.to_string())).collect()
    }

    #[test]
    fn recent_votes_have_the_same_verdicts_as_explain() {
        let one = [answered(3, 3, "signed"), written(3, 3), answered(6, 3, "signed")];
        let two = [written(3, 3), written(4, 3), answered(900, 3, "denied")];
        let expected = [(3, "signed"), (4, "forgotten"), (5, "never_asked"), (6, "signed")];
        assert_eq!(
            verdicts(&[member_history(1, &one), member_history(2, &two)]),
            expected.map(|(h, w)| (h, w.to_owned()))
        );
    }

    #[test]
    fn repeatedly_failing_request_does_not_evict_other_heights() {
        let mut events: Vec<HistoryEvent> =
            (1..=100).map(|height| answered(height, 3, "signed")).collect();
        events.extend((0..1000).map(|_| answered(101, 3, "failed")));
        let members = [member_history(1, &events)];
        let strip = strip(&members);
        assert_eq!((strip.len(), strip[0].height, strip[98].took_us), (100, 2, Some(2000)));
        assert_eq!((&strip[99].verdict, strip[99].took_us), (&VoteVerdict::Late, None));

        let signed = answered(101, 3, "signed");
        events.extend([signed, answered(101, 3, "denied"), answered(101, 3, "denied")]);
        assert_eq!(verdicts(&[member_history(1, &events)]).last().unwrap().1, "signed");
    }

    #[test]
    fn recent_votes_handle_extreme_heights() {
        for height in [i64::MIN, i64::MAX] {
            let event = HistoryEvent { height, ..answered(5, 3, "signed") };
            assert!(strip(&[member_history(1, &[answered(5, 3, "signed"), event])]).len() <= 100);
        }
    }
}
