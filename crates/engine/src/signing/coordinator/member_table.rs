//! Which members can be asked for signature shares, how fast each one is, and which of their nonce
//! commitments are available.
//!
//! A member is asked only once its disk is known not to be rolled back. A process with a superseded
//! [incarnation] is not asked, because its watermark may be stale. A member that is late
//! or has misbehaved is never relied on alone.
//!
//! [incarnation]: cosigner_core::types::Incarnation

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use cosigner_core::frost::{NonceCommitment, RawCommitment};
use cosigner_core::types::{Incarnation, MemberId};

use super::commitments::{Commitments, DecodeOutcome, SeenCommitments};
use super::signer_cost::SignerCost;
use crate::backoff::{Backoff, BackoffPolicy};
use crate::protocol::{AnswerBody, Failure, Misbehaviour};
use crate::signing::cost::{MAX_NORMAL_DELAY, is_clear_gain};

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
    cost: SignerCost,
    /// The member was late or has kept refusing, and has sent no share since.
    is_unreliable: bool,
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
    pub(crate) role: SetRole<'a>,
}

#[derive(Clone, Copy)]
pub(crate) enum SetRole<'a> {
    /// The set that is expected to finish first. It avoids the `late` members, which were asked
    /// and have not answered.
    Reliable { late: &'a BTreeSet<MemberId> },
    /// A set that could be faster than the reliable one, and whose members are measured meanwhile.
    Spare { beside: &'a BTreeSet<MemberId> },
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
            entry.is_unreliable = false;
            entry.cost.stop_waiting();
            entry.shortage_reported = false;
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
            // link is therefore superseded by its own report, until it reconnects as the new one.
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
            entry.cost.distance = distance;
        }
    }

    pub(crate) fn record_request(&mut self, member: MemberId, now: Instant) {
        if let Some(entry) = self.entries.get_mut(&member) {
            entry.cost.record_request(now);
        }
    }

    /// `took` is `None` if the request was not timed. A refusal says nothing about the member's
    /// speed, because it needs no write.
    pub(crate) fn record_answer(
        &mut self,
        member: MemberId,
        answer: &AnswerBody,
        took: Option<Duration>,
    ) {
        let Some(entry) = self.entries.get_mut(&member) else { return };
        match answer {
            // Earlier requests are still open there.
            AnswerBody::Failed(Failure::Busy) => {}
            AnswerBody::Failed(_) | AnswerBody::Denied(_) => entry.cost.stop_waiting(),
            AnswerBody::Shares(_) | AnswerBody::BlsShares(_) | AnswerBody::Approval(_) => {
                entry.is_unreliable = false;
                entry.cost.stop_waiting();
                took.into_iter().for_each(|took| entry.cost.record_share(took));
            }
        }
    }

    /// Marks a member that has not answered in time as suspect.
    pub(crate) fn suspect(&mut self, member: MemberId) {
        if let Some(entry) = self.entries.get_mut(&member) {
            entry.is_unreliable = true;
        }
    }

    /// Ranks a misbehaving member below the honest ones, for longer after each offence.
    pub(crate) fn penalise(&mut self, member: MemberId, now: Instant) {
        if let Some(entry) = self.entries.get_mut(&member) {
            entry.penalise(now);
        }
    }

    /// Counts a refusal of something that others signed. A member that keeps refusing becomes
    /// suspect, even if it is the fastest.
    pub(crate) fn record_refusal(&mut self, member: MemberId) {
        let Some(entry) = self.entries.get_mut(&member) else { return };
        entry.refusals = entry.refusals.saturating_add(1);
        entry.is_unreliable |= entry.refusals >= MAX_CONSECUTIVE_REFUSALS;
    }

    /// Resets the refusal count of a member that has contributed to a signature.
    pub(crate) fn record_contribution(&mut self, member: MemberId) {
        if let Some(entry) = self.entries.get_mut(&member) {
            entry.refusals = 0;
        }
    }

    /// Whether the member is *suspect*: it is late, keeps refusing or has misbehaved. A
    /// suspect member is never relied on alone.
    pub(crate) fn is_suspect(&self, member: MemberId, now: Instant) -> bool {
        self.entries
            .get(&member)
            .is_some_and(|entry| entry.is_unreliable || entry.penalty.is_paused(now))
    }

    /// How long a signing set of these members may take before another is opened.
    pub(crate) fn timeout(&self, members: &BTreeSet<MemberId>) -> Duration {
        self.slowest(members, SignerCost::timeout)
    }

    fn slowest(
        &self,
        members: &BTreeSet<MemberId>,
        time: impl Fn(&SignerCost) -> Duration,
    ) -> Duration {
        let entries = members.iter().filter_map(|member| self.entries.get(member));
        entries.map(|entry| time(&entry.cost)).max().unwrap_or_default()
    }

    /// The members of the signing set to open now.
    fn choose(
        &self,
        requirements: &SetRequirements<'_>,
        now: Instant,
    ) -> Option<BTreeSet<MemberId>> {
        match requirements.role {
            SetRole::Reliable { late } => self.lowest(requirements, |member, entry| {
                let doubts =
                    (late.contains(&member), entry.penalty.is_paused(now), entry.is_unreliable);
                (doubts, self.rank(member, entry.cost.expected(now)))
            }),
            SetRole::Spare { beside } => self.choose_spare(requirements, beside, now),
        }
    }

    /// The set with the lowest best case, if that is clearly faster than the `reliable` set or
    /// brings back the local cosigner.
    fn choose_spare(
        &self,
        requirements: &SetRequirements<'_>,
        reliable: &BTreeSet<MemberId>,
        now: Instant,
    ) -> Option<BTreeSet<MemberId>> {
        let current = self.slowest(reliable, |cost| {
            if cost.is_measured() { cost.expected(now) } else { cost.distance }
        });
        let lacks_me = !reliable.contains(&self.me);
        let mut unused = self.entries.iter().filter(|(member, _)| !reliable.contains(member));
        if !lacks_me && !unused.any(|(_, entry)| is_clear_gain(current, entry.cost.best_case(now)))
        {
            return None;
        }

        let spare = self.lowest(requirements, |member, entry| {
            let rank = self.rank(member, entry.cost.best_case(now));
            (entry.penalty.is_paused(now), rank, !reliable.contains(&member))
        })?;
        let is_faster = is_clear_gain(current, self.slowest(&spare, |cost| cost.best_case(now)));
        (is_faster || (lacks_me && spare.contains(&self.me))).then_some(spare)
    }

    /// The local cosigner comes first unless it is slow, because its watermark then denies a
    /// conflicting request before any peer is asked.
    fn rank(&self, member: MemberId, cost: Duration) -> (bool, Duration) {
        (member != self.me || cost >= MAX_NORMAL_DELAY, cost)
    }

    /// The members with the lowest ranks among those that meet the requirements.
    fn lowest<Rank: Ord>(
        &self,
        requirements: &SetRequirements<'_>,
        rank: impl Fn(MemberId, &Entry) -> Rank,
    ) -> Option<BTreeSet<MemberId>> {
        let candidates = self.entries.iter().filter(|(member, entry)| {
            entry.available_incarnation().is_some()
                && requirements.holders.contains(member)
                && !requirements.excluded.contains(member)
                && entry.commitments.len() >= requirements.nonces
        });

        let mut ranked: Vec<_> =
            candidates.map(|(&member, entry)| (rank(member, entry), member)).collect();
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
            cost: SignerCost::default(),
            is_unreliable: false,
            penalty: Backoff::default(),
            refusals: 0,
            shortage_reported: false,
        }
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

    fn is_superseded(&self) -> bool {
        let latest = self.latest_incarnation;
        self.incarnation.is_some_and(|incarnation| Some(incarnation) < latest)
    }
}
