//! Measures the latency of votes in healthy clusters. Each goal is relative to another cluster, or
//! to the floor: the time of the round trips and disk writes alone, which is measured between the
//! votes.

use cosigner::types::Algorithm;
use support::cluster::ClusterSpec;

use crate::row::Goal;
use crate::run::Run;
use crate::site::{Site, max_memory_mib};

/// The threshold, the cluster size, and the allowed latency relative to a 2-of-3 cluster.
const SIZES: [(usize, usize, f64); 3] = [(3, 5, 1.3), (4, 7, 1.6), (8, 15, 2.5)];

/// Divides the sample size, because many processes on few cores are slow.
const LARGE_CLUSTER_SLOWDOWN: i64 = 2;

/// Measures a split key with the node at the leader, at a follower, and in larger clusters.
pub(crate) fn shares(run: &mut Run) {
    let mut site = Site::start(ClusterSpec::new(2, 3));
    let leader = site.leader();
    let votes = site.warm_votes(leader, run.heights);
    let baseline = votes.percentile(50);
    let floor = votes.floor();
    let memory = max_memory_mib(&site.cluster);
    run.add(
        votes
            .row("2-of-3, validator at the leader")
            .figure("p50 / floor", baseline / floor, "", Goal::AtMost(2.4))
            .figure("p99 / floor", votes.percentile(99) / floor, "", Goal::AtMost(6.0))
            .figure("memory of the largest member", memory, "MiB", Goal::AtMost(40.0)),
    );

    let follower = site.cluster.ids().into_iter().find(|id| *id != leader).unwrap();
    let votes = site.warm_votes(follower, run.heights);
    let ratio = votes.percentile(50) / baseline;
    let row = votes.row("2-of-3, validator at a follower");
    run.add(row.figure("p50 / p50 at the leader", ratio, "", Goal::AtMost(1.3)));
    // Stop this cluster before the next one starts.
    drop(site);

    for (threshold, members, max_ratio) in SIZES {
        let mut site = Site::start(ClusterSpec::new(threshold, members));
        let leader = site.leader();
        let votes = site.warm_votes(leader, run.scaled_heights(LARGE_CLUSTER_SLOWDOWN));
        let ratio = votes.percentile(50) / baseline;
        let row = votes.row(format!("{threshold}-of-{members}, validator at the leader"));
        run.add(row.figure("p50 / p50 of 2-of-3", ratio, "", Goal::AtMost(max_ratio)));
    }
}

/// Compares a split BLS12-381 key with a split Ed25519 key.
pub(crate) fn bls(run: &mut Run) {
    let [ed25519, bls] = [Algorithm::Ed25519, Algorithm::Bls12381].map(|algorithm| {
        let mut site = Site::start(ClusterSpec::new(2, 3).algorithm(algorithm));
        let leader = site.leader();
        site.warm_votes(leader, run.heights)
    });

    let ratio = bls.percentile(50) / ed25519.percentile(50);
    run.add(bls.row("2-of-3, BLS12-381").figure(
        "p50 / p50 of Ed25519",
        ratio,
        "",
        Goal::AtMost(3.0),
    ));
}

/// Measures a whole key in a file, standalone and with three cosigners.
pub(crate) fn files(run: &mut Run) {
    let mut site = Site::start(ClusterSpec::file(1));
    let votes = site.warm_votes(1, run.heights);
    let ratio = votes.percentile(50) / votes.floor();
    run.add(votes.row("a key file alone").figure("p50 / floor", ratio, "", Goal::AtMost(1.6)));
    drop(site);

    let mut site = Site::start(ClusterSpec::file(3));
    let leader = site.leader();
    let votes = site.warm_votes(leader, run.heights);
    let ratio = votes.percentile(50) / votes.floor();
    let row = votes.row("3 members around a key file");
    run.add(row.figure("p50 / floor", ratio, "", Goal::AtMost(2.2)));
}
