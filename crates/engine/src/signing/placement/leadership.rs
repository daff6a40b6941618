//! The leader's choice of each chain's coordinator, and of its own successor.
//!
//! The leader assigns a chain to a peer that is clearly faster. Once it has assigned all chains, it
//! transfers leadership to the peer with the most. Assignments therefore last only while different
//! chains are fastest with different coordinators.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use cosigner_core::types::{ChainId, MemberId};

use super::hysteresis::{Hysteresis, MOVE_BACKOFF};
use crate::backoff::Backoff;

/// How long a leader that an operator has chosen stays in place.
const OPERATOR_HOLD: Duration = Duration::from_secs(600);

#[derive(Default)]
pub(super) struct Leadership {
    /// The chains that the leader does not coordinate itself. Followers keep a copy.
    pub(super) assigned: BTreeMap<ChainId, MemberId>,
    coordinators: BTreeMap<ChainId, Hysteresis>,
    /// Leadership never returns at once. A cosigner that has just given it away may be about to
    /// stop, and votes are signed while a transfer is being confirmed.
    leader: Hysteresis,
    held_until: Option<Instant>,
    transfers: Backoff,
}

impl Leadership {
    pub(super) fn hold(&mut self, now: Instant) {
        self.held_until = Some(now + OPERATOR_HOLD);
    }

    /// Forgets what applied to this cosigner as the leader.
    pub(super) fn follow(&mut self) {
        self.held_until = None;
        self.coordinators.values_mut().chain([&mut self.leader]).for_each(Hysteresis::cancel);
    }

    /// Copies the leader's assignments. A follower notes which new ones are returns, so that as the
    /// next leader it needs confirmation to reverse them.
    pub(super) fn adopt(&mut self, assigned: BTreeMap<ChainId, MemberId>, now: Instant) {
        for (chain, &coordinator) in &assigned {
            // A report may name any chain, so it must not add entries.
            if self.assigned.get(chain) != Some(&coordinator)
                && let Some(hysteresis) = self.coordinators.get_mut(chain)
            {
                hysteresis.record_if_return(coordinator, now);
            }
        }
        self.assigned = assigned;
    }

    /// Followers record the coordinators too, so that a new leader knows whom it has displaced.
    pub(super) fn record_coordinator(&mut self, chain: &ChainId, leader: MemberId, now: Instant) {
        let coordinator = self.assigned.get(chain).copied().unwrap_or(leader);
        self.coordinators.entry(chain.clone()).or_default().record_role(coordinator, now);
    }

    /// Updates the assignments on the leader. `best` has the best coordinator of each
    /// chain that has a node. Returns the peer that should become the leader.
    pub(super) fn plan(
        &mut self,
        me: MemberId,
        best: &BTreeMap<ChainId, MemberId>,
        now: Instant,
    ) -> Option<MemberId> {
        let is_held = self.held_until.is_some_and(|until| now < until);
        let is_one_site = best.values().collect::<BTreeSet<_>>().len() <= 1;

        let mut chain_counts: BTreeMap<MemberId, usize> = BTreeMap::new();
        for (chain, &best) in best {
            // If one cosigner is best for all chains, assigning them to it would undo the
            // operator's choice of leader.
            let wanted = if is_held && is_one_site { me } else { best };
            let mut coordinator = self.assigned.get(chain).copied().unwrap_or(me);
            let hysteresis = self.coordinators.entry(chain.clone()).or_default();
            if hysteresis.allows((wanted != coordinator).then_some(wanted), now) {
                coordinator = wanted;
                self.assigned.insert(chain.clone(), wanted);
            }
            *chain_counts.entry(coordinator).or_default() += 1;
        }
        self.assigned.retain(|_, coordinator| *coordinator != me);

        let is_needed = best.values().any(|best| *best == me);
        let peer = best.values().next().copied().filter(|_| !is_needed);
        let is_confirmed = self.leader.allows(peer, now);
        if !is_confirmed
            || is_held
            || chain_counts.contains_key(&me)
            || self.transfers.is_paused(now)
        {
            return None;
        }
        let (successor, _) = chain_counts.into_iter().max_by_key(|(_, count)| *count)?;
        self.transfers.record_failure(MOVE_BACKOFF, now);
        Some(successor)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn new_leader_needs_confirmation_to_reverse_the_return_that_its_predecessor_made() {
        let [me, predecessor] = [1, 2].map(|id| MemberId::new(id).unwrap());
        let chain = ChainId::new("test-1").unwrap();
        let with = |coordinator| BTreeMap::from([(chain.clone(), coordinator)]);
        let (mut leadership, now) = (Leadership::default(), Instant::now());
        leadership.record_coordinator(&chain, me, now);
        leadership.record_coordinator(&chain, predecessor, now);
        leadership.adopt(with(me), now);

        leadership.plan(me, &with(predecessor), now);
        assert_eq!(leadership.assigned, BTreeMap::new());

        leadership.plan(me, &with(predecessor), now + Duration::from_secs(2));
        assert_eq!(leadership.assigned, with(predecessor));
    }

    #[test]
    fn assignments_of_unknown_chains_are_not_kept() {
        let mut leadership = Leadership::default();
        let unknown = (ChainId::new("unknown-1").unwrap(), MemberId::new(1).unwrap());
        leadership.adopt(BTreeMap::from([unknown]), Instant::now());
        leadership.adopt(BTreeMap::new(), Instant::now());
        assert!(leadership.coordinators.is_empty() && leadership.assigned.is_empty());
    }
}
