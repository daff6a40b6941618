//! Which members can be asked for signature shares, how fast each one is, and which of their nonce
//! commitments are available.
//!
//! A member is asked only once its disk is known not to be rolled back. A process with a superseded
//! [incarnation] is not asked, because its watermark may be stale. A member that was recently late
//! or has misbehaved is never relied on alone.
//!
//! [incarnation]: crate::types::Incarnation

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use super::commitments::{Commitments, DecodeOutcome, SeenCommitments};
use crate::backoff::{Backoff, BackoffPolicy};
use crate::frost::{NonceCommitment, RawCommitment};
use crate::protocol::Misbehaviour;
use crate::signing::distance::travel_allowance;
use crate::signing::latency_estimator::LatencyEstimator;
use crate::types::{Incarnation, MemberId};

/// A member becomes suspect if an answer takes at least this long, and longer than its answers
/// usually do.
pub(crate) const SUSPECT_LATENCY: Duration = Duration::from_millis(50);
/// An answer from the leader's own participant that takes at least this long indicates a slow disk.
const SLOW_DISK_LATENCY: Duration = Duration::from_millis(150);
/// The number of consecutive slow answers at which a disk counts as slow. One short stall is no
/// reason to give up leadership.
const SLOW_ANSWER_THRESHOLD: u32 = 2;
/// A disk also counts as slow if no answer comes for this long.
const DISK_HANG_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a suspect member is avoided before it is tried again.
const SUSPICION_PERIOD: Duration = Duration::from_secs(2);
/// A suspect peer is asked first only if it is normally faster than the others by this much. A
/// second signing set without it is then opened at once.
const SUSPECT_HANDICAP: Duration = Duration::from_millis(10);
/// How long a member is ranked last after it has sent an invalid share or commitment.
const PENALTY_BACKOFF: BackoffPolicy = BackoffPolicy {
    initial_delay: Duration::from_secs(2),
    max_delay: Duration::from_secs(1024),
    reset_after: Duration::from_secs(3600),
};
/// The number of consecutive refusals at which a member becomes suspect.
const MAX_CONSECUTIVE_REFUSALS: u32 = 3;

/// The coordinator's view of all members, including the local cosigner.
pub(crate) struct MemberTable {
    me: MemberId,
    entries: BTreeMap<MemberId, Entry>,
    seen_commitments: SeenCommitments,
    faults: Vec<(MemberId, Misbehaviour)>,
}

struct Entry {
    /// The incarnation of the connected process. `None` while the member is unreachable.
    incarnation: Option<Incarnation>,
    /// The latest incarnation that the member is known to have started. Earlier ones are not asked.
    latest_incarnation: Option<Incarnation>,
    /// The member has not reported yet that its disk is current.
    is_recovering: bool,
    commitments: Commitments,
    /// The network round trip to the member.
    distance: Duration,
    /// How much longer than `distance` its answers take.
    latency: LatencyEstimator,
    /// The number of consecutive answers that took at least [`SLOW_DISK_LATENCY`].
    slow_answers: u32,
    /// When the last of the `slow_answers` arrived.
    slow_answer_at: Option<Instant>,
    suspect_until: Option<Instant>,
    /// Since when the member has been late without sending any message. It stays suspect meanwhile,
    /// even if its link is up.
    silent_since: Option<Instant>,
    /// The penalty for invalid shares or commitments. It survives reconnects.
    penalty: Backoff,
    /// How many times in a row the member has refused what others signed.
    refusals: u32,
    /// The member was already asked for more commitments.
    shortage_reported: bool,
}

/// What a new signing set requires.
pub(crate) struct SetRequirements<'a> {
    pub(crate) signers: usize,
    /// Nonces that each signer spends.
    pub(crate) nonces: usize,
    /// Members that have a share.
    pub(crate) holders: &'a BTreeSet<MemberId>,
    /// Members that can no longer take part.
    pub(crate) excluded: &'a BTreeSet<MemberId>,
    /// Members that were asked and have not answered in time.
    pub(crate) late: &'a BTreeSet<MemberId>,
}

impl MemberTable {
    pub(crate) fn new(
        me: MemberId,
        incarnation: Incarnation,
        members: &BTreeSet<MemberId>,
    ) -> Self {
        let entry =
            |&member: &MemberId| (member, Entry::new((member == me).then_some(incarnation)));
        let entries = members.iter().map(entry).collect();
        Self { me, entries, seen_commitments: SeenCommitments::default(), faults: Vec::new() }
    }

    pub(crate) fn set_members(&mut self, members: &BTreeSet<MemberId>) {
        self.entries.retain(|member, _| members.contains(member));
        for &member in members {
            self.entries.entry(member).or_insert_with(|| Entry::new(None));
        }
    }

    /// Takes the misbehaviour found since the last call.
    pub(crate) fn take_faults(&mut self) -> Vec<(MemberId, Misbehaviour)> {
        std::mem::take(&mut self.faults)
    }

    pub(crate) const fn me(&self) -> MemberId {
        self.me
    }

    pub(crate) fn up(&mut self, member: MemberId, incarnation: Incarnation) {
        if let Some(entry) = self.entries.get_mut(&member) {
            entry.incarnation = Some(incarnation);
            // The member counts as recovering until it reports a current disk. Requests before that
            // would be refused.
            entry.is_recovering = true;
            entry.commitments.clear();
            entry.suspect_until = None;
            entry.silent_since = None;
            entry.shortage_reported = false;
        }
    }

    pub(crate) fn record_activity(&mut self, member: MemberId) {
        if let Some(entry) = self.entries.get_mut(&member) {
            entry.silent_since = None;
        }
    }

    pub(crate) fn down(&mut self, member: MemberId) {
        if let Some(entry) = self.entries.get_mut(&member) {
            entry.incarnation = None;
            entry.commitments.clear();
        }
    }

    /// Records the incarnation and disk state that a reachable member, or the local cosigner,
    /// reports.
    pub(crate) fn record_standing(
        &mut self,
        member: MemberId,
        incarnation: Incarnation,
        state_current: bool,
    ) {
        let Some(entry) = self.entries.get_mut(&member) else { return };
        let Some(known) = entry.incarnation else { return };
        if entry.is_recovering {
            entry.incarnation = Some(incarnation);
            entry.is_recovering = !state_current;
        } else if incarnation > known {
            // A process with a current disk never starts another incarnation. The process on this
            // link is therefore superseded by its own report, for as long as the link lasts.
            self.record_new_incarnation(member, incarnation);
        }
    }

    /// Records a member's new incarnation. A process with an earlier one is no longer asked.
    pub(crate) fn record_new_incarnation(&mut self, member: MemberId, incarnation: Incarnation) {
        if let Some(entry) = self.entries.get_mut(&member) {
            entry.latest_incarnation = entry.latest_incarnation.max(Some(incarnation));
        }
    }

    /// Whether the member's connected process is superseded by a later incarnation.
    pub(crate) fn is_superseded(&self, member: MemberId) -> bool {
        self.entries.get(&member).is_some_and(Entry::is_superseded)
    }

    pub(crate) fn incarnation(&self, member: MemberId) -> Option<Incarnation> {
        self.entries.get(&member)?.incarnation
    }

    /// All members that can be asked now, including the local cosigner.
    pub(crate) fn reachable(&self) -> BTreeMap<MemberId, Incarnation> {
        let candidates = self
            .entries
            .iter()
            .filter_map(|(&id, entry)| Some((id, entry.available_incarnation()?)));
        candidates.collect()
    }

    pub(crate) fn push_raw(&mut self, member: MemberId, commitments: Vec<RawCommitment>) {
        let Some(entry) = self.entries.get_mut(&member) else { return };
        let outcome = entry.commitments.push_raw(commitments, &mut self.seen_commitments);
        entry.shortage_reported = false;

        if outcome.replayed {
            self.faults.push((member, Misbehaviour::ReplayedCommitment));
        }
        if outcome.too_many {
            self.faults.push((member, Misbehaviour::TooManyCommitments));
        }
    }

    pub(crate) fn push_own(&mut self, commitments: Vec<NonceCommitment>) {
        if let Some(entry) = self.entries.get_mut(&self.me) {
            entry.shortage_reported = false;
            for commitment in commitments {
                entry.commitments.push(commitment);
            }
        }
    }

    /// Decodes one pending commitment. Returns `false` if there is none.
    pub(crate) fn decode_one(&mut self, now: Instant) -> bool {
        for (&member, entry) in &mut self.entries {
            match entry.commitments.decode_one() {
                DecodeOutcome::Empty => {}
                DecodeOutcome::Decoded => return true,
                DecodeOutcome::Invalid => {
                    entry.penalise(now);
                    self.faults.push((member, Misbehaviour::BadCommitment));
                    return true;
                }
            }
        }
        false
    }

    /// Decodes as many commitments of a member as a signing set spends; `false` if it has too few
    /// valid ones.
    fn make_ready(&mut self, member: MemberId, nonces: usize, now: Instant) -> bool {
        let Some(entry) = self.entries.get_mut(&member) else { return false };
        let decoded = entry.commitments.make_ready(nonces);
        if decoded == DecodeOutcome::Invalid {
            entry.penalise(now);
            self.faults.push((member, Misbehaviour::BadCommitment));
        }
        decoded == DecodeOutcome::Decoded
    }

    pub(crate) fn take(&mut self, member: MemberId) -> Option<NonceCommitment> {
        self.entries.get_mut(&member)?.commitments.take()
    }

    /// Drops the commitments of a member that no longer knows its nonces.
    pub(crate) fn forget_commitments(&mut self, member: MemberId) {
        if let Some(entry) = self.entries.get_mut(&member) {
            entry.commitments.clear();
            entry.shortage_reported = false;
        }
    }

    pub(crate) fn fewest_commitments(&self) -> usize {
        let reachable =
            self.entries.values().filter(|entry| entry.available_incarnation().is_some());
        reachable.map(|entry| entry.commitments.len()).min().unwrap_or(0)
    }

    pub(crate) fn record_distance(&mut self, member: MemberId, distance: Duration) {
        if let Some(entry) = self.entries.get_mut(&member) {
            entry.distance = distance;
        }
    }

    pub(crate) fn sample(&mut self, member: MemberId, took: Duration, now: Instant) {
        if let Some(entry) = self.entries.get_mut(&member) {
            let took = took.saturating_sub(entry.distance);
            // A member that is always slow is not suspect for that reason.
            let usual = entry.latency.usually_within().unwrap_or_default();
            entry.latency.sample(took, now);
            entry.count_slow_answer(took, now);
            let late = took >= SUSPECT_LATENCY && took > usual;
            entry.suspect_until = late.then(|| now + SUSPICION_PERIOD);
        }
    }

    /// Marks a member that has not answered in time as suspect.
    pub(crate) fn suspect(&mut self, member: MemberId, now: Instant) {
        if let Some(entry) = self.entries.get_mut(&member) {
            entry.suspect_until = Some(now + SUSPICION_PERIOD);
            entry.silent_since.get_or_insert(now);
        }
    }

    /// Ranks a misbehaving member below the honest ones, for longer after each offence.
    pub(crate) fn penalise(&mut self, member: MemberId, now: Instant) {
        if let Some(entry) = self.entries.get_mut(&member) {
            entry.penalise(now);
        }
    }

    /// Counts a refusal of something that others signed. A member that keeps refusing becomes
    /// suspect for a while, even if it is the fastest.
    pub(crate) fn record_refusal(&mut self, member: MemberId, now: Instant) {
        let Some(entry) = self.entries.get_mut(&member) else { return };
        entry.refusals = entry.refusals.saturating_add(1);
        if entry.refusals >= MAX_CONSECUTIVE_REFUSALS {
            entry.suspect_until = Some(now + SUSPICION_PERIOD);
        }
    }

    /// Resets the refusal count of a member that has contributed to a signature.
    pub(crate) fn record_contribution(&mut self, member: MemberId) {
        if let Some(entry) = self.entries.get_mut(&member) {
            entry.refusals = 0;
        }
    }

    /// Whether the member is *suspect*: it was recently late, has misbehaved or is silent. A
    /// suspect member is never relied on alone.
    pub(crate) fn is_suspect(&self, member: MemberId, now: Instant) -> bool {
        self.entries.get(&member).is_some_and(|entry| entry.is_suspect(now))
    }

    /// Whether this cosigner's disk is slow: its own answers stay slow or are missing, while an
    /// available peer is fast.
    pub(crate) fn has_slow_disk(&self, now: Instant) -> bool {
        let Some(own) = self.entries.get(&self.me) else { return false };

        let mut fast_peers = self.entries.iter().filter(|&(&member, entry)| {
            let is_slow = entry.is_suspect(now) || entry.expected(now) >= SUSPECT_LATENCY;
            member != self.me && entry.available_incarnation().is_some() && !is_slow
        });

        let stays_slow = own.slow_answers >= SLOW_ANSWER_THRESHOLD
            && own.latency.is_at_least(SUSPECT_LATENCY, now);
        let hangs = own.silent_since.is_some_and(|since| now >= since + DISK_HANG_TIMEOUT);
        (stays_slow || hangs) && fast_peers.next().is_some()
    }

    /// How long a signing set of these members may take before another is opened.
    pub(crate) fn timeout(&self, members: &BTreeSet<MemberId>) -> Duration {
        let entries = members.iter().filter_map(|member| self.entries.get(member));
        let timeouts =
            entries.map(|entry| travel_allowance(entry.distance) + entry.latency.timeout());
        timeouts.max().unwrap_or_default()
    }

    /// The members of the best signing set that can be opened now. Members rank in this order: not
    /// late, not penalised, the local cosigner unless its disk is slow, then the fastest. A suspect
    /// peer counts as `SUSPECT_HANDICAP` slower, and a suspect local cosigner ranks below all
    /// peers.
    pub(crate) fn choose(
        &self,
        requirements: &SetRequirements<'_>,
        now: Instant,
    ) -> Option<BTreeSet<MemberId>> {
        let candidates = self.entries.iter().filter(|(member, entry)| {
            entry.available_incarnation().is_some()
                && requirements.holders.contains(member)
                && !requirements.excluded.contains(member)
                && entry.commitments.len() >= requirements.nonces
        });

        let mut ranked: Vec<_> = candidates
            .map(|(&member, entry)| {
                let late = requirements.late.contains(&member);
                let is_penalised = entry.penalty.is_paused(now);
                let slow = entry.is_suspect(now) || entry.latency.is_at_least(SUSPECT_LATENCY, now);
                let is_peer_or_slow = member != self.me || slow;
                let expected = match entry.is_suspect(now) {
                    false => entry.expected(now),
                    true if member == self.me => Duration::MAX,
                    true => entry.expected(now) + SUSPECT_HANDICAP,
                };
                let rank = (late, is_penalised, is_peer_or_slow, expected);
                (rank, member)
            })
            .collect();
        ranked.sort_unstable();

        if ranked.len() < requirements.signers {
            return None;
        }
        Some(ranked.into_iter().take(requirements.signers).map(|(_, member)| member).collect())
    }

    /// As [`Self::choose`], and decodes `spent` commitments of each member. `None` also if a set of
    /// exactly these members is open, because another would wait as long.
    pub(crate) fn choose_ready(
        &mut self,
        requirements: &SetRequirements<'_>,
        spent: usize,
        is_open: impl Fn(&BTreeSet<MemberId>) -> bool,
        now: Instant,
    ) -> Option<BTreeSet<MemberId>> {
        loop {
            let members = self.choose(requirements, now)?;
            if is_open(&members) {
                return None;
            }
            // A member with invalid commitments now has too few, and is not chosen again. No other
            // member's commitments are spent on the failed attempt.
            if members.iter().all(|&member| self.make_ready(member, spent, now)) {
                return Some(members);
            }
        }
    }

    /// Reachable members with fewer than `nonces` commitments that were not asked for more yet.
    pub(crate) fn take_low_on_commitments(&mut self, nonces: usize) -> Vec<MemberId> {
        let short = self.entries.iter_mut().filter(|(_, entry)| {
            entry.available_incarnation().is_some()
                && entry.commitments.len() < nonces
                && !entry.shortage_reported
        });
        short
            .map(|(&member, entry)| {
                entry.shortage_reported = true;
                member
            })
            .collect()
    }
}

impl Entry {
    fn new(incarnation: Option<Incarnation>) -> Self {
        Self {
            incarnation,
            latest_incarnation: None,
            is_recovering: true,
            commitments: Commitments::default(),
            distance: Duration::ZERO,
            latency: LatencyEstimator::default(),
            slow_answers: 0,
            slow_answer_at: None,
            suspect_until: None,
            silent_since: None,
            penalty: Backoff::default(),
            refusals: 0,
            shortage_reported: false,
        }
    }

    /// The expected answer time.
    fn expected(&self, now: Instant) -> Duration {
        self.distance + self.latency.expected(now)
    }

    /// Starts a penalty. Further offences during a penalty do not extend it.
    fn penalise(&mut self, now: Instant) {
        if !self.penalty.is_paused(now) {
            self.penalty.record_failure(PENALTY_BACKOFF, now);
        }
    }

    /// The member's incarnation, if it is reachable and may sign.
    fn available_incarnation(&self) -> Option<Incarnation> {
        // A superseded process would spoil every signing set that names it.
        if self.is_recovering || self.is_superseded() { None } else { self.incarnation }
    }

    /// Counts slow answers in a row. Answers that waited for the same stall count as one.
    fn count_slow_answer(&mut self, took: Duration, now: Instant) {
        if took < SLOW_DISK_LATENCY {
            self.slow_answers = 0;
            self.slow_answer_at = None;
        } else if self.slow_answer_at.is_none_or(|last| last + took <= now) {
            self.slow_answers = self.slow_answers.saturating_add(1);
            self.slow_answer_at = Some(now);
        }
    }

    fn is_superseded(&self) -> bool {
        let latest = self.latest_incarnation;
        self.incarnation.is_some_and(|incarnation| Some(incarnation) < latest)
    }

    /// Whether the member cannot be relied on alone: it is penalised, was recently late, or is
    /// silent.
    fn is_suspect(&self, now: Instant) -> bool {
        self.suspect_until.is_some_and(|until| until > now)
            || self.silent_since.is_some()
            || self.penalty.is_paused(now)
    }
}
