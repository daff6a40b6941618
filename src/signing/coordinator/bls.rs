//! Votes with a split BLS key: asks all members, and has their first shares added up beside the engine.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Instant;

use super::approvals::{MOST_SESSIONS, OPEN_AGAIN};
use super::first_shares::FirstShares;
use super::{Action, Content, Coordinator, Present, find};
use crate::bls::SignatureShare;
use crate::protocol::SessionId;
use crate::signing::engine::io::Effect;
use crate::signing::task::{Sum, Summed, Task};
use crate::signing::verified::Made;
use crate::types::{ChainId, MemberId};

impl Coordinator {
    /// Asks all holders that can be reached and have not failed. Asks anew, in another session, only if too few are left or one more has come.
    pub(super) fn ask_for_shares(&mut self, chain: &ChainId, previous: SessionId, now: Instant) {
        let (id, mut asked) = (self.next_session(), self.member_table.reachable());
        let Some(session) = find(&mut self.chain_queues, chain, previous) else { return };
        asked.retain(|member, _| {
            session.key.members.contains(member) && !session.excluded.contains(member)
        });
        let members: BTreeSet<MemberId> = asked.keys().copied().collect();
        session.hedge_at = None;
        let will_do = |open: &FirstShares| {
            open.is_adding() || (session.has_live_set() && open.asked.is_superset(&members))
        };
        let is_enough = members.len() >= usize::from(session.key.threshold.t());
        if session.first_shares.as_ref().is_some_and(will_do)
            || !is_enough
            || session.trace.sets >= MOST_SESSIONS
        {
            return;
        }
        session.first_shares = Some(FirstShares::of(members));
        self.ask_all(chain, previous, (id, asked), now);
    }

    /// A member gives no share in this session.
    pub(super) fn lost_share(
        &mut self,
        chain: &ChainId,
        id: SessionId,
        member: MemberId,
        now: Instant,
    ) {
        let Some(session) = find(&mut self.chain_queues, chain, id) else { return };
        session.first_shares.iter_mut().for_each(|open| open.lose(member));
        if !session.has_live_set() {
            session.hedges = session.hedges.saturating_add(1);
            session.hedge_at = Some(now + OPEN_AGAIN * 2_u32.pow(session.hedges.min(5)));
        }
    }

    pub(super) fn take_shares(
        &mut self,
        chain: &ChainId,
        id: SessionId,
        member: MemberId,
        shares: Vec<SignatureShare>,
    ) {
        let open = find(&mut self.chain_queues, chain, id).and_then(|it| it.first_shares.as_mut());
        open.into_iter().for_each(|open| open.take(member, shares.clone()));
        self.add_up(chain, id);
    }

    fn add_up(&mut self, chain: &ChainId, id: SessionId) {
        let Some(session) = find(&mut self.chain_queues, chain, id) else { return };
        let needed = session.key.threshold.t();
        let Some(shares) = session.first_shares.as_mut().and_then(|open| open.begin_sum(needed))
        else {
            return;
        };
        let (fields, extension) = (session.fields.clone(), session.extension.clone());
        let content = Content { fields, extension, wants_vote: session.wants_vote() };
        let sum = Sum { key: Arc::clone(&session.key), session: id, shares };
        self.actions.push(Action::Effect(Effect::Compute(Box::new(Task::sum(sum, content)))));
    }

    /// Takes the sum, which has verified (I5), or goes on without those whose shares were wrong.
    pub(crate) fn summed(&mut self, chain: &ChainId, summed: Summed<Made>, present: Present<'_>) {
        let Summed { session: id, signers, outcome } = summed;
        let Some(session) = find(&mut self.chain_queues, chain, id) else { return };
        match outcome {
            Ok(made) => {
                session.trace.signers = signers;
                session.take_signatures(&made);
                self.settle_if_complete(chain, id, present);
            }
            Err(culprits) => {
                session.first_shares.iter_mut().for_each(|open| open.drop_shares(&culprits));
                self.blame(chain, id, &culprits, present);
                self.add_up(chain, id);
            }
        }
    }
}
