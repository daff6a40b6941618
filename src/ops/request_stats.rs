//! Counts the answered requests.

use std::collections::BTreeMap;
use std::time::{Duration, Instant, SystemTime};

use super::durations::Durations;
use super::status::{Counts, LastDenied, LastFailed, LastSigned, RawCounts, RawRefusal};
use crate::history::explain::TOO_LATE_MS;
use crate::signing::{Cause, Conclusion, RawReply, RawVerdict, RequestTrace, Verdict};
use crate::types::{ChainId, Hrs, MemberId, Step, UnixMillis};

/// The kinds of request. Each begins at 0, so that its first request shows as a change.
const KINDS: [&str; 3] = ["proposal", "prevote", "precommit"];

/// A vote that comes later after its first request is in no block: the others have gone on.
const TOO_LATE: Duration = Duration::from_millis(TOO_LATE_MS);

/// The answers since the start, by chain. Its size does not depend on what validators send, because
/// it is grouped by configured chains and a few fixed words.
#[derive(Clone, Debug, Default)]
pub struct RequestStats {
    pub(super) chains: BTreeMap<ChainId, ChainStats>,
    bad_shares: BTreeMap<MemberId, u64>,
}

#[derive(Clone, Debug, Default)]
pub struct Answered {
    pub counts: Counts,
    pub last_signed: Option<LastSigned>,
    pub last_denied: Option<LastDenied>,
    pub last_failed: Option<LastFailed>,
}

#[derive(Clone, Debug, Default)]
pub(super) struct ChainStats {
    pub(super) kinds: BTreeMap<&'static str, KindStats>,
    /// By the rule's reason.
    pub(super) denied: BTreeMap<&'static str, u64>,
    pub(super) failed: BTreeMap<&'static str, u64>,
    /// Signing sets beyond the first of each request that this member coordinated.
    pub(super) hedged_sets: u64,
    /// Requests that were coordinated by a member other than the leader.
    pub(super) by_deputies: u64,
    last: Option<LastSigned>,
    last_denied: Option<LastDenied>,
    last_failed: Option<LastFailed>,
    /// The height of the last request that failed, and when the first one for it came.
    failing: Option<(i64, Instant)>,
    raw: RawCounts,
    raw_refusal: Option<RawRefusal>,
}

#[derive(Clone, Debug, Default)]
pub(super) struct KindStats {
    pub(super) counts: Counts,
    /// When the last one was signed, in seconds since the Unix epoch.
    pub(super) last_at: Option<u64>,
    pub(super) took: Phases,
    /// Votes for no block.
    pub(super) nil: u64,
    /// Heights without a vote between two with one.
    pub(super) missed: u64,
    /// The last height with a vote, of any member as far as is known here.
    voted: Option<i64>,
}

/// How long new signatures took.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Phases {
    /// From the request to its answer.
    pub(super) total: Durations,
    /// From the request to the first share request, if this member coordinated it.
    pub(super) order: Durations,
    /// From the first share request to the complete signature.
    pub(super) shares: Durations,
}

impl RequestStats {
    /// Begins at 0 for these chains. `reasons` are the possible reasons of a denial.
    pub fn new<'c>(
        chains: impl IntoIterator<Item = &'c ChainId>,
        reasons: &[&'static str],
    ) -> Self {
        let fresh = ChainStats {
            kinds: KINDS.iter().map(|kind| (*kind, KindStats::default())).collect(),
            denied: reasons.iter().map(|reason| (*reason, 0)).collect(),
            failed: Cause::ALL.iter().map(|cause| (cause.word(), 0)).collect(),
            ..ChainStats::default()
        };
        let chains = chains.into_iter().map(|chain| (chain.clone(), fresh.clone())).collect();
        Self { chains, bad_shares: BTreeMap::new() }
    }

    /// Counts a reply that was given at this time. `newest` has the newest signature of a chain that any member is known
    /// to have made.
    pub fn count(
        &mut self,
        reply: &Conclusion,
        answered: Instant,
        newest: impl Fn(&ChainId) -> Option<Hrs>,
    ) {
        let trace = &reply.trace;
        let chain = self.chains.entry(trace.chain.clone()).or_default();
        chain.note_height(trace.hrs, || newest(&trace.chain));
        if matches!(reply.verdict, Verdict::Signed(_) | Verdict::Repeated(_)) {
            chain.note_vote(trace);
        }
        chain.by_deputies = chain.by_deputies.saturating_add(reply.deputy.into());
        let kind = chain.kinds.entry(trace.kind.name()).or_default();
        let (height, round) = (trace.hrs.height.get(), trace.hrs.round.get());
        let (step, at) = (trace.hrs.step.number(), now());
        // Count the outcome, and keep what `/status` shows of the last one.
        match &reply.verdict {
            Verdict::Signed(_) => {
                increment(&mut kind.counts.signed);
                kind.took.total.observe(answered.saturating_duration_since(trace.received));
                kind.last_at = Some(at);
                let kind = trace.kind.name().to_owned();
                chain.last = Some(LastSigned { height, round, step, kind, at });
            }
            Verdict::Repeated(_) => increment(&mut kind.counts.repeated),
            Verdict::Denied(denial) => {
                increment(&mut kind.counts.denied);
                increment(chain.denied.entry(denial.reason()).or_default());
                let (reason, text) = (denial.reason().to_owned(), denial.to_string());
                chain.last_denied = Some(LastDenied { reason, text, height, round, step, at });
            }
            Verdict::NotNow(why) | Verdict::GivenUp(why) => {
                increment(&mut kind.counts.failed);
                increment(chain.failed.entry(reply.cause.word()).or_default());
                if chain.failing.is_none_or(|(failed, _)| failed != height) {
                    chain.failing = Some((height, trace.received));
                }
                let text = why.clone();
                chain.last_failed = Some(LastFailed { text, height, round, step, at });
            }
        }
    }

    /// Counts a request that this member coordinated, for its own validators or another member's.
    pub fn count_coordinated(&mut self, trace: &RequestTrace) {
        for culprit in &trace.culprits {
            increment(self.bad_shares.entry(*culprit).or_default());
        }
        let chain = self.chains.entry(trace.chain.clone()).or_default();
        let more = u64::from(trace.sets.saturating_sub(1));
        chain.hedged_sets = chain.hedged_sets.saturating_add(more);
        chain.kinds.entry(trace.kind.name()).or_default().took.observe(trace);
    }

    pub fn count_raw(&mut self, reply: &RawReply) {
        let chain = self.chains.entry(reply.trace.chain.clone()).or_default();
        match &reply.verdict {
            RawVerdict::Signed(_) => {
                increment(&mut chain.raw.signed);
                chain.raw_refusal = None;
            }
            RawVerdict::Refused(reason) => {
                increment(&mut chain.raw.refused);
                let form = reply.trace.form.name().to_owned();
                chain.raw_refusal = Some(RawRefusal { form, text: reason.clone() });
            }
            RawVerdict::NotNow(_) => increment(&mut chain.raw.failed),
        }
    }

    /// The last refusal of raw bytes, unless raw bytes were signed since. It does not expire,
    /// because a small validator may propose only once in hours.
    pub fn raw_refusal(&self, chain: &ChainId) -> Option<RawRefusal> {
        self.chains.get(chain)?.raw_refusal.clone()
    }

    pub fn raw_of(&self, chain: &ChainId) -> RawCounts {
        self.chains.get(chain).map(|chain| chain.raw).unwrap_or_default()
    }

    pub fn of(&self, chain: &ChainId) -> Answered {
        let Some(chain) = self.chains.get(chain) else { return Answered::default() };
        let mut counts = Counts::default();
        for kind in chain.kinds.values().map(|kind| &kind.counts) {
            counts.signed = counts.signed.saturating_add(kind.signed);
            counts.repeated = counts.repeated.saturating_add(kind.repeated);
            counts.denied = counts.denied.saturating_add(kind.denied);
            counts.failed = counts.failed.saturating_add(kind.failed);
        }
        Answered {
            counts,
            last_signed: chain.last.clone(),
            last_denied: chain.last_denied.clone(),
            last_failed: chain.last_failed.clone(),
        }
    }

    /// How many shares of this member were invalid.
    pub(super) fn bad_shares(&self, member: u16) -> u64 {
        let of = |(id, count): (&MemberId, &u64)| (id.get() == member).then_some(*count);
        self.bad_shares.iter().find_map(of).unwrap_or_default()
    }
}

impl ChainStats {
    /// A request for a height above all before. If another member has served the validator since, its votes were not
    /// missed: ask what is replicated before the vote of this height is.
    fn note_height(&mut self, hrs: Hrs, newest: impl FnOnce() -> Option<Hrs>) {
        let height = hrs.height.get();
        let is_gap =
            |kind: &KindStats| kind.voted.is_some_and(|voted| voted < height.saturating_sub(1));
        if !self.kinds.values().any(is_gap) {
            return;
        }
        // The newest signature may be of this node, whose gaps count, or already of this height.
        let here = self.kinds.values().filter_map(|kind| kind.voted).max();
        let before = height.saturating_sub(1);
        let Some(newest) = newest().map(|hrs| hrs.height.get().min(height)) else { return };
        if Some(newest.min(before)) <= here {
            return;
        }
        for (name, kind) in &mut self.kinds {
            // Whoever asks for a precommit has had its prevote.
            let is_over = *name == "prevote" && hrs.step == Step::Precommit;
            let elsewhere = if is_over { newest } else { newest.min(before) };
            kind.voted = kind.voted.map(|voted| voted.max(elsewhere));
        }
    }

    /// A vote has left: counts the heights since the last one, and this one if it came when the chain had gone on. Proposals have
    /// gaps by nature.
    fn note_vote(&mut self, trace: &RequestTrace) {
        let height = trace.hrs.height.get();
        let is_late = self.failing.is_some_and(|(failed, since)| {
            failed == height && trace.received.saturating_duration_since(since) >= TOO_LATE
        });
        // Whoever makes up for heights asks for no prevote.
        let prevoted = self.kinds.get("prevote").and_then(|prevotes| prevotes.voted);
        let is_made_up = trace.hrs.step == Step::Precommit
            && trace.is_nil()
            && prevoted.is_some_and(|prevoted| prevoted < height);
        let kind = self.kinds.entry(trace.kind.name()).or_default();
        if trace.hrs.step == Step::Propose || kind.voted >= Some(height) {
            return;
        }
        if trace.is_nil() {
            increment(&mut kind.nil);
        }
        let between = kind.voted.map_or(0, |voted| height.saturating_sub(voted).saturating_sub(1));
        let between = between.saturating_add((is_late || is_made_up).into());
        kind.missed = kind.missed.saturating_add(u64::try_from(between).unwrap_or(0));
        kind.voted = Some(height);
    }
}

impl Phases {
    /// Counts the phases of a request that ended with a signature.
    fn observe(&mut self, trace: &RequestTrace) {
        if let Some((ordered, settled)) = trace.ordered.zip(trace.settled) {
            self.order.observe(ordered.saturating_duration_since(trace.received));
            self.shares.observe(settled.saturating_duration_since(ordered));
        }
    }
}

fn increment(count: &mut u64) {
    *count = count.saturating_add(1);
}

/// Seconds since the Unix epoch, for `/status`.
fn now() -> u64 {
    UnixMillis::from(SystemTime::now()).0 / 1000
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::privval::Kind;
    use crate::types::{Height, Round};

    const fn place(height: i64, step: Step) -> Option<Hrs> {
        match (Height::new(height), Round::new(0)) {
            (Ok(height), Ok(round)) => Some(Hrs { height, round, step }),
            _ => None,
        }
    }

    fn trace(kind: Kind, height: i64) -> RequestTrace {
        let step = if kind == Kind::Prevote { Step::Prevote } else { Step::Precommit };
        let hrs = place(height, step).unwrap();
        RequestTrace {
            chain: ChainId::new("c").unwrap(),
            kind,
            hrs,
            block: "00000000".to_owned(),
            received: Instant::now(),
            ordered: None,
            settled: None,
            signers: Vec::new(),
            sets: 0,
            culprits: Vec::new(),
            answers: Vec::new(),
        }
    }

    /// A vote of this node, while the cluster's newest signature is another one.
    fn vote(stats: &mut ChainStats, kind: Kind, height: i64, newest: Option<Hrs>) {
        let trace = trace(kind, height);
        stats.note_height(trace.hrs, || newest);
        stats.note_vote(&trace);
    }

    fn missed(stats: &ChainStats) -> [u64; 2] {
        ["prevote", "precommit"].map(|kind| stats.kinds.get(kind).map_or(0, |kind| kind.missed))
    }

    #[test]
    fn heights_without_a_vote_are_missed_unless_another_member_has_served_the_validator() {
        let mut stats = ChainStats::default();
        for kind in [Kind::Prevote, Kind::Precommit] {
            vote(&mut stats, kind, 5, None);
        }
        // The precommit of 6 is missed: the newest signature is this node's own prevote.
        vote(&mut stats, Kind::Prevote, 6, place(5, Step::Precommit));
        vote(&mut stats, Kind::Prevote, 7, place(6, Step::Prevote));
        vote(&mut stats, Kind::Precommit, 7, place(7, Step::Prevote));
        assert_eq!(missed(&stats), [0, 1]);
        // Another member has served it up to 20, and comes back in the middle of 21.
        vote(&mut stats, Kind::Precommit, 21, place(21, Step::Prevote));
        assert_eq!(missed(&stats), [0, 1]);
        vote(&mut stats, Kind::Prevote, 22, place(21, Step::Precommit));
        assert_eq!(missed(&stats), [0, 1]);
        // Nobody has signed 23 and 24.
        vote(&mut stats, Kind::Prevote, 25, place(22, Step::Prevote));
        assert_eq!(missed(&stats), [2, 1]);
    }

    #[test]
    fn votes_that_come_when_the_chain_has_gone_on_are_missed() {
        let mut stats = ChainStats::default();
        for height in [5, 6] {
            vote(&mut stats, Kind::Prevote, height, None);
            // For no block, after a prevote, it counts.
            stats.note_vote(&RequestTrace {
                block: "nil".to_owned(),
                ..trace(Kind::Precommit, height)
            });
        }
        assert_eq!(missed(&stats), [0, 0]);
        // Made up for after an outage.
        for height in [7, 8] {
            stats.note_vote(&RequestTrace {
                block: "nil".to_owned(),
                ..trace(Kind::Precommit, height)
            });
        }
        assert_eq!(missed(&stats), [0, 2]);
        stats.failing = Some((9, Instant::now().checked_sub(TOO_LATE).unwrap()));
        vote(&mut stats, Kind::Prevote, 9, None);
        vote(&mut stats, Kind::Precommit, 9, None);
        assert_eq!(missed(&stats), [3, 3]);
    }
}
