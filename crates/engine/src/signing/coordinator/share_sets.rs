//! Opens, sends, ends and replaces the [signing sets] of a FROST key.
//!
//! A set ends when one of its members refuses, fails or disconnects. A further set is opened if one
//! is late, if it would rely on a [suspect] peer, or as a [spare]. Whole keys and split BLS keys use
//! no sets, and are passed on to their own modules.
//!
//! [signing sets]: super::open_sets::OpenSet
//! [spare]: super::signer_cost
//! [suspect]: super::member_table::MemberTable::is_suspect

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use cosigner_core::frost::{NonceCommitment, RawCommitment};
use cosigner_core::types::{ChainId, MemberId};

use super::member_table::{MemberTable, SetRequirements, SetRole};
use super::signer_cost::MAX_HEDGE_TIMEOUT;
use super::signing_session::{SigningSession, measures_latency, transfer_allowance};
use super::{Action, Coordinator, EventContext, NEED_COMMITMENTS, backoff_factor, find_session};
use crate::protocol::{CarriedExtension, Message, Misbehaviour, SessionId, ShareRequest};
use crate::signing::cost::MAX_NORMAL_DELAY;
use crate::signing::engine::io::Effect;
use crate::signing::task::{PackageJob, Task};

/// The number of recent sessions whose send times are kept, so that late answers are measured too.
const MAX_TIMED_SESSIONS: usize = 128;

/// The maximum number of signing sets per session, including those that are opened because another
/// is late. It limits the CPU time and nonces that one request costs.
const MAX_SETS: u32 = 12;

/// The shortest delay before the coordinator tries again, if no further signing set can be opened.
const MIN_RETRY_DELAY: Duration = Duration::from_millis(10);

/// The longest such delay while a signing set is still live.
const MAX_RETRY_DELAY: Duration = Duration::from_millis(100);

impl Coordinator {
    /// Opens the best available signing set. Opens a second one at once if the first needs a
    /// suspect peer, if its members are far away and an earlier set was late, or if other members
    /// could be faster.
    pub(crate) fn open_set(&mut self, chain: &ChainId, id: SessionId, now: Instant) {
        let Some(session) = find_session(&mut self.chain_queues, chain, id) else { return };
        if session.key.is_whole() {
            return self.open_session(chain, id, now);
        }
        if session.key.is_split_bls() {
            return self.ask_for_shares(chain, id, now);
        }

        let mut opened = Vec::with_capacity(2);
        if let Some(first) = open_reliable(&mut self.member_table, session, now) {
            opened.push(first);
            let me = self.member_table.me();
            let members = session.sets.get(first).map(|set| set.members.clone());
            let members = members.unwrap_or_default();
            let suspect = members
                .iter()
                .any(|&member| member != me && self.member_table.is_suspect(member, now));
            let timeout = self.member_table.timeout(&members);

            // Distant cosigners may fail together, and replacing them one at a time would take too
            // long.
            let far = session.hedges > 0 && timeout >= MAX_NORMAL_DELAY;
            if suspect || far {
                opened.extend(open_reliable(&mut self.member_table, session, now));
            } else if session.trace.sets == 1 {
                let role = SetRole::Spare { beside: &members };
                opened.extend(open(&mut self.member_table, session, role, now));
            }

            let max_timeout = timeout.max(MAX_HEDGE_TIMEOUT);
            let timeout = (timeout * backoff_factor(session.hedges)).min(max_timeout);
            session.hedge_at = Some(now + timeout + transfer_allowance(session.extension.as_ref()));
        } else if session.has_live_set() {
            // Cosigners that answer in the meantime can form a new set with others, so check again
            // instead of only waiting for the late ones.
            let timeout = self.member_table.timeout(&session.late());
            let timeout = timeout * backoff_factor(session.hedges);
            session.hedge_at = Some(now + timeout.clamp(MIN_RETRY_DELAY, MAX_RETRY_DELAY));
        } else {
            session.hedge_at = None;
        }

        // Ask for more commitments before the next request needs them.
        for to in self.member_table.take_low_on_commitments(session.wanted().count()) {
            self.actions.push(Action::Send { to, message: NEED_COMMITMENTS });
        }

        if !opened.is_empty() {
            // Send the requests first, so that they travel while the packages are computed.
            session.trace.ordered.get_or_insert(now);
            let share_requests = share_requests(session, &opened, &self.member_table);
            let packages = package_job(session, &opened, self.member_table.me());
            self.send(id, share_requests, now);
            let task = packages.map(|job| Effect::Compute(Box::new(Task::packages(job))));
            self.actions.extend(task.map(Action::Effect));
        }
    }

    /// Sends the share requests, to the peers first, so that they travel while this cosigner
    /// computes its own share.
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
            self.note_sent(id, to, request.extension.as_ref(), now);
            self.actions.push(Action::Send { to, message: Message::ShareRequest(request) });
        }
    }

    /// Records when a request was sent, to measure the latency of its answer.
    pub(crate) fn note_sent(
        &mut self,
        id: SessionId,
        to: MemberId,
        extension: Option<&CarriedExtension>,
        now: Instant,
    ) {
        self.member_table.record_request(to, now);
        if !extension.is_none_or(measures_latency) {
            return;
        }

        if self.sent.back().is_none_or(|(last, _)| *last != id) {
            self.sent.push_back((id, BTreeMap::new()));
            if self.sent.len() > MAX_TIMED_SESSIONS {
                self.sent.pop_front();
            }
        }

        if let Some((_, times)) = self.sent.back_mut() {
            times.entry(to).or_insert(now);
        }
    }

    /// Handles a cosigner that is too busy for these signing sets. It may be free a moment later,
    /// so it is neither excluded nor asked again at once.
    pub(crate) fn on_busy(
        &mut self,
        chain: &ChainId,
        id: SessionId,
        member: MemberId,
        sets: &[u32],
        now: Instant,
    ) {
        let Some(session) = find_session(&mut self.chain_queues, chain, id) else { return };
        if session.key.is_whole() {
            return self.on_approval_unavailable(chain, id, member, now);
        }
        if session.key.is_split_bls() {
            return self.on_share_unavailable(chain, id, member, now);
        }

        session.sets.end(member, sets);
        if session.is_complete() || session.has_live_set() {
            return;
        }

        // Do not wait for a repeatedly busy cosigner if others can sign.
        if session.count_failure(member) > 1 {
            session.retry_later.insert(member);
            self.open_set(chain, id, now);
        }

        let Some(session) = find_session(&mut self.chain_queues, chain, id) else { return };
        if !session.has_live_set() {
            session.retry_later.clear();
            session.hedge_at = Some(now + MIN_RETRY_DELAY * backoff_factor(session.hedges));
        }
    }

    /// Ends the named signing sets of a cosigner, or all of its sets if none is named. Opens
    /// another set if no live one remains. With `exclude`, a session with a split key does not ask
    /// that cosigner again.
    pub(crate) fn on_signer_lost(
        &mut self,
        chain: &ChainId,
        id: SessionId,
        member: MemberId,
        sets: &[u32],
        exclude: bool,
        event: EventContext<'_>,
    ) {
        let Some(session) = find_session(&mut self.chain_queues, chain, id) else { return };
        if session.key.is_whole() {
            self.on_approval_unavailable(chain, id, member, event.now);
            return self.resume_waiting(chain, event);
        }

        session.sets.end(member, sets);
        if exclude {
            session.excluded.insert(member);
        }
        if session.key.is_split_bls() {
            return self.on_share_unavailable(chain, id, member, event.now);
        }

        if !session.is_complete() && !session.has_live_set() {
            self.open_set(chain, id, event.now);
        }
        self.ask_again_if_needed(chain, id, event.now);
    }

    /// Opens signing sets for sessions that have no live one. Sessions with a whole or BLS key are
    /// always checked, because a further cosigner may have become available.
    pub(crate) fn retry(&mut self, now: Instant) {
        let is_stuck =
            |session: &&SigningSession| !session.key.has_nonces() || !session.has_live_set();
        let sessions = self.chain_queues.values().flat_map(|queue| &queue.sessions);
        let stuck: Vec<(ChainId, SessionId)> = sessions
            .filter(|session| !session.is_complete())
            .filter(is_stuck)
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

    /// Whether this coordinator has issued the session ID.
    pub(crate) fn is_own_session(&self, id: SessionId) -> bool {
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
        event: EventContext<'_>,
    ) {
        for &culprit in culprits {
            self.actions.push(Action::Blame { member: culprit, kind: Misbehaviour::WrongShare });
            self.member_table.penalise(culprit, event.now);
            if let Some(session) = find_session(&mut self.chain_queues, chain, id) {
                session.trace.culprits.push(culprit);
            }
            self.on_signer_lost(chain, id, culprit, &[], true, event);
        }
    }

    /// The decoded form of a commitment that this session uses, so that it need not be decoded
    /// again.
    pub(crate) fn decoded_commitment(
        &self,
        chain: &ChainId,
        id: SessionId,
        raw: &RawCommitment,
    ) -> Option<NonceCommitment> {
        let queue = self.chain_queues.get(chain)?;
        queue.sessions.iter().find(|session| session.id == id)?.sets.decoded_commitment(raw)
    }
}

fn open_reliable(
    member_table: &mut MemberTable,
    session: &mut SigningSession,
    now: Instant,
) -> Option<usize> {
    let late = session.late();
    open(member_table, session, SetRole::Reliable { late: &late }, now)
}

fn open(
    member_table: &mut MemberTable,
    session: &mut SigningSession,
    role: SetRole<'_>,
    now: Instant,
) -> Option<usize> {
    if session.trace.sets >= MAX_SETS {
        return None;
    }

    let parts: Vec<_> = session.wanted().collect();
    let excluded = session.excluded.union(&session.retry_later).copied().collect();
    let wanted = SetRequirements {
        signers: usize::from(session.key.threshold.t()),
        nonces: parts.len(),
        holders: &session.key.members,
        excluded: &excluded,
        role,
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
        let extension = session.extension_to_send(member, member_table.me());
        let sets = opened.iter().filter_map(|&index| session.sets.get(index));
        let instances =
            sets.filter(|set| set.members.contains(&member)).flat_map(|set| &set.instances);
        let request = ShareRequest {
            session: session.id,
            chain: session.key.chain.clone(),
            key: session.key.id,
            setup: session.key.setup,
            fields: session.fields.clone(),
            extension,
            sets: instances.map(|instance| instance.signing_set(member_table)).collect(),
        };
        (member, request)
    };

    members.into_iter().map(request).collect()
}

/// The input for the packages of the opened sets that do not include this cosigner. `None` unless
/// the extension is long. For the other sets, the package comes with this cosigner's own share.
fn package_job(session: &mut SigningSession, opened: &[usize], me: MemberId) -> Option<PackageJob> {
    if !session.is_long() {
        return None;
    }

    let mut instances = Vec::new();
    for &index in opened {
        let remote_set = session.sets.get_mut(index).filter(|set| !set.members.contains(&me));
        for instance in remote_set.into_iter().flat_map(|set| &mut set.instances) {
            instance.awaits_package = true;
            instances.push((instance.id, instance.part, instance.commitments.clone()));
        }
    }

    let key = session.key.clone();
    let fields = session.fields.clone();
    let extension = session.extension.clone();
    (!instances.is_empty()).then_some(PackageJob {
        key,
        session: session.id,
        fields,
        extension,
        instances,
    })
}
