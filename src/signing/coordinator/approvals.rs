//! Whole keys: collects approvals, uses the key once a set of approvals is complete, and takes its
//! signatures.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use tracing::debug;

use super::signing_session::{OpenApprovals, measures_latency};
use super::{Action, Content, Coordinator, Present, find};
use crate::backend::{ApprovalSet, Approving, KeyFault};
use crate::protocol::{
    Approval, ApprovalRequest, Declined, Message, Misbehaviour, SessionId, Verdict,
};
use crate::signing::verified;
use crate::signing::verified::Made;
use crate::types::{ChainId, Incarnation, MemberId};
use cosigner_core::approvals::OwnApproval;

/// Most approval sessions for one request. Limits the writes and messages that it causes.
pub(super) const MOST_SESSIONS: u32 = 12;

/// Time limit for this member's own approval. After it, another member is asked to coordinate: this
/// member may not use the key without its own approval, and its disk is slow.
const OWN_APPROVAL_TIMEOUT: Duration = Duration::from_millis(300);

/// Delay before a session that cannot complete is replaced, doubled each time.
pub(super) const OPEN_AGAIN: Duration = Duration::from_millis(10);

impl Coordinator {
    /// Asks the reachable members, this one included, for their approvals, except those that could not
    /// help before. Each call opens a session of its own, because approvals of different sessions
    /// never add up (I7).
    pub(super) fn open_session(&mut self, chain: &ChainId, previous: SessionId, now: Instant) {
        let id = self.next_session();
        let (me, mut asked) = (self.member_table.me(), self.member_table.reachable());
        let Some(session) = find(&mut self.chain_queues, chain, previous) else { return };
        asked.retain(|member, _| !session.excluded.contains(member));
        let members: BTreeSet<MemberId> = asked.keys().copied().collect();
        if let Some(open) = &session.approvals {
            // A new member can make the quorum. If one has only left, keep the open session.
            let nobody_new = open.asked.is_superset(&members) && session.has_live_set();
            if open.set.is_none() || nobody_new {
                return;
            }
        }
        session.hedge_at = None;
        let is_enough = asked.len() >= usize::from(session.key.threshold.t());
        // This member must approve too. A request of its own validator can wait for more members. A
        // forwarded one is returned, because its sender can ask others.
        if !asked.contains_key(&me) && (is_enough || session.is_forwarded()) {
            let why = "its state recovery has not completed yet";
            return self.end_as_unavailable(chain, previous, why);
        }
        if !is_enough || session.trace.sets >= MOST_SESSIONS {
            return;
        }
        // Open the approval set before asking, so that it records exactly who was asked.
        let (key, fields) = (&session.key, session.fields.clone());
        let extension = session.extension.clone().filter(|_| session.wants_extension());
        let set = ApprovalSet::new(Approving {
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
        self.ask_all(chain, previous, (id, asked), now);
    }

    /// Goes on as session `id`, and sends its request to these members.
    pub(super) fn ask_all(
        &mut self,
        chain: &ChainId,
        previous: SessionId,
        (id, asked): (SessionId, BTreeMap<MemberId, Incarnation>),
        now: Instant,
    ) {
        let me = self.member_table.me();
        let Some(session) = find(&mut self.chain_queues, chain, previous) else { return };
        let (key, setup, fields) = (session.key.id, session.key.setup, session.fields.clone());
        session.id = id;
        session.trace.sets = session.trace.sets.saturating_add(1);
        session.trace.ordered.get_or_insert(now);
        // Ask the others first: this member then writes while the messages travel.
        let others = asked.keys().copied().filter(|&member| member != me);
        let requests = others.chain(asked.contains_key(&me).then_some(me)).map(|to| {
            let (chain, fields, asked) = (chain.clone(), fields.clone(), asked.clone());
            let extension = session.carry(to, me);
            (to, ApprovalRequest { session: id, chain, key, setup, fields, extension, asked })
        });
        for (to, request) in requests.collect::<Vec<_>>() {
            if request.extension.as_ref().is_none_or(measures_latency) {
                self.note_sent(id, to, now);
            }
            self.actions.push(Action::Send { to, message: Message::ApprovalRequest(request) });
        }
    }

    /// The timer of a session has expired. If this member's own approval is still missing, another
    /// member must coordinate. Otherwise a session that cannot complete is replaced.
    pub(super) fn session_is_late(&mut self, chain: &ChainId, id: SessionId, now: Instant) {
        let me = self.member_table.me();
        let Some(session) = find(&mut self.chain_queues, chain, id) else { return };
        let open = session.approvals.as_ref().and_then(|open| open.set.as_ref());
        let own_is_late = open.is_some_and(|set| !set.approved().contains(&me))
            && session.has_live_set()
            && session.key.members.len() > 1;
        if !own_is_late {
            session.hedge_at = None;
            return self.open_session(chain, id, now);
        }
        self.member_table.suspect(me, now);
        self.end_as_unavailable(chain, id, "its disk is too slow to write the watermark in time");
    }

    /// Ends a session that another member may be able to complete.
    pub(super) fn end_as_unavailable(&mut self, chain: &ChainId, id: SessionId, why: &str) {
        let Some(session) = self.remove(chain, id) else { return };
        self.finish_all(session, &Err(Declined::KeyUnavailable(why.to_owned())));
    }

    /// A member will not approve in this session, or can no longer be reached.
    pub(super) fn lost_approval(
        &mut self,
        chain: &ChainId,
        id: SessionId,
        member: MemberId,
        now: Instant,
    ) {
        if member == self.member_table.me() {
            // This member may not use the key without its own approval, so a new session would not
            // help.
            let why = "its own watermark or settings do not allow the request";
            return self.end_as_unavailable(chain, id, why);
        }
        let Some(session) = find(&mut self.chain_queues, chain, id) else { return };
        if let Some(open) = &mut session.approvals {
            open.refused.insert(member);
        }
        if !session.has_live_set() {
            session.hedges = session.hedges.saturating_add(1);
            session.hedge_at = Some(now + OPEN_AGAIN * 2_u32.pow(session.hedges.min(5)));
        }
    }

    /// Counts an approval. A complete set of approvals is used for the key at once.
    pub(super) fn approved(
        &mut self,
        chain: &ChainId,
        id: SessionId,
        member: MemberId,
        approval: Approval,
        own: Option<OwnApproval>,
        present: Present<'_>,
    ) {
        let Some(session) = find(&mut self.chain_queues, chain, id) else { return };
        let Some(open) = &mut session.approvals else { return };
        let Some(mut set) = open.set.take() else { return };
        let counted = match own {
            Some(own) => set.add_own(&own),
            None => set.add(member, id, &approval),
        };
        if let Err(why) = counted {
            debug!(%chain, %member, %why, "ignoring an invalid approval");
            open.set = Some(set);
            self.actions.push(Action::Blame { member, kind: Misbehaviour::WrongApproval });
            self.lost_approval(chain, id, member, present.now);
            return self.resume_waiting(chain, present);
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

    /// The key has signed and its signatures are verified (I5). Every session that waits for
    /// exactly this content takes them. Returns whether there is one. If not, the signature of the
    /// vote is kept for a repeat.
    pub(crate) fn key_signed(
        &mut self,
        chain: &ChainId,
        content: &Content,
        made: &Made,
        present: Present<'_>,
    ) -> bool {
        let Some(queue) = self.chain_queues.get_mut(chain) else { return false };
        let (key, hrs) = (queue.key.clone(), content.fields.hrs());
        let (verified, _) = made.parts();
        let mut waited = Vec::new();
        for session in queue.sessions.iter_mut().filter(|session| session.waits_for(content)) {
            session.take_signatures(made);
            waited.push(session.id);
        }
        let known = queue.settled.as_ref().map(|settled| settled.fields().hrs());
        let is_news = waited.is_empty() && known.is_none_or(|known| known < hrs);
        if let (true, Some(verified)) = (is_news, verified) {
            debug!(%chain, %hrs, "the signature arrived after the request ended; keeping it in \
                case the node retries");
            self.actions.push(Action::Settle(verified::settled(&key, verified)));
            self.learn(chain, verified.clone());
        }
        let is_claimed = !waited.is_empty();
        for id in waited {
            self.settle_if_complete(chain, id, present);
        }
        is_claimed
    }

    /// The key has not signed: ends every session that waits for it. Another member is tried unless
    /// the request itself is at fault.
    pub(crate) fn key_failed(
        &mut self,
        chain: &ChainId,
        content: &Content,
        fault: &KeyFault,
        present: Present<'_>,
    ) {
        let Some(queue) = self.chain_queues.get(chain) else { return };
        let waiting = queue.sessions.iter().filter(|session| session.waits_for(content));
        let waiting: Vec<SessionId> = waiting.map(|session| session.id).collect();
        let why = format!("the key's backend {fault}");
        let outcome = if fault.is_of_the_request() {
            Ok(Verdict::NotNow(why))
        } else {
            Err(Declined::KeyUnavailable(why))
        };
        for id in waiting {
            if let Some(session) = self.remove(chain, id) {
                self.finish_all(session, &outcome);
            }
        }
        self.resume_waiting(chain, present);
    }
}
