//! The record of a member as the coordinator of requests of this node.
//!
//! A dishonest leader cannot cause a double sign, but it could deny every request or stay silent.
//! Raft would keep it as leader, so requests must be able to avoid it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use crate::backoff::{Backoff, Pauses};
use crate::privval::Fields;
use crate::protocol::RequestId;
use crate::signing::latency_estimator::LatencyEstimator;
use crate::types::{ChainId, Hrs, MemberId, Step};

/// Failures in a row after which a member is avoided.
const MOST_FAILURES: u32 = 3;
const AVOIDED: Pauses = Pauses {
    first: Duration::from_secs(10),
    longest: Duration::from_secs(640),
    forgiven_after: Duration::from_secs(3600),
};
/// After a missed deadline, it is avoided for this long, or until it answers.
const LATE_FOR: Duration = Duration::from_secs(2);

/// A forwarded request that was not answered in time.
#[derive(Debug)]
pub(super) struct Outstanding {
    /// When it was forwarded.
    pub(super) sent: Instant,
    pub(super) chain: ChainId,
    pub(super) fields: Fields,
}

/// The record of one member. It survives reconnects.
#[derive(Debug, Default)]
pub(super) struct CoordinatorHealth {
    /// Failures in a row by chain and step, so that a member that fails only some of them cannot
    /// make up for it with the others. Also the H/R/S of the last failure: if contents conflict,
    /// one step may fail repeatedly with any coordinator, and counts once.
    failures: BTreeMap<(ChainId, Step), (u32, Hrs)>,
    avoided: Backoff,
    /// When it last failed to answer a request in time, unless it has answered anything since.
    pub(super) late_since: Option<Instant>,
    pub(super) outstanding: BTreeMap<RequestId, Outstanding>,
    speed: BTreeMap<ChainId, LatencyEstimator>,
}

impl CoordinatorHealth {
    pub(super) fn is_avoided(&self, now: Instant) -> bool {
        self.avoided.is_paused(now) || self.late_since.is_some_and(|since| now < since + LATE_FOR)
    }

    pub(super) fn avoid(&mut self, now: Instant) {
        self.failures.clear();
        self.avoided.pause(AVOIDED, now);
    }

    /// The member has missed a deadline. No answer is expected any more to requests that are late for long.
    pub(super) fn record_late(&mut self, id: RequestId, request: Outstanding, now: Instant) {
        self.late_since = Some(now);
        self.outstanding.retain(|_, it| now < it.sent + LATE_FOR);
        self.outstanding.insert(id, request);
    }

    /// The member has signed a request within this time.
    pub(super) fn record_success(
        &mut self,
        chain: ChainId,
        step: Step,
        took: Duration,
        now: Instant,
    ) {
        self.speed.entry(chain.clone()).or_default().sample(took, now);
        self.failures.remove(&(chain, step));
    }

    pub(super) fn record_failure(&mut self, chain: ChainId, hrs: Hrs, now: Instant) {
        let (count, last) = self.failures.entry((chain, hrs.step)).or_insert((0, hrs));
        if *count > 0 && *last == hrs {
            return;
        }
        *last = hrs;
        *count = count.saturating_add(1);
        if *count >= MOST_FAILURES {
            self.avoid(now);
        }
    }

    /// About the 99th percentile of its answer times. `None` if it has not signed any forwarded
    /// request yet.
    pub(super) fn usually_answers_within(&self, chain: &ChainId) -> Option<Duration> {
        self.speed.get(chain)?.usually_within()
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Route {
    /// This node coordinates it.
    Here,
    /// Another member does.
    To {
        member: MemberId,
        /// It is asked to coordinate although it does not lead.
        deputy: bool,
    },
}

/// Sends a request to the leader if it is able, else to a deputy. While there is no leader, that is
/// the `last` leader if it is able, because it knows which requests were begun, else the able
/// member with the lowest id. `able` are the reachable members, this one included, that have not
/// failed this request. `None` if there is none.
///
/// Any member may coordinate, because safety depends only on the rule of each cosigner. All members
/// choose the same deputy, which keeps requests in one order while no leader is known.
pub(super) fn route(
    me: MemberId,
    leader: Option<MemberId>,
    last: Option<MemberId>,
    able: &BTreeSet<MemberId>,
) -> Option<Route> {
    let is_able = |member: &MemberId| able.contains(member);
    let last = if leader.is_none() { last } else { None };
    let leader = leader.filter(is_able);
    let member = leader.or(last.filter(is_able)).or_else(|| able.first().copied())?;
    let deputy = leader.is_none();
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
    fn goes_to_the_leader_while_it_can_be_reached() {
        assert_eq!(route(id(2), Some(id(2)), None, &ids(&[1, 2, 3])), Some(Route::Here));
        let to_leader = Route::To { member: id(3), deputy: false };
        assert_eq!(route(id(2), Some(id(3)), None, &ids(&[1, 2, 3])), Some(to_leader));
    }

    #[test]
    fn all_members_name_the_same_deputy_while_there_is_no_leader() {
        let deputy = Some(Route::To { member: id(1), deputy: true });
        assert_eq!(route(id(2), None, None, &ids(&[1, 2, 3])), deputy);
        assert_eq!(route(id(3), None, None, &ids(&[1, 2, 3])), deputy);
        assert_eq!(route(id(1), None, None, &ids(&[1, 2, 3])), Some(Route::Here));
    }

    #[test]
    fn who_led_last_goes_on_until_another_one_leads() {
        let last = Some(id(3));
        let to_last = Some(Route::To { member: id(3), deputy: true });
        assert_eq!(route(id(2), None, last, &ids(&[1, 2, 3])), to_last);
        assert_eq!(route(id(3), None, last, &ids(&[1, 2, 3])), Some(Route::Here));
        let lowest = Some(Route::To { member: id(1), deputy: true });
        assert_eq!(route(id(2), None, last, &ids(&[1, 2])), lowest, "it is gone");
        assert_eq!(route(id(2), Some(id(4)), last, &ids(&[1, 2, 3])), lowest, "it leads no more");
    }

    #[test]
    fn an_unable_leader_counts_as_none() {
        assert_eq!(route(id(2), Some(id(1)), None, &ids(&[2, 3])), Some(Route::Here));
        let deputy = Some(Route::To { member: id(2), deputy: true });
        assert_eq!(route(id(3), Some(id(1)), None, &ids(&[2, 3])), deputy);
        assert_eq!(route(id(3), Some(id(1)), None, &ids(&[3])), Some(Route::Here));
    }

    #[test]
    fn a_leader_that_is_not_able_itself_asks_a_deputy_and_nobody_if_there_is_none() {
        let deputy = Some(Route::To { member: id(2), deputy: true });
        assert_eq!(route(id(1), Some(id(1)), None, &ids(&[2, 3])), deputy);
        assert_eq!(route(id(1), Some(id(1)), None, &ids(&[])), None);
    }
}
