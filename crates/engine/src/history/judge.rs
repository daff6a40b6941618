//! Judges the precommit (step 3) at a height: whether it was missed, and why. The status page, the
//! findings, `explain` and `explain --missed` only print this result.
//!
//! If the block is known, it decides whether the vote was missed, and the histories say why. The
//! verdict on a missed vote depends only on the events that [`HistoryEvent::is_in_summary`]
//! selects, so it is the same for every caller that has the whole summary.

use std::collections::{BTreeMap, BTreeSet};

use super::blocks::{Author, Blocks, HeightRange, InBlock};
use super::catch_up::RequestTiming;
use super::event::{HistoryEvent, Outcome, ReplyEvent};
use super::failover::Failover;
use super::members::{MemberHistory, MemberReply, events, may_be_forgotten, precommits};
use super::verdict::VoteVerdict;

/// No node waits longer than this for a vote, and the chain has moved on by then.
pub const VOTE_DEADLINE_MS: u64 = 5000;
/// A vote that takes longer than this arrives after CometBFT's usual timeouts.
const LATE_THRESHOLD_MS: u64 = 1000;
/// A failover explains at most this many heights after it.
const MAX_FAILOVER_HEIGHTS: i64 = 10;
/// A node that is catching up after an outage sends its next request within this time.
const MAX_CATCH_UP_PAUSE_MS: u64 = 10_000;
/// How many heights the reading of blocks may lag behind the node. Within this lag, a vote waits
/// for its block before it counts as missed. Beyond it, the histories alone decide.
const MAX_PENDING_BLOCKS: i64 = 50;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Judgement {
    pub(super) verdict: VoteVerdict,
    pub(super) is_missed: bool,
}

/// What the histories show of a precommit.
pub(super) enum Evidence<'m> {
    Signed(SignedVote<'m>),
    /// The last request for the precommit, or else for its prevote, was denied or failed.
    Unsigned(MemberReply<'m>),
    NotRequested,
    Unknown(MissingRecord),
}

/// Why the histories show nothing.
#[derive(Clone, Copy)]
pub(super) enum MissingRecord {
    NoHistory,
    /// The height is above this one, the highest that the node has reached.
    Above(i64),
    /// The height is below this one, the lowest in the histories.
    Below(i64),
    /// Cosigners took part in the precommit, but the one that replied has no record of it.
    ReplyLost,
    /// The cosigners that may have signed it have restarted or are offline.
    SignersLost,
}

pub(super) struct SignedVote<'m> {
    pub(super) member: u16,
    pub(super) reply: &'m ReplyEvent,
    /// Milliseconds from the round's first request that was not denied to the signature.
    pub(super) waited: u64,
    /// Why that first request failed. Empty if it did not fail.
    pub(super) first_failure: &'m str,
    /// Whether the request came in quick succession with others, after a pause.
    is_catch_up: bool,
}

impl SignedVote<'_> {
    /// Whether the node was not following the chain. A node that follows it always prevotes.
    const fn is_behind(&self) -> bool {
        self.is_catch_up || self.reply.no_prevote
    }

    const fn is_overdue(&self) -> bool {
        self.waited >= VOTE_DEADLINE_MS
    }
}

/// The times of the first and the last event at a height.
#[derive(Clone, Copy)]
struct Span {
    first: u64,
    last: u64,
}

/// Everything that is known about a chain's votes.
pub(super) struct VoteIndex<'m> {
    pub(super) members: &'m [MemberHistory],
    pub(super) blocks: &'m Blocks,
    pub(super) timing: RequestTiming,
    /// The precommit replies and the unsigned requests, by height.
    replies: BTreeMap<i64, Vec<MemberReply<'m>>>,
    /// The heights at which a cosigner took part in the precommit.
    written: BTreeSet<i64>,
    spans: BTreeMap<i64, Span>,
    /// The heights that the node has been at. A denied request may be far from them.
    reached: Option<HeightRange>,
    /// Nil precommits without a prevote that directly follow a missed vote.
    lagging: BTreeSet<i64>,
    /// The missed heights that a failed request has cost, each with that request.
    outages: BTreeMap<i64, MemberReply<'m>>,
}

impl<'m> VoteIndex<'m> {
    pub(super) fn new(members: &'m [MemberHistory], blocks: &'m Blocks) -> Self {
        let requests = precommits(members).map(|(member, event, _)| (member, event));
        let mut index = Self {
            members,
            blocks,
            timing: RequestTiming::new(requests),
            replies: BTreeMap::new(),
            written: BTreeSet::new(),
            spans: BTreeMap::new(),
            reached: None,
            lagging: BTreeSet::new(),
            outages: BTreeMap::new(),
        };

        for (member, event) in events(members).filter(|(_, event)| event.is_in_summary()) {
            index.add(member, event);
        }
        for height in Vec::from_iter(index.spans.keys().copied()) {
            index.link_to_earlier_heights(height);
        }
        index
    }

    fn add(&mut self, member: u16, event: &'m HistoryEvent) {
        let HistoryEvent { height, at, .. } = *event;
        let span = self.spans.entry(height).or_insert(Span { first: at, last: at });
        *span = Span { first: span.first.min(at), last: span.last.max(at) };

        match event.answered() {
            Some(reply) => self.replies.entry(height).or_default().push((member, event, reply)),
            None => drop(self.written.insert(height)),
        }
        if event.answered().is_none_or(|reply| reply.outcome() != Outcome::Denied) {
            let HeightRange { from, to } =
                self.reached.unwrap_or(HeightRange { from: height, to: height });
            self.reached = Some(HeightRange { from: from.min(height), to: to.max(height) });
        }
    }

    /// A node that has waited for its signer also misses the heights at which it then catches up.
    /// Must be called for the heights in ascending order.
    fn link_to_earlier_heights(&mut self, height: i64) {
        let lacks_prevote = self.signed(height, None).is_some_and(|vote| vote.reply.no_prevote);
        if lacks_prevote && self.is_missed(height.saturating_sub(1)) {
            self.lagging.insert(height);
        }

        if self.is_missed(height) {
            let replies = self.replies.get(&height).into_iter().flatten().copied();
            let failures = replies.filter(|(.., reply)| reply.cause().is_some());
            let failure = failures.max_by_key(|(_, event, _)| event.at);
            let outage = failure.or_else(|| self.continued_outage(height));
            self.outages.extend(outage.map(|failure| (height, failure)));
        }
    }

    /// The outage at the previous recorded height, unless the node was silent for long after it.
    fn continued_outage(&self, height: i64) -> Option<MemberReply<'m>> {
        let (previous, before) = self.spans.range(..height).next_back()?;
        let is_prompt = self.spans.range(height..).next().is_none_or(|(_, after)| {
            after.first.saturating_sub(before.last) <= MAX_CATCH_UP_PAUSE_MS
        });
        self.outages.get(previous).copied().filter(|_| is_prompt)
    }

    /// The failed request that made the node miss `height`, if the height was missed.
    pub(super) fn outage(&self, height: i64) -> Option<MemberReply<'m>> {
        self.outages.get(&height).copied().or_else(|| self.continued_outage(height))
    }

    /// The first and the last height that the histories or the blocks cover.
    pub(super) fn covered(&self) -> Option<HeightRange> {
        self.reached.into_iter().chain(self.blocks.compared()).reduce(|one, other| HeightRange {
            from: one.from.min(other.from),
            to: one.to.max(other.to),
        })
    }

    /// Splits the covered heights into ranges, within which all heights have the same judgement.
    pub(super) fn uniform_ranges(&self) -> Vec<HeightRange> {
        let Some(covered) = self.covered() else { return Vec::new() };
        let recorded = self.spans.keys().map(|&height| HeightRange { from: height, to: height });
        let compared = InBlock::ALL.into_iter().flat_map(|vote| self.blocks.ranges_with(vote));

        let bounds = recorded.chain(compared).flat_map(|at| [Some(at.from), at.to.checked_add(1)]);
        let starts: BTreeSet<i64> =
            bounds.flatten().filter(|at| (covered.from..=covered.to).contains(at)).collect();
        let ends = starts.iter().skip(1).map(|next| next.saturating_sub(1)).chain([covered.to]);
        starts.iter().zip(ends).map(|(&from, to)| HeightRange { from, to }).collect()
    }

    /// When any cosigner first saw the height.
    pub(super) fn first_seen(&self, height: i64) -> Option<u64> {
        self.spans.get(&height).map(|span| span.first)
    }

    pub(super) fn judge(&self, height: i64, round: Option<i32>) -> Judgement {
        let evidence = self.evidence(height, round);
        let in_block = self.in_block(height, round);
        let is_missed = self.is_missed_given(height, &evidence, in_block);

        let verdict = match (in_block, &evidence) {
            (InBlock::NotInSet, _) => VoteVerdict::NotInSet,
            (InBlock::Commit | InBlock::Nil, _) => self.judge_included(height, &evidence, in_block),
            (_, Evidence::Unsigned((.., reply))) if reply.outcome() == Outcome::Denied => {
                VoteVerdict::Denied
            }
            _ => {
                let outage = self.outage(height).filter(|_| is_missed);
                let cause = outage.and_then(|(.., failure)| failure.cause());
                cause.unwrap_or_else(|| self.judge_by_history(height, &evidence, in_block))
            }
        };
        Judgement { verdict, is_missed }
    }

    /// The same as in [`Self::judge`], but cheap enough to call for every height of a history.
    pub(super) fn is_missed(&self, height: i64) -> bool {
        self.is_missed_given(height, &self.evidence(height, None), self.blocks.at(height))
    }

    /// What the block shows of the precommit. This is unknown if a specific round is requested,
    /// because a block says nothing about the rounds before its own.
    pub(super) fn in_block(&self, height: i64, round: Option<i32>) -> InBlock {
        if round.is_none() { self.blocks.at(height) } else { InBlock::Unknown }
    }

    fn is_missed_given(&self, height: i64, evidence: &Evidence<'m>, in_block: InBlock) -> bool {
        if in_block != InBlock::Unknown {
            return in_block == InBlock::Absent;
        }
        let Some(reached) = self.reached else { return false };

        match evidence {
            // Even a very late vote can be in the block, so wait for the block.
            Evidence::Signed(_) | Evidence::NotRequested if self.is_block_pending(height) => false,
            Evidence::Signed(vote) => {
                vote.is_overdue() || vote.is_catch_up || self.lagging.contains(&height)
            }
            Evidence::Unsigned((_, event, reply)) => match reply.outcome() {
                Outcome::Denied => (reached.from..=reached.to).contains(&height),
                // The node retries a failed request, so its latest height counts as missed only
                // after the deadline.
                Outcome::Failed if height == reached.to => {
                    let first = self.first_seen(height).unwrap_or(event.at);
                    reply.ended_at(event).saturating_sub(first) >= VOTE_DEADLINE_MS
                }
                _ => true,
            },
            Evidence::NotRequested => true,
            Evidence::Unknown(_) => false,
        }
    }

    /// Whether the block at `height` has not been read yet, but is expected soon.
    fn is_block_pending(&self, height: i64) -> bool {
        self.blocks.compared().zip(self.reached).is_some_and(|(compared, reached)| {
            compared.to < height && reached.to.saturating_sub(compared.to) <= MAX_PENDING_BLOCKS
        })
    }

    /// The verdict on a precommit that is in the block.
    fn judge_included(&self, height: i64, evidence: &Evidence<'m>, vote: InBlock) -> VoteVerdict {
        let as_in_block = if vote == InBlock::Nil { VoteVerdict::Nil } else { VoteVerdict::Signed };
        match (self.blocks.author_at(height), evidence) {
            (Author::Other, _) => VoteVerdict::OtherSigner,
            (_, Evidence::Signed(signed)) => match self.judge_signed(height, signed) {
                VoteVerdict::Behind => as_in_block,
                verdict => verdict,
            },
            // The histories lack the newest votes for a moment, and old ones permanently.
            (Author::Unremarkable, Evidence::Unknown(_)) => as_in_block,
            _ => VoteVerdict::Unconfirmed,
        }
    }

    /// The verdict on a precommit that is absent from the block, or whose block is unknown.
    fn judge_by_history(&self, height: i64, evidence: &Evidence<'m>, vote: InBlock) -> VoteVerdict {
        let is_absent = vote == InBlock::Absent;
        match evidence {
            Evidence::Signed(vote) if is_absent && !vote.is_overdue() && !vote.is_behind() => {
                VoteVerdict::Absent
            }
            Evidence::Signed(vote) => self.judge_signed(height, vote),
            Evidence::Unsigned((.., reply)) => reply.cause().unwrap_or(VoteVerdict::Late),
            Evidence::NotRequested => VoteVerdict::NeverAsked,
            Evidence::Unknown(_) if is_absent => VoteVerdict::Absent,
            Evidence::Unknown(MissingRecord::Above(_)) => VoteVerdict::NotReached,
            Evidence::Unknown(_) => VoteVerdict::Forgotten,
        }
    }

    fn judge_signed(&self, height: i64, vote: &SignedVote<'_>) -> VoteVerdict {
        if vote.waited > LATE_THRESHOLD_MS {
            return VoteVerdict::Late;
        }
        if vote.is_behind() {
            return VoteVerdict::Behind;
        }
        if vote.reply.nil {
            return VoteVerdict::Nil;
        }

        match self.failover(vote.member, height).filter(|failover| failover.height == height) {
            Some(failover) if failover.is_cosigners_fault => VoteVerdict::Late,
            Some(_) => VoteVerdict::AskedLate,
            None if self.timing.pause(vote.member, height).is_some() => VoteVerdict::AskedLate,
            None => VoteVerdict::Signed,
        }
    }

    /// The failover that brought the node to `member`, if it happened within the last few heights.
    pub(super) fn failover(&self, member: u16, height: i64) -> Option<Failover> {
        // The search reads all events, so skip it if `member` served all the preceding heights.
        let has_answered = |back: i64| {
            let replies = self.replies.get(&height.saturating_sub(back));
            replies.is_some_and(|replies| replies.iter().any(|(by, ..)| *by == member))
        };
        if (1..=MAX_FAILOVER_HEIGHTS).all(has_answered) {
            return None;
        }

        Failover::find(self.members, member, height)
    }

    pub(super) fn evidence(&self, height: i64, round: Option<i32>) -> Evidence<'m> {
        if let Some(vote) = self.signed(height, round) {
            return Evidence::Signed(vote);
        }

        let precommits = self.replies_in(height, round).filter(|(_, event, _)| event.step == 3);
        if let Some(last) = precommits.max_by_key(|(_, event, _)| event.at) {
            return Evidence::Unsigned(last);
        }
        if self.written.contains(&height) {
            return Evidence::Unknown(MissingRecord::ReplyLost);
        }
        let replies = self.replies.get(&height).into_iter().flatten().copied();
        let prevotes = replies.filter(|(_, event, _)| event.step == 2);
        if let Some(last) = prevotes.max_by_key(|(_, event, _)| event.at) {
            return Evidence::Unsigned(last);
        }

        let before = self.spans.range(..height).next_back().map(|(_, span)| span.last);
        Evidence::Unknown(match self.reached {
            None => MissingRecord::NoHistory,
            Some(reached) if height > reached.to => MissingRecord::Above(reached.to),
            Some(reached) if height < reached.from => MissingRecord::Below(reached.from),
            Some(_) if may_be_forgotten(self.members, before) => MissingRecord::SignersLost,
            Some(_) => return Evidence::NotRequested,
        })
    }

    /// The replies in `round`. The default is the last round with a precommit, because that round
    /// commits the block.
    fn replies_in(
        &self,
        height: i64,
        round: Option<i32>,
    ) -> impl Iterator<Item = MemberReply<'m>> + Clone {
        let all = self.replies.get(&height).into_iter().flatten().copied();
        let precommits = all.clone().filter(|(_, event, _)| event.step == 3);
        let round = round.or_else(|| precommits.map(|(_, event, _)| event.round).max());
        all.filter(move |(_, event, _)| Some(event.round) == round)
    }

    pub(super) fn signed(&self, height: i64, round: Option<i32>) -> Option<SignedVote<'m>> {
        let replies = self.replies_in(height, round);
        let signed = replies.clone().filter(|(.., reply)| reply.is_signed());
        let (member, event, reply) = signed.min_by_key(|(_, event, _)| event.at)?;

        // Earlier requests in this round may have failed. They include the prevote, and requests to
        // another cosigner that then disconnected the node.
        let attempts = replies.filter(|(.., reply)| reply.outcome() != Outcome::Denied);
        let (_, first, failure) = attempts.min_by_key(|(_, event, _)| event.at)?;

        Some(SignedVote {
            member,
            reply,
            waited: reply.ended_at(event).saturating_sub(first.at),
            first_failure: &failure.why,
            is_catch_up: self.timing.is_catch_up(member, height),
        })
    }
}
