//! How requests end: signed, repeated, denied or expired.
//!
//! A [session] that has all its signatures answers its requests. A request for a vote that is
//! already signed gets the earlier signature again.
//!
//! [session]: super::signing_session::SigningSession

use std::time::Instant;

use cosigner_core::types::{ChainId, MemberId, name_members};
use cosigner_core::verified::Verified;

use super::chain_queue::ChainQueue;
use super::signing_session::{SigningRequest, SigningSession};
use super::{Action, Coordinator, EventContext, Origin, find_session};
use crate::protocol::{Misbehaviour, Outcome, SessionId, SignVerdict, Signed};
use crate::signing::engine::io::Effect;
use crate::signing::request_trace::RequestTrace;
use crate::signing::verified;

impl Coordinator {
    /// Denies the request if this cosigner's double-sign rule has denied it, or if more than n − t
    /// cosigners have, so that t signers are impossible.
    pub(crate) fn deny_if_refused(
        &mut self,
        chain: &ChainId,
        id: SessionId,
        member: MemberId,
        event: EventContext<'_>,
    ) {
        let me = self.member_table.me();
        let Some(session) = find_session(&mut self.chain_queues, chain, id) else { return };

        let spare = session.key.threshold.n() - session.key.threshold.t();
        if member != me && session.refusals.len() <= usize::from(spare) {
            return;
        }

        let denial = session.refusals.get(&me).or_else(|| session.refusals.values().next());
        let Some(denial) = denial.cloned() else { return };
        if let Some(session) = self.remove(chain, id) {
            self.finish_all(session, &Ok(SignVerdict::Denied(denial)));
        }

        self.resume_waiting(chain, event);
    }

    /// Ends a session that has all its signatures: answers its requests, and replicates a new vote
    /// signature.
    pub(crate) fn settle_if_complete(
        &mut self,
        chain: &ChainId,
        id: SessionId,
        event: EventContext<'_>,
    ) {
        let is_complete = find_session(&mut self.chain_queues, chain, id)
            .is_some_and(|session| session.is_complete());
        if !is_complete {
            return;
        }
        let Some(mut session) = self.remove(chain, id) else { return };
        let Some(vote) = session.vote.take() else { return };

        session.trace.settled = Some(event.now);
        let refused = session.refusers(self.member_table.me());
        self.update_refusal_counts(&refused, &session.trace.signers);

        for (index, request) in session.requests.iter().enumerate() {
            // Return all signatures of an extension or none.
            let extension_signature = session.extension_signature();
            let extension_signature = extension_signature.filter(|_| request.extension.is_some());
            let Some((signature, timestamp)) = vote.answer_for(&request.fields) else { continue };
            let signed = Signed { signature, timestamp, extension_signature };
            let outcome = if index == 0 && !session.is_repeat {
                Ok(SignVerdict::Signed(signed))
            } else {
                Ok(SignVerdict::Repeated(signed))
            };
            self.finish(request.origin, outcome, session.trace.clone());
        }

        if !session.is_repeat {
            self.actions.push(Action::Settle(verified::settled(&session.key, &vote)));
        }
        self.count(session);
        self.learn(chain, vote);
        self.resume_waiting(chain, event);
    }

    /// Answers a request without extension with the known signature.
    pub(crate) fn repeat(
        &mut self,
        chain: &ChainId,
        request: &SigningRequest,
        settled: &Verified,
        now: Instant,
    ) {
        let Some((signature, timestamp)) = settled.answer_for(&request.fields) else { return };
        let mut trace = RequestTrace::new(chain, &request.fields, request.received);
        trace.settled = Some(now);
        let signed = Signed { signature, timestamp, extension_signature: None };
        self.finish(request.origin, Ok(SignVerdict::Repeated(signed)), trace);
    }

    pub(crate) fn resume_waiting(&mut self, chain: &ChainId, event: EventContext<'_>) {
        let Some(queue) = self.chain_queues.get_mut(chain) else { return };
        if !queue.is_recovered(self.term) {
            return;
        }
        for request in std::mem::take(&mut queue.waiting) {
            self.on_request(chain, request, event);
        }
    }

    pub(crate) fn expire(&mut self, chain: &ChainId, id: SessionId, now: Instant) {
        let Some(session) = find_session(&mut self.chain_queues, chain, id) else { return };
        let expired: Vec<SigningRequest> =
            session.requests.extract_if(.., |request| request.deadline <= now).collect();
        let trace = session.trace.clone();
        let reason = timeout_reason(session);
        let abandoned = session.requests.is_empty();

        for request in expired {
            let outcome = Ok(SignVerdict::NotNow(reason.clone()));
            self.finish(request.origin, outcome, trace.clone());
        }

        if abandoned && let Some(session) = self.remove(chain, id) {
            self.count(session);
        }
    }

    pub(crate) fn expire_waiting(&mut self, chain: &ChainId, now: Instant) {
        let Some(queue) = self.chain_queues.get_mut(chain) else { return };
        let expired: Vec<SigningRequest> =
            queue.waiting.extract_if(.., |request| request.deadline <= now).collect();
        for request in expired {
            let trace = RequestTrace::new(chain, &request.fields, request.received);
            let outcome = Ok(SignVerdict::NotNow(
                "no quorum: too few cosigners have reported their last sign state".to_owned(),
            ));
            self.finish(request.origin, outcome, trace);
        }
    }

    /// Ends all requests of a session with the same outcome.
    pub(crate) fn finish_all(&mut self, session: SigningSession, outcome: &Outcome) {
        for request in &session.requests {
            self.finish(request.origin, outcome.clone(), session.trace.clone());
        }
        self.count(session);
    }

    /// Counts a session that has ended, whether its request was local or forwarded.
    fn count(&mut self, session: SigningSession) {
        self.actions.push(Action::Effect(Effect::Count(Box::new(session.into_trace()))));
    }

    pub(crate) fn finish(&mut self, origin: Origin, outcome: Outcome, trace: RequestTrace) {
        self.actions.push(Action::Finish { origin, outcome, trace: Box::new(trace) });
    }

    /// Opens further signing sets where the open ones are late, and ends requests whose deadline
    /// has passed.
    pub(crate) fn timer(&mut self, event: EventContext<'_>) {
        let now = event.now;
        for (chain, id) in self.sessions() {
            self.expire(&chain, id, now);
            let Some(session) = find_session(&mut self.chain_queues, &chain, id) else { continue };
            if session.hedge_at.is_some_and(|at| at <= now) {
                if session.key.is_whole() {
                    self.on_session_timeout(&chain, id, now);
                    continue;
                }
                if session.key.is_split_bls() {
                    self.ask_for_shares(&chain, id, now);
                    continue;
                }

                session.hedges = session.hedges.saturating_add(1);
                // Other cosigners are late now, so the ones in `retry_later` may be the faster
                // choice.
                session.retry_later.clear();
                for late in session.late() {
                    self.member_table.suspect(late);
                    self.actions.push(Action::Blame { member: late, kind: Misbehaviour::Late });
                }
                self.open_set(&chain, id, now);
            }
        }

        let chains: Vec<ChainId> = self.chain_queues.keys().cloned().collect();
        for chain in chains {
            self.expire_waiting(&chain, now);
            // Requests that were waiting for a session that ended without a signature can now start
            // their own.
            self.resume_waiting(&chain, event);
        }

        self.raw_timer(now);
    }

    pub(crate) fn next_timer(&self) -> Option<Instant> {
        self.chain_queues
            .values()
            .filter_map(ChainQueue::next_timer)
            .chain(self.next_raw_timer())
            .min()
    }
}

fn timeout_reason(session: &SigningSession) -> String {
    if session.approvals.as_ref().is_some_and(|approvals| approvals.set.is_none()) {
        return "the key's backend did not answer in time".to_owned();
    }
    if session.trace.sets == 0 {
        return "no quorum: too few cosigners are reachable".to_owned();
    }

    let late = session.late();
    if late.is_empty() {
        return "no quorum: too few cosigners could sign".to_owned();
    }
    format!("no quorum in time: no answer from {}", name_members(&late))
}
