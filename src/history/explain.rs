//! Why a vote was signed, late or missing, from what all members remember of it.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::Remembered;
use super::blocks::{Blocks, InBlock};
use super::catch_up::Pace;
use super::event::{Answered, Event};
use super::failover::Failover;

/// Heights before the asked one, and after it, that tell how far apart votes usually are.
pub const BEFORE: i64 = 20;
/// A vote that takes longer comes after CometBFT's usual timeouts.
const LATE_MS: u64 = 1000;
/// No node waits longer for a vote, and the chain has gone on by then.
pub const TOO_LATE_MS: u64 = 5000;
/// A failover explains at most this many heights after it.
const MAX_FAILOVER_HEIGHTS: i64 = 10;
/// Most events of a member in an explanation. A request that fails for hours leaves thousands: the first and the last tell
/// the story.
const MOST_SHOWN: usize = 200;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct MemberPart {
    pub member: u16,
    #[serde(flatten)]
    pub part: Part,
}

/// What a member remembers of the asked heights.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(untagged)]
pub enum Part {
    /// Its events.
    Remembered(Remembered),
    Unreachable {
        unreachable: String,
    },
}

/// The answer to `cosigner explain`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Explanation {
    pub chain_id: String,
    pub height: i64,
    pub round: Option<i32>,
    /// One word: `signed`, `nil`, `late`, `asked_late`, `behind`, `never_asked`, `denied`, the reason of a failure, `not_reached`
    /// or `forgotten`; from the blocks also `absent` and `not_in_set`.
    pub verdict: String,
    /// The same in a sentence, with what to do.
    pub text: String,
    pub members: Vec<MemberPart>,
}

/// Explains the precommit of a height. The parts may have events of up to [`BEFORE`] heights before it and after it.
pub fn explain(
    chain_id: String,
    height: i64,
    round: Option<i32>,
    mut members: Vec<MemberPart>,
    blocks: &Blocks,
) -> Explanation {
    let Verdict { word: verdict, text, .. } = Record::of(&members, blocks).judge(height, round);
    for member in &mut members {
        if let Part::Remembered(Remembered { events, .. }) = &mut member.part {
            events.retain(|event| is_of(event, height, round));
            if events.len() > MOST_SHOWN {
                events.drain(MOST_SHOWN / 2..events.len() - MOST_SHOWN / 2);
            }
        }
    }
    Explanation { chain_id, height, round, verdict: verdict.to_owned(), text, members }
}

pub(super) fn silent(members: &[MemberPart]) -> Vec<u16> {
    let silent = members.iter().filter(|it| matches!(it.part, Part::Unreachable { .. }));
    silent.map(|member| member.member).collect()
}

fn is_of(event: &Event, height: i64, round: Option<i32>) -> bool {
    event.height == height && round.is_none_or(|round| round == event.round)
}

/// Everything that is remembered, with the member that does.
pub(super) fn events(members: &[MemberPart]) -> impl Iterator<Item = (u16, &Event)> {
    members.iter().flat_map(|member| {
        let events = match &member.part {
            Part::Remembered(Remembered { events, .. }) => events.as_slice(),
            Part::Unreachable { .. } => &[],
        };
        events.iter().map(|event| (member.member, event))
    })
}

/// The answers to requests for precommits, with the member that gave them.
pub(super) fn precommits(members: &[MemberPart]) -> impl Iterator<Item = (u16, &Event, &Answered)> {
    let precommits = events(members).filter(|(_, event)| event.step == 3);
    precommits.filter_map(|(member, event)| Some((member, event, event.answered()?)))
}

/// An answer to a validator, with the member that gave it.
pub(super) type Answer<'m> = (u16, &'m Event, &'m Answered);

/// All that is known of some heights of a chain.
pub(super) struct Record<'m> {
    members: &'m [MemberPart],
    blocks: &'m Blocks,
    pace: Pace,
    /// By height: the answers to precommits, and the requests that failed.
    pub(super) answers: BTreeMap<i64, Vec<Answer<'m>>>,
}

/// What became of a vote.
pub(super) struct Verdict {
    pub(super) word: &'static str,
    pub(super) text: String,
    pub(super) is_missed: bool,
}

pub(super) struct Signed<'m> {
    member: u16,
    pub(super) answered: &'m Answered,
    /// Since the first request of its round that failed, in milliseconds.
    waited: u64,
    /// Why that one failed.
    why: &'m str,
    /// The chain had gone on before the validator asked.
    is_made_up: bool,
}

impl Signed<'_> {
    /// Whether it can be in the block.
    pub(super) const fn is_in_time(&self) -> bool {
        self.waited < TOO_LATE_MS && !self.is_made_up
    }
}

impl<'m> Record<'m> {
    pub(super) fn of(members: &'m [MemberPart], blocks: &'m Blocks) -> Self {
        let mut answers: BTreeMap<i64, Vec<Answer<'m>>> = BTreeMap::new();
        for (member, event) in events(members).filter(|(_, event)| event.decides_a_vote()) {
            let answer = event.answered().map(|answered| (member, event, answered));
            answers.entry(event.height).or_default().extend(answer);
        }
        let pace = Pace::of(precommits(members).map(|(member, event, _)| (member, event)));
        Self { members, blocks, pace, answers }
    }

    /// The answers of a round. Without a given one, the last one with a precommit counts: a block is committed in it.
    fn of_round(
        &self,
        height: i64,
        round: Option<i32>,
    ) -> impl Iterator<Item = Answer<'m>> + Clone {
        let all = self.answers.get(&height).into_iter().flatten().copied();
        let precommits = all.clone().filter(|(_, event, _)| event.step == 3);
        let round = round.or_else(|| precommits.map(|(_, event, _)| event.round).max());
        all.filter(move |(_, event, _)| Some(event.round) == round)
    }

    pub(super) fn signed(&self, height: i64, round: Option<i32>) -> Option<Signed<'m>> {
        let answers = self.of_round(height, round);
        let signed = answers.clone().filter(|(_, _, answered)| answered.is_signed());
        let (member, event, answered) = signed.min_by_key(|(_, event, _)| event.at)?;
        // The validator may have asked in vain before, also for its prevote, and of a member that has let it go.
        let asked = answers.filter(|(_, _, it)| it.outcome != "denied");
        let (_, first, failure) = asked.min_by_key(|(_, event, _)| event.at)?;
        let waited =
            event.at.saturating_sub(first.at).saturating_add((answered.took_us / 1000).into());
        // A node that follows the chain always prevotes first.
        let is_made_up = answered.no_prevote || self.pace.is_made_up(member, height);
        Some(Signed { member, answered, waited, why: &failure.why, is_made_up })
    }

    /// Where the block is known, it decides whether the vote is missed, and the members tell why.
    pub(super) fn judge(&self, height: i64, round: Option<i32>) -> Verdict {
        let signed = self.signed(height, round);
        let (word, text) = match &signed {
            Some(signed) => self.judge_signed(height, signed),
            None => self.judge_unsigned(height, round),
        };
        let is_unknown = matches!(word, "forgotten" | "not_reached");
        let is_missed = signed.as_ref().map_or(!is_unknown, |signed| !signed.is_in_time());
        let in_block = if round.is_none() { self.blocks.at(height) } else { InBlock::Unknown };
        let (word, text, is_missed) = match in_block {
            InBlock::Unknown => (word, text, is_missed),
            InBlock::NotInSet => ("not_in_set", NOT_IN_SET.to_owned(), false),
            InBlock::Absent if is_missed => (word, format!("not in the block: {text}"), true),
            InBlock::Absent => ("absent", self.absent(height, signed.as_ref(), &text), true),
            InBlock::Commit | InBlock::Nil if signed.is_some() && word != "behind" => {
                (word, format!("{text}. The vote is in the block"), false)
            }
            InBlock::Commit => ("signed", in_block_anyway(word), false),
            InBlock::Nil => ("nil", "the vote is in the block as a nil vote".to_owned(), false),
        };
        Verdict { word, text, is_missed }
    }

    fn judge_signed(&self, height: i64, signed: &Signed<'_>) -> (&'static str, String) {
        let Signed { member, answered, waited, why, is_made_up } = *signed;
        let took = ms(answered.took_us);
        if waited > LATE_MS {
            let why = if why.is_empty() { String::new() } else { format!(": {why}") };
            return (
                "late",
                format!("signed late, {} after the first request{why}", seconds(waited)),
            );
        }
        if is_made_up {
            let text = "the node was catching up and requested this vote after the block was \
                        committed";
            let cause = self.cause(height, Some(member));
            let cause = cause.as_deref().unwrap_or(
                "No earlier request failed. Check the node's \
                log, and whether the node was connected to a cosigner",
            );
            return ("behind", format!("{text}. {cause}"));
        }
        if answered.nil {
            // A node that has waited for its signer is late for the next proposals.
            let before = self.signed(height.saturating_sub(1), None);
            let was_served = before.is_some_and(|it| it.member == member && it.is_in_time());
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
            return ("nil", text);
        }
        let in_time = format!("cosigner {member} responded to the node in {took} ms");
        if let Some(failover) = self.failover(member, height).filter(|it| it.height == height) {
            let word = if failover.is_cosigners_fault { "late" } else { "asked_late" };
            return (word, format!("the node {}. Then {in_time}", failover.text));
        }
        match lateness(self.pace.pause(member, height)) {
            Some(late) => ("asked_late", format!("{late}. Then {in_time}")),
            None => ("signed", format!("signed in time: {in_time}")),
        }
    }

    /// The failover that has brought the node to this member, if it was within the last few heights.
    fn failover(&self, member: u16, height: i64) -> Option<Failover> {
        // Most heights are far from the start of a run, and the search reads all events.
        let has_answered = |back: i64| {
            let answers = self.answers.get(&height.saturating_sub(back));
            answers.is_some_and(|answers| answers.iter().any(|(by, ..)| *by == member))
        };
        let is_near_start = !(1..=MAX_FAILOVER_HEIGHTS).all(has_answered);
        is_near_start.then(|| Failover::find(self.members, member, height)).flatten()
    }

    /// What the node had been waiting for before this height. `member` has answered it.
    fn cause(&self, height: i64, member: Option<u16>) -> Option<String> {
        let failover = member.and_then(|member| self.failover(member, height));
        let of_cosigner = failover.filter(|failover| failover.is_cosigners_fault);
        of_cosigner
            .map(|failover| format!("The node {}", failover.text))
            .or_else(|| outage(height, self.members))
    }

    fn judge_unsigned(&self, height: i64, round: Option<i32>) -> (&'static str, String) {
        let precommits = self.of_round(height, round).filter(|(_, event, _)| event.step == 3);
        match precommits.max_by_key(|(_, event, _)| event.at) {
            Some((member, _, answered)) => refused("precommit", member, answered),
            None => not_asked(height, self.members),
        }
    }

    /// The block lacks a vote of which the members know nothing bad.
    fn absent(&self, height: i64, signed: Option<&Signed<'_>>, text: &str) -> String {
        let cause = self.cause(height, signed.map(|signed| signed.member));
        let Some(Signed { member, answered, .. }) = signed else {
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

/// The block has a vote that the members took for missed, or do not know.
fn in_block_anyway(word: &str) -> String {
    match word {
        "behind" | "forgotten" | "not_reached" => "the vote is in the block".to_owned(),
        _ => {
            "the vote is in the block, but no cosigner has a record of signing it. Make sure that \
              no other signer has this key"
                .to_owned()
        }
    }
}

/// The validator asked, and no signature left.
fn refused(what: &str, member: u16, answered: &Answered) -> (&'static str, String) {
    let why = &answered.why;
    if answered.outcome == "denied" {
        let text = format!("{what} denied by double-sign protection ({}): {why}", answered.reason);
        return ("denied", text);
    }
    // Every reason of a failure has a word of its own in the metrics.
    let verdict = match answered.reason.as_str() {
        "no_quorum" => "no_quorum",
        "disk" => "disk",
        "key" => "key",
        "busy" => "busy",
        "settings" => "settings",
        _ => "late",
    };
    let end = if answered.outcome == "given_up" {
        ", and the node continued without the vote"
    } else {
        ""
    };
    let took = ms(answered.took_us);
    (
        verdict,
        format!(
            "{what} not signed: {why}. Cosigner {member} reported the failure after \
                       {took} ms{end}"
        ),
    )
}

/// No validator asked for the precommit, as far as the reachable members remember.
fn not_asked(height: i64, members: &[MemberPart]) -> (&'static str, String) {
    let (mut oldest, mut newest) = (i64::MAX, 0);
    let mut of_height = Vec::new();
    for member in members {
        if let Part::Remembered(Remembered { events, oldest: first, newest: last, .. }) =
            &member.part
            && *last > 0
        {
            (oldest, newest) = (oldest.min(*first), newest.max(*last));
            let events = events.iter().filter(|event| event.height == height);
            of_height.extend(events.map(|event| (member.member, event)));
        }
    }
    let prevotes = of_height.iter().filter(|(_, event)| event.step == 2);
    let prevotes = prevotes.filter_map(|(member, event)| Some((*member, event.answered()?)));
    let prevote = prevotes.max_by_key(|(_, answered)| answered.is_signed());
    let has_prevote = prevote.is_some_and(|(_, answered)| answered.is_signed());
    if let Some((member, answered)) = prevote.filter(|_| !has_prevote) {
        return refused("prevote", member, answered);
    }
    let away = silent(members).len();
    let away = match away {
        0 => String::new(),
        1 => " (1 cosigner did not respond and may know more)".to_owned(),
        away => format!(" ({away} cosigners did not respond and may know more)"),
    };
    if newest == 0 {
        return ("forgotten", format!("no cosigner has a record of any vote on this chain{away}"));
    }
    if height > newest {
        return ("not_reached", format!("the latest height with a vote is {newest}{away}"));
    }
    if height < oldest {
        return ("forgotten", format!("the vote history only goes back to height {oldest}{away}"));
    }
    // The others took part, so somebody has asked.
    if of_height.iter().any(|(_, event)| event.step == 3) {
        let text = "cosigners took part in this precommit, but the cosigner that served the node \
                    has since restarted or is not responding";
        return ("forgotten", format!("{text}{away}"));
    }
    let before = events(members).filter(|(_, event)| event.height < height);
    let before = before.map(|(_, event)| event.at).max();
    if !has_prevote && may_be_forgotten(members, before) {
        let text = "no cosigner has a record of this vote. The cosigners that may have signed it \
                    have since restarted or are not responding";
        return ("forgotten", format!("{text}{away}"));
    }
    let text = if has_prevote {
        "a prevote was signed, but no node requested the precommit. The node did not see a \
         majority of prevotes in time, or it stopped or disconnected after the prevote. Check the \
         node's log"
    } else {
        "no node requested this vote. The node was offline, catching up, or not connected to any \
         cosigner. Check the node's log, and check its connection with `cosigner status`"
    };
    ("never_asked", format!("{text}{away}"))
}

/// Whether a vote can have been signed after this time that no member remembers. Every member that took part remembers it: two at
/// least, unless there is only one.
pub(super) fn may_be_forgotten(members: &[MemberPart], after: Option<u64>) -> bool {
    let has_forgotten = |member: &&MemberPart| match &member.part {
        Part::Remembered(Remembered { since, .. }) => after.is_some_and(|after| *since > after),
        Part::Unreachable { .. } => true,
    };
    members.iter().filter(has_forgotten).count() >= members.len().min(2)
}

/// What the node had waited for: the last request that failed before it went on.
fn outage(height: i64, members: &[MemberPart]) -> Option<String> {
    let answers = events(members).filter_map(|(_, event)| Some((event, event.answered()?)));
    let failed = answers.filter(|(event, it)| event.height <= height && !it.is_signed());
    let (event, answered) = failed.max_by_key(|(event, _)| event.at)?;
    let kind = if event.step == 2 { "prevote" } else { "precommit" };
    Some(format!("The {kind} at height {} had failed earlier: {}", event.height, answered.why))
}

/// Whether the validator asked much later than its votes are usually apart, though it was not behind.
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
    use super::super::event::What;
    use super::super::event::tests::answered;
    use super::*;

    pub(in crate::history) fn part(member: u16, events: Vec<Event>) -> MemberPart {
        MemberPart { member, part: Part::Remembered(Remembered::of(events, 3000)) }
    }

    fn change(mut event: Event, with: impl FnOnce(&mut Answered)) -> Event {
        let Some(What::Answered(answered)) = &mut event.what else { panic!() };
        with(answered);
        event
    }

    fn verdict(height: i64, members: Vec<MemberPart>) -> (String, String) {
        let explanation = explain("c".to_owned(), height, None, members, &Blocks::default());
        (explanation.verdict, explanation.text)
    }

    pub(in crate::history) fn signed(heights: impl Iterator<Item = i64>) -> Vec<Event> {
        heights.map(|height| answered(height, 3, "signed")).collect()
    }

    #[test]
    fn a_vote_in_time_is_told_with_the_member_that_answered() {
        let members = vec![part(1, vec![]), part(2, signed(1..=9))];
        let (word, text) = verdict(5, members);
        assert_eq!((word.as_str(), text.contains("cosigner 2")), ("signed", true), "{text}");
    }

    #[test]
    fn the_last_round_counts() {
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
    fn who_asked_in_vain_for_long_before_the_signature_was_answered_late() {
        let failed = change(answered(5, 3, "failed"), |it| it.why = "no quorum".to_owned());
        let mut signed = answered(5, 3, "signed");
        signed.at += 4000;
        let (word, text) = verdict(5, vec![part(1, vec![failed, signed])]);
        assert!(word == "late" && text.contains("4.0 s") && text.contains("no quorum"), "{text}");
    }

    #[test]
    fn who_asks_much_later_than_usual_was_behind_or_stood_still() {
        let late = |next: u64| {
            let mut events = signed(1..=9);
            for event in events.iter_mut().filter(|event| event.height >= 8) {
                event.at += if event.height == 8 { 60_000 } else { 59_000 + next };
            }
            verdict(8, vec![part(1, events)])
        };
        let (word, text) = late(100);
        assert_eq!((word.as_str(), text.contains("was catching up")), ("behind", true));
        assert!(late(1000).1.contains("stalled"), "{text}");
    }

    #[test]
    fn what_was_not_signed_is_told_with_its_reason() {
        let refuse = |outcome: &str, reason: &str| {
            let event = change(answered(5, 3, outcome), |answered| {
                (answered.reason, answered.why) = (reason.to_owned(), "so it is".to_owned());
            });
            verdict(5, vec![part(1, vec![event])])
        };
        let (word, text) = refuse("denied", "conflicting_data");
        assert!(word == "denied" && text.contains("conflicting_data") && text.contains("so it is"));
        assert_eq!(refuse("failed", "no_quorum").0, "no_quorum");
        let (word, text) = refuse("given_up", "disk");
        assert!(word == "disk" && text.contains("continued without"), "{text}");
    }

    #[test]
    fn without_a_request_it_tells_what_else_is_known() {
        let around = || part(1, vec![answered(4, 3, "signed"), answered(6, 3, "signed")]);
        let prevote = part(2, vec![answered(5, 2, "signed")]);
        assert!(verdict(5, vec![around()]).1.contains("offline, catching up"));
        assert!(verdict(5, vec![around(), prevote]).1.contains("a prevote was signed"));
        assert_eq!(verdict(7, vec![around()]).0, "not_reached");
        assert_eq!(verdict(3, vec![around()]).0, "forgotten");
        let away = Part::Unreachable { unreachable: "no route".to_owned() };
        let (word, text) = verdict(5, vec![MemberPart { member: 3, part: away }]);
        assert!(word == "forgotten" && text.contains("1 cosigner did not respond"), "{text}");
    }

    #[test]
    fn a_vote_of_members_that_were_restarted_since_is_forgotten_and_not_missed() {
        let around = || part(1, vec![answered(4, 3, "signed"), answered(6, 3, "signed")]);
        let restarted = |member| {
            let remembered = Remembered { since: u64::MAX, ..Remembered::default() };
            MemberPart { member, part: Part::Remembered(remembered) }
        };
        let words = |members| verdict(5, members).0;
        assert_eq!(words(vec![around(), part(2, vec![]), restarted(3)]), "never_asked");
        assert_eq!(words(vec![around(), restarted(2), restarted(3)]), "forgotten");
        let away = Part::Unreachable { unreachable: "no route".to_owned() };
        let away = MemberPart { member: 3, part: away };
        assert_eq!(words(vec![around(), restarted(2), away]), "forgotten");
    }

    #[test]
    fn a_prevote_that_failed_and_an_answer_that_is_forgotten_are_no_fault_of_the_node() {
        let around = || part(1, vec![answered(4, 3, "signed"), answered(6, 3, "signed")]);
        let failed = change(answered(5, 2, "failed"), |it| it.reason = "no_quorum".to_owned());
        assert_eq!(verdict(5, vec![around(), part(2, vec![failed])]).0, "no_quorum");
        let written = super::super::event::tests::written(5, 3);
        assert_eq!(verdict(5, vec![around(), part(2, vec![written])]).0, "forgotten");
    }

    #[test]
    fn a_vote_is_missed_if_the_node_has_waited_five_seconds_for_it_or_its_prevote() {
        let is_missed = |step: u32, waited: u64| {
            let signed = Event { at: 5000 + waited, ..answered(5, 3, "signed") };
            // The member that could not sign has let the validator go.
            let members = [part(1, vec![answered(5, step, "failed")]), part(2, vec![signed])];
            Record::of(&members, &Blocks::default()).judge(5, None).is_missed
        };
        assert_eq!(
            [is_missed(3, 4000), is_missed(3, 5000), is_missed(2, 5000)],
            [false, true, true]
        );
    }

    #[test]
    fn the_block_decides_whether_a_vote_is_missed_and_the_members_tell_why() {
        let failed = change(answered(4, 3, "failed"), |it| it.reason = "no_quorum".to_owned());
        let behind = change(answered(7, 3, "signed"), |it| it.no_prevote = true);
        let members = [part(1, [signed(1..=3), vec![failed, behind], signed(8..=9)].concat())];
        let blocks = blocks(1, "?caa-cnana");
        let record = Record::of(&members, &blocks);
        let expected = [
            ("signed", false, "signed in time"),
            ("signed", false, "The vote is in the block"),
            ("absent", true, "did not reach the proposer"),
            ("no_quorum", true, "not in the block: precommit not signed"),
            ("not_in_set", false, "jailed"),
            ("signed", false, "no other signer"),
            ("nil", false, "as a nil vote"),
            ("absent", true, "height 4 had failed earlier"),
            ("signed", false, "The vote is in the block"),
            ("absent", true, "the latest height with a vote is 9"),
        ];
        for (height, (word, is_missed, says)) in (1..).zip(expected) {
            let it = record.judge(height, None);
            assert_eq!((it.word, it.is_missed), (word, is_missed), "{height}: {}", it.text);
            assert!(it.text.contains(says), "{height}: {}", it.text);
        }
    }

    #[test]
    fn heights_at_the_end_of_all_numbers_are_harmless() {
        let mut events = signed([5].into_iter());
        for height in [i64::MIN, i64::MAX] {
            events.push(Event { height, ..answered(5, 3, "signed") });
        }
        for height in [i64::MIN, 5, i64::MAX] {
            let _ = verdict(height, vec![part(1, events.clone())]);
        }
        assert_eq!(super::super::missed(&[part(1, events)], &Blocks::default()).gaps.len(), 2);
    }
}
