//! How far a member can be relied on, given its past behaviour.

use std::time::{Duration, Instant};

/// How long a member is asked last after it has cheated. The time doubles with each case,
const FIRST: Duration = Duration::from_secs(2);
/// up to `FIRST << MOST_DOUBLED`, which is 17 minutes.
const MOST_DOUBLED: u32 = 9;
/// After this long without cheating, the count starts again.
const FORGIVEN: Duration = Duration::from_secs(3600);
/// The number of refusals in a row at which a member is asked last.
const MOST_REFUSALS: u32 = 3;

/// The record of one member. Penalties survive reconnects.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Penalty {
    penalised_until: Option<Instant>,
    times: u32,
    refusals: u32,
}

impl Penalty {
    /// The member has cheated. Further cases during a penalty count as the same one.
    pub(crate) fn penalise(&mut self, now: Instant) {
        if self.is_penalised(now) {
            return;
        }
        if self
            .penalised_until
            .is_some_and(|until| now.saturating_duration_since(until) >= FORGIVEN)
        {
            self.times = 0;
        }
        self.penalised_until = Some(now + FIRST * 2_u32.pow(self.times.min(MOST_DOUBLED)));
        self.times = self.times.saturating_add(1);
    }

    pub(crate) fn is_penalised(&self, now: Instant) -> bool {
        self.penalised_until.is_some_and(|until| until > now)
    }

    /// The member has refused what others signed. `true` if it keeps doing so.
    pub(crate) const fn refused(&mut self) -> bool {
        self.refusals = self.refusals.saturating_add(1);
        self.refusals >= MOST_REFUSALS
    }

    /// The member has given a valid share.
    pub(crate) const fn gave(&mut self) {
        self.refusals = 0;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn who_cheats_again_is_asked_last_for_longer_and_forgiven_in_the_end() {
        let mut now = Instant::now();
        let mut penalty = Penalty::default();
        assert!(!penalty.is_penalised(now));
        let mut last = Duration::ZERO;
        for _ in 0..MOST_DOUBLED {
            penalty.penalise(now);
            penalty.penalise(now);
            let lasts = penalty.penalised_until.unwrap() - now;
            assert!(lasts > last);
            last = lasts;
            now += lasts;
            assert!(!penalty.is_penalised(now));
        }
        for _ in 0..100 {
            penalty.penalise(now);
            assert!(penalty.penalised_until.unwrap() - now <= FIRST * 2_u32.pow(MOST_DOUBLED));
            now = penalty.penalised_until.unwrap();
        }
        now += FORGIVEN;
        penalty.penalise(now);
        assert_eq!(penalty.penalised_until.unwrap() - now, FIRST);
    }

    #[test]
    fn refusals_count_in_a_row() {
        let mut penalty = Penalty::default();
        assert!(!penalty.refused() && !penalty.refused());
        penalty.gave();
        assert!(!penalty.refused() && !penalty.refused() && penalty.refused());
    }
}
