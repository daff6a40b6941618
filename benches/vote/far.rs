//! Measures distant cosigners. A vote should need only one round trip between them.

use std::time::Duration;

use support::cluster::ClusterSpec;

use crate::row::milliseconds;
use crate::run::{Run, at_most_ms};
use crate::site::Site;

/// Round-trip times between cosigners, each with the factor by which it slows a height down.
const ROUND_TRIPS: [(Duration, i64); 2] =
    [(Duration::from_millis(10), 4), (Duration::from_millis(50), 15)];

/// The time allowed for a vote in addition to its round trip and its write, in ms.
const MAX_OVERHEAD_MS: f64 = 1.0;

pub(crate) fn measure(run: &mut Run) {
    for (round_trip, slowdown) in ROUND_TRIPS {
        let mut site = Site::start_apart(ClusterSpec::new(2, 3), round_trip);
        let leader = site.leader();
        let votes = site.warm_votes(leader, run.scaled_heights(slowdown));

        let round_trip = milliseconds(round_trip);
        let limit = votes.to_peers_and_disk() + MAX_OVERHEAD_MS;
        run.add(votes.row(format!("2-of-3, members {round_trip} ms apart")).figure(
            "p50",
            votes.percentile(50),
            "ms",
            at_most_ms(limit),
        ));
    }
}
