//! Signs votes with a whole key. The coordinator collects approvals, uses the key once a quorum has
//! approved, and distributes the signatures.
//!
//! A cosigner approves a vote by applying its double-sign rule and writing its watermark. The
//! approvals must come from a majority in one session, and include the coordinator's own (I7).
//! [`ApprovalSet`] enforces that. Any two majorities overlap, and an honest cosigner in both
//! refuses the second of two conflicting votes. This module only decides whom to ask, and when to
//! retry.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use cosigner_core::approvals::{ApprovalSet, ApprovalSubject, OwnApproval};
use cosigner_core::types::{ChainId, Incarnation, MemberId};

use super::signing_session::OpenApprovals;
use super::{Action, Content, Coordinator, EventContext, backoff_factor, find_session};
use crate::log::debug;
use crate::protocol::{
    Approval, ApprovalRequest, Declined, Message, Misbehaviour, SessionId, SignVerdict,
};
use crate::signing::KeyFault;
use crate::signing::verified::{self, VerifiedSignatures};

/// The maximum number of sessions per request. It limits the writes and messages that one request
/// causes.
pub(super) const MAX_SESSIONS: u32 = 12;

/// The time limit for this cosigner's own approval. It may not use the key without that approval,
/// so if its disk is slower than this, a peer is asked to coordinate.
const OWN_APPROVAL_TIMEOUT: Duration = Duration::from_millis(300);

/// Delay before a session that cannot complete is replaced, doubled each time.
pub(super) const REOPEN_DELAY: Duration = Duration::from_millis(10);

impl Coordinator {
    /// Asks all reachable cosigners that are not excluded, including the local one, for their
    /// approvals. `previous` is the session's current ID. Each attempt gets a new one, because
    /// approvals from different sessions never add up (I7).
    pub(super) fn open_session(&mut self, chain: &ChainId, previous: SessionId, now: Instant) {
        let id = self.next_session();
        let me = self.member_table.me();
        let mut asked = self.member_table.reachable();
        let Some(session) = find_session(&mut self.chain_queues, chain, previous) else { return };
        asked.retain(|member, _| !session.excluded.contains(member));
        let members: BTreeSet<MemberId> = asked.keys().copied().collect();

        if let Some(open) = &session.approvals {
            // A newly available cosigner can complete the quorum. If cosigners have only left, keep
            // the open session while it can still complete.
            let is_sufficient = open.asked.is_superset(&members) && session.has_live_set();
            if open.set.is_none() || is_sufficient {
                return;
            }
        }

        session.hedge_at = None;
        let is_enough = asked.len() >= usize::from(session.key.threshold.t());
        // This cosigner must approve too. A local node's request can wait for more cosigners. A
        // forwarded request is declined, because its sender can try another coordinator.
        if !asked.contains_key(&me) && (is_enough || session.is_forwarded()) {
            let reason = "its state recovery has not completed yet";
            return self.end_as_unavailable(chain, previous, reason);
        }
        if !is_enough || session.trace.sets >= MAX_SESSIONS {
            return;
        }

        // Open the approval set before asking, so that it records exactly who was asked.
        let key = &session.key;
        let fields = session.fields.clone();
        let extension = session.extension.clone().filter(|_| session.wants_extension());
        let set = ApprovalSet::new(ApprovalSubject {
            session: id,
            coordinator: me,
            asked: asked.clone(),
            chain: chain.clone(),
            dialect: key.dialect,
            vote_encoding: key.vote_encoding,
            key: key.id,
            fields: fields.clone(),
            extension,
            wants_vote: session.wants_vote(),
        });
        // Cannot fail here: the same settings were checked when the request arrived.
        let Ok(set) = set else { return };

        session.hedge_at = Some(now + OWN_APPROVAL_TIMEOUT);
        session.approvals =
            Some(OpenApprovals { asked: members, refused: BTreeSet::new(), set: Some(set) });
        self.ask_all(chain, previous, id, asked, now);
    }

    /// Renames the session from `previous` to `id`, and sends its request to the `asked` cosigners.
    pub(super) fn ask_all(
        &mut self,
        chain: &ChainId,
        previous: SessionId,
        id: SessionId,
        asked: BTreeMap<MemberId, Incarnation>,
        now: Instant,
    ) {
        let me = self.member_table.me();
        let Some(session) = find_session(&mut self.chain_queues, chain, previous) else { return };
        let key = session.key.id;
        let setup = session.key.setup;
        let fields = session.fields.clone();

        session.id = id;
        session.trace.sets = session.trace.sets.saturating_add(1);
        session.trace.ordered.get_or_insert(now);

        // Ask the peers first, so that the messages travel while this cosigner writes its
        // watermark.
        let others = asked.keys().copied().filter(|&member| member != me);
        let requests = others.chain(asked.contains_key(&me).then_some(me)).map(|to| {
            let chain = chain.clone();
            let fields = fields.clone();
            let asked = asked.clone();
            let extension = session.extension_to_send(to, me);
            (to, ApprovalRequest { session: id, chain, key, setup, fields, extension, asked })
        });
        for (to, request) in requests.collect::<Vec<_>>() {
            self.note_sent(id, to, request.extension.as_ref(), now);
            self.actions.push(Action::Send { to, message: Message::ApprovalRequest(request) });
        }
    }

    /// Handles a session's timeout. If this cosigner's own approval is still missing, a peer must
    /// coordinate. Otherwise a session that cannot complete is replaced.
    pub(super) fn on_session_timeout(&mut self, chain: &ChainId, id: SessionId, now: Instant) {
        let me = self.member_table.me();
        let Some(session) = find_session(&mut self.chain_queues, chain, id) else { return };

        let open = session.approvals.as_ref().and_then(|open| open.set.as_ref());
        let own_is_late = open.is_some_and(|set| !set.approved().contains(&me))
            && session.has_live_set()
            && session.key.members.len() > 1;
        if !own_is_late {
            session.hedge_at = None;
            return self.open_session(chain, id, now);
        }

        self.member_table.suspect(me);
        self.end_as_unavailable(chain, id, "its disk is too slow to write the watermark in time");
    }

    /// Ends a session that another coordinator may be able to complete.
    pub(super) fn end_as_unavailable(&mut self, chain: &ChainId, id: SessionId, reason: &str) {
        let Some(session) = self.remove(chain, id) else { return };
        self.finish_all(session, &Err(Declined::KeyUnavailable(reason.to_owned())));
    }

    /// Records that a cosigner will not approve in this session, or is no longer reachable.
    pub(super) fn on_approval_unavailable(
        &mut self,
        chain: &ChainId,
        id: SessionId,
        member: MemberId,
        now: Instant,
    ) {
        if member == self.member_table.me() {
            // This cosigner may not use the key without its own approval, so a new session would
            // not help.
            let reason = "its own watermark or settings do not allow the request";
            return self.end_as_unavailable(chain, id, reason);
        }

        let Some(session) = find_session(&mut self.chain_queues, chain, id) else { return };
        if let Some(open) = &mut session.approvals {
            open.refused.insert(member);
        }
        if !session.has_live_set() {
            session.hedges = session.hedges.saturating_add(1);
            session.hedge_at = Some(now + REOPEN_DELAY * backoff_factor(session.hedges));
        }
    }

    /// Counts an approval, and uses the key as soon as the approval set is complete.
    pub(super) fn on_approval(
        &mut self,
        chain: &ChainId,
        id: SessionId,
        member: MemberId,
        approval: Approval,
        own: Option<OwnApproval>,
        event: EventContext<'_>,
    ) {
        let Some(session) = find_session(&mut self.chain_queues, chain, id) else { return };
        let Some(open) = &mut session.approvals else { return };
        let Some(mut set) = open.set.take() else { return };

        let counted = match own {
            Some(own) => set.add_own(&own),
            None => set.add(member, id, &approval),
        };
        if let Err(error) = counted {
            debug!(%chain, %member, why = %error, "ignoring an invalid approval");
            open.set = Some(set);
            self.actions.push(Action::Blame { member, kind: Misbehaviour::WrongApproval });
            self.on_approval_unavailable(chain, id, member, event.now);
            return self.resume_waiting(chain, event);
        }

        let signers = set.approved().iter().copied().collect();
        match set.complete() {
            Err(set) => open.set = Some(*set),
            Ok(approved) => {
                session.trace.signers = signers;
                let content = Content {
                    fields: session.fields.clone(),
                    extension: session.extension.clone().filter(|_| session.wants_extension()),
                    wants_vote: session.wants_vote(),
                };
                self.actions.push(Action::UseKey { chain: chain.clone(), content, approved });
            }
        }
    }

    /// Passes the key's verified signatures (I5) to every session that is waiting for exactly this
    /// content. Returns whether there was such a session. If not, the vote's signature is kept for
    /// a repeat.
    pub(crate) fn key_signed(
        &mut self,
        chain: &ChainId,
        content: &Content,
        signatures: &VerifiedSignatures,
        event: EventContext<'_>,
    ) -> bool {
        let Some(queue) = self.chain_queues.get_mut(chain) else { return false };
        let key = queue.key.clone();
        let hrs = content.fields.hrs();
        let (verified, _) = signatures.parts();

        let mut waiting_sessions = Vec::new();
        for session in queue.sessions.iter_mut().filter(|session| session.waits_for(content)) {
            session.store_signatures(signatures);
            waiting_sessions.push(session.id);
        }

        let known = queue.settled.as_ref().map(|settled| settled.fields().hrs());
        let is_unclaimed_and_new =
            waiting_sessions.is_empty() && known.is_none_or(|known| known < hrs);
        if is_unclaimed_and_new && let Some(verified) = verified {
            debug!(%chain, %hrs, "the signature arrived after the request ended; keeping it in \
                case the node retries");
            self.actions.push(Action::Settle(verified::settled(&key, verified)));
            self.learn(chain, verified.clone());
        }

        let is_claimed = !waiting_sessions.is_empty();
        for id in waiting_sessions {
            self.settle_if_complete(chain, id, event);
        }
        is_claimed
    }

    /// Ends every session that is waiting for a failed call to the key. Another coordinator is
    /// tried, unless the request itself is at fault.
    pub(crate) fn key_failed(
        &mut self,
        chain: &ChainId,
        content: &Content,
        fault: &KeyFault,
        event: EventContext<'_>,
    ) {
        let Some(queue) = self.chain_queues.get(chain) else { return };
        let waiting = queue.sessions.iter().filter(|session| session.waits_for(content));
        let waiting: Vec<SessionId> = waiting.map(|session| session.id).collect();

        let reason = format!("the key's backend {fault}");
        let outcome = if fault.is_request_error() {
            Ok(SignVerdict::NotNow(reason))
        } else {
            Err(Declined::KeyUnavailable(reason))
        };

        for id in waiting {
            if let Some(session) = self.remove(chain, id) {
                self.finish_all(session, &outcome);
            }
        }
        self.resume_waiting(chain, event);
    }
}
