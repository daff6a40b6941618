//! Signs votes with a split BLS key. The coordinator asks all share holders, and aggregates the
//! first t signature shares off the signing thread.
//!
//! If t valid shares can no longer arrive, a new attempt replaces the current one after a backoff.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Instant;

use cosigner_core::bls::SignatureShare;
use cosigner_core::types::{ChainId, MemberId};

use super::approvals::{MAX_SESSIONS, REOPEN_DELAY};
use super::bls_collector::BlsCollector;
use super::{Action, Content, Coordinator, EventContext, backoff_factor, find_session};
use crate::protocol::SessionId;
use crate::signing::engine::io::Effect;
use crate::signing::task::{AggregationResult, BlsAggregation, Task};
use crate::signing::verified::VerifiedSignatures;

impl Coordinator {
    /// Asks all reachable share holders that are not excluded. An open session is replaced only if
    /// it can no longer complete, or if another holder has become available.
    pub(super) fn ask_for_shares(&mut self, chain: &ChainId, previous: SessionId, now: Instant) {
        let id = self.next_session();
        let mut asked = self.member_table.reachable();
        let Some(session) = find_session(&mut self.chain_queues, chain, previous) else { return };
        asked.retain(|member, _| {
            session.key.members.contains(member) && !session.excluded.contains(member)
        });
        let members: BTreeSet<MemberId> = asked.keys().copied().collect();

        session.hedge_at = None;
        let is_sufficient = |open: &BlsCollector| {
            open.is_aggregating() || (session.has_live_set() && open.asked.is_superset(&members))
        };
        let is_enough = members.len() >= usize::from(session.key.threshold.t());
        if session.bls_shares.as_ref().is_some_and(is_sufficient)
            || !is_enough
            || session.trace.sets >= MAX_SESSIONS
        {
            return;
        }

        session.bls_shares = Some(BlsCollector::new(members));
        self.ask_all(chain, previous, id, asked, now);
    }

    /// Records that a cosigner will not send a share, and schedules a new session if too few
    /// remain.
    pub(super) fn on_share_unavailable(
        &mut self,
        chain: &ChainId,
        id: SessionId,
        member: MemberId,
        now: Instant,
    ) {
        let Some(session) = find_session(&mut self.chain_queues, chain, id) else { return };
        if let Some(collector) = &mut session.bls_shares {
            collector.stop_waiting_for(member);
        }
        if !session.has_live_set() {
            session.hedges = session.hedges.saturating_add(1);
            session.hedge_at = Some(now + REOPEN_DELAY * backoff_factor(session.hedges));
        }
    }

    pub(super) fn on_bls_shares(
        &mut self,
        chain: &ChainId,
        id: SessionId,
        member: MemberId,
        shares: Vec<SignatureShare>,
    ) {
        let collector = find_session(&mut self.chain_queues, chain, id)
            .and_then(|session| session.bls_shares.as_mut());
        if let Some(collector) = collector {
            collector.add_shares(member, shares);
        }
        self.aggregate_bls(chain, id);
    }

    fn aggregate_bls(&mut self, chain: &ChainId, id: SessionId) {
        let Some(session) = find_session(&mut self.chain_queues, chain, id) else { return };
        let needed = session.key.threshold.t();
        let Some(shares) =
            session.bls_shares.as_mut().and_then(|collector| collector.start_aggregation(needed))
        else {
            return;
        };

        let fields = session.fields.clone();
        let extension = session.extension.clone();
        let content = Content { fields, extension, wants_vote: session.wants_vote() };
        let aggregation = BlsAggregation { key: Arc::clone(&session.key), session: id, shares };
        self.actions
            .push(Action::Effect(Effect::Compute(Box::new(Task::aggregate(aggregation, content)))));
    }

    /// Accepts an aggregate that has been verified over the sign bytes (I5), or continues without
    /// the cosigners whose signature shares were invalid.
    pub(crate) fn on_aggregated(
        &mut self,
        chain: &ChainId,
        result: AggregationResult<VerifiedSignatures>,
        event: EventContext<'_>,
    ) {
        let AggregationResult { session: id, signers, outcome } = result;
        let Some(session) = find_session(&mut self.chain_queues, chain, id) else { return };

        match outcome {
            Ok(signatures) => {
                session.trace.signers = signers;
                session.store_signatures(&signatures);
                self.settle_if_complete(chain, id, event);
            }
            Err(culprits) => {
                if let Some(collector) = &mut session.bls_shares {
                    collector.drop_shares(&culprits);
                }
                self.blame(chain, id, &culprits, event);
                self.aggregate_bls(chain, id);
            }
        }
    }
}
