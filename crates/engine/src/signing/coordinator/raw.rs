//! Coordinates the signing of raw bytes, which a node wants signed with the consensus key although
//! they are neither a vote nor a proposal.
//!
//! No watermark covers raw bytes, so a vote disguised as raw bytes could be a double sign. Every
//! cosigner that signs therefore builds the bytes itself, and refuses them if they could be a vote,
//! a proposal or a vote extension. [`RawAllowed`] is the proof of that check, and nothing else is
//! signed here. The check says nothing about what the bytes mean to the application.
//!
//! With FROST, a request opens its own [signing sets], in which each cosigner spends one nonce
//! commitment. A split BLS key asks all share holders at once, and a whole key needs no peers.
//!
//! Votes have priority: commitments are reserved for them, and they are computed first. A vote can
//! still wait for a call to a whole key that is already running, or for an earlier raw-bytes
//! request on the same node connection.
//!
//! [`RawAllowed`]: cosigner_core::privval::RawAllowed
//! [signing sets]: super::open_sets::OpenSet

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use cosigner_core::participant::POOL_TARGET;
use cosigner_core::types::{Line, LineLimit, MemberId, Signature, name_members};

use super::bls_collector::BlsCollector;
use super::member_table::{MemberTable, SetRequirements, SetRole};
use super::open_sets::OpenSets;
use super::raw_session::{
    RawReply, RawRequestTrace, RawSigningRequest, RawSigningSession, RawVerdict,
};
use super::{Action, Coordinator, EventContext, NEED_COMMITMENTS, backoff_factor};
use crate::log::warn;
use crate::protocol::{
    Failure, Message, Misbehaviour, Part, RawAnswer, RawAnswerBody, SessionId, SigningSet,
};
use crate::signing::KeyFault;
use crate::signing::engine::io::Effect;
use crate::signing::task::{AggregationResult, BlsAggregation, Task};

/// The maximum number of concurrent raw-bytes requests per chain. Further ones fail with a
/// retryable error.
const MAX_CONCURRENT_REQUESTS: usize = 4;

/// The maximum number of signing sets that one request may open.
const MAX_SETS: u32 = 4;

/// A signing set for raw bytes is late after this, doubled each time. The limit is generous because
/// raw bytes can be long and wait for votes.
const SET_TIMEOUT: Duration = Duration::from_millis(100);

/// At most one refusal or failure is logged per cosigner in this interval.
const LOG_INTERVAL: Duration = Duration::from_secs(60);

/// The number of commitments of each member that are reserved for votes. Raw bytes use only the
/// others.
const COMMITMENTS_RESERVED_FOR_VOTES: usize = POOL_TARGET / 2;

impl Coordinator {
    /// Starts a local node's raw-bytes request. This cosigner coordinates it, even if it is not the
    /// leader.
    pub(crate) fn on_raw_request(&mut self, request: RawSigningRequest, event: EventContext<'_>) {
        // Check the local settings first, so that no peer is asked for bytes that they forbid.
        let key = self.chain_queues.get(&request.chain).map(|queue| Arc::clone(&queue.key));
        let permission = event.participant.allow_raw(&request.chain, &request.message);
        let (Some(key), Some(permission)) = (key, permission) else {
            let reason = format!("no key for chain {}", request.chain);
            return self.reject_raw(&request, RawVerdict::Refused(reason));
        };
        let allowed = match permission {
            Ok(allowed) => allowed,
            Err(error) => return self.reject_raw(&request, RawVerdict::Refused(error.to_string())),
        };

        // Nothing is signed until state recovery has ruled out a rolled-back disk (I8). That holds
        // for a whole key just as for a split key.
        if key.is_whole() && !event.participant.is_state_current() {
            let reason = "this cosigner's state recovery has not completed yet".to_owned();
            return self.reject_raw(&request, RawVerdict::NotNow(reason));
        }

        // Raw bytes must not crowd out votes, and a backend refuses messages that are too long.
        let running = self.raw.sessions.iter().filter(|session| session.key.chain == request.chain);
        if running.count() >= MAX_CONCURRENT_REQUESTS {
            let reason = "too many concurrent requests for raw bytes".to_owned();
            return self.reject_raw(&request, RawVerdict::NotNow(reason));
        }

        let limit = key.message_limit().unwrap_or(usize::MAX);
        let length = allowed.as_bytes().len();
        if length > limit {
            let fault = KeyFault::TooLong { length, limit };
            return self
                .reject_raw(&request, RawVerdict::Refused(format!("the key's backend {fault}")));
        }

        // A whole key needs no peers. A split key needs a signing set.
        let id = self.next_session();
        let trace = RawRequestTrace::new(&request, Some(&allowed));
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
            bls_shares: None,
            excluded: BTreeSet::new(),
            refusals: BTreeMap::new(),
            hedge_at: None,
            trace,
        });

        if is_whole {
            self.actions.push(Action::SignRaw { chain, session: id, allowed });
        } else {
            self.open_raw_set(id, event.now);
        }
    }

    /// Answers a request for which no session was opened.
    fn reject_raw(&mut self, request: &RawSigningRequest, verdict: RawVerdict) {
        let ticket = request.ticket;
        let trace = RawRequestTrace::new(request, None);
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
    /// other set is live, the request ends at once instead of waiting for one. A node sends one
    /// request at a time on its connection, so an open request would delay its next vote.
    fn open_raw_set(&mut self, id: SessionId, now: Instant) {
        let Self { raw, member_table, .. } = self;
        let session = raw.sessions.iter_mut().find(|session| session.id == id);
        let Some(session) = session else { return };

        let recipients_and_sets: Option<(Vec<MemberId>, Vec<SigningSet>)> =
            if session.key.has_nonces() {
                let set = open(member_table, session, now);
                let signers = set.iter().flat_map(|set| set.signers.keys().copied()).collect();
                let timeout = member_table.timeout(&signers).max(SET_TIMEOUT)
                    * backoff_factor(session.trace.sets.saturating_sub(1));
                session.hedge_at = Some(now + timeout);
                set.map(|set| (set.signers.keys().copied().collect(), vec![set]))
            } else {
                all_holders(member_table, session).map(|members| (members, Vec::new()))
            };

        match recipients_and_sets {
            Some((mut members, sets)) => {
                // Ask the peers first, so that the messages travel while this cosigner computes its
                // signature share.
                let request = session.request(sets);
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

    /// Ends a request for which no signing set is live and none can be opened.
    fn end_raw_without_quorum(&mut self, id: SessionId) {
        let Some(session) = self.raw_signing_session(id) else { return };

        let spare = session.key.threshold.n() - session.key.threshold.t();
        let reasons =
            session.refusals.iter().map(|(member, reason)| format!("cosigner {member}: {reason}"));
        let verdict = if session.refusals.len() > usize::from(spare) {
            RawVerdict::Refused(reasons.collect::<Vec<_>>().join("; "))
        } else {
            RawVerdict::NotNow(
                "no quorum for raw bytes: too few cosigners or nonces are available".into(),
            )
        };

        let has_nonces = session.key.has_nonces();
        let low = self.member_table.take_low_on_commitments(COMMITMENTS_RESERVED_FOR_VOTES + 1);
        if has_nonces {
            for to in low {
                self.actions.push(Action::Send { to, message: NEED_COMMITMENTS });
            }
        }

        self.finish_raw(id, verdict);
    }

    /// Handles a cosigner's answer to a raw-bytes request: signature shares, a refusal or a
    /// failure.
    pub(crate) fn raw_answer(
        &mut self,
        member: MemberId,
        answer: RawAnswer,
        event: EventContext<'_>,
    ) {
        let RawAnswer { session: id, sets, body } = answer;
        // Report answers to sessions that this coordinator never opened.
        if !self.is_own_session(id) {
            return self.on_unsolicited_answer(member, id);
        }

        match body {
            RawAnswerBody::Shares(shares) => {
                for share in shares {
                    self.raw_share(member, id, share, event.now);
                }
            }
            RawAnswerBody::BlsShare(share) => {
                let collector =
                    self.raw_signing_session(id).and_then(|session| session.bls_shares.as_mut());
                if let Some(collector) = collector {
                    collector.add_shares(member, vec![share]);
                }
                self.aggregate_raw_bls(id);
            }
            RawAnswerBody::Refused(reason) => {
                let Some(session) = self.raw_signing_session(id) else { return };
                if session.stop_waiting_for(member, &sets) {
                    session.excluded.insert(member);
                    session.refusals.insert(member, reason.clone());
                    self.log_raw(
                        member,
                        &format!("refused to sign raw bytes: {reason}"),
                        event.now,
                    );
                }
            }
            RawAnswerBody::Failed(failure) => {
                let Some(session) = self.raw_signing_session(id) else { return };
                if !session.stop_waiting_for(member, &sets) {
                    return;
                }
                // Exclude even a cosigner that only reports an unknown nonce: it would spoil every
                // set.
                session.excluded.insert(member);
                match failure {
                    Failure::Busy => {}
                    Failure::UnknownNonce => self.member_table.forget_commitments(member),
                    _ => {
                        let what = format!("could not sign raw bytes: {failure:?}");
                        self.log_raw(member, &what, event.now);
                    }
                }
            }
        }

        // Replace the set if this answer has ended it.
        self.open_raw_set_if_none_live(id, event.now);
    }

    fn raw_share(
        &mut self,
        member: MemberId,
        id: SessionId,
        share: crate::protocol::SetShare,
        now: Instant,
    ) {
        let Some(session) = self.raw_signing_session(id) else { return };
        match session.add_share(member, share) {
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

    fn aggregate_raw_bls(&mut self, id: SessionId) {
        let Some(session) = self.raw_signing_session(id) else { return };
        let needed = session.key.threshold.t();
        let Some(shares) =
            session.bls_shares.as_mut().and_then(|collector| collector.start_aggregation(needed))
        else {
            return;
        };

        let task = Task::aggregate_raw(
            BlsAggregation { key: Arc::clone(&session.key), session: id, shares },
            session.bytes.clone(),
        );
        self.actions.push(Action::Effect(Effect::Compute(Box::new(task))));
    }

    /// Accepts a BLS aggregate that has been verified over the bytes (I5), or continues without the
    /// cosigners whose signature shares were invalid.
    pub(crate) fn on_raw_aggregated(&mut self, result: AggregationResult<Signature>, now: Instant) {
        let AggregationResult { session: id, signers, outcome } = result;
        let Some(session) = self.raw_signing_session(id) else { return };

        match outcome {
            Ok(signature) => {
                session.trace.settled = Some(now);
                session.trace.signers = signers;
                self.finish_raw(id, RawVerdict::Signed(signature));
            }
            Err(culprits) => {
                if let Some(collector) = &mut session.bls_shares {
                    collector.drop_shares(&culprits);
                }
                self.blame_raw(id, &culprits, now);
                self.aggregate_raw_bls(id);
                self.open_raw_set_if_none_live(id, now);
            }
        }
    }

    fn open_raw_set_if_none_live(&mut self, id: SessionId, now: Instant) {
        if self.raw_signing_session(id).is_some_and(|session| !session.is_live()) {
            self.open_raw_set(id, now);
        }
    }

    /// Logs a peer's refusal or failure at a limited rate, because the peer controls the text.
    fn log_raw(&mut self, member: MemberId, what: &str, now: Instant) {
        let fresh = || LineLimit::new(1, LOG_INTERVAL);
        if self.raw.log_limits.entry(member).or_insert_with(fresh).line(now) == Line::Write {
            warn!(%member, "a cosigner {what}");
        }
    }

    /// Replaces the signing sets that are waiting for a peer whose link has closed.
    pub(super) fn raw_link_down(&mut self, member: MemberId, now: Instant) {
        for id in self.split_key_raw_sessions() {
            if let Some(session) = self.raw_signing_session(id)
                && session.late().contains(&member)
            {
                session.stop_waiting_for(member, &[]);
                self.open_raw_set_if_none_live(id, now);
            }
        }
    }

    fn split_key_raw_sessions(&self) -> Vec<SessionId> {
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
            .map(|session| (session.id, timeout_reason(session)))
            .collect();
        for (id, reason) in due {
            self.finish_raw(id, RawVerdict::NotNow(reason));
        }

        for id in self.split_key_raw_sessions() {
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

    /// Answers the request with the whole key's signature, after verifying it over the bytes (I5).
    ///
    /// Fails with [`KeyFault::BadSignature`] if it is invalid. The request then stays open until
    /// [`Self::raw_failed`] is called.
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
        let reason = format!("the key's backend {fault}");
        let verdict = if fault.is_request_error() {
            RawVerdict::Refused(reason)
        } else {
            RawVerdict::NotNow(reason)
        };
        self.finish_raw(id, verdict);
    }
}

/// Opens one more FROST signing set, and returns it in the form in which it is sent to its members.
fn open(
    member_table: &mut MemberTable,
    session: &mut RawSigningSession,
    now: Instant,
) -> Option<SigningSet> {
    if session.trace.sets >= MAX_SETS {
        return None;
    }

    let late = session.sets.late();
    let requirements = SetRequirements {
        signers: usize::from(session.key.threshold.t()),
        nonces: COMMITMENTS_RESERVED_FOR_VOTES + 1,
        holders: &session.key.members,
        excluded: &session.excluded,
        role: SetRole::Reliable { late: &late },
    };

    // The wire format has no separate part for raw bytes. `Part::Vote` stands for a request's main
    // message, which here is the raw bytes. It does not make them a vote.
    let index = session.sets.open(member_table, &requirements, vec![Part::Vote], now)?;
    session.trace.sets = session.trace.sets.saturating_add(1);
    let instance = session.sets.get(index)?.instances.first()?;
    Some(instance.signing_set(member_table))
}

/// Selects all available holders of a split BLS key. Returns `None` if they are too few, or if they
/// were already asked.
fn all_holders(
    member_table: &MemberTable,
    session: &mut RawSigningSession,
) -> Option<Vec<MemberId>> {
    let mut members: Vec<MemberId> = member_table.reachable().into_keys().collect();
    members.retain(|member| session.key.members.contains(member));
    if session.bls_shares.is_some() || members.len() < usize::from(session.key.threshold.t()) {
        return None;
    }

    session.bls_shares = Some(BlsCollector::new(members.iter().copied().collect()));
    session.trace.sets = 1;
    Some(members)
}

fn timeout_reason(session: &RawSigningSession) -> String {
    if session.key.is_whole() {
        return "the key is busy, or its backend is slow".to_owned();
    }
    format!("no quorum for raw bytes in time: no answer from {}", name_members(&session.late()))
}
