//! Raw bytes at the coordinator. They have their own signing sets, and votes never wait for them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use tracing::warn;

use super::first_shares::FirstShares;
use super::member_table::{MemberTable, Wanted};
use super::open_sets::OpenSets;
use super::raw_session::{
    RawReply, RawRequestTrace, RawSigningRequest, RawSigningSession, RawVerdict,
};
use super::{Action, Coordinator, NEED_COMMITMENTS, Present};
use crate::backend::KeyFault;
use crate::protocol::{
    Failure, Message, Misbehaviour, Part, RawAnswer, RawAnswerBody, SessionId, SigningSet,
};
use crate::signing::engine::io::Effect;
use crate::signing::task::{Sum, Summed, Task};
use crate::types::{Line, LineLimit, MemberId, Signature, name_members};
use cosigner_core::participant::POOL_TARGET;

/// Most requests of one chain that are signed at a time. Further ones are answered "ask again".
const MOST_AT_A_TIME: usize = 4;

const MOST_SETS: u32 = 4;

/// A signing set for raw bytes is late after this, doubled each time. The limit is generous because
/// raw bytes can be long and wait for votes.
const SET_TIMEOUT: Duration = Duration::from_millis(100);

/// A refusal or failure of a member is logged at most once in this time.
const LOG_EVERY: Duration = Duration::from_secs(60);

/// The number of commitments of each member that are reserved for votes. Raw bytes use only the
/// others.
const KEPT_FOR_VOTES: usize = POOL_TARGET / 2;

impl Coordinator {
    /// Takes a request of a validator of this node. This member coordinates it, whether it leads or
    /// not.
    pub(crate) fn take_raw_request(&mut self, request: RawSigningRequest, present: Present<'_>) {
        // Check this member's own settings first: raw bytes that it forbids need no other member.
        let key = self.chain_queues.get(&request.chain).map(|queue| Arc::clone(&queue.key));
        let own = present.own.allow_raw(&request.chain, &request.message);
        let (Some(key), Some(own)) = (key, own) else {
            let why = format!("no key for chain {}", request.chain);
            return self.end_raw(&request, RawVerdict::Refused(why));
        };
        let allowed = match own {
            Ok(allowed) => allowed,
            Err(why) => return self.end_raw(&request, RawVerdict::Refused(why.to_string())),
        };
        // I8: only a proven member gives shares of raw bytes, and the same holds for a whole key.
        if key.is_whole() && !present.own.is_state_current() {
            let why = "this cosigner's state recovery has not completed yet".to_owned();
            return self.end_raw(&request, RawVerdict::NotNow(why));
        }
        // Raw bytes must not crowd out votes, and a backend refuses messages that are too long.
        let running = self.raw.sessions.iter().filter(|session| session.key.chain == request.chain);
        if running.count() >= MOST_AT_A_TIME {
            let why = "too many concurrent requests for raw bytes".to_owned();
            return self.end_raw(&request, RawVerdict::NotNow(why));
        }
        let limit = key.message_limit().unwrap_or(usize::MAX);
        let length = allowed.as_bytes().len();
        if length > limit {
            let why = KeyFault::TooLong { length, limit };
            return self.end_raw(&request, RawVerdict::Refused(format!("the key's backend {why}")));
        }
        // A whole key signs alone. A split key needs a signing set.
        let id = self.next_session();
        let trace = RawRequestTrace::of(&request, Some(&allowed));
        let RawSigningRequest { ticket, chain, message, deadline, .. } = request;
        let is_whole = key.is_whole();
        self.raw.sessions.push(RawSigningSession {
            id,
            ticket,
            key,
            message,
            bytes: allowed.as_bytes().to_vec(),
            deadline,
            sets: OpenSets::default(),
            first_shares: None,
            excluded: BTreeSet::new(),
            refusals: BTreeMap::new(),
            hedge_at: None,
            trace,
        });
        if is_whole {
            self.actions.push(Action::SignRaw { chain, session: id, allowed });
        } else {
            self.open_raw_set(id, present.now);
        }
    }

    fn end_raw(&mut self, request: &RawSigningRequest, verdict: RawVerdict) {
        let (ticket, trace) = (request.ticket, RawRequestTrace::of(request, None));
        self.actions.push(Action::Effect(Effect::RawReply(RawReply { ticket, verdict, trace })));
    }

    fn raw_signing_session(&mut self, id: SessionId) -> Option<&mut RawSigningSession> {
        self.raw.sessions.iter_mut().find(|session| session.id == id)
    }

    fn finish_raw(&mut self, id: SessionId, verdict: RawVerdict) {
        let mut sessions = self.raw.sessions.iter();
        let Some(index) = sessions.position(|session| session.id == id) else { return };
        let RawSigningSession { ticket, trace, .. } = self.raw.sessions.swap_remove(index);
        self.actions.push(Action::Effect(Effect::RawReply(RawReply { ticket, verdict, trace })));
    }

    /// Opens the best signing set that leaves enough commitments for votes. If there is none and no
    /// other set is open, the request ends, because the next vote of the validator waits behind it.
    fn open_raw_set(&mut self, id: SessionId, now: Instant) {
        let Self { raw, member_table, .. } = self;
        let session = raw.sessions.iter_mut().find(|session| session.id == id);
        let Some(session) = session else { return };
        let asked = match session.key.has_nonces() {
            true => {
                let set = open(member_table, session, now);
                let timeout = SET_TIMEOUT * 2_u32.pow(session.trace.sets.saturating_sub(1).min(5));
                session.hedge_at = Some(now + timeout);
                set.map(|set| (set.signers.keys().copied().collect(), vec![set]))
            }
            false => all_holders(member_table, session).map(|members| (members, Vec::new())),
        };
        match asked {
            Some((members, sets)) => {
                // Ask the others first: this member then computes its share while the messages
                // travel.
                let (mut members, request): (Vec<MemberId>, _) = (members, session.request(sets));
                members.sort_by_key(|&member| member == member_table.me());
                for to in members {
                    self.actions.push(Action::Send {
                        to,
                        message: Message::RawShareRequest(request.clone()),
                    });
                }
            }
            None if session.is_live() => {}
            None => self.end_raw_without_quorum(id),
        }
    }

    /// No signing set is open and none can be opened.
    fn end_raw_without_quorum(&mut self, id: SessionId) {
        let Some(session) = self.raw_signing_session(id) else { return };
        let spare = session.key.threshold.n() - session.key.threshold.t();
        let reasons =
            session.refusals.iter().map(|(member, why)| format!("cosigner {member}: {why}"));
        let verdict = if session.refusals.len() > usize::from(spare) {
            RawVerdict::Refused(reasons.collect::<Vec<_>>().join("; "))
        } else {
            RawVerdict::NotNow(
                "no quorum for raw bytes: too few cosigners or nonces are available".into(),
            )
        };
        let has_nonces = session.key.has_nonces();
        for to in self.member_table.short_of(KEPT_FOR_VOTES + 1).into_iter().filter(|_| has_nonces)
        {
            self.actions.push(Action::Send { to, message: NEED_COMMITMENTS });
        }
        self.finish_raw(id, verdict);
    }

    pub(crate) fn raw_answer(&mut self, member: MemberId, answer: RawAnswer, present: Present<'_>) {
        let RawAnswer { session: id, sets, body } = answer;
        // Report answers to sessions that this coordinator never opened.
        if !self.is_own(id) {
            return self.unasked(member, id);
        }
        match body {
            RawAnswerBody::Shares(shares) => {
                for share in shares {
                    self.raw_share(member, id, share, present.now);
                }
            }
            RawAnswerBody::BlsShare(share) => {
                let open = self.raw_signing_session(id).and_then(|it| it.first_shares.as_mut());
                open.into_iter().for_each(|open| open.take(member, vec![share]));
                self.add_up_raw(id);
            }
            RawAnswerBody::Refused(why) => {
                let Some(session) = self.raw_signing_session(id) else { return };
                if session.lose(member, &sets) {
                    session.excluded.insert(member);
                    session.refusals.insert(member, why.clone());
                    self.log_raw(member, &format!("refused to sign raw bytes: {why}"), present.now);
                }
            }
            RawAnswerBody::Failed(failure) => {
                let Some(session) = self.raw_signing_session(id) else { return };
                if !session.lose(member, &sets) {
                    return;
                }
                // Exclude also a member that does not know its own nonce: it would spoil every set.
                session.excluded.insert(member);
                match failure {
                    Failure::Busy => {}
                    Failure::UnknownNonce => self.member_table.forget_commitments(member),
                    _ => {
                        let what = format!("could not sign raw bytes: {failure:?}");
                        self.log_raw(member, &what, present.now);
                    }
                }
            }
        }
        // Replace the set if this answer has ended it.
        self.open_raw_set_if_lost(id, present.now);
    }

    fn raw_share(
        &mut self,
        member: MemberId,
        id: SessionId,
        share: crate::protocol::SetShare,
        now: Instant,
    ) {
        let Some(session) = self.raw_signing_session(id) else { return };
        match session.offer(member, share) {
            Ok(None) => {}
            Ok(Some(signature)) => {
                session.trace.settled = Some(now);
                self.finish_raw(id, RawVerdict::Signed(signature));
            }
            Err(error) => self.blame_raw(id, error.culprits(), now),
        }
    }

    fn blame_raw(&mut self, id: SessionId, culprits: &BTreeSet<MemberId>, now: Instant) {
        let Some(session) = self.raw_signing_session(id) else { return };
        session.excluded.extend(culprits);
        session.trace.culprits.extend(culprits);
        for &member in culprits {
            self.member_table.penalise(member, now);
            self.actions.push(Action::Blame { member, kind: Misbehaviour::WrongShare });
        }
    }

    fn add_up_raw(&mut self, id: SessionId) {
        let Some(session) = self.raw_signing_session(id) else { return };
        let needed = session.key.threshold.t();
        let Some(shares) = session.first_shares.as_mut().and_then(|open| open.begin_sum(needed))
        else {
            return;
        };
        let task = Task::raw_sum(
            Sum { key: Arc::clone(&session.key), session: id, shares },
            session.bytes.clone(),
        );
        self.actions.push(Action::Effect(Effect::Compute(Box::new(task))));
    }

    /// Takes the sum of BLS shares, which has verified (I5), or goes on without those whose shares were wrong.
    pub(crate) fn raw_summed(&mut self, summed: Summed<Signature>, now: Instant) {
        let Summed { session: id, signers, outcome } = summed;
        let Some(session) = self.raw_signing_session(id) else { return };
        match outcome {
            Ok(signature) => {
                (session.trace.settled, session.trace.signers) = (Some(now), signers);
                self.finish_raw(id, RawVerdict::Signed(signature));
            }
            Err(culprits) => {
                session.first_shares.iter_mut().for_each(|open| open.drop_shares(&culprits));
                self.blame_raw(id, &culprits, now);
                self.add_up_raw(id);
                self.open_raw_set_if_lost(id, now);
            }
        }
    }

    fn open_raw_set_if_lost(&mut self, id: SessionId, now: Instant) {
        if self.raw_signing_session(id).is_some_and(|session| !session.is_live()) {
            self.open_raw_set(id, now);
        }
    }

    /// Logs a refusal or failure of a member at a limited rate, because the member controls the
    /// text.
    fn log_raw(&mut self, member: MemberId, what: &str, now: Instant) {
        let fresh = || LineLimit::new(1, LOG_EVERY);
        if self.raw.log_limits.entry(member).or_insert_with(fresh).line(now) == Line::Write {
            warn!(%member, "a cosigner {what}");
        }
    }

    /// A member can no longer be reached.
    pub(super) fn raw_link_down(&mut self, member: MemberId, now: Instant) {
        for id in self.raw_sessions() {
            if let Some(session) = self.raw_signing_session(id)
                && session.late().contains(&member)
            {
                session.lose(member, &[]);
                self.open_raw_set_if_lost(id, now);
            }
        }
    }

    fn raw_sessions(&self) -> Vec<SessionId> {
        let split = self.raw.sessions.iter().filter(|session| !session.key.is_whole());
        split.map(|session| session.id).collect()
    }

    /// Ends requests whose deadline has passed, and opens further signing sets where the open ones
    /// are late.
    pub(super) fn raw_timer(&mut self, now: Instant) {
        let due: Vec<(SessionId, String)> = self
            .raw
            .sessions
            .iter()
            .filter(|session| session.deadline <= now)
            .map(|session| (session.id, no_answer(session)))
            .collect();
        for (id, why) in due {
            self.finish_raw(id, RawVerdict::NotNow(why));
        }
        for id in self.raw_sessions() {
            let is_late =
                |session: &mut RawSigningSession| session.hedge_at.is_some_and(|at| at <= now);
            if self.raw_signing_session(id).is_some_and(is_late) {
                self.open_raw_set(id, now);
            }
        }
    }

    pub(super) fn next_raw_timer(&self) -> Option<Instant> {
        let sessions = self.raw.sessions.iter();
        sessions.flat_map(|session| session.hedge_at.into_iter().chain([session.deadline])).min()
    }

    /// Whether the request for this use of the whole key is still open.
    pub(crate) fn waits_for_raw(&self, id: SessionId) -> bool {
        self.raw.sessions.iter().any(|session| session.id == id)
    }

    /// The whole key has signed. I5: the signature is used only after it verified over the bytes.
    /// Fails with [`KeyFault::BadSignature`] if it does not verify. The request then waits for [`Self::raw_failed`].
    pub(crate) fn raw_signed(
        &mut self,
        id: SessionId,
        signature: Signature,
        now: Instant,
    ) -> Result<(), KeyFault> {
        let me = self.member_table.me();
        let Some(session) = self.raw_signing_session(id) else { return Ok(()) };
        if !session.key.verifier.accepts(&session.bytes, &signature) {
            return Err(KeyFault::BadSignature);
        }
        session.trace.settled = Some(now);
        session.trace.signers = vec![me];
        self.finish_raw(id, RawVerdict::Signed(signature));
        Ok(())
    }

    pub(crate) fn raw_failed(&mut self, id: SessionId, fault: &KeyFault) {
        let why = format!("the key's backend {fault}");
        let verdict = match fault.is_of_the_request() {
            true => RawVerdict::Refused(why),
            false => RawVerdict::NotNow(why),
        };
        self.finish_raw(id, verdict);
    }
}

fn open(
    member_table: &mut MemberTable,
    session: &mut RawSigningSession,
    now: Instant,
) -> Option<SigningSet> {
    if session.trace.sets >= MOST_SETS {
        return None;
    }
    let late = session.sets.late();
    let wanted = Wanted {
        signers: usize::from(session.key.threshold.t()),
        nonces: KEPT_FOR_VOTES + 1,
        holders: &session.key.members,
        excluded: &session.excluded,
        late: &late,
    };
    let index = session.sets.open(member_table, &wanted, vec![Part::Vote], now)?;
    session.trace.sets = session.trace.sets.saturating_add(1);
    let round = session.sets.get(index)?.rounds.first()?;
    Some(round.signing_set(member_table))
}

/// All that can give a share of a BLS key are asked, once.
fn all_holders(
    member_table: &MemberTable,
    session: &mut RawSigningSession,
) -> Option<Vec<MemberId>> {
    let mut members: Vec<MemberId> = member_table.reachable().into_keys().collect();
    members.retain(|member| session.key.members.contains(member));
    if session.first_shares.is_some() || members.len() < usize::from(session.key.threshold.t()) {
        return None;
    }
    session.first_shares = Some(FirstShares::of(members.iter().copied().collect()));
    session.trace.sets = 1;
    Some(members)
}

fn no_answer(session: &RawSigningSession) -> String {
    if session.key.is_whole() {
        return "the key is busy, or its backend is slow".to_owned();
    }
    format!("no quorum for raw bytes in time: no answer from {}", name_members(&session.late()))
}
