//! Describes in words why a vote was signed, late or missed.

use serde::{Deserialize, Serialize};

use super::blocks::{Blocks, InBlock};
use super::event::{HistoryEvent, Outcome, ReplyEvent};
use super::failover::seconds;
use super::judge::{Evidence, Judgement, MissingRecord, SignedVote, VoteIndex};
use super::members::{HistoryResponse, MemberHistory, MemberReply, events, unreachable_members};
use super::{RecordedEvents, VoteVerdict};

/// How many heights before and after the requested one are searched for its circumstances.
pub const CONTEXT_HEIGHTS: i64 = 20;
/// Limits the events shown for each cosigner. A request that keeps failing for hours produces
/// thousands, and the first and last ones are enough.
const MAX_EVENTS_SHOWN: usize = 200;

const NOT_IN_SET: &str = "no vote was due, because the validator was not in the validator set \
                          (jailed or not bonded)";
const OTHER_SIGNER: &str = "the vote is in the block, but the cosigners did not sign it. Another \
                            signer was using this key";
const UNCONFIRMED: &str = "the vote is in the block, but no cosigner has a record of signing it. \
                           Make sure that no other signer has this key";

/// The result of `cosigner explain`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Explanation {
    pub chain_id: String,
    pub height: i64,
    pub round: Option<i32>,
    pub verdict: VoteVerdict,
    /// Whether `explain --missed` lists the height.
    #[serde(default)]
    pub missed: bool,
    /// The verdict as a sentence, including the remedy.
    pub text: String,
    pub members: Vec<MemberHistory>,
}

/// Explains the precommit at `height`. The histories must hold all of each cosigner's events that
/// `HistoryEvent::is_in_summary` selects, and its other events within [`CONTEXT_HEIGHTS`] of that
/// height.
pub fn explain(
    chain_id: String,
    height: i64,
    round: Option<i32>,
    mut members: Vec<MemberHistory>,
    blocks: &Blocks,
) -> Explanation {
    let index = VoteIndex::new(&members, blocks);
    let judgement = index.judge(height, round);
    let text = Narrator { index: &index, height }.describe(round, &judgement);

    for member in &mut members {
        if let HistoryResponse::Remembered(RecordedEvents { events, .. }) = &mut member.part {
            events.retain(|event| {
                event.height == height && round.is_none_or(|round| round == event.round)
            });
            if events.len() > MAX_EVENTS_SHOWN {
                events.drain(MAX_EVENTS_SHOWN / 2..events.len() - MAX_EVENTS_SHOWN / 2);
            }
        }
    }

    let Judgement { verdict, is_missed: missed } = judgement;
    Explanation { chain_id, height, round, verdict, missed, text, members }
}

/// Puts the judgement of one height into words.
struct Narrator<'i> {
    index: &'i VoteIndex<'i>,
    height: i64,
}

impl Narrator<'_> {
    fn describe(&self, round: Option<i32>, judgement: &Judgement) -> String {
        let evidence = self.index.evidence(self.height, round);
        let verdict = &judgement.verdict;
        match (self.index.in_block(self.height, round), verdict, &evidence) {
            (_, VoteVerdict::NotInSet, _) => NOT_IN_SET.to_owned(),
            (_, VoteVerdict::OtherSigner, _) => OTHER_SIGNER.to_owned(),
            (_, VoteVerdict::Unconfirmed, _) => UNCONFIRMED.to_owned(),
            (_, VoteVerdict::Absent, _) => self.absent(&evidence),
            (InBlock::Commit | InBlock::Nil, _, Evidence::Signed(vote)) => {
                format!("{}. The vote is in the block", self.signed(vote, verdict))
            }
            (InBlock::Commit, ..) => "the vote is in the block".to_owned(),
            (InBlock::Nil, ..) => "the vote is in the block as a nil vote".to_owned(),
            (InBlock::Absent, ..) => {
                format!("not in the block: {}", self.history(&evidence, judgement))
            }
            _ => self.history(&evidence, judgement),
        }
    }

    fn history(&self, evidence: &Evidence<'_>, judgement: &Judgement) -> String {
        match (evidence, self.index.outage(self.height).filter(|_| judgement.is_missed)) {
            (Evidence::Unsigned(reply), _) => unsigned(*reply),
            (_, Some((_, event, failure))) => format!(
                "the node fell behind while it waited for its {} at height {}, which could not be \
                 signed: {}",
                kind(event),
                event.height,
                failure.why
            ),
            (Evidence::Signed(vote), None) => self.signed(vote, &judgement.verdict),
            (Evidence::NotRequested, None) => self.not_requested(),
            (Evidence::Unknown(missing), None) => self.unknown(*missing),
        }
    }

    fn signed(&self, vote: &SignedVote<'_>, verdict: &VoteVerdict) -> String {
        let SignedVote { member, reply, waited, first_failure, .. } = *vote;
        let response = format!("cosigner {member} responded to the node in {} ms", millis(reply));
        let failover = self.index.failover(member, self.height);
        let failover = failover.filter(|failover| failover.height == self.height);

        match (verdict, failover, self.index.timing.pause(member, self.height)) {
            (VoteVerdict::Late | VoteVerdict::AskedLate, Some(failover), _)
                if first_failure.is_empty() =>
            {
                format!("the node {}. Then {response}", failover.text)
            }
            (VoteVerdict::Late, ..) => {
                let separator = if first_failure.is_empty() { "" } else { ": " };
                let waited = seconds(waited);
                format!("signed late, {waited} after the first request{separator}{first_failure}")
            }
            (VoteVerdict::AskedLate, _, Some((pause, usual))) => format!(
                "the chain or the node stalled, so the request came {} after the previous height \
                 instead of the usual {}. Then {response}",
                seconds(pause),
                seconds(usual)
            ),
            (VoteVerdict::Behind, ..) => format!(
                "the node was catching up and requested this vote after the block was committed. {}",
                self.cause(Some(member)).as_deref().unwrap_or(
                    "No earlier request failed. Check the node's log, and whether the node was \
                     connected to a cosigner"
                )
            ),
            (VoteVerdict::Nil, ..) => self.nil(member, reply),
            _ => format!("signed in time: {response}"),
        }
    }

    fn nil(&self, member: u16, reply: &ReplyEvent) -> String {
        // A node that had to wait for its signer is late for the following proposals.
        let previous = self.height.saturating_sub(1);
        let was_served = !self.index.is_missed(previous)
            && self.index.signed(previous, None).is_some_and(|vote| vote.member == member);
        let otherwise = if was_served {
            "The cause is the node's network or the proposer, not the signer"
        } else {
            "The node may have been waiting for a cosigner. Check the preceding heights"
        };

        format!(
            "cosigner {member} signed a nil vote in {} ms. The node had not seen a complete \
             proposal with enough prevotes in time. {}",
            millis(reply),
            self.cause(Some(member)).as_deref().unwrap_or(otherwise)
        )
    }

    /// Describes a vote that is absent from the block, although the histories show no failure.
    fn absent(&self, evidence: &Evidence<'_>) -> String {
        match evidence {
            Evidence::Signed(SignedVote { member, reply, .. }) => format!(
                "not in the block, although cosigner {member} responded to the node in {} ms. {}",
                millis(reply),
                self.cause(Some(*member)).as_deref().unwrap_or(
                    "Either the node requested the vote after the chain had moved on, or the vote \
                     did not reach the proposer. Check the node's log and its peers"
                )
            ),
            Evidence::Unknown(missing) => {
                let cause = self.cause(None).map(|cause| format!(". {cause}")).unwrap_or_default();
                format!("not in the block, and {}{cause}", self.unknown(*missing))
            }
            Evidence::Unsigned(_) | Evidence::NotRequested => "not in the block".to_owned(),
        }
    }

    fn not_requested(&self) -> String {
        // Step 2 is the prevote.
        let mut prevotes = self.replies().filter(|(event, _)| event.step == 2);
        let text = if prevotes.any(|(event, _)| event.height == self.height) {
            "a prevote was signed, but no node requested the precommit. The node did not see a \
             majority of prevotes in time, or it stopped or disconnected after the prevote. Check \
             the node's log"
        } else {
            "no node requested this vote. The node was offline, catching up, or not connected to \
             any cosigner. Check the node's log, and check its connection with `cosigner status`"
        };
        format!("{text}{}", self.offline_note())
    }

    fn unknown(&self, missing: MissingRecord) -> String {
        let text = match missing {
            MissingRecord::NoHistory => "no cosigner has a record of any vote on this chain",
            MissingRecord::Above(newest) => &format!("the latest height with a vote is {newest}"),
            MissingRecord::Below(oldest) => {
                &format!("the vote history only goes back to height {oldest}")
            }
            MissingRecord::ReplyLost => {
                "cosigners took part in this precommit, but the cosigner that served the node has \
                 since restarted or is not responding"
            }
            MissingRecord::SignersLost => {
                "no cosigner has a record of this vote. The cosigners that may have signed it have \
                 since restarted or are not responding"
            }
        };
        format!("{text}{}", self.offline_note())
    }

    fn offline_note(&self) -> String {
        match unreachable_members(self.index.members).len() {
            0 => String::new(),
            1 => " (1 cosigner did not respond and may know more)".to_owned(),
            offline => format!(" ({offline} cosigners did not respond and may know more)"),
        }
    }

    /// Describes what had delayed the node: a failover that a cosigner caused, or else the latest
    /// request in the last `CONTEXT_HEIGHTS` heights that was not signed. `member` is the cosigner
    /// that served this height.
    fn cause(&self, member: Option<u16>) -> Option<String> {
        let failover = member.and_then(|member| self.index.failover(member, self.height));
        if let Some(failover) = failover.filter(|failover| failover.is_cosigners_fault) {
            return Some(format!("The node {}", failover.text));
        }

        let recent = self.height.saturating_sub(CONTEXT_HEIGHTS)..=self.height;
        let failures = self.replies().filter(|(_, reply)| !reply.is_signed());
        let failures = failures.filter(|(event, _)| recent.contains(&event.height));
        let (event, reply) = failures.max_by_key(|(event, _)| event.at)?;
        Some(format!(
            "The {} at height {} had failed earlier: {}",
            kind(event),
            event.height,
            reply.why
        ))
    }

    fn replies(&self) -> impl Iterator<Item = (&HistoryEvent, &ReplyEvent)> {
        events(self.index.members).filter_map(|(_, event)| Some((event, event.answered()?)))
    }
}

/// Describes a request that was denied or failed.
fn unsigned((member, event, reply): MemberReply<'_>) -> String {
    let ReplyEvent { reason, why, .. } = reply;
    let kind = kind(event);
    let sequel = match reply.outcome() {
        Outcome::Denied => {
            return format!("{kind} denied by double-sign protection ({reason}): {why}");
        }
        Outcome::GivenUp => ", and the node continued without the vote",
        _ => "",
    };
    format!(
        "{kind} not signed: {why}. Cosigner {member} reported the failure after {} ms{sequel}",
        millis(reply)
    )
}

const fn kind(event: &HistoryEvent) -> &'static str {
    match event.step {
        1 => "proposal",
        2 => "prevote",
        _ => "precommit",
    }
}

fn millis(reply: &ReplyEvent) -> String {
    format!("{}.{}", reply.took_us / 1000, reply.took_us % 1000 / 100)
}

#[cfg(test)]
pub(super) mod tests {
    use super::super::blocks::Author;
    use super::super::blocks::tests::blocks;
    use super::super::event::EventKind;
    use super::super::event::tests::answered;
    use super::*;

    pub(in crate::history) fn part(member: u16, events: Vec<HistoryEvent>) -> MemberHistory {
        MemberHistory {
            member,
            part: HistoryResponse::Remembered(RecordedEvents::new(events, 3000)),
        }
    }

    pub(in crate::history) fn change(
        mut event: HistoryEvent,
        with: impl FnOnce(&mut ReplyEvent),
    ) -> HistoryEvent {
        let Some(EventKind::Answered(answered)) = &mut event.what else { panic!() };
        with(answered);
        event
    }

    fn verdict(height: i64, members: Vec<MemberHistory>) -> (String, String) {
        let explanation = explain("c".to_owned(), height, None, members, &Blocks::default());
        (explanation.verdict.to_string(), explanation.text)
    }

    pub(in crate::history) fn signed(heights: impl Iterator<Item = i64>) -> Vec<HistoryEvent> {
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
            let signed = HistoryEvent { at: 5000 + waited, ..answered(5, 3, "signed") };
            // The cosigner that could not sign has disconnected the node.
            let members = [part(1, vec![answered(5, step, "failed")]), part(2, vec![signed])];
            VoteIndex::new(&members, &Blocks::default()).is_missed(5)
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
        let expected = [
            ("signed", false, "signed in time"),
            ("signed", false, "The vote is in the block"),
            ("absent", true, "did not reach the proposer"),
            ("no_quorum", true, "not in the block: precommit not signed"),
            ("not_in_set", false, "jailed"),
            ("unconfirmed", false, "no other signer"),
            ("nil", false, "The vote is in the block"),
            ("absent", true, "height 4 had failed earlier"),
            ("signed", false, "The vote is in the block"),
            ("absent", true, "the latest height with a vote is 9"),
        ];

        for (height, (code, is_missed, phrase)) in (1..).zip(expected) {
            let verdict = explain("c".to_owned(), height, None, members.to_vec(), &blocks);
            assert_eq!((verdict.verdict, verdict.missed), (code.into(), is_missed), "{height}");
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
        let codes = [1, 2, 3, 4].map(|height| index.judge(height, None).verdict.to_string());
        assert_eq!(codes, ["signed", "other_signer", "unconfirmed", "other_signer"]);
    }

    #[test]
    fn explain_handles_extreme_heights() {
        let mut events = signed([5].into_iter());
        for height in [i64::MIN, i64::MAX] {
            events.push(HistoryEvent { height, ..answered(5, 3, "signed") });
        }
        for height in [i64::MIN, 5, i64::MAX] {
            let _ = verdict(height, vec![part(1, events.clone())]);
        }
        assert_eq!(super::super::missed(&[part(1, events)], &Blocks::default()).gaps.len(), 2);
    }

    #[test]
    fn earlier_failure_is_named_with_its_kind_of_request() {
        for (step, kind) in [(1, "proposal"), (2, "prevote"), (3, "precommit")] {
            let nil = change(answered(6, 3, "signed"), |reply| reply.nil = true);
            let (_, text) = verdict(6, vec![part(1, vec![answered(5, step, "failed"), nil])]);
            assert!(text.contains(&format!("The {kind} at height 5")), "{text}");
        }
    }
}
