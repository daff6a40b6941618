//! Measures a chain's block interval on one connection to a node.
//!
//! A request's own height has not been checked yet, so the clock watches the highest signature
//! instead. If that has risen between two requests, the earlier request began the new height.

use std::mem;
use std::time::{Duration, Instant};

use cosigner_core::types::Height;

#[derive(Default)]
pub(super) struct BlockClock {
    /// When the last request arrived, and the highest signed height at that time.
    last_request: Option<(Instant, Option<Height>)>,
    /// The first height is not timed, because it may have begun long before the node accepted the
    /// connection.
    is_past_first_height: bool,
    height_began: Option<Instant>,
    interval: Option<Duration>,
}

impl BlockClock {
    pub(super) fn on_request(&mut self, signed: Option<Height>, now: Instant) {
        let Some((asked, signed_before)) = self.last_request.replace((now, signed)) else { return };
        if signed <= signed_before || !mem::replace(&mut self.is_past_first_height, true) {
            return;
        }

        if let Some(began) = self.height_began.replace(asked) {
            let latest = asked.saturating_duration_since(began);
            self.interval = Some((self.interval.unwrap_or(latest) * 3 + latest) / 4);
        }
    }

    pub(super) const fn interval(&self) -> Option<Duration> {
        self.interval
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The interval in seconds after these requests. Each is its time in seconds, and the highest
    /// height that was signed before it.
    fn interval_after(requests: &[(u64, i64)]) -> Option<u64> {
        let (mut clock, start) = (BlockClock::default(), Instant::now());
        for &(second, signed) in requests {
            clock.on_request(Height::new(signed).ok(), start + Duration::from_secs(second));
        }
        clock.interval().map(|interval| interval.as_secs())
    }

    #[test]
    fn first_height_is_not_timed() {
        // The connection begins with the late precommit of height 24.
        let requests = [(0, 23), (2, 24), (3, 25), (8, 25), (9, 26)];
        assert_eq!(interval_after(&requests[..4]), None);
        assert_eq!(interval_after(&requests), Some(6));
    }

    #[test]
    fn lost_prevote_does_not_make_the_gap_between_two_votes_an_interval() {
        // The prevote of height 25 fails, so its signature is first seen at height 26.
        let requests = [(0, 23), (1, 24), (6, 24), (7, 24), (12, 25), (13, 26)];
        assert_eq!(interval_after(&requests), Some(5));
    }
}
