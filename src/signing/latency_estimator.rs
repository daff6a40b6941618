//! Estimates how long a cosigner takes to answer, in order to ask the fastest cosigners and to
//! detect late answers.

use std::time::{Duration, Instant};

/// Assumed until a cosigner has answered once.
const DEFAULT_LATENCY: Duration = Duration::from_millis(10);
/// The lower bound of the timeout. Tokio's timers have a granularity of one millisecond.
const MIN_HEDGE_TIMEOUT: Duration = Duration::from_millis(2);
/// The longest timeout before another signing set is opened, apart from the network distance.
pub(crate) const MAX_HEDGE_TIMEOUT: Duration = Duration::from_millis(250);
/// The estimate halves after this long without a sample, so that a slow cosigner is tried again.
const HALF_LIFE: Duration = Duration::from_secs(5);

/// The smoothed answer time of one cosigner (mean and deviation as in RFC 6298).
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct LatencyEstimator {
    stats: Option<LatencyStats>,
}

#[derive(Clone, Copy, Debug)]
struct LatencyStats {
    mean: Duration,
    deviation: Duration,
    at: Instant,
}

impl LatencyEstimator {
    pub(crate) fn sample(&mut self, took: Duration, now: Instant) {
        let stats = match self.stats {
            None => LatencyStats { mean: took, deviation: took / 2, at: now },
            Some(old) => LatencyStats {
                mean: (old.mean * 7 + took) / 8,
                deviation: (old.deviation * 3 + old.mean.abs_diff(took)) / 4,
                at: now,
            },
        };
        self.stats = Some(stats);
    }

    /// Expected answer time. It halves with every half-life without a sample.
    pub(crate) fn expected(&self, now: Instant) -> Duration {
        let Some(stats) = self.stats else { return DEFAULT_LATENCY };
        let half_lives = now.saturating_duration_since(stats.at).as_secs() / HALF_LIFE.as_secs();
        let halved = u32::try_from(half_lives.min(20)).unwrap_or(20);
        stats.mean / 2_u32.pow(halved)
    }

    /// Whether the cosigner has ever answered, and is expected to take at least `threshold`.
    pub(crate) fn is_at_least(&self, threshold: Duration, now: Instant) -> bool {
        self.stats.is_some() && self.expected(now) >= threshold
    }

    /// About the 99th percentile of the answer times, but at most twice the mean, because one stall
    /// says little about the next answers. `None` if the cosigner has never answered.
    pub(crate) fn usually_within(&self) -> Option<Duration> {
        self.stats.map(|known| known.mean + (known.deviation * 4).min(known.mean))
    }

    /// How long to wait for the cosigner before another signing set is opened.
    pub(crate) fn timeout(&self) -> Duration {
        self.usually_within().unwrap_or(DEFAULT_LATENCY).clamp(MIN_HEDGE_TIMEOUT, MAX_HEDGE_TIMEOUT)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slow_peer_latency_estimate_decays_over_time() {
        let start = Instant::now();
        let mut latency = LatencyEstimator::default();
        assert_eq!(latency.expected(start), DEFAULT_LATENCY);
        for _ in 0..50 {
            latency.sample(Duration::from_millis(400), start);
        }
        assert!(latency.expected(start) > Duration::from_millis(390));
        assert_eq!(latency.timeout(), MAX_HEDGE_TIMEOUT);
        assert!(latency.expected(start + HALF_LIFE * 10) < Duration::from_millis(1));
    }

    #[test]
    fn fast_peer_gets_the_minimum_hedge_timeout() {
        let start = Instant::now();
        let mut latency = LatencyEstimator::default();
        for _ in 0..50 {
            latency.sample(Duration::from_micros(300), start);
        }
        assert_eq!(latency.timeout(), MIN_HEDGE_TIMEOUT);
    }

    #[test]
    fn latency_estimate_is_a_weighted_moving_average() {
        let start = Instant::now();
        let ms = Duration::from_millis;
        let mut latency = LatencyEstimator::default();
        latency.sample(ms(8), start);
        assert_eq!((latency.expected(start), latency.timeout()), (ms(8), ms(2 * 8)));
        latency.sample(ms(16), start);
        assert_eq!((latency.expected(start), latency.timeout()), (ms(9), ms(2 * 9)));
        assert_eq!(latency.expected(start + HALF_LIFE - ms(1)), ms(9));
        assert_eq!(latency.expected(start + HALF_LIFE), ms(9) / 2);
    }

    #[test]
    fn peer_without_recent_samples_is_not_considered_slow() {
        let start = Instant::now();
        let ms = Duration::from_millis;
        let mut latency = LatencyEstimator::default();
        assert!(latency.usually_within().is_none() && !latency.is_at_least(ms(1), start));
        latency.sample(ms(60), start);
        assert_eq!(latency.usually_within(), Some(ms(2 * 60)));
        assert!(latency.is_at_least(ms(60), start));
        assert!(!latency.is_at_least(ms(60), start + HALF_LIFE));
    }
}
