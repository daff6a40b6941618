//! Handles peer failures, unsolicited answers and share-generation mismatches.
//!
//! A cosigner denies a request that breaks its double-sign rule, and reports a [`Failure`] if it
//! does not sign for any other reason. A malicious peer can spoil every [signing set] that includes
//! it. Each of its answers can abort at most one signing attempt. Later requests ask other
//! cosigners first.
//!
//! The session records a failure in `failed`. A transient one also puts the peer in `retry_later`;
//! after any other, it is `excluded` from the session. A peer without the chain or the current
//! shares is `unable_to_serve`, which also applies to later sessions.
//!
//! [signing set]: super::open_sets::OpenSet

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use cosigner_core::types::{ChainId, Line, LineLimit, MemberId, SetupHash};

use super::{Action, Coordinator, EventContext, STALE_SHARE_REASON, find_session};
use crate::log::warn;
use crate::protocol::{AnswerBody, Failure, Misbehaviour, SessionId};

/// How often a cosigner is asked again after a transient failure. A malicious peer must not be able
/// to use up a request's signing sets.
const MAX_TRANSIENT_FAILURES: u32 = 3;

/// Each kind of failure is logged at most once per cosigner in this interval.
const LOG_INTERVAL: Duration = Duration::from_secs(10);

/// How long cosigners may disagree about the active share generation during a reshare.
const RESHARE_GRACE_PERIOD: Duration = Duration::from_secs(2);

impl Coordinator {
    pub(super) fn was_asked(
        &mut self,
        chain: &ChainId,
        id: SessionId,
        member: MemberId,
        body: &AnswerBody,
    ) -> bool {
        let Some(session) = find_session(&mut self.chain_queues, chain, id) else { return false };
        match body {
            AnswerBody::Shares(shares) => {
                shares.iter().all(|share| session.sets.asked_in(member, share.set))
            }
            AnswerBody::BlsShares(_) => session.key.is_split_bls() && session.asked(member),
            AnswerBody::Approval(_) | AnswerBody::Denied(_) | AnswerBody::Failed(_) => {
                session.asked(member)
            }
        }
    }

    /// Handles an answer that matches no request. An answer to a session that has ended is only
    /// late.
    pub(super) fn on_unsolicited_answer(&mut self, member: MemberId, id: SessionId) {
        let mut open = self.chain_queues.values().flat_map(|queue| &queue.sessions);
        if open.any(|session| session.id == id) || !self.is_own_session(id) {
            self.actions.push(Action::Blame { member, kind: Misbehaviour::UnaskedAnswer });
        }
    }

    /// Handles a cosigner's failure to provide the requested share or approval.
    pub(super) fn on_failure(
        &mut self,
        chain: &ChainId,
        id: SessionId,
        member: MemberId,
        sets: &[u32],
        failure: Failure,
        event: EventContext<'_>,
    ) {
        // A reshare has completed since the session started, so the peer is not at fault. Restart
        // the requests with the new shares.
        if failure == Failure::OtherSetup && self.started_before_reshare(chain, id) {
            let session = self.remove(chain, id);
            for request in session.into_iter().flat_map(|session| session.requests) {
                self.on_request(chain, request, event);
            }
            return;
        }

        if let Some(session) = find_session(&mut self.chain_queues, chain, id) {
            session.failed.insert(member);
        }

        // Decide whether the same member may succeed if it is asked again.
        let may_retry = match failure {
            Failure::UnknownNonce | Failure::UnknownExtension => true,
            // If the local member table confirms the report, drop the superseded signer, not the
            // cosigner that reports it.
            Failure::SupersededSigner => self.end_superseded(chain, id),
            _ => false,
        };

        // Correct what caused the failure.
        match failure {
            Failure::UnknownNonce => self.member_table.forget_commitments(member),
            // Send the vote extension again.
            Failure::UnknownExtension => {
                if let Some(session) = find_session(&mut self.chain_queues, chain, id) {
                    session.peers_with_extension.remove(&member);
                }
            }
            Failure::UnknownKey => self.mark_not_serving(chain, member, event.now),
            Failure::OtherSetup if self.record_other_generation(chain, member, event.now) => {
                return self.end_as_unavailable(chain, id, STALE_SHARE_REASON);
            }
            Failure::Busy => return self.on_busy(chain, id, member, sets, event.now),
            _ => {
                if self.may_log(member, failure, event.now) {
                    warn!(%chain, %member, ?failure, "a cosigner could not sign");
                }
            }
        }

        let Some(session) = find_session(&mut self.chain_queues, chain, id) else { return };
        // Open another approval session or signing set without the superseded signer.
        if may_retry && !session.key.has_nonces() && failure == Failure::SupersededSigner {
            self.open_set(chain, id, event.now);
            return self.resume_waiting(chain, event);
        }

        let may_retry = may_retry && session.count_failure(member) <= MAX_TRANSIENT_FAILURES;
        if may_retry {
            session.retry_later.insert(member);
        }
        let exclude = !may_retry;
        self.on_signer_lost(chain, id, member, sets, exclude, event);
    }

    /// Asks the `retry_later` cosigners again at once, if no signing set is possible without them.
    pub(super) fn ask_again_if_needed(&mut self, chain: &ChainId, id: SessionId, now: Instant) {
        let Some(session) = find_session(&mut self.chain_queues, chain, id) else { return };
        let stuck = session.key.has_nonces() && !session.is_complete() && !session.has_live_set();
        if stuck && !session.retry_later.is_empty() {
            session.retry_later.clear();
            self.open_set(chain, id, now);
        }
    }

    /// Updates the refusal counts after a request was signed. Cosigners that keep refusing or
    /// failing are ranked below the others.
    pub(super) fn update_refusal_counts(&mut self, refused: &[MemberId], signers: &[MemberId]) {
        for &member in signers {
            self.member_table.record_contribution(member);
        }
        for &member in refused {
            self.actions.push(Action::Blame { member, kind: Misbehaviour::Refusal });
            self.member_table.record_refusal(member);
        }
    }

    fn may_log(&mut self, member: MemberId, failure: Failure, now: Instant) -> bool {
        let fresh = || LineLimit::new(1, LOG_INTERVAL);
        self.log_limits.entry((member, failure)).or_insert_with(fresh).line(now) == Line::Write
    }

    /// Ends the signing sets, or the approval or BLS session, that name a superseded incarnation.
    /// Cosigners that know of the later incarnation would refuse them. Returns `false` if there are
    /// none.
    fn end_superseded(&mut self, chain: &ChainId, id: SessionId) -> bool {
        let Some(session) = find_session(&mut self.chain_queues, chain, id) else { return false };
        let superseded =
            session.asked_members().filter(|&member| self.member_table.is_superseded(member));
        let superseded: BTreeSet<MemberId> = superseded.collect();
        if superseded.is_empty() {
            return false;
        }

        for &member in &superseded {
            session.sets.end_all_with(member);
            // The member may return in its next incarnation, but only a limited number of times.
            if session.count_failure(member) > MAX_TRANSIENT_FAILURES {
                session.excluded.insert(member);
            }
        }

        // An approval or BLS session names all of its signers, so one superseded signer invalidates
        // the answers of all.
        if let Some(approvals) = session.approvals.as_mut() {
            approvals.refused.clone_from(&approvals.asked);
        }
        if let Some(collector) = session.bls_shares.as_mut() {
            collector.drop_shares(&collector.asked.clone());
        }

        true
    }

    fn started_before_reshare(&self, chain: &ChainId, id: SessionId) -> bool {
        let queue = self.chain_queues.get(chain);
        queue.is_some_and(|queue| {
            let mut sessions = queue.sessions.iter();
            sessions.any(|session| session.id == id && session.key.setup != queue.key.setup)
        })
    }

    /// Records that a peer has a different share generation. Returns `true` if so few cosigners
    /// have the local generation that a peer must coordinate.
    fn record_other_generation(&mut self, chain: &ChainId, member: MemberId, now: Instant) -> bool {
        let Some(queue) = self.chain_queues.get_mut(chain) else { return false };
        queue.unable_to_serve.insert(member);
        let is_new = queue.on_other_generation.insert(member);
        let is_stale = queue.has_stale_shares();

        if is_new && self.may_log(member, Failure::OtherSetup, now) {
            warn!(
                %chain,
                %member,
                "a cosigner has a different share generation of this key. Run `cosigner reshare` \
                 on a cosigner that is signing votes"
            );
        }

        is_stale
    }

    /// Records the share generations that a peer reports signing with. An empty list says nothing,
    /// and is ignored.
    pub(crate) fn record_generations(
        &mut self,
        chain: &ChainId,
        member: MemberId,
        setup_hashes: &[SetupHash],
        now: Instant,
    ) {
        if setup_hashes.is_empty() {
            return;
        }
        let Some(queue) = self.chain_queues.get_mut(chain) else { return };

        if setup_hashes.contains(&queue.key.setup) {
            queue.other_generation_since.remove(&member);
            if queue.on_other_generation.remove(&member) {
                queue.unable_to_serve.remove(&member);
            }
            return;
        }

        let since = *queue.other_generation_since.entry(member).or_insert(now);
        if now.saturating_duration_since(since) >= RESHARE_GRACE_PERIOD {
            self.record_other_generation(chain, member, now);
        }
    }

    /// Whether a peer's share generation differs from this cosigner's.
    pub(crate) fn has_other_generation(&self, chain: &ChainId, member: MemberId) -> bool {
        self.chain_queues
            .get(chain)
            .is_some_and(|queue| queue.on_other_generation.contains(&member))
    }

    /// Records that a peer does not serve the chain. That can change only when it restarts, so it
    /// is not asked again until it reconnects, and it is logged once.
    fn mark_not_serving(&mut self, chain: &ChainId, member: MemberId, now: Instant) {
        if let Some(queue) = self.chain_queues.get_mut(chain)
            && queue.unable_to_serve.insert(member)
            && self.may_log(member, Failure::UnknownKey, now)
        {
            warn!(%chain, %member, "a cosigner is not serving this chain; the others are signing \
                without it");
        }
    }
}
