//! Answers that do not contribute to a signature: denials, failures, and answers that were never
//! asked for.
//!
//! A cheating member can spoil every signing set that includes it. Each of its answers may cost the
//! present request one set. Later requests ask others first.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use tracing::warn;

use super::{Action, Coordinator, FORMER, Present, find};
use crate::protocol::{AnswerBody, Failure, Misbehaviour, SessionId};
use crate::types::{ChainId, Line, LineLimit, MemberId, SetupHash};

/// How often a member is asked again after a failure that may pass. A cheating member must not use
/// up the signing sets of a request.
const MOST_TROUBLES: u32 = 3;

/// A failure of a member is logged at most once in this time.
const LOG_EVERY: Duration = Duration::from_secs(10);

/// How long members may differ about which shares are in force, while these are renewed.
const CHANGE: Duration = Duration::from_secs(2);

impl Coordinator {
    pub(super) fn was_asked(
        &mut self,
        chain: &ChainId,
        id: SessionId,
        member: MemberId,
        body: &AnswerBody,
    ) -> bool {
        let Some(session) = find(&mut self.chain_queues, chain, id) else { return false };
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
    pub(super) fn unasked(&mut self, member: MemberId, id: SessionId) {
        let mut open = self.chain_queues.values().flat_map(|queue| &queue.sessions);
        if open.any(|session| session.id == id) || !self.is_own(id) {
            self.actions.push(Action::Blame { member, kind: Misbehaviour::UnaskedAnswer });
        }
    }

    /// A member could not give the share or approval that it was asked for.
    pub(super) fn failed(
        &mut self,
        chain: &ChainId,
        id: SessionId,
        member: MemberId,
        sets: &[u32],
        failure: Failure,
        present: Present<'_>,
    ) {
        // The shares were renewed since the session began: nobody else is at fault.
        if failure == Failure::OtherSetup && self.has_begun_with_former_shares(chain, id) {
            let session = self.remove(chain, id);
            for request in session.into_iter().flat_map(|session| session.requests) {
                self.take_request(chain, request, present);
            }
            return;
        }
        if let Some(session) = find(&mut self.chain_queues, chain, id) {
            session.failed.insert(member);
        }
        // Decide whether the same member may succeed if it is asked again.
        let again = match failure {
            Failure::UnknownNonce | Failure::UnknownExtension => true,
            // Another signer must be left out, not the member that reports it, if the report is
            // proven.
            Failure::SupersededSigner => self.end_superseded(chain, id),
            _ => false,
        };
        // Correct what caused the failure.
        match failure {
            Failure::UnknownNonce => self.member_table.forget_commitments(member),
            // Send the bytes again.
            Failure::UnknownExtension => {
                if let Some(session) = find(&mut self.chain_queues, chain, id) {
                    session.carried.remove(&member);
                }
            }
            Failure::UnknownKey => self.leave_out(chain, member, present.now),
            Failure::OtherSetup if self.has_other_shares(chain, member, present.now) => {
                return self.end_as_unavailable(chain, id, FORMER);
            }
            Failure::Busy => return self.busy(chain, id, member, sets, present.now),
            _ => {
                if self.may_log(member, failure, present.now) {
                    warn!(%chain, %member, ?failure, "a cosigner could not sign");
                }
            }
        }
        let Some(session) = find(&mut self.chain_queues, chain, id) else { return };
        // Open another approval session or signing set without the cause.
        if again && !session.key.has_nonces() && failure == Failure::SupersededSigner {
            self.open_set(chain, id, present.now);
            return self.resume_waiting(chain, present);
        }
        let again = again && session.trouble(member) <= MOST_TROUBLES;
        if again {
            session.put_off.insert(member);
        }
        self.lost(chain, id, member, sets, !again, present);
    }

    /// If no signing set is possible without the members that were put off, they are asked again at
    /// once.
    pub(super) fn ask_again_if_needed(&mut self, chain: &ChainId, id: SessionId, now: Instant) {
        let Some(session) = find(&mut self.chain_queues, chain, id) else { return };
        let stuck = session.key.has_nonces() && !session.is_complete() && !session.has_live_set();
        if stuck && !session.put_off.is_empty() {
            session.put_off.clear();
            self.open_set(chain, id, now);
        }
    }

    /// The request is signed. Members that keep refusing or failing are asked after the others from
    /// now on.
    pub(super) fn note_refusals(
        &mut self,
        refused: &[MemberId],
        signers: &[MemberId],
        now: Instant,
    ) {
        for &member in signers {
            self.member_table.gave(member);
        }
        for &member in refused {
            self.actions.push(Action::Blame { member, kind: Misbehaviour::Refusal });
            self.member_table.refused(member, now);
        }
    }

    fn may_log(&mut self, member: MemberId, failure: Failure, now: Instant) -> bool {
        let fresh = || LineLimit::new(1, LOG_EVERY);
        self.log_limits.entry((member, failure)).or_insert_with(fresh).line(now) == Line::Write
    }

    /// Ends the signing sets, or the approval session, that name a superseded incarnation: other
    /// members that know of it would refuse them. `false` if there are none.
    fn end_superseded(&mut self, chain: &ChainId, id: SessionId) -> bool {
        let Some(session) = find(&mut self.chain_queues, chain, id) else { return false };
        let over =
            session.asked_members().filter(|&member| self.member_table.is_superseded(member));
        let over: BTreeSet<MemberId> = over.collect();
        for &member in &over {
            session.sets.end(member, &[]);
            // The member may return in its next incarnation, but only a limited number of times.
            if session.trouble(member) > MOST_TROUBLES {
                session.excluded.insert(member);
            }
        }
        if let Some(approvals) = session.approvals.as_mut().filter(|_| !over.is_empty()) {
            approvals.refused.clone_from(&approvals.asked);
        }
        if let Some(open) = session.first_shares.as_mut().filter(|_| !over.is_empty()) {
            open.drop_shares(&open.asked.clone());
        }
        !over.is_empty()
    }

    fn has_begun_with_former_shares(&self, chain: &ChainId, id: SessionId) -> bool {
        let queue = self.chain_queues.get(chain);
        queue.is_some_and(|queue| {
            let mut sessions = queue.sessions.iter();
            sessions.any(|session| session.id == id && session.key.setup != queue.key.setup)
        })
    }

    /// A member has other shares of the key. `true` if so few have those of this one that another member must coordinate.
    fn has_other_shares(&mut self, chain: &ChainId, member: MemberId, now: Instant) -> bool {
        let Some(queue) = self.chain_queues.get_mut(chain) else { return false };
        queue.absent.insert(member);
        let is_new = queue.have_other_shares.insert(member);
        let is_former = queue.has_former_shares();
        if is_new && self.may_log(member, Failure::OtherSetup, now) {
            warn!(
                %chain,
                %member,
                "a cosigner has a different share generation of this key. Run `cosigner reshare` \
                 on a cosigner that is signing votes"
            );
        }
        is_former
    }

    /// A member has told which generations of shares it gives, if it can tell.
    pub(crate) fn member_gives(
        &mut self,
        chain: &ChainId,
        member: MemberId,
        setups: &[SetupHash],
        now: Instant,
    ) {
        let Some(queue) = self.chain_queues.get_mut(chain).filter(|_| !setups.is_empty()) else {
            return;
        };
        if setups.contains(&queue.key.setup) {
            queue.tell_other_shares.remove(&member);
            if queue.have_other_shares.remove(&member) {
                queue.absent.remove(&member);
            }
            return;
        }
        let since = *queue.tell_other_shares.entry(member).or_insert(now);
        if now.saturating_duration_since(since) >= CHANGE {
            self.has_other_shares(chain, member, now);
        }
    }

    /// Whether a member has other shares of the key than this one.
    pub(crate) fn is_apart(&self, chain: &ChainId, member: MemberId) -> bool {
        self.chain_queues.get(chain).is_some_and(|it| it.have_other_shares.contains(&member))
    }

    /// A member does not serve the chain. This can change only when it restarts, so it is not asked
    /// until its link ends, and the log names it once.
    fn leave_out(&mut self, chain: &ChainId, member: MemberId, now: Instant) {
        if let Some(queue) = self.chain_queues.get_mut(chain)
            && queue.absent.insert(member)
            && self.may_log(member, Failure::UnknownKey, now)
        {
            warn!(%chain, %member, "a cosigner is not serving this chain; the others are signing \
                without it");
        }
    }
}
