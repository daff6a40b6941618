//! The record of a member as the coordinator of requests of this node.
//!
//! A dishonest leader cannot cause a double sign, but it could deny every request or stay silent.
//! Raft would keep it as leader, so requests must be able to avoid it.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use crate::backoff::{Backoff, Pauses};
use crate::privval::Fields;
use crate::protocol::RequestId;
use crate::signing::latency_estimator::LatencyEstimator;
use crate::types::{ChainId, Hrs, Step};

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
    /// How long the member takes to answer a request, by chain.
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
