//! Compares the vote latency of several binaries in one run.
//!
//! Each binary runs its own 2-of-3 cluster. The clusters take short turns, so that a change in the
//! machine's speed affects all of them alike.

use std::path::PathBuf;

use crate::row::Goal;
use crate::run::Run;
use crate::site::{Site, Votes, WARM_UP_HEIGHTS};
use crate::support::cluster::ClusterSpec;

const HEIGHTS_PER_TURN: i64 = 20;

/// Two clusters of the same binary differ by a few percent, so each sample comes from several.
const CLUSTERS_PER_BINARY: i64 = 5;

/// Adds one row per binary, with its latency relative to the first binary.
pub(crate) fn measure(run: &mut Run, binaries: &[PathBuf]) {
    let turns = (run.heights / CLUSTERS_PER_BINARY / HEIGHTS_PER_TURN).max(1);
    let mut samples: Vec<Votes> = binaries.iter().map(|_| Votes::default()).collect();

    for _ in 0..CLUSTERS_PER_BINARY {
        let mut sites = Vec::new();
        for binary in binaries {
            let spec = ClusterSpec::new(2, 3).made_by(binary).with_state_recovery();
            let mut site = Site::start(spec);
            site.votes(site.leader(), WARM_UP_HEIGHTS);
            sites.push(site);
        }

        for _ in 0..turns {
            for (site, sample) in sites.iter_mut().zip(&mut samples) {
                sample.extend(site.votes(site.leader(), HEIGHTS_PER_TURN));
            }
        }
    }

    let baseline = samples[0].percentile(50);
    for (binary, sample) in binaries.iter().zip(&samples) {
        let ratio = sample.percentile(50) / baseline;
        let row = sample.row(binary.display().to_string());
        run.add(row.figure("p50 / p50 of the first", ratio, "", Goal::Informational));
    }
}
