//! Statistics about signing requests, for `/status` and `/metrics`.

use std::collections::BTreeMap;
use std::time::{Duration, Instant, SystemTime};

use cosigner_core::types::{ChainId, Hrs, MemberId, Step, UnixMillis};
use cosigner_engine::history::VOTE_DEADLINE_MS;
use cosigner_engine::signing::{
    Cause, Conclusion, RawReply, RawVerdict, RequestTrace, SignVerdict,
};

use super::durations::Durations;
use super::status::{Counts, LastDenied, LastFailed, LastSigned, RawCounts, RawRefusal};

/// The request kinds. Their counters start at 0, so that the first request shows as an increase.
const KINDS: [&str; 3] = ["proposal", "prevote", "precommit"];

/// A vote signed this long after it was first requested misses the block.
const VOTE_DEADLINE: Duration = Duration::from_millis(VOTE_DEADLINE_MS);

/// Request statistics since startup, by chain. Memory use does not depend on what nodes send,
/// because the only keys are configured chains, member IDs and a few fixed codes.
#[derive(Clone, Debug, Default)]
pub struct RequestStats {
    pub(crate) chains: BTreeMap<ChainId, ChainStats>,
    bad_shares: BTreeMap<MemberId, u64>,
}

/// The request counts and the most recent outcomes of one chain.
#[derive(Clone, Debug, Default)]
pub struct RequestSummary {
    pub counts: Counts,
    pub last_signed: Option<LastSigned>,
    pub last_denied: Option<LastDenied>,
    pub last_failed: Option<LastFailed>,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct ChainStats {
    pub(crate) kinds: BTreeMap<&'static str, KindStats>,
    /// Denials by reason code.
    pub(crate) denied: BTreeMap<&'static str, u64>,
    pub(crate) failed: BTreeMap<&'static str, u64>,
    /// Signing sets beyond the first, for requests that this cosigner coordinated.
    pub(crate) hedged_sets: u64,
    /// Requests that were coordinated by neither the leader nor a cosigner that it assigned.
    pub(crate) by_deputies: u64,
    last_signed: Option<LastSigned>,
    last_denied: Option<LastDenied>,
    last_failed: Option<LastFailed>,
    /// The height of the last failed request, and when the first one at that height arrived.
    failing: Option<(i64, Instant)>,
    raw: RawCounts,
    raw_refusal: Option<RawRefusal>,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct KindStats {
    pub(crate) counts: Counts,
    /// The time of the last new signature, in seconds since the Unix epoch.
    pub(crate) last_at: Option<u64>,
    pub(crate) took: Phases,
    /// Nil votes.
    pub(crate) nil: u64,
    /// Heights without a timely vote, between two heights that had one.
    pub(crate) missed: u64,
    /// The last height at which any cosigner is known to have voted.
    voted: Option<i64>,
    /// Whether the vote at that height was missed.
    is_behind: bool,
}

/// How long new signatures took.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Phases {
    /// From the request to the response.
    pub(crate) total: Durations,
    /// From the request to the first share request, if this cosigner coordinated it.
    pub(crate) order: Durations,
    /// From the first share request to the complete signature.
    pub(crate) shares: Durations,
}

impl RequestStats {
    /// Starts all counters of `chains` at 0. `reasons` lists the possible denial codes.
    pub fn new<'c>(
        chains: impl IntoIterator<Item = &'c ChainId>,
        reasons: &[&'static str],
    ) -> Self {
        let fresh = ChainStats {
            kinds: KINDS.iter().map(|kind| (*kind, KindStats::default())).collect(),
            denied: reasons.iter().map(|reason| (*reason, 0)).collect(),
            failed: Cause::ALL.iter().map(|cause| (cause.code(), 0)).collect(),
            ..ChainStats::default()
        };
        let chains = chains.into_iter().map(|chain| (chain.clone(), fresh.clone())).collect();
        Self { chains, bad_shares: BTreeMap::new() }
    }

    /// Counts a reply that was sent at `answered`. `newest` returns the latest position that any
    /// cosigner is known to have signed on a chain.
    pub fn count(
        &mut self,
        reply: &Conclusion,
        answered: Instant,
        newest: impl Fn(&ChainId) -> Option<Hrs>,
    ) {
        let trace = &reply.trace;
        let chain = self.chains.entry(trace.chain.clone()).or_default();
        chain.skip_heights_served_by_peers(trace.hrs, || newest(&trace.chain));
        if matches!(reply.verdict, SignVerdict::Signed(_) | SignVerdict::Repeated(_)) {
            chain.record_vote(trace);
        }
        chain.by_deputies = chain.by_deputies.saturating_add(reply.deputy.into());

        let kind = chain.kinds.entry(trace.kind.name()).or_default();
        let height = trace.hrs.height.get();
        let round = trace.hrs.round.get();
        let step = trace.hrs.step.number();
        let at = now();

        // Count the outcome, and keep what `/status` shows of the last one.
        match &reply.verdict {
            SignVerdict::Signed(_) => {
                increment(&mut kind.counts.signed);
                kind.took.total.observe(answered.saturating_duration_since(trace.received));
                kind.last_at = Some(at);
                let kind = trace.kind.name().to_owned();
                chain.last_signed = Some(LastSigned { height, round, step, kind, at });
            }
            SignVerdict::Repeated(_) => increment(&mut kind.counts.repeated),
            SignVerdict::Denied(denial) => {
                increment(&mut kind.counts.denied);
                increment(chain.denied.entry(denial.reason()).or_default());
                let reason = denial.reason().into();
                let text = denial.to_string();
                chain.last_denied = Some(LastDenied { reason, text, height, round, step, at });
            }
            SignVerdict::NotNow(reason) | SignVerdict::GivenUp(reason) => {
                increment(&mut kind.counts.failed);
                increment(chain.failed.entry(reply.cause.code()).or_default());
                if chain.failing.is_none_or(|(failed, _)| failed != height) {
                    chain.failing = Some((height, trace.received));
                }
                let text = reason.clone();
                chain.last_failed = Some(LastFailed { text, height, round, step, at });
            }
        }
    }

    /// Counts a request that this cosigner coordinated, whether from its own node or a peer's.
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

    pub fn raw_counts(&self, chain: &ChainId) -> RawCounts {
        self.chains.get(chain).map(|chain| chain.raw).unwrap_or_default()
    }

    pub fn summary(&self, chain: &ChainId) -> RequestSummary {
        let Some(chain) = self.chains.get(chain) else { return RequestSummary::default() };

        let mut counts = Counts::default();
        for kind in chain.kinds.values().map(|kind| &kind.counts) {
            counts.signed = counts.signed.saturating_add(kind.signed);
            counts.repeated = counts.repeated.saturating_add(kind.repeated);
            counts.denied = counts.denied.saturating_add(kind.denied);
            counts.failed = counts.failed.saturating_add(kind.failed);
        }

        RequestSummary {
            counts,
            last_signed: chain.last_signed.clone(),
            last_denied: chain.last_denied.clone(),
            last_failed: chain.last_failed.clone(),
        }
    }

    /// How many invalid signature shares `member` has sent.
    pub(crate) fn bad_shares(&self, member: u16) -> u64 {
        let count_for_member =
            |(id, count): (&MemberId, &u64)| (id.get() == member).then_some(*count);
        self.bad_shares.iter().find_map(count_for_member).unwrap_or_default()
    }
}

impl ChainStats {
    /// Skips heights that a peer served, so that they do not count as missed. If a request follows
    /// a gap, `newest` supplies the latest replicated signature. This must be checked before the
    /// vote for the new height is replicated.
    fn skip_heights_served_by_peers(&mut self, hrs: Hrs, newest: impl FnOnce() -> Option<Hrs>) {
        let height = hrs.height.get();
        let is_gap =
            |kind: &KindStats| kind.voted.is_some_and(|voted| voted < height.saturating_sub(1));
        if !self.kinds.values().any(is_gap) {
            return;
        }

        // A peer has served the gap only if the newest signature is above the last vote known here.
        // That signature may already be at the requested height, which is not part of the gap.
        let last_local = self.kinds.values().filter_map(|kind| kind.voted).max();
        let before = height.saturating_sub(1);
        let Some(newest) = newest().map(|hrs| hrs.height.get().min(height)) else { return };
        if Some(newest.min(before)) <= last_local {
            return;
        }

        for (name, kind) in &mut self.kinds {
            // A node that requests a precommit has already received its prevote.
            let is_done = *name == "prevote" && hrs.step == Step::Precommit;
            let served_by_peer = if is_done { newest } else { newest.min(before) };
            kind.voted = kind.voted.map(|voted| voted.max(served_by_peer));
        }
    }

    /// Records a vote that was sent. The heights since the previous vote count as missed, and so
    /// does this height if the chain had already moved on. Proposals are ignored, because gaps
    /// between them are normal.
    fn record_vote(&mut self, trace: &RequestTrace) {
        let height = trace.hrs.height.get();
        let is_late = self.failing.is_some_and(|(failed, since)| {
            failed == height && trace.received.saturating_duration_since(since) >= VOTE_DEADLINE
        });
        let prevoted = self.kinds.get("prevote").and_then(|prevotes| prevotes.voted);
        let lacks_prevote = trace.hrs.step == Step::Precommit
            && trace.is_nil()
            && prevoted.is_some_and(|prevoted| prevoted < height);

        let kind = self.kinds.entry(trace.kind.name()).or_default();
        if trace.hrs.step == Step::Propose || kind.voted >= Some(height) {
            return;
        }

        if trace.is_nil() {
            increment(&mut kind.nil);
        }
        let missed = kind.voted.map_or(0, |voted| height.saturating_sub(voted).saturating_sub(1));
        // A node that is catching up requests nil precommits without a prevote. A single one, after
        // a timely vote, usually still reaches the block.
        kind.is_behind = is_late || (lacks_prevote && (kind.is_behind || missed > 0));
        let missed = missed.saturating_add(kind.is_behind.into());
        kind.missed = kind.missed.saturating_add(u64::try_from(missed).unwrap_or(0));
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
    use cosigner_core::privval::Kind;
    use cosigner_core::types::{Height, Round};

    use super::*;

    const fn position(height: i64, step: Step) -> Option<Hrs> {
        match (Height::new(height), Round::new(0)) {
            (Ok(height), Ok(round)) => Some(Hrs { height, round, step }),
            _ => None,
        }
    }

    fn trace(kind: Kind, height: i64) -> RequestTrace {
        let step = if kind == Kind::Prevote { Step::Prevote } else { Step::Precommit };
        let hrs = position(height, step).unwrap();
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

    /// Records a local vote. `newest` is the cluster's latest signature at that time.
    fn vote(stats: &mut ChainStats, kind: Kind, height: i64, newest: Option<Hrs>) {
        let trace = trace(kind, height);
        stats.skip_heights_served_by_peers(trace.hrs, || newest);
        stats.record_vote(&trace);
    }

    fn missed(stats: &ChainStats) -> [u64; 2] {
        ["prevote", "precommit"].map(|kind| stats.kinds.get(kind).map_or(0, |kind| kind.missed))
    }

    #[test]
    fn skipped_heights_count_as_missed_unless_a_peer_signed_them() {
        let mut stats = ChainStats::default();
        for kind in [Kind::Prevote, Kind::Precommit] {
            vote(&mut stats, kind, 5, None);
        }

        // The precommit at 6 is missed: the newest signature is this cosigner's own prevote.
        vote(&mut stats, Kind::Prevote, 6, position(5, Step::Precommit));
        vote(&mut stats, Kind::Prevote, 7, position(6, Step::Prevote));
        vote(&mut stats, Kind::Precommit, 7, position(7, Step::Prevote));
        assert_eq!(missed(&stats), [0, 1]);

        // A peer serves the node up to 20, and the node returns in the middle of 21.
        vote(&mut stats, Kind::Precommit, 21, position(21, Step::Prevote));
        assert_eq!(missed(&stats), [0, 1]);
        vote(&mut stats, Kind::Prevote, 22, position(21, Step::Precommit));
        assert_eq!(missed(&stats), [0, 1]);

        // No cosigner signed 23 and 24.
        vote(&mut stats, Kind::Prevote, 25, position(22, Step::Prevote));
        assert_eq!(missed(&stats), [2, 1]);
    }

    #[test]
    fn late_and_catch_up_votes_count_as_missed() {
        let mut stats = ChainStats::default();
        for height in [5, 6] {
            vote(&mut stats, Kind::Prevote, height, None);
            // A nil precommit that follows a prevote is not missed.
            stats.record_vote(&RequestTrace {
                block: "nil".to_owned(),
                ..trace(Kind::Precommit, height)
            });
        }
        assert_eq!(missed(&stats), [0, 0]);

        // The node is briefly behind at 7. It skips 8, and is catching up at 9 and 10.
        for height in [7, 9, 10] {
            stats.record_vote(&RequestTrace {
                block: "nil".to_owned(),
                ..trace(Kind::Precommit, height)
            });
        }
        assert_eq!(missed(&stats), [0, 3]);

        stats.failing = Some((11, Instant::now().checked_sub(VOTE_DEADLINE).unwrap()));
        vote(&mut stats, Kind::Prevote, 11, None);
        vote(&mut stats, Kind::Precommit, 11, None);
        assert_eq!(missed(&stats), [5, 4]);
    }
}
