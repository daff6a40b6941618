//! A pause that doubles with each failure, and begins anew after a long time without one.

use std::time::{Duration, Instant};

#[derive(Clone, Copy, Debug)]
pub struct Pauses {
    pub first: Duration,
    pub longest: Duration,
    /// So long after a pause has ended, the next one is a first one again.
    pub forgiven_after: Duration,
}

/// The failures of one member or service.
#[derive(Clone, Copy, Debug, Default)]
pub struct Backoff {
    failures: u32,
    until: Option<Instant>,
}

impl Backoff {
    /// Counts a failure, and returns when its pause ends.
    pub fn pause(&mut self, pauses: Pauses, now: Instant) -> Instant {
        if self.until.is_some_and(|until| now >= until + pauses.forgiven_after) {
            self.failures = 0;
        }
        let pause = pauses.first.saturating_mul(2_u32.saturating_pow(self.failures));
        self.failures = self.failures.saturating_add(1);
        *self.until.insert(now + pause.min(pauses.longest))
    }

    pub fn is_paused(&self, now: Instant) -> bool {
        self.until.is_some_and(|until| until > now)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pauses_double_up_to_the_longest_and_are_forgiven_in_the_end() {
        let [first, longest, forgiven_after] = [2, 10, 60].map(Duration::from_secs);
        let (mut backoff, mut now) = (Backoff::default(), Instant::now());
        let mut pause = |after: u64| {
            now += Duration::from_secs(after);
            assert!(!backoff.is_paused(now));
            let until = backoff.pause(Pauses { first, longest, forgiven_after }, now);
            assert!(backoff.is_paused(now));
            (until - std::mem::replace(&mut now, until)).as_secs()
        };
        assert_eq!([0, 0, 0, 0, 59, 60].map(&mut pause), [2, 4, 8, 10, 10, 2]);
        assert!((0..100).all(|_| pause(0) <= 10));
    }
}
