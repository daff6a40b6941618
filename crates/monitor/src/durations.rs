//! Counts durations in the buckets of a Prometheus histogram.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

/// Upper bounds in seconds: from 0.5 ms, the fastest vote, to 5 s, after which CometBFT closes the
/// connection.
pub(crate) const BOUNDS: [f64; 13] =
    [0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0];

#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Durations {
    /// The count of each bucket, not cumulative.
    within: [u64; BOUNDS.len()],
    pub(crate) count: u64,
    pub(crate) sum: f64,
}

/// [`Durations`] that one thread writes and another reads. Clones share the same counts.
#[derive(Clone, Debug, Default)]
pub struct SharedDurations(Arc<Mutex<Durations>>);

impl Durations {
    pub fn observe(&mut self, took: Duration) {
        let seconds = took.as_secs_f64();
        self.count = self.count.saturating_add(1);
        self.sum += seconds;
        let bucket = BOUNDS.iter().zip(&mut self.within).find(|(bound, _)| seconds <= **bound);
        if let Some((_, within)) = bucket {
            *within = within.saturating_add(1);
        }
    }

    /// Returns each bound with the count of its bucket. The last bucket has no bound.
    pub(crate) fn buckets(&self) -> Vec<(f64, u64)> {
        let bounded: u64 = self.within.iter().sum();
        let mut buckets: Vec<(f64, u64)> = BOUNDS.into_iter().zip(self.within).collect();
        buckets.push((f64::INFINITY, self.count.saturating_sub(bounded)));
        buckets
    }
}

impl SharedDurations {
    pub fn observe(&self, took: Duration) {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).observe(took);
    }

    pub fn snapshot(&self) -> Durations {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn duration_is_counted_in_the_smallest_matching_bucket() {
        let mut durations = Durations::default();
        for micros in [1, 500, 501, 5_000_000, 5_000_001] {
            durations.observe(Duration::from_micros(micros));
        }

        let buckets = durations.buckets();
        assert_eq!(buckets[0], (0.0005, 2));
        assert_eq!(buckets[1], (0.001, 1));
        assert_eq!(buckets[12], (5.0, 1));
        assert_eq!(buckets[13], (f64::INFINITY, 1));
        assert_eq!(durations.count, 5);
        assert_eq!(buckets.iter().map(|(_, count)| count).sum::<u64>(), 5);
        assert!((durations.sum - 10.001_003).abs() < 1e-9, "{}", durations.sum);
    }
}
