//! Detects a node that switched to another cosigner after a pause. Neither cosigner can see that
//! pause in its own history.

use std::collections::BTreeMap;

use super::catch_up::pause_before;
use super::event::ReplyEvent;
use super::members::{HistoryResponse, MemberHistory, events, precommits};
use super::verdict::VoteVerdict;

pub(super) struct Failover {
    /// The first height that the node requested from its new cosigner.
    pub(super) height: i64,
    /// Whether the evidence suggests that the previous cosigner caused the pause, and not the node.
    pub(super) is_cosigners_fault: bool,
    pub(super) text: String,
}

impl Failover {
    /// Finds the failover that brought the node to `member`, which has served it up to `height`.
    /// Returns `None` if there was no pause, if `member` also served the node before the pause, or
    /// if a missing quorum explains the switch.
    pub(super) fn find(members: &[MemberHistory], member: u16, height: i64) -> Option<Self> {
        // By height, the earliest time of a precommit event (step 3) on any cosigner, and of a
        // precommit request that `member` answered.
        let mut first_seen: BTreeMap<i64, u64> = BTreeMap::new();
        let mut answered: BTreeMap<i64, u64> = BTreeMap::new();
        for (by, event) in events(members).filter(|(_, event)| event.step == 3) {
            record_earliest(&mut first_seen, event.height, event.at);
            if by == member && event.answered().is_some() {
                record_earliest(&mut answered, event.height, event.at);
            }
        }

        // Find the start of the consecutive heights that `member` has served.
        let run = answered.range(..=height).rev().zip(0..);
        let run = run.take_while(|((earlier, _), back)| **earlier == height.saturating_sub(*back));
        let ((&first, &asked_at), _) = run.last()?;
        let waited = seconds(pause_before(&first_seen, first, asked_at)?);

        let (&last_before, &previous_vote_at) = first_seen.range(..first).next_back()?;
        let previous = precommits(members).find(|(_, event, _)| event.height == last_before);
        let previous = previous.map(|(by, ..)| by);
        if previous == Some(member) {
            return None;
        }

        // A cosigner without a quorum disconnects the node on purpose.
        let lacked_quorum = events(members).any(|(_, event)| {
            (last_before..=first).contains(&event.height)
                && event.answered().and_then(ReplyEvent::cause) == Some(VoteVerdict::NoQuorum)
        });
        if lacked_quorum {
            return None;
        }

        // Two signs point to the previous cosigner. If it was frozen, it answered the node's
        // pending request when it resumed. If it crashed or is offline, its history of the previous
        // vote is missing.
        let woke_up = events(members).any(|(by, event)| {
            let is_near = (first..=first.saturating_add(1)).contains(&event.height);
            Some(by) == previous && is_near && event.answered().is_some()
        });
        let has_forgotten = |history: &MemberHistory| match &history.part {
            HistoryResponse::Remembered(recorded) => recorded.since > previous_vote_at,
            HistoryResponse::Unreachable { .. } => true,
        };
        let is_lost = previous.is_none() && members.iter().any(has_forgotten);

        let other = previous.map_or("another cosigner".to_owned(), |by| format!("cosigner {by}"));
        let cause = if woke_up || is_lost {
            format!("It had been waiting for {other}, which had stopped responding")
        } else {
            format!("It had either restarted or been waiting for {other}")
        };
        let text = format!(
            "switched to cosigner {member} at height {first}, {waited} after its previous vote. \
             {cause}"
        );
        Some(Self { height: first, is_cosigners_fault: woke_up || is_lost, text })
    }
}

pub(super) fn seconds(ms: u64) -> String {
    format!("{}.{} s", ms / 1000, ms % 1000 / 100)
}

fn record_earliest(times: &mut BTreeMap<i64, u64>, height: i64, at: u64) {
    times.entry(height).and_modify(|first| *first = at.min(*first)).or_insert(at);
}

#[cfg(test)]
mod tests {
    use super::super::blocks::Blocks;
    use super::super::event::HistoryEvent;
    use super::super::event::tests::{answered, written};
    use super::super::explain::explain;
    use super::super::explain::tests::{change, part, signed};
    use super::*;

    /// Member 1 serves heights 1 to 8. Member 2 then serves height 9, five seconds late.
    fn verdict(first_member: MemberHistory) -> (String, String) {
        let late = answered(9, 3, "signed");
        let late = HistoryEvent { at: late.at + 5000, ..late };
        let second = (1..=8).map(|height| written(height, 3)).chain([late]).collect();

        let members = vec![first_member, part(2, second)];
        let explanation = explain("c".to_owned(), 9, None, members, &Blocks::default());
        (explanation.verdict.to_string(), explanation.text)
    }

    #[test]
    fn pause_before_a_failover_is_attributed_to_a_frozen_or_lost_cosigner() {
        let denied = HistoryEvent { at: 30_000, ..answered(9, 2, "denied") };
        let (code, text) = verdict(part(1, [signed(1..=8), vec![denied]].concat()));
        assert!(code == "late" && text.contains("cosigner 1, which had stopped"), "{code}: {text}");

        let lost = HistoryResponse::Unreachable { unreachable: "no route".to_owned() };
        let (code, text) = verdict(MemberHistory { member: 1, part: lost });
        assert!(code == "late" && text.contains("another cosigner, which had"), "{code}: {text}");

        let (code, text) = verdict(part(1, signed(1..=8)));
        assert!(code == "asked_late" && text.contains("restarted"), "{code}: {text}");
    }

    #[test]
    fn cosigner_that_reported_a_missing_quorum_is_not_blamed() {
        let failed = change(answered(9, 2, "failed"), |reply| reply.reason = "no_quorum".into());
        let (code, text) = verdict(part(1, [signed(1..=8), vec![failed]].concat()));
        assert!(code == "no_quorum" && !text.contains("stopped responding"), "{code}: {text}");
    }
}
