//! The network distance to a peer, measured with pings.

use std::time::Duration;

use super::samples::Samples;
use crate::protocol::LinkTimes;

/// How many pings a distance needs before anything is moved because of it. The first ones compete
/// with the work of a new link.
const MIN_PINGS: usize = 5;
/// A link that stays slower for one to two such periods counts as having a longer route.
const PINGS_PER_PERIOD: u32 = 1800;
/// The most that a busy CPU is assumed to add to even the shortest ping.
const MAX_NOISE: Duration = Duration::from_millis(5);

/// The round-trip times of the latest pings on one link.
#[derive(Debug, Default)]
pub struct RoundTrips {
    pings: Samples,
    settled: Option<Duration>,
    /// The shortest pings of the current and the previous period.
    period_lows: [Option<Duration>; 2],
    period_pings: u32,
}

impl RoundTrips {
    /// Starts a link with the settled distance of the previous link to the same peer.
    pub(crate) fn resume(settled: Option<Duration>) -> Self {
        Self { settled, ..Self::default() }
    }

    pub fn record(&mut self, round_trip: Duration) {
        self.pings.record(round_trip);
        self.settled = self.settle();

        let [current, previous] = &mut self.period_lows;
        *current = Some(current.map_or(round_trip, |low| low.min(round_trip)));
        self.period_pings += 1;
        if self.period_pings == PINGS_PER_PERIOD {
            (*previous, self.period_pings) = (current.take(), 0);
        }
    }

    /// The shortest recent round trip, or zero before the first. Jitter, lost packets and a busy
    /// CPU only add to a round trip, so the minimum is the steadiest estimate.
    pub(crate) fn distance(&self) -> Duration {
        self.shortest().unwrap_or_default()
    }

    pub fn shortest(&self) -> Option<Duration> {
        self.pings.lowest()
    }

    pub(crate) fn times(&self) -> Option<LinkTimes> {
        let best = self.period_lows.iter().flatten().copied().min()?;
        Some(LinkTimes { best, typical: self.pings.median()? })
    }

    /// The distance for placement, once there are enough pings. It changes only as far as the pings
    /// contradict it, so that jitter is not mistaken for a new route.
    pub const fn settled_distance(&self) -> Option<Duration> {
        self.settled
    }

    /// Keeps the previous estimate as long as the recent pings allow it. The estimate is at most
    /// the shortest ping, and at least the shortest ping minus twice the spread of the pings.
    fn settle(&self) -> Option<Duration> {
        let sorted = self.pings.sorted();
        if sorted.len() < MIN_PINGS {
            return self.settled.min(self.pings.lowest());
        }

        // The longest ping is ignored, because it may include a retransmission.
        let [shortest, .., second_longest, _] = *sorted else { return None };
        let median = *sorted.get(sorted.len() / 2)?;

        // If the pings vary, even the shortest has probably waited for a CPU.
        let first_estimate = shortest.saturating_sub((median - shortest).min(MAX_NOISE));
        let lower_bound = shortest.saturating_sub((second_longest - shortest) * 2);
        Some(self.settled.unwrap_or(first_estimate).max(lower_bound).min(shortest))
    }
}

/// A generous estimate of the time that messages spend on the network over this distance. Timeouts
/// add it to the time that they allow for the work itself.
pub fn travel_allowance(distance: Duration) -> Duration {
    distance + distance / 4
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::signing::samples::WINDOW;

    #[test]
    fn settled_distance_leaves_out_the_delay_of_a_busy_cpu() {
        let settled = |millis: &[u64]| {
            let mut round_trips = RoundTrips::default();
            millis.iter().for_each(|&millis| round_trips.record(Duration::from_millis(millis)));
            round_trips.settled_distance().map(|distance| distance.as_millis())
        };
        assert_eq!(settled(&[20; 4]), None);
        assert_eq!(settled(&[20, 20, 220, 20, 21]), Some(20));
        assert_eq!(settled(&[31, 4, 12, 9, 48]), Some(0));
        assert_eq!(settled(&[70, 95, 88, 120, 81]), Some(65));
    }

    #[test]
    fn settled_distance_ignores_jitter_and_follows_a_new_route() {
        let mut round_trips = RoundTrips::default();
        let mut after = |millis: &[u64]| {
            millis.iter().for_each(|&millis| round_trips.record(Duration::from_millis(millis)));
            round_trips.settled_distance().unwrap().as_millis()
        };
        assert_eq!(after(&[20; WINDOW]), 20);
        assert_eq!(after(&[21, 26, 27, 25, 26, 27, 22, 26, 27, 26]), 20);
        assert_eq!(after(&[24, 25, 24, 27, 24, 26, 24, 25, 27, 24]), 20);

        assert_eq!(after(&[130, 131, 130, 130, 430, 130, 131, 130, 130, 130]), 128);
        assert_eq!(after(&[20]), 20);
    }

    #[test]
    fn best_ping_is_forgotten_after_an_hour() {
        let ms = Duration::from_millis;
        let mut round_trips = RoundTrips::default();
        round_trips.record(ms(20));
        for best in [20, 90] {
            (0..1800).for_each(|_| round_trips.record(ms(90)));
            assert_eq!(round_trips.times(), Some(LinkTimes { best: ms(best), typical: ms(90) }));
        }
    }

    #[test]
    fn distance_ignores_delayed_pings_and_follows_a_longer_route() {
        let ms = Duration::from_millis;
        let mut round_trips = RoundTrips::default();
        round_trips.record(ms(20));
        for _ in 1..WINDOW {
            round_trips.record(ms(300));
            assert_eq!(round_trips.distance(), ms(20));
        }
        round_trips.record(ms(300));
        assert_eq!(round_trips.distance(), ms(300));
    }
}
