//! How signing sets are opened, sent, ended and replaced.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use super::member_table::{MemberTable, SUSPICIOUS, Wanted};
use super::signing_session::{SigningSession, allowance, measures_latency};
use super::{Action, Coordinator, NEED_COMMITMENTS, Present, find};
use crate::frost::{NonceCommitment, RawCommitment};
use crate::protocol::{Message, Misbehaviour, SessionId, ShareRequest};
use crate::signing::engine::io::Effect;
use crate::signing::latency_estimator::LONGEST_TIMEOUT;
use crate::signing::task::{Packages, Task};
use crate::types::{ChainId, MemberId};

/// Sessions whose send times are kept, to measure late answers too.
const REMEMBERED_SESSIONS: usize = 128;

/// Most signing sets for one session, hedges included. Limits the CPU time and nonces that one
/// request costs.
const MOST_SETS: u32 = 12;

/// If no further signing set can be opened, the coordinator tries again after this delay at first,
const LOOK_AGAIN_FIRST: Duration = Duration::from_millis(10);

/// and after this one in the end.
const LOOK_AGAIN_LAST: Duration = Duration::from_millis(100);

impl Coordinator {
    /// Opens the best possible signing set. Opens a second one at once if the first needs a suspect
    /// member, or if members are far away and a set was late already.
    pub(crate) fn open_set(&mut self, chain: &ChainId, id: SessionId, now: Instant) {
        let Some(session) = find(&mut self.chain_queues, chain, id) else { return };
        if session.key.is_whole() {
            return self.open_session(chain, id, now);
        }
        if session.key.is_split_bls() {
            return self.ask_for_shares(chain, id, now);
        }
        let mut opened = Vec::with_capacity(2);
        if let Some(first) = open(&mut self.member_table, session, now) {
            opened.push(first);
            let me = self.member_table.me();
            let members = session.sets.get(first).map(|set| set.members.clone());
            let members = members.unwrap_or_default();
            let suspect = members
                .iter()
                .any(|&member| member != me && self.member_table.is_suspect(member, now));
            let timeout = self.member_table.timeout(&members);
            // Distant members may fail together, and replacing them one after the other would take
            // too long.
            let far = session.hedges > 0 && timeout >= SUSPICIOUS;
            if (suspect || far)
                && let Some(second) = open(&mut self.member_table, session, now)
            {
                opened.push(second);
            }
            let timeout = (timeout * 2_u32.pow(session.hedges.min(5))).min(LONGEST_TIMEOUT);
            session.hedge_at = Some(now + timeout + allowance(session.extension.as_ref()));
        } else if session.has_live_set() {
            // Members that answer until then can form a new set with others, so do not wait for the
            // late ones alone.
            let timeout = self.member_table.timeout(&session.late());
            let timeout = timeout * 2_u32.pow(session.hedges.min(5));
            session.hedge_at = Some(now + timeout.clamp(LOOK_AGAIN_FIRST, LOOK_AGAIN_LAST));
        } else {
            session.hedge_at = None;
        }
        // Ask for more commitments before the next request needs them.
        for to in self.member_table.short_of(session.wanted().len()) {
            self.actions.push(Action::Send { to, message: NEED_COMMITMENTS });
        }
        if !opened.is_empty() {
            // Send the requests first, so that they travel while the packages are computed.
            session.trace.ordered.get_or_insert(now);
            let share_requests = share_requests(session, &opened, &self.member_table);
            let packages = to_prepare(session, &opened, self.member_table.me());
            self.send(id, share_requests, now);
            let task = packages.map(|it| Effect::Compute(Box::new(Task::packages(it))));
            self.actions.extend(task.map(Action::Effect));
        }
    }

    /// Sends the requests to other members first, so that they travel while this member computes
    /// its share.
    pub(crate) fn send(
        &mut self,
        id: SessionId,
        share_requests: BTreeMap<MemberId, ShareRequest>,
        now: Instant,
    ) {
        let me = self.member_table.me();
        let (own, others): (Vec<_>, Vec<_>) =
            share_requests.into_iter().partition(|(to, _)| *to == me);
        for (to, request) in others.into_iter().chain(own) {
            if request.extension.as_ref().is_none_or(measures_latency) {
                self.note_sent(id, to, now);
            }
            self.actions.push(Action::Send { to, message: Message::ShareRequest(request) });
        }
    }

    /// Records when a request was sent, to measure the latency of its answer.
    pub(crate) fn note_sent(&mut self, id: SessionId, to: MemberId, now: Instant) {
        if self.sent.back().is_none_or(|(last, _)| *last != id) {
            self.sent.push_back((id, BTreeMap::new()));
            if self.sent.len() > REMEMBERED_SESSIONS {
                self.sent.pop_front();
            }
        }
        if let Some((_, times)) = self.sent.back_mut() {
            times.entry(to).or_insert(now);
        }
    }

    /// A member is too busy for these signing sets. It may have time a moment later, so it is
    /// neither excluded nor asked again at once.
    pub(crate) fn busy(
        &mut self,
        chain: &ChainId,
        id: SessionId,
        member: MemberId,
        sets: &[u32],
        now: Instant,
    ) {
        let Some(session) = find(&mut self.chain_queues, chain, id) else { return };
        if session.key.is_whole() {
            return self.lost_approval(chain, id, member, now);
        }
        if session.key.is_split_bls() {
            return self.lost_share(chain, id, member, now);
        }
        session.sets.end(member, sets);
        if session.is_complete() || session.has_live_set() {
            return;
        }
        // Do not wait for a member that is busy again if others can sign.
        if session.trouble(member) > 1 {
            session.put_off.insert(member);
            self.open_set(chain, id, now);
        }
        let Some(session) = find(&mut self.chain_queues, chain, id) else { return };
        if !session.has_live_set() {
            session.put_off.clear();
            session.hedge_at = Some(now + LOOK_AGAIN_FIRST * 2_u32.pow(session.hedges.min(5)));
        }
    }

    /// These signing sets of the member, or all if none is named, cannot complete. Opens another
    /// one.
    pub(crate) fn lost(
        &mut self,
        chain: &ChainId,
        id: SessionId,
        member: MemberId,
        sets: &[u32],
        exclude: bool,
        present: Present<'_>,
    ) {
        let Some(session) = find(&mut self.chain_queues, chain, id) else { return };
        if session.key.is_whole() {
            self.lost_approval(chain, id, member, present.now);
            return self.resume_waiting(chain, present);
        }
        session.sets.end(member, sets);
        if exclude {
            session.excluded.insert(member);
        }
        if session.key.is_split_bls() {
            return self.lost_share(chain, id, member, present.now);
        }
        if !session.is_complete() && !session.has_live_set() {
            self.open_set(chain, id, present.now);
        }
        self.ask_again_if_needed(chain, id, present.now);
    }

    /// Opens signing sets for sessions that could not open one before.
    pub(crate) fn retry(&mut self, now: Instant) {
        let stuck =
            |session: &&SigningSession| !session.key.has_nonces() || !session.has_live_set();
        let sessions = self.chain_queues.values().flat_map(|queue| &queue.sessions);
        let stuck: Vec<(ChainId, SessionId)> = sessions
            .filter(|session| !session.is_complete())
            .filter(stuck)
            .map(|session| (session.key.chain.clone(), session.id))
            .collect();
        for (chain, id) in stuck {
            self.open_set(&chain, id, now);
            self.ask_again_if_needed(&chain, id, now);
        }
    }

    pub(crate) fn sessions(&self) -> Vec<(ChainId, SessionId)> {
        let all = self.chain_queues.iter().flat_map(|(chain, queue)| {
            queue.sessions.iter().map(|session| (chain.clone(), session.id))
        });
        all.collect()
    }

    pub(crate) fn remove(&mut self, chain: &ChainId, id: SessionId) -> Option<SigningSession> {
        let queue = self.chain_queues.get_mut(chain)?;
        let index = queue.sessions.iter().position(|session| session.id == id)?;
        Some(queue.sessions.swap_remove(index))
    }

    pub(crate) fn next_session(&mut self) -> SessionId {
        self.last_session = self.last_session.wrapping_add(1);
        self.session_id(self.last_session)
    }

    fn session_id(&self, number: u64) -> SessionId {
        let id = u128::from(self.session_base) << 64 | u128::from(number);
        SessionId(id.to_be_bytes())
    }

    pub(crate) fn is_own(&self, id: SessionId) -> bool {
        let number = u64::try_from(u128::from_be_bytes(id.0) & u128::from(u64::MAX));
        number.is_ok_and(|number| {
            (1..=self.last_session).contains(&number) && self.session_id(number) == id
        })
    }

    /// Reports the members that sent invalid shares, and signs without them.
    pub(crate) fn blame(
        &mut self,
        chain: &ChainId,
        id: SessionId,
        culprits: &BTreeSet<MemberId>,
        present: Present<'_>,
    ) {
        for &culprit in culprits {
            self.actions.push(Action::Blame { member: culprit, kind: Misbehaviour::WrongShare });
            self.member_table.penalise(culprit, present.now);
            if let Some(session) = find(&mut self.chain_queues, chain, id) {
                session.trace.culprits.push(culprit);
            }
            self.lost(chain, id, culprit, &[], true, present);
        }
    }

    pub(crate) fn known(
        &self,
        chain: &ChainId,
        id: SessionId,
        raw: &RawCommitment,
    ) -> Option<NonceCommitment> {
        let queue = self.chain_queues.get(chain)?;
        queue.sessions.iter().find(|session| session.id == id)?.sets.known(raw)
    }
}

fn open(
    member_table: &mut MemberTable,
    session: &mut SigningSession,
    now: Instant,
) -> Option<usize> {
    if session.trace.sets >= MOST_SETS {
        return None;
    }
    let parts = session.wanted();
    let late = session.late();
    let excluded = session.excluded.union(&session.put_off).copied().collect();
    let wanted = Wanted {
        signers: usize::from(session.key.threshold.t()),
        nonces: parts.len(),
        holders: &session.key.members,
        excluded: &excluded,
        late: &late,
    };
    let opened = session.sets.open(member_table, &wanted, parts, now)?;
    session.trace.sets = session.trace.sets.saturating_add(1);
    Some(opened)
}

/// One request for each member of the opened sets, with all the sets that include it.
fn share_requests(
    session: &mut SigningSession,
    opened: &[usize],
    member_table: &MemberTable,
) -> BTreeMap<MemberId, ShareRequest> {
    let sets = opened.iter().filter_map(|&index| session.sets.get(index));
    let members: BTreeSet<MemberId> = sets.flat_map(|set| set.members.iter().copied()).collect();
    let request = |member| {
        let extension = session.carry(member, member_table.me());
        let sets = opened.iter().filter_map(|&index| session.sets.get(index));
        let rounds = sets.filter(|set| set.members.contains(&member)).flat_map(|set| &set.rounds);
        let request = ShareRequest {
            session: session.id,
            chain: session.key.chain.clone(),
            key: session.key.id,
            setup: session.key.setup,
            fields: session.fields.clone(),
            extension,
            sets: rounds.map(|round| round.signing_set(member_table)).collect(),
        };
        (member, request)
    };
    members.into_iter().map(request).collect()
}

/// What must be computed to aggregate the opened sets without this member, if that takes long. For
/// its other sets, this member gets the package with its own share.
fn to_prepare(session: &mut SigningSession, opened: &[usize], me: MemberId) -> Option<Packages> {
    if !session.is_long() {
        return None;
    }
    let mut rounds = Vec::new();
    for &index in opened {
        let without = session.sets.get_mut(index).filter(|set| !set.members.contains(&me));
        for round in without.into_iter().flat_map(|set| &mut set.rounds) {
            round.awaits_package = true;
            rounds.push((round.id, round.part, round.commitments.clone()));
        }
    }
    let (key, fields) = (session.key.clone(), session.fields.clone());
    let extension = session.extension.clone();
    (!rounds.is_empty()).then_some(Packages { key, session: session.id, fields, extension, rounds })
}
