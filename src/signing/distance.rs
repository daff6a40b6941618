//! The network distance to a peer, measured with pings.

use std::collections::VecDeque;
use std::time::Duration;

/// How many pings are remembered. A longer route shows after this many seconds.
const WINDOW: usize = 10;
/// How many pings a distance needs before anything is moved because of it. The first ones compete
/// with the work of a new link.
const MIN_PINGS: usize = 5;
/// The most that a busy CPU is assumed to add to even the shortest ping.
const MAX_NOISE: Duration = Duration::from_millis(5);

/// The round-trip times of the latest pings on one link.
#[derive(Debug, Default)]
pub(crate) struct RoundTrips(VecDeque<Duration>);

impl RoundTrips {
    pub(crate) fn record(&mut self, round_trip: Duration) {
        if self.0.len() >= WINDOW {
            self.0.pop_front();
        }
        self.0.push_back(round_trip);
    }

    /// The shortest recent round trip, or zero before the first. Jitter, lost packets and a busy
    /// CPU only add to a round trip, so the minimum is the steadiest estimate.
    pub(crate) fn distance(&self) -> Duration {
        self.0.iter().copied().min().unwrap_or_default()
    }

    /// The distance for placement, once there are enough pings. If they vary, even the shortest has
    /// probably waited for a CPU. That part is left out, so that load alone moves nothing.
    pub(crate) fn settled_distance(&self) -> Option<Duration> {
        if self.0.len() < MIN_PINGS {
            return None;
        }

        let mut sorted: Vec<Duration> = self.0.iter().copied().collect();
        sorted.sort_unstable();
        let (shortest, median) = (*sorted.first()?, *sorted.get(sorted.len() / 2)?);
        Some(shortest.saturating_sub((median - shortest).min(MAX_NOISE)))
    }
}

/// A generous estimate of the time that messages spend on the network over this distance. Timeouts
/// add it to the time that they allow for the work itself.
pub(crate) fn travel_allowance(distance: Duration) -> Duration {
    distance + distance / 4
}

#[cfg(test)]
mod tests {
    use super::*;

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
