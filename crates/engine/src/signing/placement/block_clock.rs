//! Measures a chain's block interval from the heights that are signed while a node is using a
//! connection.
//!
//! A new height shows only at the next request, which can be up to a block later. One sample can
//! therefore be as short as the gap between two votes, but two in a row cannot.

use std::time::{Duration, Instant};

use cosigner_core::types::Height;

#[derive(Default)]
pub(super) struct BlockClock {
    height: Option<Height>,
    /// `None` for the first height, which may have begun long before this cosigner got the node.
    began: Option<Instant>,
    last_sample: Option<Duration>,
    interval: Option<Duration>,
}

impl BlockClock {
    pub(super) fn observe(&mut self, signed: Height, now: Instant) {
        if signed <= *self.height.get_or_insert(signed) {
            return;
        }
        self.height = Some(signed);
        let Some(began) = self.began.replace(now) else { return };

        let sample = now.saturating_duration_since(began);
        let previous = self.last_sample.replace(sample);
        self.interval = match self.interval {
            Some(interval) => Some((interval * 3 + sample) / 4),
            None => previous.map(|previous| previous.max(sample)),
        };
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
            clock.observe(Height::new(signed).unwrap(), start + Duration::from_secs(second));
        }
        clock.interval().map(|interval| interval.as_secs())
    }

    #[test]
    fn gap_between_two_votes_is_not_taken_for_the_interval() {
        // The connection begins with the late precommit of height 24.
        let requests = [(0, 23), (2, 24), (3, 25), (8, 25), (9, 26)];
        assert_eq!(interval_after(&requests[..4]), None);
        assert_eq!(interval_after(&requests), Some(6));
    }

    #[test]
    fn short_second_sample_does_not_lower_the_first_estimate() {
        // The prevote of height 25 fails, so that height first shows at the next prevote.
        let requests = [(0, 23), (1, 24), (6, 24), (7, 24), (12, 25), (13, 26)];
        assert_eq!(interval_after(&requests), Some(11));
    }
}
