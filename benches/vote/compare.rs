//! Compares the vote latency, the throughput and the idle CPU time of several binaries in one run.
//!
//! Each binary runs its own clusters. They take short turns, so that a change in the machine's speed
//! affects all of them alike. Their order rotates, so that none always starts or votes first.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::process::Stdio;

use support::cluster::{Cluster, ClusterSpec, command_of};

use crate::row::{Goal, Row};
use crate::run::Run;
use crate::site::{Site, Votes, WARM_UP_HEIGHTS};
use crate::{idle, many};

/// The limit for the ratio of a figure to that of the first binary.
pub(crate) const MAX_RATIO: f64 = 1.1;

const HEIGHTS_PER_TURN: i64 = 20;

/// Two clusters of the same binary differ noticeably, so each sample comes from many. With two
/// or three binaries, each takes every place in the order equally often.
const CLUSTERS_PER_BINARY: i64 = 12;

/// Fewer than for the latency, because each cluster is measured for several seconds.
const THROUGHPUT_CLUSTERS: i64 = 6;

/// A kind of cluster whose latency is compared.
struct Size {
    t: usize,
    n: usize,
    /// Divides the sample size.
    slowdown: i64,
    max_median_ratio: f64,
}

const SIZES: [Size; 2] = [
    Size { t: 2, n: 3, slowdown: 1, max_median_ratio: 1.05 },
    Size { t: 8, n: 15, slowdown: 4, max_median_ratio: MAX_RATIO },
];

const IDLE_CHAINS: [usize; 2] = [1, 20];

/// Returns the names of the measurements that failed.
pub(crate) fn measure(run: &mut Run, binaries: &[PathBuf]) -> Vec<String> {
    let mut failed = Vec::new();
    let mut attempt = |name: String, measure: &dyn Fn(&mut Run)| {
        if catch_unwind(AssertUnwindSafe(|| measure(run))).is_err() {
            failed.push(name);
        }
    };

    for size @ Size { t, n, .. } in &SIZES {
        attempt(format!("{t}-of-{n}"), &|run| measure_latency(run, binaries, size));
    }
    attempt("throughput".to_owned(), &|run| measure_throughput(run, binaries));
    for chains in IDLE_CHAINS {
        attempt(idle::name(chains), &|run| idle::measure(run, binaries, chains));
    }
    failed
}

/// The first binary is the baseline, so its ratios have no goal.
pub(crate) const fn ratio_goal(binary_index: usize, max: f64) -> Goal {
    if binary_index == 0 { Goal::Informational } else { Goal::AtMost(max) }
}

/// Adds one row per binary, with its latency relative to the first binary.
fn measure_latency(run: &mut Run, binaries: &[PathBuf], size: &Size) {
    let &Size { t, n, slowdown, max_median_ratio } = size;
    let turns = (run.scaled_heights(slowdown) / CLUSTERS_PER_BINARY / HEIGHTS_PER_TURN).max(1);
    let mut samples: Vec<Votes> = binaries.iter().map(|_| Votes::default()).collect();

    for round in 0..CLUSTERS_PER_BINARY {
        let mut sites = Vec::new();
        for (index, binary) in rotated(binaries, round) {
            let spec = ClusterSpec::new(t, n).made_by(binary).with_state_recovery();
            let mut site = Site::start(spec);
            pause_and_resume(&site.cluster, binary);
            site.votes(site.leader(), WARM_UP_HEIGHTS);
            sites.push((index, site));
        }

        for _ in 0..turns {
            for (index, site) in &mut sites {
                samples[*index].extend(site.votes(site.leader(), HEIGHTS_PER_TURN));
            }
        }
    }

    for (index, (binary, sample)) in binaries.iter().zip(&samples).enumerate() {
        let ratio = |percent| sample.percentile(percent) / samples[0].percentile(percent);
        let row = sample
            .row(format!("{}, {t}-of-{n}", binary.display()))
            .figure("p50 / p50 of the first", ratio(50), "", ratio_goal(index, max_median_ratio))
            .figure("p99 / p99 of the first", ratio(99), "", ratio_goal(index, MAX_RATIO));
        run.add(row);
    }
}

/// Adds one row per binary, with its mean throughput relative to the first binary.
fn measure_throughput(run: &mut Run, binaries: &[PathBuf]) {
    let mut rates = vec![0.0; binaries.len()];
    for round in 0..THROUGHPUT_CLUSTERS {
        for (index, binary) in rotated(binaries, round) {
            rates[index] += many::throughput(binary) / THROUGHPUT_CLUSTERS as f64;
        }
    }

    for (index, (binary, rate)) in binaries.iter().zip(&rates).enumerate() {
        let goal = ratio_goal(index, MAX_RATIO);
        let row = Row::without_votes(format!("{}, throughput", binary.display()))
            .figure("signatures/s", *rate, "", Goal::Informational)
            .figure("rate of the first / rate", rates[0] / rate, "", goal);
        run.add(row);
    }
}

/// The binaries with their indices, in the order of this round.
fn rotated(binaries: &[PathBuf], round: i64) -> impl Iterator<Item = (usize, &PathBuf)> {
    binaries.iter().enumerate().cycle().skip(round as usize).take(binaries.len())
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
        let children: Vec<_> = (1..=cluster.quorum()).map(spawn).collect();
        for child in children {
            let output = child.wait_with_output().unwrap();
            assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        }
    }
}
