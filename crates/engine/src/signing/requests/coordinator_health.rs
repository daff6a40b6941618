//! Tracks how well each peer coordinates this cosigner's requests, and chooses the coordinator.
//!
//! A malicious leader cannot cause a double sign, but it could deny every request or stay silent.
//! Raft would keep it as leader, so requests must be able to avoid it. They then go to a *deputy*:
//! a cosigner that coordinates in place of the leader.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use cosigner_core::privval::Fields;
use cosigner_core::types::{ChainId, Hrs, MemberId, Step};

use crate::backoff::{Backoff, BackoffPolicy};
use crate::protocol::RequestId;
use crate::signing::cost::is_clear_gain;
use crate::signing::placement::route::ChainRoute;
use crate::signing::samples::Samples;

/// The number of consecutive failures after which a peer is avoided.
const MAX_CONSECUTIVE_FAILURES: u32 = 3;
/// How long a failing peer is avoided.
const AVOIDANCE_BACKOFF: BackoffPolicy = BackoffPolicy {
    initial_delay: Duration::from_secs(10),
    max_delay: Duration::from_secs(640),
    reset_after: Duration::from_secs(3600),
};
/// No answer is expected to a request of this age.
const MAX_OVERDUE_AGE: Duration = Duration::from_secs(2);

/// A forwarded request that was not answered in time.
#[derive(Debug)]
pub(super) struct OverdueRequest {
    /// When it was forwarded.
    pub(super) sent: Instant,
    pub(super) chain: ChainId,
    pub(super) fields: Fields,
}

/// One cosigner's track record as a coordinator. It survives reconnects.
#[derive(Debug, Default)]
pub(super) struct CoordinatorHealth {
    /// Consecutive failures by chain and step, so that a peer cannot offset failures at one step
    /// with successes at another. The H/R/S of the last failure is kept too: if contents conflict,
    /// one H/R/S may fail repeatedly with any coordinator, so it counts once.
    failures: BTreeMap<(ChainId, Step), (u32, Hrs)>,
    avoided: Backoff,
    /// It was late, and has answered neither a request nor a ping since.
    pub(super) is_late: bool,
    pub(super) outstanding: BTreeMap<RequestId, OverdueRequest>,
    delays: BTreeMap<ChainId, Samples>,
}

impl CoordinatorHealth {
    pub(super) fn is_avoided(&self, now: Instant) -> bool {
        self.avoided.is_paused(now) || self.is_late
    }

    pub(super) fn avoid(&mut self, now: Instant) {
        self.failures.clear();
        self.avoided.record_failure(AVOIDANCE_BACKOFF, now);
    }

    /// Records a missed deadline, and forgets requests that are too old to expect an answer.
    pub(super) fn record_late(&mut self, id: RequestId, request: OverdueRequest, now: Instant) {
        self.outstanding.retain(|_, overdue| now < overdue.sent + MAX_OVERDUE_AGE);
        self.outstanding.insert(id, request);
    }

    /// Records a signature that took `delay` longer than the distance of its route.
    pub(super) fn record_success(&mut self, chain: &ChainId, step: Step, delay: Duration) {
        match self.delays.get_mut(chain) {
            Some(delays) => delays.record(delay),
            None => self.delays.entry(chain.clone()).or_default().record(delay),
        }
        self.failures.retain(|(failed, at), _| (failed, *at) != (chain, step));
    }

    pub(super) fn record_failure(&mut self, chain: ChainId, hrs: Hrs, now: Instant) {
        let (count, last) = self.failures.entry((chain, hrs.step)).or_insert((0, hrs));
        if *count > 0 && *last == hrs {
            return;
        }

        *last = hrs;
        *count = count.saturating_add(1);
        if *count >= MAX_CONSECUTIVE_FAILURES {
            self.avoid(now);
        }
    }

    /// `None` if it has not signed any request yet.
    pub(super) fn usual_delay(&self, chain: &ChainId) -> Option<Duration> {
        self.delays.get(chain)?.usually_within()
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Route {
    /// This cosigner coordinates the request.
    Here,
    /// A peer coordinates the request.
    To {
        member: MemberId,
        /// The peer is asked to coordinate although it is not the leader.
        deputy: bool,
    },
}

/// Chooses the coordinator from `candidates`, the reachable cosigners (including the local one)
/// that have not failed this request. Returns `None` if that set is empty.
///
/// The leader is preferred, or the cosigner to which it has assigned the chain. While there is no
/// leader, the `last` leader is preferred, because it knows which requests are in progress. Otherwise
/// the deputy is the cosigner with the lowest ID that is not clearly slower than another.
///
/// Any cosigner may coordinate, because safety depends only on each cosigner's double-sign rule.
/// Cosigners at one site choose the same deputy, which keeps their requests in one order while no
/// leader is known.
pub(super) fn route(
    me: MemberId,
    leader: Option<MemberId>,
    last: Option<MemberId>,
    chain: Option<&ChainRoute>,
    candidates: &BTreeSet<MemberId>,
) -> Option<Route> {
    let is_candidate = |member: &MemberId| candidates.contains(member);
    let last = if leader.is_none() { last } else { None };
    let preferred = [chain.and_then(|chain| chain.assigned), leader, last];

    let near_deputy = || {
        let cost = |member: &MemberId| chain?.costs.get(member).copied();
        let best = candidates.iter().filter_map(cost).min();
        let is_slow = |member: &MemberId| {
            cost(member).zip(best).is_some_and(|(cost, best)| is_clear_gain(cost, best))
        };
        candidates.iter().copied().find(|member| !is_slow(member))
    };

    let member = preferred.into_iter().flatten().find(is_candidate).or_else(near_deputy)?;
    let deputy = leader != Some(member);
    Some(if member == me { Route::Here } else { Route::To { member, deputy } })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(number: u64) -> MemberId {
        MemberId::new(number).unwrap()
    }

    fn ids(numbers: &[u64]) -> BTreeSet<MemberId> {
        numbers.iter().map(|&number| id(number)).collect()
    }

    #[test]
    fn requests_are_routed_to_a_reachable_leader() {
        assert_eq!(route(id(2), Some(id(2)), None, None, &ids(&[1, 2, 3])), Some(Route::Here));
        let to_leader = Route::To { member: id(3), deputy: false };
        assert_eq!(route(id(2), Some(id(3)), None, None, &ids(&[1, 2, 3])), Some(to_leader));
    }

    #[test]
    fn cosigners_choose_the_same_deputy_without_a_leader() {
        let deputy = Some(Route::To { member: id(1), deputy: true });
        assert_eq!(route(id(2), None, None, None, &ids(&[1, 2, 3])), deputy);
        assert_eq!(route(id(3), None, None, None, &ids(&[1, 2, 3])), deputy);
        assert_eq!(route(id(1), None, None, None, &ids(&[1, 2, 3])), Some(Route::Here));
    }

    #[test]
    fn previous_leader_coordinates_until_another_is_elected() {
        let last = Some(id(3));
        let to_last = Some(Route::To { member: id(3), deputy: true });
        assert_eq!(route(id(2), None, last, None, &ids(&[1, 2, 3])), to_last);
        assert_eq!(route(id(3), None, last, None, &ids(&[1, 2, 3])), Some(Route::Here));
        let lowest = Some(Route::To { member: id(1), deputy: true });
        assert_eq!(
            route(id(2), None, last, None, &ids(&[1, 2])),
            lowest,
            "previous leader is offline"
        );
        assert_eq!(
            route(id(2), Some(id(4)), last, None, &ids(&[1, 2, 3])),
            lowest,
            "a new leader is known"
        );
    }

    #[test]
    fn assigned_cosigner_is_preferred_and_a_distant_deputy_is_avoided() {
        let costs = [(1, 260), (2, 40), (3, 20)];
        let costs = costs.map(|(member, millis)| (id(member), Duration::from_millis(millis)));
        let chain =
            ChainRoute { assigned: Some(id(2)), costs: costs.into(), ..ChainRoute::default() };
        let route = |candidates| route(id(3), Some(id(4)), None, Some(&chain), &ids(candidates));

        assert_eq!(route(&[1, 2, 3, 4]), Some(Route::To { member: id(2), deputy: true }));
        assert_eq!(route(&[1, 3, 4]), Some(Route::To { member: id(4), deputy: false }));
        assert_eq!(route(&[1, 3]), Some(Route::Here));
    }

    #[test]
    fn leader_that_cannot_sign_is_replaced_by_a_deputy() {
        assert_eq!(route(id(2), Some(id(1)), None, None, &ids(&[2, 3])), Some(Route::Here));
        let deputy = Some(Route::To { member: id(2), deputy: true });
        assert_eq!(route(id(3), Some(id(1)), None, None, &ids(&[2, 3])), deputy);
        assert_eq!(route(id(3), Some(id(1)), None, None, &ids(&[3])), Some(Route::Here));
    }

    #[test]
    fn leader_that_cannot_sign_routes_to_a_deputy_if_any() {
        let deputy = Some(Route::To { member: id(2), deputy: true });
        assert_eq!(route(id(1), Some(id(1)), None, None, &ids(&[2, 3])), deputy);
        assert_eq!(route(id(1), Some(id(1)), None, None, &ids(&[])), None);
    }
}
