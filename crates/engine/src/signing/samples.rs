//! The latest measurements of one duration.

use std::collections::VecDeque;
use std::time::Duration;

/// How many samples are remembered.
pub(super) const WINDOW: usize = 10;

/// A window of samples. Unlike a mean, its median and minimum keep no trace of a single stall.
#[derive(Clone, Debug, Default)]
pub struct Samples {
    in_order: VecDeque<Duration>,
    sorted: Vec<Duration>,
}

impl Samples {
    pub fn record(&mut self, sample: Duration) {
        self.in_order.truncate(WINDOW - 1);
        self.in_order.push_front(sample);

        self.sorted.clear();
        self.sorted.extend(&self.in_order);
        self.sorted.sort_unstable();
    }

    pub(crate) fn sorted(&self) -> &[Duration] {
        &self.sorted
    }

    pub(crate) fn latest(&self) -> Option<Duration> {
        self.in_order.front().copied()
    }

    pub(crate) fn lowest(&self) -> Option<Duration> {
        self.sorted.first().copied()
    }

    /// The lower median.
    pub fn median(&self) -> Option<Duration> {
        self.sorted.get(self.sorted.len().checked_sub(1)? / 2).copied()
    }

    /// A delay that has lasted for several samples, and has not ended.
    pub(crate) fn lasting(&self) -> Duration {
        self.median().min(self.latest()).filter(|_| self.sorted.len() > 1).unwrap_or_default()
    }

    /// The time within which the next sample will most likely be. It grows with the spread, but to
    /// at most twice the median, because one stall says little about the next sample.
    pub(crate) fn usually_within(&self) -> Option<Duration> {
        let median = self.median()?;
        let spread = self.sorted.last()?.saturating_sub(self.lowest()?);
        Some(median + (spread * 2).clamp(median / 4, median))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn samples(millis: &[u64]) -> Samples {
        let mut samples = Samples::default();
        millis.iter().for_each(|&millis| samples.record(Duration::from_millis(millis)));
        samples
    }

    #[test]
    fn lasting_delay_needs_a_majority_and_ends_with_one_fast_sample() {
        let lasting = |millis| samples(millis).lasting().as_millis();
        assert_eq!(lasting(&[500]), 0);
        assert_eq!(lasting(&[1, 500]), 1);
        assert_eq!(lasting(&[1, 500, 500]), 500);
        assert_eq!(lasting(&[500, 500, 500, 1]), 1);
    }

    #[test]
    fn one_stall_at_most_doubles_the_usual_time() {
        let within = |millis| samples(millis).usually_within().map(|time| time.as_millis());
        assert_eq!(within(&[]), None);
        assert_eq!(within(&[8, 8, 8]), Some(10));
        assert_eq!(within(&[8, 7, 9]), Some(12));
        assert_eq!(within(&[8, 8, 5000]), Some(16));
    }
}
