//! Explains why a vote was signed, late or missed, using the histories of all cosigners.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::blocks::{Author, Blocks, InBlock};
use super::catch_up::RequestTiming;
use super::event::{Event, ReplyEvent};
use super::failover::Failover;
use super::{RecordedEvents, VoteVerdict};

/// How many heights before and after the requested one are used to find the usual vote interval.
pub const CONTEXT_HEIGHTS: i64 = 20;
/// A vote that takes longer than this arrives after CometBFT's usual timeouts.
const LATE_THRESHOLD_MS: u64 = 1000;
/// No node waits longer than this for a vote, and the chain has moved on by then.
pub const VOTE_DEADLINE_MS: u64 = 5000;
/// A failover explains at most this many heights after it.
const MAX_FAILOVER_HEIGHTS: i64 = 10;
/// Limits the events shown for each cosigner. A request that keeps failing for hours produces
/// thousands, and the first and last ones are enough.
const MAX_EVENTS_SHOWN: usize = 200;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct MemberHistory {
    pub member: u16,
    #[serde(flatten)]
    pub part: HistoryResponse,
}

/// The result of asking one cosigner for its history.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(untagged)]
pub enum HistoryResponse {
    Remembered(RecordedEvents),
    Unreachable { unreachable: String },
}

/// The result of `cosigner explain`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Explanation {
    pub chain_id: String,
    pub height: i64,
    pub round: Option<i32>,
    pub verdict: VoteVerdict,
    /// The verdict as a sentence, including the remedy.
    pub text: String,
    pub members: Vec<MemberHistory>,
}

/// Explains the precommit at `height`. The histories may include events up to [`CONTEXT_HEIGHTS`]
/// heights before and after it.
pub fn explain(
    chain_id: String,
    height: i64,
    round: Option<i32>,
    mut members: Vec<MemberHistory>,
    blocks: &Blocks,
) -> Explanation {
    let Verdict { code: verdict, text, .. } =
        VoteIndex::new(&members, blocks).verdict(height, round);

    for member in &mut members {
        if let HistoryResponse::Remembered(RecordedEvents { events, .. }) = &mut member.part {
            events.retain(|event| is_at(event, height, round));
            if events.len() > MAX_EVENTS_SHOWN {
                events.drain(MAX_EVENTS_SHOWN / 2..events.len() - MAX_EVENTS_SHOWN / 2);
            }
        }
    }

    Explanation { chain_id, height, round, verdict, text, members }
}

pub(super) fn unreachable_members(members: &[MemberHistory]) -> Vec<u16> {
    let unreachable = members
        .iter()
        .filter(|history| matches!(history.part, HistoryResponse::Unreachable { .. }));
    unreachable.map(|member| member.member).collect()
}

fn is_at(event: &Event, height: i64, round: Option<i32>) -> bool {
    event.height == height && round.is_none_or(|round| round == event.round)
}

/// All events, each with the ID of the member that recorded it.
pub(super) fn events(members: &[MemberHistory]) -> impl Iterator<Item = (u16, &Event)> {
    members.iter().flat_map(|member| {
        let events = match &member.part {
            HistoryResponse::Remembered(RecordedEvents { events, .. }) => events.as_slice(),
            HistoryResponse::Unreachable { .. } => &[],
        };
        events.iter().map(|event| (member.member, event))
    })
}

/// The replies to precommit requests, each with the ID of the member that sent it.
pub(super) fn precommits(
    members: &[MemberHistory],
) -> impl Iterator<Item = (u16, &Event, &ReplyEvent)> {
    let precommits = events(members).filter(|(_, event)| event.step == 3);
    precommits.filter_map(|(member, event)| Some((member, event, event.answered()?)))
}

/// A reply to a node, with the ID of the member that sent it.
pub(super) type MemberReply<'m> = (u16, &'m Event, &'m ReplyEvent);

/// Everything that is known about a range of heights, indexed for explaining votes.
pub(super) struct VoteIndex<'m> {
    members: &'m [MemberHistory],
    blocks: &'m Blocks,
    timing: RequestTiming,
    /// The precommit replies and the unsigned requests, by height.
    pub(super) answers: BTreeMap<i64, Vec<MemberReply<'m>>>,
}

/// The outcome of a vote.
pub(super) struct Verdict {
    pub(super) code: VoteVerdict,
    pub(super) text: String,
    pub(super) is_missed: bool,
}

pub(super) struct SignedVote<'m> {
    member: u16,
    pub(super) answered: &'m ReplyEvent,
    /// Milliseconds from the round's first request that was not denied to the signature.
    waited: u64,
    /// Why that first request failed. Empty if it did not fail.
    first_failure: &'m str,
    /// Whether the node was catching up, so the chain had moved on before the request.
    is_catch_up: bool,
}

impl SignedVote<'_> {
    /// Whether the vote was signed in time to be included in the block.
    pub(super) const fn is_in_time(&self) -> bool {
        self.waited < VOTE_DEADLINE_MS && !self.is_catch_up
    }
}

impl<'m> VoteIndex<'m> {
    pub(super) fn new(members: &'m [MemberHistory], blocks: &'m Blocks) -> Self {
        let mut answers: BTreeMap<i64, Vec<MemberReply<'m>>> = BTreeMap::new();
        for (member, event) in events(members).filter(|(_, event)| event.decides_a_vote()) {
            let answer = event.answered().map(|answered| (member, event, answered));
            answers.entry(event.height).or_default().extend(answer);
        }

        let timing =
            RequestTiming::new(precommits(members).map(|(member, event, _)| (member, event)));
        Self { members, blocks, timing, answers }
    }

    /// The replies in `round`. The default is the last round with a precommit, because that round
    /// commits the block.
    fn replies_in_round(
        &self,
        height: i64,
        round: Option<i32>,
    ) -> impl Iterator<Item = MemberReply<'m>> + Clone {
        let all = self.answers.get(&height).into_iter().flatten().copied();
        let precommits = all.clone().filter(|(_, event, _)| event.step == 3);
        let round = round.or_else(|| precommits.map(|(_, event, _)| event.round).max());
        all.filter(move |(_, event, _)| Some(event.round) == round)
    }

    pub(super) fn signed(&self, height: i64, round: Option<i32>) -> Option<SignedVote<'m>> {
        let answers = self.replies_in_round(height, round);
        let signed = answers.clone().filter(|(_, _, answered)| answered.is_signed());
        let (member, event, answered) = signed.min_by_key(|(_, event, _)| event.at)?;

        // Earlier requests in this round may have failed. They include the prevote, and requests to
        // another cosigner that then disconnected the node.
        let attempts = answers.filter(|(_, _, reply)| reply.outcome != "denied");
        let (_, first, failure) = attempts.min_by_key(|(_, event, _)| event.at)?;
        let waited =
            event.at.saturating_sub(first.at).saturating_add((answered.took_us / 1000).into());

        // A node that follows the chain always prevotes first.
        let is_catch_up = answered.no_prevote || self.timing.is_catch_up(member, height);
        Some(SignedVote { member, answered, waited, first_failure: &failure.why, is_catch_up })
    }

    /// If the block is known, it decides whether the vote was missed. The histories explain why.
    pub(super) fn verdict(&self, height: i64, round: Option<i32>) -> Verdict {
        let signed = self.signed(height, round);
        let (code, text) = match &signed {
            Some(signed) => self.explain_signed(height, signed),
            None => self.explain_unsigned(height, round),
        };
        let is_unknown = matches!(code, VoteVerdict::Forgotten | VoteVerdict::NotReached);
        let is_missed = signed.as_ref().map_or(!is_unknown, |signed| !signed.is_in_time());

        let in_block = if round.is_none() { self.blocks.at(height) } else { InBlock::Unknown };
        let author = self.blocks.author_at(height);
        // The histories lack the newest votes for a moment, and old ones permanently.
        let is_in_doubt = !is_unknown || author == Author::Unconfirmed;
        let (code, text, is_missed) = match in_block {
            InBlock::Unknown => (code, text, is_missed),
            InBlock::NotInSet => (VoteVerdict::NotInSet, NOT_IN_SET.to_owned(), false),
            InBlock::Absent if is_missed => (code, format!("not in the block: {text}"), true),
            InBlock::Absent => {
                (VoteVerdict::Absent, self.explain_absent(height, signed.as_ref(), &text), true)
            }
            InBlock::Commit | InBlock::Nil if author == Author::Other => {
                (VoteVerdict::OtherSigner, OTHER_SIGNER.to_owned(), false)
            }
            InBlock::Commit | InBlock::Nil if signed.is_some() && code != VoteVerdict::Behind => {
                (code, format!("{text}. The vote is in the block"), false)
            }
            InBlock::Commit | InBlock::Nil if signed.is_none() && is_in_doubt => {
                (VoteVerdict::Unconfirmed, UNCONFIRMED.to_owned(), false)
            }
            InBlock::Commit => (VoteVerdict::Signed, "the vote is in the block".to_owned(), false),
            InBlock::Nil => {
                (VoteVerdict::Nil, "the vote is in the block as a nil vote".to_owned(), false)
            }
        };

        Verdict { code, text, is_missed }
    }

    fn explain_signed(&self, height: i64, signed: &SignedVote<'_>) -> (VoteVerdict, String) {
        let SignedVote { member, answered, waited, first_failure, is_catch_up } = *signed;
        let took = ms(answered.took_us);

        if waited > LATE_THRESHOLD_MS {
            let first_failure =
                if first_failure.is_empty() { String::new() } else { format!(": {first_failure}") };
            return (
                VoteVerdict::Late,
                format!("signed late, {} after the first request{first_failure}", seconds(waited)),
            );
        }

        if is_catch_up {
            let text = "the node was catching up and requested this vote after the block was \
                        committed";
            let cause = self.cause(height, Some(member));
            let cause = cause.as_deref().unwrap_or(
                "No earlier request failed. Check the node's \
                log, and whether the node was connected to a cosigner",
            );
            return (VoteVerdict::Behind, format!("{text}. {cause}"));
        }

        if answered.nil {
            // A node that had to wait for its signer is late for the following proposals.
            let before = self.signed(height.saturating_sub(1), None);
            let was_served = before.is_some_and(|vote| vote.member == member && vote.is_in_time());
            let cause = match self.cause(height, Some(member)) {
                Some(cause) => cause,
                None if was_served => "The cause is the node's network or the proposer, not the \
                    signer"
                    .to_owned(),
                None => "The node may have been waiting for a cosigner. Check the preceding \
                         heights"
                    .to_owned(),
            };
            let text = format!(
                "cosigner {member} signed a nil vote in {took} ms. The node had not seen a \
                 complete proposal with enough prevotes in time. {cause}"
            );
            return (VoteVerdict::Nil, text);
        }

        let in_time = format!("cosigner {member} responded to the node in {took} ms");
        if let Some(failover) =
            self.failover(member, height).filter(|failover| failover.height == height)
        {
            let code = if failover.is_cosigners_fault {
                VoteVerdict::Late
            } else {
                VoteVerdict::AskedLate
            };
            return (code, format!("the node {}. Then {in_time}", failover.text));
        }

        match lateness(self.timing.pause(member, height)) {
            Some(late) => (VoteVerdict::AskedLate, format!("{late}. Then {in_time}")),
            None => (VoteVerdict::Signed, format!("signed in time: {in_time}")),
        }
    }

    /// The failover that brought the node to `member`, if it happened within the last few heights.
    fn failover(&self, member: u16, height: i64) -> Option<Failover> {
        // The search reads all events, so skip it if `member` served all the preceding heights.
        let has_answered = |back: i64| {
            let answers = self.answers.get(&height.saturating_sub(back));
            answers.is_some_and(|answers| answers.iter().any(|(by, ..)| *by == member))
        };
        if (1..=MAX_FAILOVER_HEIGHTS).all(has_answered) {
            return None;
        }

        Failover::find(self.members, member, height)
    }

    /// Describes what the node had been waiting for before `height`. `member` served that height.
    fn cause(&self, height: i64, member: Option<u16>) -> Option<String> {
        let failover = member.and_then(|member| self.failover(member, height));
        let caused_by_cosigner = failover.filter(|failover| failover.is_cosigners_fault);
        caused_by_cosigner
            .map(|failover| format!("The node {}", failover.text))
            .or_else(|| outage(height, self.members))
    }

    fn explain_unsigned(&self, height: i64, round: Option<i32>) -> (VoteVerdict, String) {
        let precommits =
            self.replies_in_round(height, round).filter(|(_, event, _)| event.step == 3);
        match precommits.max_by_key(|(_, event, _)| event.at) {
            Some((member, _, answered)) => explain_refusal("precommit", member, answered),
            None => explain_not_requested(height, self.members),
        }
    }

    /// Explains a vote that is absent from the block, although the histories show no failure.
    fn explain_absent(&self, height: i64, signed: Option<&SignedVote<'_>>, text: &str) -> String {
        let cause = self.cause(height, signed.map(|signed| signed.member));
        let Some(SignedVote { member, answered, .. }) = signed else {
            let cause = cause.map(|cause| format!(". {cause}")).unwrap_or_default();
            return format!("not in the block, and {text}{cause}");
        };

        let cause = cause.as_deref().unwrap_or(
            "Either the node requested the vote after the chain had moved on, or the vote did not \
             reach the proposer. Check the node's log and its peers",
        );
        let took = ms(answered.took_us);
        format!(
            "not in the block, although cosigner {member} responded to the node in {took} ms. \
             {cause}"
        )
    }
}

const NOT_IN_SET: &str = "no vote was due, because the validator was not in the validator set \
                          (jailed or not bonded)";

const OTHER_SIGNER: &str = "the vote is in the block, but the cosigners did not sign it. Another \
                            signer was using this key";

const UNCONFIRMED: &str = "the vote is in the block, but no cosigner has a record of signing it. \
                           Make sure that no other signer has this key";

/// Explains a request that was denied or failed.
fn explain_refusal(kind: &str, member: u16, answered: &ReplyEvent) -> (VoteVerdict, String) {
    let explanation = &answered.why;
    if answered.outcome == "denied" {
        let text =
            format!("{kind} denied by double-sign protection ({}): {explanation}", answered.reason);
        return (VoteVerdict::Denied, text);
    }

    // The failure's reason code, as in the metrics, becomes the verdict.
    let verdict = match answered.reason.as_str() {
        "no_quorum" => VoteVerdict::NoQuorum,
        "disk" => VoteVerdict::Disk,
        "key" => VoteVerdict::Key,
        "busy" => VoteVerdict::Busy,
        "settings" => VoteVerdict::Settings,
        _ => VoteVerdict::Late,
    };

    let suffix = if answered.outcome == "given_up" {
        ", and the node continued without the vote"
    } else {
        ""
    };
    let took = ms(answered.took_us);
    (
        verdict,
        format!(
            "{kind} not signed: {explanation}. Cosigner {member} reported the failure after \
                       {took} ms{suffix}"
        ),
    )
}

/// Explains a height for which no reachable cosigner recorded a precommit request.
fn explain_not_requested(height: i64, members: &[MemberHistory]) -> (VoteVerdict, String) {
    let mut oldest = i64::MAX;
    let mut newest = 0;
    let mut at_height = Vec::new();
    for member in members {
        if let HistoryResponse::Remembered(RecordedEvents {
            events,
            oldest: first,
            newest: last,
            ..
        }) = &member.part
            && *last > 0
        {
            oldest = oldest.min(*first);
            newest = newest.max(*last);
            let events = events.iter().filter(|event| event.height == height);
            at_height.extend(events.map(|event| (member.member, event)));
        }
    }

    let prevotes = at_height.iter().filter(|(_, event)| event.step == 2);
    let prevotes = prevotes.filter_map(|(member, event)| Some((*member, event.answered()?)));
    let prevote = prevotes.max_by_key(|(_, answered)| answered.is_signed());
    let has_prevote = prevote.is_some_and(|(_, answered)| answered.is_signed());
    if let Some((member, answered)) = prevote
        && !has_prevote
    {
        return explain_refusal("prevote", member, answered);
    }

    let offline = unreachable_members(members).len();
    let offline = match offline {
        0 => String::new(),
        1 => " (1 cosigner did not respond and may know more)".to_owned(),
        offline => format!(" ({offline} cosigners did not respond and may know more)"),
    };

    if newest == 0 {
        return (
            VoteVerdict::Forgotten,
            format!("no cosigner has a record of any vote on this chain{offline}"),
        );
    }
    if height > newest {
        return (
            VoteVerdict::NotReached,
            format!("the latest height with a vote is {newest}{offline}"),
        );
    }
    if height < oldest {
        return (
            VoteVerdict::Forgotten,
            format!("the vote history only goes back to height {oldest}{offline}"),
        );
    }

    // Other cosigners took part in the precommit, so a node must have requested it.
    if at_height.iter().any(|(_, event)| event.step == 3) {
        let text = "cosigners took part in this precommit, but the cosigner that served the node \
                    has since restarted or is not responding";
        return (VoteVerdict::Forgotten, format!("{text}{offline}"));
    }

    let before = events(members).filter(|(_, event)| event.height < height);
    let before = before.map(|(_, event)| event.at).max();
    if !has_prevote && may_be_forgotten(members, before) {
        let text = "no cosigner has a record of this vote. The cosigners that may have signed it \
                    have since restarted or are not responding";
        return (VoteVerdict::Forgotten, format!("{text}{offline}"));
    }

    let text = if has_prevote {
        "a prevote was signed, but no node requested the precommit. The node did not see a \
         majority of prevotes in time, or it stopped or disconnected after the prevote. Check the \
         node's log"
    } else {
        "no node requested this vote. The node was offline, catching up, or not connected to any \
         cosigner. Check the node's log, and check its connection with `cosigner status`"
    };
    (VoteVerdict::NeverAsked, format!("{text}{offline}"))
}

/// Whether a vote could have been signed after the time `after` without appearing in any history.
/// Every participant records the vote, and a cluster needs at least two participants.
pub(super) fn may_be_forgotten(members: &[MemberHistory], after: Option<u64>) -> bool {
    let has_forgotten = |member: &&MemberHistory| match &member.part {
        HistoryResponse::Remembered(RecordedEvents { since, .. }) => {
            after.is_some_and(|after| *since > after)
        }
        HistoryResponse::Unreachable { .. } => true,
    };
    members.iter().filter(has_forgotten).count() >= members.len().min(2)
}

/// Describes the last unsigned request at or below `height`, which the node had been waiting for.
fn outage(height: i64, members: &[MemberHistory]) -> Option<String> {
    let answers = events(members).filter_map(|(_, event)| Some((event, event.answered()?)));
    let failed = answers.filter(|(event, reply)| event.height <= height && !reply.is_signed());
    let (event, answered) = failed.max_by_key(|(event, _)| event.at)?;
    let kind = match event.step {
        1 => "proposal",
        2 => "prevote",
        _ => "precommit",
    };
    Some(format!("The {kind} at height {} had failed earlier: {}", event.height, answered.why))
}

/// Describes a request that came much later than usual, although the node was not catching up.
fn lateness(pause: Option<(u64, u64)>) -> Option<String> {
    let (waited, usual) = pause.map(|(waited, usual)| (seconds(waited), seconds(usual)))?;
    Some(format!(
        "the chain or the node stalled, so the request came {waited} after the previous height \
         instead of the usual {usual}"
    ))
}

pub(super) fn seconds(ms: u64) -> String {
    format!("{}.{} s", ms / 1000, ms % 1000 / 100)
}

fn ms(micros: u32) -> String {
    format!("{}.{}", micros / 1000, micros % 1000 / 100)
}

#[cfg(test)]
pub(super) mod tests {
    use super::super::blocks::tests::blocks;
    use super::super::event::EventKind;
    use super::super::event::tests::answered;
    use super::*;

    pub(in crate::history) fn part(member: u16, events: Vec<Event>) -> MemberHistory {
        MemberHistory {
            member,
            part: HistoryResponse::Remembered(RecordedEvents::new(events, 3000)),
        }
    }

    fn change(mut event: Event, with: impl FnOnce(&mut ReplyEvent)) -> Event {
        let Some(EventKind::Answered(answered)) = &mut event.what else { panic!() };
        with(answered);
        event
    }

    fn verdict(height: i64, members: Vec<MemberHistory>) -> (String, String) {
        let explanation = explain("c".to_owned(), height, None, members, &Blocks::default());
        (explanation.verdict.to_string(), explanation.text)
    }

    pub(in crate::history) fn signed(heights: impl Iterator<Item = i64>) -> Vec<Event> {
        heights.map(|height| answered(height, 3, "signed")).collect()
    }

    #[test]
    fn timely_vote_is_explained_with_the_cosigner_that_replied() {
        let members = vec![part(1, vec![]), part(2, signed(1..=9))];
        let (code, text) = verdict(5, members);
        assert_eq!((code.as_str(), text.contains("cosigner 2")), ("signed", true), "{text}");
    }

    #[test]
    fn last_round_determines_the_verdict() {
        let nil = change(answered(5, 3, "signed"), |answered| answered.nil = true);
        let later = |outcome: &str| {
            let mut later = answered(5, 3, outcome);
            later.round = 1;
            verdict(5, vec![part(1, vec![nil.clone(), later])]).0
        };
        assert_eq!(verdict(5, vec![part(1, vec![nil.clone()])]).0, "nil");
        assert_eq!(later("signed"), "signed");
        assert_eq!(later("failed"), "late");
    }

    #[test]
    fn vote_signed_long_after_a_failed_request_is_late() {
        let failed = change(answered(5, 3, "failed"), |reply| reply.why = "no quorum".to_owned());
        let mut signed = answered(5, 3, "signed");
        signed.at += 4000;
        let (code, text) = verdict(5, vec![part(1, vec![failed, signed])]);
        assert!(code == "late" && text.contains("4.0 s") && text.contains("no quorum"), "{text}");
    }

    #[test]
    fn unusually_late_request_is_explained_as_catch_up_or_a_stall() {
        let late = |next: u64| {
            let mut events = signed(1..=9);
            for event in events.iter_mut().filter(|event| event.height >= 8) {
                event.at += if event.height == 8 { 60_000 } else { 59_000 + next };
            }
            verdict(8, vec![part(1, events)])
        };

        let (code, text) = late(100);
        assert_eq!((code.as_str(), text.contains("was catching up")), ("behind", true));
        assert!(late(1000).1.contains("stalled"), "{text}");
    }

    #[test]
    fn unsigned_vote_is_explained_with_its_reason() {
        let refuse = |outcome: &str, reason: &str| {
            let event = change(answered(5, 3, outcome), |answered| {
                (answered.reason, answered.why) = (reason.to_owned(), "so it is".to_owned());
            });
            verdict(5, vec![part(1, vec![event])])
        };

        let (code, text) = refuse("denied", "conflicting_data");
        assert!(code == "denied" && text.contains("conflicting_data") && text.contains("so it is"));
        assert_eq!(refuse("failed", "no_quorum").0, "no_quorum");
        let (code, text) = refuse("given_up", "disk");
        assert!(code == "disk" && text.contains("continued without"), "{text}");
    }

    #[test]
    fn height_without_a_request_is_explained_from_other_events() {
        let around = || part(1, vec![answered(4, 3, "signed"), answered(6, 3, "signed")]);
        let prevote = part(2, vec![answered(5, 2, "signed")]);
        assert!(verdict(5, vec![around()]).1.contains("offline, catching up"));
        assert!(verdict(5, vec![around(), prevote]).1.contains("a prevote was signed"));
        assert_eq!(verdict(7, vec![around()]).0, "not_reached");
        assert_eq!(verdict(3, vec![around()]).0, "forgotten");

        let offline = HistoryResponse::Unreachable { unreachable: "no route".to_owned() };
        let (code, text) = verdict(5, vec![MemberHistory { member: 3, part: offline }]);
        assert!(code == "forgotten" && text.contains("1 cosigner did not respond"), "{text}");
    }

    #[test]
    fn vote_is_unknown_not_missed_if_its_possible_signers_restarted() {
        let around = || part(1, vec![answered(4, 3, "signed"), answered(6, 3, "signed")]);
        let restarted = |member| {
            let remembered = RecordedEvents { since: u64::MAX, ..RecordedEvents::default() };
            MemberHistory { member, part: HistoryResponse::Remembered(remembered) }
        };

        let code = |members| verdict(5, members).0;
        assert_eq!(code(vec![around(), part(2, vec![]), restarted(3)]), "never_asked");
        assert_eq!(code(vec![around(), restarted(2), restarted(3)]), "forgotten");
        let offline = HistoryResponse::Unreachable { unreachable: "no route".to_owned() };
        let offline = MemberHistory { member: 3, part: offline };
        assert_eq!(code(vec![around(), restarted(2), offline]), "forgotten");
    }

    #[test]
    fn failed_prevote_or_forgotten_reply_is_not_blamed_on_the_node() {
        let around = || part(1, vec![answered(4, 3, "signed"), answered(6, 3, "signed")]);
        let failed =
            change(answered(5, 2, "failed"), |reply| reply.reason = "no_quorum".to_owned());
        assert_eq!(verdict(5, vec![around(), part(2, vec![failed])]).0, "no_quorum");
        let written = super::super::event::tests::written(5, 3);
        assert_eq!(verdict(5, vec![around(), part(2, vec![written])]).0, "forgotten");
    }

    #[test]
    fn a_vote_is_missed_if_the_node_has_waited_five_seconds_for_it_or_its_prevote() {
        let is_missed = |step: u32, waited: u64| {
            let signed = Event { at: 5000 + waited, ..answered(5, 3, "signed") };
            // The cosigner that could not sign has disconnected the node.
            let members = [part(1, vec![answered(5, step, "failed")]), part(2, vec![signed])];
            VoteIndex::new(&members, &Blocks::default()).verdict(5, None).is_missed
        };
        assert_eq!(
            [is_missed(3, 4000), is_missed(3, 5000), is_missed(2, 5000)],
            [false, true, true]
        );
    }

    #[test]
    fn block_decides_if_a_vote_was_missed_and_history_explains_why() {
        let failed =
            change(answered(4, 3, "failed"), |reply| reply.reason = "no_quorum".to_owned());
        let behind = change(answered(7, 3, "signed"), |reply| reply.no_prevote = true);
        let members = [part(1, [signed(1..=3), vec![failed, behind], signed(8..=9)].concat())];
        let blocks = blocks(1, "?caa-cnana");
        let record = VoteIndex::new(&members, &blocks);
        let expected = [
            ("signed", false, "signed in time"),
            ("signed", false, "The vote is in the block"),
            ("absent", true, "did not reach the proposer"),
            ("no_quorum", true, "not in the block: precommit not signed"),
            ("not_in_set", false, "jailed"),
            ("unconfirmed", false, "no other signer"),
            ("nil", false, "as a nil vote"),
            ("absent", true, "height 4 had failed earlier"),
            ("signed", false, "The vote is in the block"),
            ("absent", true, "the latest height with a vote is 9"),
        ];

        for (height, (code, is_missed, phrase)) in (1..).zip(expected) {
            let verdict = record.verdict(height, None);
            assert_eq!(
                (verdict.code, verdict.is_missed),
                (code.into(), is_missed),
                "{height}: {}",
                verdict.text
            );
            assert!(verdict.text.contains(phrase), "{height}: {}", verdict.text);
        }
    }

    #[test]
    fn vote_of_another_signer_is_never_explained_as_signed() {
        let members = [part(1, signed(1..=2))];
        let mut blocks = blocks(1, "cccn");
        blocks.amend(1, InBlock::Commit, Author::Unconfirmed);
        blocks.amend(2, InBlock::Commit, Author::Other);
        blocks.amend(3, InBlock::Commit, Author::Unconfirmed);
        blocks.amend(4, InBlock::Nil, Author::Other);

        let index = VoteIndex::new(&members, &blocks);
        let codes = [1, 2, 3, 4].map(|height| index.verdict(height, None).code.to_string());
        assert_eq!(codes, ["signed", "other_signer", "unconfirmed", "other_signer"]);
    }

    #[test]
    fn explain_handles_extreme_heights() {
        let mut events = signed([5].into_iter());
        for height in [i64::MIN, i64::MAX] {
            events.push(Event { height, ..answered(5, 3, "signed") });
        }
        for height in [i64::MIN, 5, i64::MAX] {
            let _ = verdict(height, vec![part(1, events.clone())]);
        }
        assert_eq!(super::super::missed(&[part(1, events)], &Blocks::default()).gaps.len(), 2);
    }

    #[test]
    fn outage_names_the_kind_of_request_that_failed() {
        for (step, kind) in [(1, "proposal"), (2, "prevote"), (3, "precommit")] {
            let text = outage(6, &[part(1, vec![answered(5, step, "failed")])]).unwrap();
            assert!(text.starts_with(&format!("The {kind} at height 5")), "{text}");
        }
    }
}
