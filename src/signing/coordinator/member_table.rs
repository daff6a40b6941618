//! Which members can be asked for shares, how fast each one is, and which of their nonce
//! commitments are available.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use super::commitments::{Commitments, Decoded, Seen};
use crate::backoff::{Backoff, Pauses};
use crate::frost::{NonceCommitment, RawCommitment};
use crate::protocol::Misbehaviour;
use crate::signing::latency_estimator::LatencyEstimator;
use crate::types::{Incarnation, MemberId};

/// A member becomes suspect if an answer takes longer than this and longer than nearly all its
/// others.
pub(crate) const SUSPICIOUS: Duration = Duration::from_millis(50);
/// A leader's disk counts as slow if its own answers take at least this long while others are not
/// suspect,
const SLOW_DISK: Duration = Duration::from_millis(150);
/// and so many in a row do. One short stall is not a reason to give up leadership.
const SLOW_IN_A_ROW: u32 = 2;
/// It also counts as slow if no answer comes for this long.
const HANGS_AFTER: Duration = Duration::from_secs(1);
/// How long a suspect member is avoided before it is tried again.
const SUSPICION: Duration = Duration::from_secs(2);
/// How long a member is asked last after it has cheated.
const PENALTY: Pauses = Pauses {
    first: Duration::from_secs(2),
    longest: Duration::from_secs(1024),
    forgiven_after: Duration::from_secs(3600),
};
/// The number of refusals in a row at which a member is asked last.
const MOST_REFUSALS: u32 = 3;

/// All members as the coordinator of this node sees them, itself included.
pub(crate) struct MemberTable {
    me: MemberId,
    entries: BTreeMap<MemberId, Entry>,
    seen: Seen,
    faults: Vec<(MemberId, Misbehaviour)>,
}

struct Entry {
    incarnation: Option<Incarnation>,
    /// Another process of this member has begun this incarnation. Earlier ones are not asked.
    begun_elsewhere: Option<Incarnation>,
    /// The member has not reported yet that its disk is proven.
    is_recovering: bool,
    commitments: Commitments,
    latency: LatencyEstimator,
    /// The number of its latest answers in a row that took at least [`SLOW_DISK`], and when the
    /// last of them arrived.
    slow_answers: u32,
    slow_answer_at: Option<Instant>,
    suspect_until: Option<Instant>,
    /// When it was late without any message since. The member is treated as gone even if its link
    /// is up.
    silent_since: Option<Instant>,
    /// It has cheated. That outlives its link.
    penalty: Backoff,
    /// How often in a row it has refused what others signed.
    refusals: u32,
    shortage_reported: bool,
}

/// What a new signing set requires.
pub(crate) struct Wanted<'a> {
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
        Self { me, entries, seen: Seen::default(), faults: Vec::new() }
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
            // The member counts as recovering until it reports a proven disk. Requests before that
            // would be refused.
            entry.is_recovering = true;
            entry.commitments.clear();
            entry.suspect_until = None;
            entry.silent_since = None;
            entry.shortage_reported = false;
        }
    }

    pub(crate) fn heard(&mut self, member: MemberId) {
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

    /// Takes what a reachable member, or this one, reports of itself.
    pub(crate) fn present(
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
            // A proven process never begins another incarnation. So the process on this link is
            // superseded by its own report, as long as the link lasts.
            self.begun(member, incarnation);
        }
    }

    /// A member has begun an incarnation. A process that answers as an earlier one is left out.
    pub(crate) fn begun(&mut self, member: MemberId, incarnation: Incarnation) {
        if let Some(entry) = self.entries.get_mut(&member) {
            entry.begun_elsewhere = entry.begun_elsewhere.max(Some(incarnation));
        }
    }

    /// Whether the process that a reachable member runs is superseded.
    pub(crate) fn is_superseded(&self, member: MemberId) -> bool {
        self.entries.get(&member).is_some_and(Entry::is_superseded)
    }

    pub(crate) fn incarnation(&self, member: MemberId) -> Option<Incarnation> {
        self.entries.get(&member)?.incarnation
    }

    /// All members that can be asked now, this one included.
    pub(crate) fn reachable(&self) -> BTreeMap<MemberId, Incarnation> {
        let able = self.entries.iter().filter_map(|(&id, entry)| Some((id, entry.able()?)));
        able.collect()
    }

    pub(crate) fn push_raw(&mut self, member: MemberId, commitments: Vec<RawCommitment>) {
        let Some(entry) = self.entries.get_mut(&member) else { return };
        let pushed = entry.commitments.push_raw(commitments, &mut self.seen);
        entry.shortage_reported = false;
        if pushed.replayed {
            self.faults.push((member, Misbehaviour::ReplayedCommitment));
        }
        if pushed.too_many {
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

    /// Decodes one waiting commitment; `false` if there is none.
    pub(crate) fn decode_one(&mut self, now: Instant) -> bool {
        for (&member, entry) in &mut self.entries {
            match entry.commitments.decode_one() {
                Decoded::Nothing => {}
                Decoded::One => return true,
                Decoded::Bad => {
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
        if decoded == Decoded::Bad {
            entry.penalise(now);
            self.faults.push((member, Misbehaviour::BadCommitment));
        }
        decoded == Decoded::One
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
        let reachable = self.entries.values().filter(|entry| entry.able().is_some());
        reachable.map(|entry| entry.commitments.len()).min().unwrap_or(0)
    }

    pub(crate) fn sample(&mut self, member: MemberId, took: Duration, now: Instant) {
        if let Some(entry) = self.entries.get_mut(&member) {
            // A member that is always far away is not suspect for that reason.
            let usual = entry.latency.usually_within().unwrap_or_default();
            entry.latency.sample(took, now);
            entry.count_slow_answer(took, now);
            let late = took >= SUSPICIOUS && took > usual;
            entry.suspect_until = late.then(|| now + SUSPICION);
        }
    }

    /// A member has not answered in time.
    pub(crate) fn suspect(&mut self, member: MemberId, now: Instant) {
        if let Some(entry) = self.entries.get_mut(&member) {
            entry.suspect_until = Some(now + SUSPICION);
            entry.silent_since.get_or_insert(now);
        }
    }

    /// A member has cheated. Honest members are asked before it, for longer each time.
    pub(crate) fn penalise(&mut self, member: MemberId, now: Instant) {
        if let Some(entry) = self.entries.get_mut(&member) {
            entry.penalise(now);
        }
    }

    /// A member has refused what others signed. One that does so every time is asked last for a
    /// while, even if it is the fastest.
    pub(crate) fn refused(&mut self, member: MemberId, now: Instant) {
        let Some(entry) = self.entries.get_mut(&member) else { return };
        entry.refusals = entry.refusals.saturating_add(1);
        if entry.refusals >= MOST_REFUSALS {
            entry.suspect_until = Some(now + SUSPICION);
        }
    }

    /// A member's share is part of a signature.
    pub(crate) fn gave(&mut self, member: MemberId) {
        if let Some(entry) = self.entries.get_mut(&member) {
            entry.refusals = 0;
        }
    }

    pub(crate) fn is_suspect(&self, member: MemberId, now: Instant) -> bool {
        self.entries.get(&member).is_some_and(|entry| entry.is_suspect(now))
    }

    /// Whether the disk of this node is slow: its answers stay slow while another available member
    /// is fast.
    pub(crate) fn has_slow_disk(&self, now: Instant) -> bool {
        let Some(own) = self.entries.get(&self.me) else { return false };
        let mut others = self.entries.iter().filter(|&(&member, entry)| {
            let is_slow = entry.is_suspect(now) || entry.latency.is_known_to_take(SUSPICIOUS, now);
            member != self.me && entry.able().is_some() && !is_slow
        });
        let stays_slow =
            own.slow_answers >= SLOW_IN_A_ROW && own.latency.is_known_to_take(SUSPICIOUS, now);
        let hangs = own.silent_since.is_some_and(|since| now >= since + HANGS_AFTER);
        (stays_slow || hangs) && others.next().is_some()
    }

    /// How long a signing set of these members may take before another is opened.
    pub(crate) fn timeout(&self, members: &BTreeSet<MemberId>) -> Duration {
        let timeout = members.iter().filter_map(|member| self.entries.get(member));
        timeout.map(|entry| entry.latency.timeout()).max().unwrap_or_default()
    }

    /// The members of the best signing set that can be opened now. Members rank in this order: not
    /// late, not penalised, not suspect, this node unless its disk is slow, then the fastest.
    pub(crate) fn choose(&self, wanted: &Wanted<'_>, now: Instant) -> Option<BTreeSet<MemberId>> {
        let able = self.entries.iter().filter(|(member, entry)| {
            entry.able().is_some()
                && wanted.holders.contains(member)
                && !wanted.excluded.contains(member)
                && entry.commitments.len() >= wanted.nonces
        });
        let mut ranked: Vec<_> = able
            .map(|(&member, entry)| {
                let late = wanted.late.contains(&member);
                let lost = entry.penalty.is_paused(now);
                let slow = entry.latency.is_known_to_take(SUSPICIOUS, now);
                let other = member != self.me || slow;
                let rank = (late, lost, entry.is_suspect(now), other, entry.latency.expected(now));
                (rank, member)
            })
            .collect();
        ranked.sort_unstable();
        if ranked.len() < wanted.signers {
            return None;
        }
        Some(ranked.into_iter().take(wanted.signers).map(|(_, member)| member).collect())
    }

    /// As [`Self::choose`], and decodes `spent` commitments of each member. `None` also if a set of
    /// exactly these members is open, because another would wait as long.
    pub(crate) fn choose_ready(
        &mut self,
        wanted: &Wanted<'_>,
        spent: usize,
        is_open: impl Fn(&BTreeSet<MemberId>) -> bool,
        now: Instant,
    ) -> Option<BTreeSet<MemberId>> {
        loop {
            let members = self.choose(wanted, now)?;
            if is_open(&members) {
                return None;
            }
            // A member with invalid commitments now has too few and is not chosen again. No
            // commitments of others are spent on it.
            if members.iter().all(|&member| self.make_ready(member, spent, now)) {
                return Some(members);
            }
        }
    }

    /// Reachable members with fewer than `nonces` commitments that were not asked for more yet.
    pub(crate) fn short_of(&mut self, nonces: usize) -> Vec<MemberId> {
        let short = self.entries.iter_mut().filter(|(_, entry)| {
            entry.able().is_some() && entry.commitments.len() < nonces && !entry.shortage_reported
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
            begun_elsewhere: None,
            is_recovering: true,
            commitments: Commitments::default(),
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

    /// Further cases during a penalty count as the same one.
    fn penalise(&mut self, now: Instant) {
        if !self.penalty.is_paused(now) {
            self.penalty.pause(PENALTY, now);
        }
    }

    /// Its incarnation if it can be reached and may sign.
    fn able(&self) -> Option<Incarnation> {
        let incarnation = self.incarnation.filter(|_| !self.is_recovering)?;
        // A superseded process would spoil every signing set that names it.
        (!self.is_superseded()).then_some(incarnation)
    }

    /// Counts slow answers in a row. Answers that waited for the same stall count as one.
    fn count_slow_answer(&mut self, took: Duration, now: Instant) {
        if took < SLOW_DISK {
            (self.slow_answers, self.slow_answer_at) = (0, None);
        } else if self.slow_answer_at.is_none_or(|last| last + took <= now) {
            (self.slow_answers, self.slow_answer_at) =
                (self.slow_answers.saturating_add(1), Some(now));
        }
    }

    fn is_superseded(&self) -> bool {
        let begun = self.begun_elsewhere;
        self.incarnation.is_some_and(|incarnation| Some(incarnation) < begun)
    }

    /// Whether the member cannot be relied on alone: it has cheated, was late lately, or is silent.
    fn is_suspect(&self, now: Instant) -> bool {
        self.suspect_until.is_some_and(|until| until > now)
            || self.silent_since.is_some()
            || self.penalty.is_paused(now)
    }
}
