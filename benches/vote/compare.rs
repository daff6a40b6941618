//! Compares the vote latency and the idle CPU time of several binaries in one run.
//!
//! Each binary runs its own 2-of-3 cluster. The clusters take short turns, so that a change in the
//! machine's speed affects all of them alike.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::process::Stdio;

use support::cluster::{Cluster, ClusterSpec, command_of};

use crate::idle;
use crate::row::Goal;
use crate::run::Run;
use crate::site::{Site, Votes, WARM_UP_HEIGHTS};

const HEIGHTS_PER_TURN: i64 = 20;

/// Two clusters of the same binary differ by a few percent, so each sample comes from several.
const CLUSTERS_PER_BINARY: i64 = 5;

const MAX_LATENCY_RATIO: f64 = 1.05;

const IDLE_CHAINS: [usize; 2] = [1, 20];

/// Returns the names of the measurements that failed.
pub(crate) fn measure(run: &mut Run, binaries: &[PathBuf]) -> Vec<String> {
    let mut failed = Vec::new();
    if catch_unwind(AssertUnwindSafe(|| measure_latency(run, binaries))).is_err() {
        failed.push("latency".to_owned());
    }
    for chains in IDLE_CHAINS {
        if catch_unwind(AssertUnwindSafe(|| idle::measure(run, binaries, chains))).is_err() {
            failed.push(idle::name(chains));
        }
    }
    failed
}

/// Adds one row per binary, with its latency relative to the first binary.
fn measure_latency(run: &mut Run, binaries: &[PathBuf]) {
    let turns = (run.heights / CLUSTERS_PER_BINARY / HEIGHTS_PER_TURN).max(1);
    let mut samples: Vec<Votes> = binaries.iter().map(|_| Votes::default()).collect();

    for _ in 0..CLUSTERS_PER_BINARY {
        let mut sites = Vec::new();
        for binary in binaries {
            let spec = ClusterSpec::new(2, 3).made_by(binary).with_state_recovery();
            let mut site = Site::start(spec);
            pause_and_resume(&site.cluster, binary);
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
    for (index, (binary, sample)) in binaries.iter().zip(&samples).enumerate() {
        let goal = if index == 0 { Goal::Informational } else { Goal::AtMost(MAX_LATENCY_RATIO) };
        let ratio = sample.percentile(50) / baseline;
        let row = sample.row(binary.display().to_string());
        run.add(row.figure("p50 / p50 of the first", ratio, "", goal));
    }
}

/// Gives the key a stored ledger, so that the latency includes writing it with each vote.
fn pause_and_resume(cluster: &Cluster, binary: &Path) {
    for words in ["chain pause --at-height 100", "resume --no-other-signer"] {
        let spawn = |id| {
            let mut command = command_of(binary);
            command.args(words.split(' ')).args(["--wait", "30", "--home"]).arg(cluster.home(id));
            command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::piped());
            command.spawn().unwrap()
        };
        for child in [1, 2].map(spawn) {
            let output = child.wait_with_output().unwrap();
            assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        }
    }
}
