//! Exponential backoff: a delay that doubles with each failure, and resets after a long time
//! without failures.

use std::time::{Duration, Instant};

#[derive(Clone, Copy, Debug)]
pub struct BackoffPolicy {
    pub initial_delay: Duration,
    pub max_delay: Duration,
    /// The delay is reset if this much time passes between the end of a delay and the next failure.
    pub reset_after: Duration,
}

/// The backoff state for one peer or service.
#[derive(Clone, Copy, Debug, Default)]
pub struct Backoff {
    failures: u32,
    until: Option<Instant>,
}

impl Backoff {
    /// Counts a failure, and returns the time at which its delay ends.
    pub fn record_failure(&mut self, policy: BackoffPolicy, now: Instant) -> Instant {
        if self.until.is_some_and(|until| now >= until + policy.reset_after) {
            self.failures = 0;
        }

        let delay = policy.initial_delay.saturating_mul(2_u32.saturating_pow(self.failures));
        self.failures = self.failures.saturating_add(1);
        *self.until.insert(now + delay.min(policy.max_delay))
    }

    pub fn is_paused(&self, now: Instant) -> bool {
        self.until.is_some_and(|until| until > now)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backoff_doubles_up_to_the_maximum_and_eventually_resets() {
        let [first, longest, forgiven_after] = [2, 10, 60].map(Duration::from_secs);
        let mut backoff = Backoff::default();
        let mut now = Instant::now();
        let mut pause = |after: u64| {
            now += Duration::from_secs(after);
            assert!(!backoff.is_paused(now));
            let until = backoff.record_failure(
                BackoffPolicy {
                    initial_delay: first,
                    max_delay: longest,
                    reset_after: forgiven_after,
                },
                now,
            );
            assert!(backoff.is_paused(now));
            (until - std::mem::replace(&mut now, until)).as_secs()
        };

        assert_eq!([0, 0, 0, 0, 59, 60].map(&mut pause), [2, 4, 8, 10, 10, 2]);
        assert!((0..100).all(|_| pause(0) <= 10));
    }
}
