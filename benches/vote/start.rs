//! Measures the time to the first signature after starting a cosigner that the quorum needs.

use std::time::Instant;

use support::cluster::ClusterSpec;

use crate::row::{Goal, Row, milliseconds};
use crate::run::Run;
use crate::site::{Site, nth_vote, vote, wait_for_signer};

/// The slowest of these starts is reported.
const STARTS: i64 = 5;

/// With two of three cosigners running, restarts one while the other's node requests a vote.
pub(crate) fn measure(run: &mut Run) {
    let Site { mut cluster, mut nodes, .. } = Site::start(ClusterSpec::new(2, 3));
    cluster.terminate(3);

    let mut longest = 0.0_f64;
    for number in 0..STARTS {
        let (restarted, stays) = if number % 2 == 0 { (1, 2) } else { (2, 1) };
        cluster.wait_leader();
        let mock_node = &mut nodes[stays - 1];
        wait_for_signer(mock_node);

        cluster.terminate(restarted);
        let started = Instant::now();
        cluster.start(restarted);
        vote(mock_node, &nth_vote(number)).expect("a signature after the start");
        longest = longest.max(milliseconds(started.elapsed()));
        cluster.wait_all_ready();
    }

    let label = format!("longest time to the first signature, of {STARTS}");
    let row = Row::without_votes("2-of-3, the second member starts, the third is away");
    run.add(row.figure(label, longest, "ms", Goal::AtMost(1000.0)));
}
