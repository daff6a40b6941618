//! Estimates how long a member takes to answer, so that the fastest are asked and late ones are
//! noticed.

use std::time::{Duration, Instant};

/// Assumed until a member has answered once.
const UNKNOWN: Duration = Duration::from_millis(10);
/// The shortest timeout. Timers of tokio have a granularity of one millisecond.
const SHORTEST_TIMEOUT: Duration = Duration::from_millis(2);
/// The longest timeout before another signing set is opened.
pub(crate) const LONGEST_TIMEOUT: Duration = Duration::from_millis(250);
/// The estimate halves after this long without a sample, so that a slow member is tried again.
const HALF_LIFE: Duration = Duration::from_secs(5);

/// Smoothed answer time of one member (mean and deviation as in RFC 6298).
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct LatencyEstimator {
    sampled: Option<Sampled>,
}

#[derive(Clone, Copy, Debug)]
struct Sampled {
    mean: Duration,
    deviation: Duration,
    at: Instant,
}

impl LatencyEstimator {
    pub(crate) fn sample(&mut self, took: Duration, now: Instant) {
        let sampled = match self.sampled {
            None => Sampled { mean: took, deviation: took / 2, at: now },
            Some(old) => Sampled {
                mean: (old.mean * 7 + took) / 8,
                deviation: (old.deviation * 3 + old.mean.abs_diff(took)) / 4,
                at: now,
            },
        };
        self.sampled = Some(sampled);
    }

    /// Expected answer time. It halves with every half-life without a sample.
    pub(crate) fn expected(&self, now: Instant) -> Duration {
        let Some(sampled) = self.sampled else { return UNKNOWN };
        let half_lives = now.saturating_duration_since(sampled.at).as_secs() / HALF_LIFE.as_secs();
        let halved = u32::try_from(half_lives.min(20)).unwrap_or(20);
        sampled.mean / 2_u32.pow(halved)
    }

    /// Whether it has answered, and is expected to take at least this long.
    pub(crate) fn is_known_to_take(&self, long: Duration, now: Instant) -> bool {
        self.sampled.is_some() && self.expected(now) >= long
    }

    /// About the 99th percentile of the member's answer times, but at most twice the mean, because
    /// one stall says little about the next answers. `None` if it has never answered.
    pub(crate) fn usually_within(&self) -> Option<Duration> {
        self.sampled.map(|known| known.mean + (known.deviation * 4).min(known.mean))
    }

    /// How long to wait for the member before another signing set is opened.
    pub(crate) fn timeout(&self) -> Duration {
        self.usually_within().unwrap_or(UNKNOWN).clamp(SHORTEST_TIMEOUT, LONGEST_TIMEOUT)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slow_member_is_expected_to_be_slow_and_tried_again_later() {
        let start = Instant::now();
        let mut latency = LatencyEstimator::default();
        assert_eq!(latency.expected(start), UNKNOWN);
        for _ in 0..50 {
            latency.sample(Duration::from_millis(400), start);
        }
        assert!(latency.expected(start) > Duration::from_millis(390));
        assert_eq!(latency.timeout(), LONGEST_TIMEOUT);
        assert!(latency.expected(start + HALF_LIFE * 10) < Duration::from_millis(1));
    }

    #[test]
    fn a_fast_member_is_late_after_two_milliseconds() {
        let start = Instant::now();
        let mut latency = LatencyEstimator::default();
        for _ in 0..50 {
            latency.sample(Duration::from_micros(300), start);
        }
        assert_eq!(latency.timeout(), SHORTEST_TIMEOUT);
    }

    #[test]
    fn each_answer_counts_an_eighth_and_what_they_differ_by_a_quarter() {
        let (start, ms) = (Instant::now(), Duration::from_millis);
        let mut latency = LatencyEstimator::default();
        latency.sample(ms(8), start);
        assert_eq!((latency.expected(start), latency.timeout()), (ms(8), ms(2 * 8)));
        latency.sample(ms(16), start);
        assert_eq!((latency.expected(start), latency.timeout()), (ms(9), ms(2 * 9)));
        assert_eq!(latency.expected(start + HALF_LIFE - ms(1)), ms(9));
        assert_eq!(latency.expected(start + HALF_LIFE), ms(9) / 2);
    }

    #[test]
    fn who_has_never_answered_is_not_known_to_take_long_nor_is_who_did_so_long_ago() {
        let (start, ms) = (Instant::now(), Duration::from_millis);
        let mut latency = LatencyEstimator::default();
        assert!(latency.usually_within().is_none() && !latency.is_known_to_take(ms(1), start));
        latency.sample(ms(60), start);
        assert_eq!(latency.usually_within(), Some(ms(2 * 60)));
        assert!(latency.is_known_to_take(ms(60), start));
        assert!(!latency.is_known_to_take(ms(60), start + HALF_LIFE));
    }
}
