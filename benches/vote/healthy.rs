//! What a vote takes while all is well.

use cosigner::types::Algorithm;

use crate::row::Goal;
use crate::run::Run;
use crate::site::{Site, most_memory};
use crate::support::cluster::Shape;

/// Needed for a signature, members, and how many times as long as in a 2-of-3 cluster a vote may take.
const SIZES: [(usize, usize, f64); 3] = [(3, 5, 1.3), (4, 7, 1.6), (8, 15, 2.5)];

/// So many processes on few cores are slow; a smaller sample will do.
const SIZES_TAKE: i64 = 2;

/// Shares, with the validator at the leader, at a follower, and in larger clusters.
pub(crate) fn shares(run: &mut Run) {
    let mut site = Site::start(Shape::new(2, 3));
    let leader = site.leader();
    let votes = site.warm_votes(leader, run.heights);
    let (usual, floor) = (votes.percentile(50), votes.floor());
    let memory = most_memory(&site.cluster);
    run.add(
        votes
            .row("2-of-3, validator at the leader")
            .figure("p50 / floor", usual / floor, "", Goal::AtMost(2.4))
            .figure("p99 / floor", votes.percentile(99) / floor, "", Goal::AtMost(6.0))
            .figure("memory of the largest member", memory, "MiB", Goal::AtMost(40.0)),
    );
    let follower = site.cluster.ids().into_iter().find(|id| *id != leader).unwrap();
    let votes = site.warm_votes(follower, run.heights);
    let ratio = votes.percentile(50) / usual;
    let row = votes.row("2-of-3, validator at a follower");
    run.add(row.figure("p50 / p50 at the leader", ratio, "", Goal::AtMost(1.3)));
    // Before others start.
    drop(site);

    for (threshold, members, most) in SIZES {
        let mut site = Site::start(Shape::new(threshold, members));
        let leader = site.leader();
        let votes = site.warm_votes(leader, run.heights_over(SIZES_TAKE));
        let ratio = votes.percentile(50) / usual;
        let row = votes.row(format!("{threshold}-of-{members}, validator at the leader"));
        run.add(row.figure("p50 / p50 of 2-of-3", ratio, "", Goal::AtMost(most)));
    }
}

/// Shares of a BLS12-381 key, beside those of an Ed25519 one.
pub(crate) fn bls(run: &mut Run) {
    let [usual, bls] = [Algorithm::Ed25519, Algorithm::Bls12381].map(|algorithm| {
        let mut site = Site::start(Shape::new(2, 3).algorithm(algorithm));
        let leader = site.leader();
        site.warm_votes(leader, run.heights)
    });
    let ratio = bls.percentile(50) / usual.percentile(50);
    run.add(bls.row("2-of-3, BLS12-381").figure(
        "p50 / p50 of Ed25519",
        ratio,
        "",
        Goal::AtMost(3.0),
    ));
}

/// A whole key in a file.
pub(crate) fn files(run: &mut Run) {
    let mut site = Site::start(Shape::file(1));
    let votes = site.warm_votes(1, run.heights);
    let ratio = votes.percentile(50) / votes.floor();
    run.add(votes.row("a key file alone").figure("p50 / floor", ratio, "", Goal::AtMost(1.6)));
    drop(site);

    let mut site = Site::start(Shape::file(3));
    let leader = site.leader();
    let votes = site.warm_votes(leader, run.heights);
    let ratio = votes.percentile(50) / votes.floor();
    let row = votes.row("3 members around a key file");
    run.add(row.figure("p50 / floor", ratio, "", Goal::AtMost(2.2)));
}
