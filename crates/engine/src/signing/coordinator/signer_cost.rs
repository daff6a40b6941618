//! What it [costs](crate::signing::cost) to ask one cosigner for a share.
//!
//! There are two estimates. The coordinator relies on the signers with the lowest *expected* cost.
//! If others would be faster in their *best case*, it asks those too, as spares. The first complete
//! set wins, so a signer that has recovered is used again within a second.

use std::time::{Duration, Instant};

use crate::signing::cost::MEASURING_INTERVAL;
use crate::signing::distance::travel_allowance;
use crate::signing::samples::Samples;

/// Assumed until a cosigner has answered once.
const DEFAULT_DELAY: Duration = Duration::from_millis(10);
/// The lower bound of the timeout. Tokio's timers have a granularity of one millisecond.
const MIN_HEDGE_TIMEOUT: Duration = Duration::from_millis(2);
/// The longest timeout before another signing set is opened, apart from the network distance.
pub(super) const MAX_HEDGE_TIMEOUT: Duration = Duration::from_millis(250);

#[derive(Debug, Default)]
pub(super) struct SignerCost {
    pub(super) distance: Duration,
    delays: Samples,
    asked_at: Option<Instant>,
    /// When it was first asked after its latest answer.
    waiting_since: Option<Instant>,
}

impl SignerCost {
    pub(super) fn record_request(&mut self, now: Instant) {
        self.asked_at = Some(now);
        self.waiting_since.get_or_insert(now);
    }

    pub(super) const fn stop_waiting(&mut self) {
        self.waiting_since = None;
    }

    pub(super) fn record_share(&mut self, took: Duration) {
        self.delays.record(took.saturating_sub(self.distance));
    }

    pub(super) fn expected(&self, now: Instant) -> Duration {
        let delay = self.delays.latest().max(self.delays.median()).unwrap_or(DEFAULT_DELAY);
        self.waited(now).max(self.distance + delay)
    }

    pub(super) fn best_case(&self, now: Instant) -> Duration {
        if self.asked_at.is_none_or(|at| now >= at + MEASURING_INTERVAL) {
            return self.distance;
        }
        self.waited(now).max(self.distance + self.delays.lowest().unwrap_or_default())
    }

    pub(super) fn is_measured(&self) -> bool {
        self.delays.latest().is_some()
    }

    /// How long to wait for the cosigner before another signing set is opened.
    pub(super) fn timeout(&self) -> Duration {
        let delay = self.delays.usually_within().unwrap_or(DEFAULT_DELAY);
        travel_allowance(self.distance) + delay.clamp(MIN_HEDGE_TIMEOUT, MAX_HEDGE_TIMEOUT)
    }

    fn waited(&self, now: Instant) -> Duration {
        self.waiting_since.map_or(Duration::ZERO, |since| now.saturating_duration_since(since))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    fn answer(cost: &mut SignerCost, millis: u32, now: Instant) {
        cost.record_request(now);
        cost.stop_waiting();
        cost.record_share(MS * millis);
    }

    #[test]
    fn stall_is_forgotten_with_the_next_fast_share() {
        let now = Instant::now();
        let mut cost = SignerCost { distance: MS * 20, ..SignerCost::default() };
        answer(&mut cost, 21, now);
        answer(&mut cost, 1800, now);
        assert_eq!((cost.expected(now), cost.best_case(now)), (MS * 1800, MS * 21));

        answer(&mut cost, 21, now);
        assert_eq!((cost.expected(now), cost.timeout()), (MS * 21, MS * 27));
    }

    #[test]
    fn silent_signer_is_worth_one_request_per_second() {
        let now = Instant::now();
        let mut cost = SignerCost { distance: MS * 20, ..SignerCost::default() };
        cost.record_request(now);
        assert_eq!(cost.best_case(now + MS * 999), MS * 999);
        assert_eq!(cost.best_case(now + MS * 1000), MS * 20);
        assert_eq!(cost.expected(now + MS * 1000), MS * 1000);
    }
}
