//! A vote that is requested during an outage stays pending, and is answered when signing resumes.

use std::thread;
use std::time::{Duration, Instant};

use support::cluster::{Cluster, ClusterSpec};
use support::mock_node::{Kind, MockNode, NodeRequest, SignOutcome};
use support::wait;

/// Longer than one signing attempt, and longer than a node's delay between retries.
const OUTAGE: Duration = Duration::from_millis(2500);

#[test]
fn vote_waits_for_the_quorum_and_is_signed_when_it_returns() {
    let mut mock_node = MockNode::listen();
    let spec = ClusterSpec::new(2, 3).validator(1, mock_node.address()).give_up_after("never");
    let mut cluster = Cluster::new(spec);
    mock_node.verify_with(cluster.public_key());
    cluster.start_all();

    let first =
        mock_node.ask(&NodeRequest::new(Kind::Prevote, 1, [1; 32]), Duration::from_secs(30));
    assert!(matches!(first, SignOutcome::Signed(_)), "{first:?}");

    for id in [2, 3] {
        cluster.kill(id);
    }
    let next = NodeRequest::new(Kind::Prevote, 2, [2; 32]);
    let started_at = Instant::now();
    let outcome = thread::scope(|scope| {
        scope.spawn(|| {
            thread::sleep(OUTAGE);
            cluster.start(2);
        });
        mock_node.ask(&next, Duration::from_secs(60))
    });
    assert!(matches!(outcome, SignOutcome::Signed(_)), "{outcome:?}");
    assert!(started_at.elapsed() >= OUTAGE);

    // A node has only 50 tries, so each must last about 4 s rather than a tenth of a second.
    let tries = u64::from(mock_node.retries());
    let seconds = started_at.elapsed().as_secs();
    assert!(tries <= 1 + seconds / 4, "{tries} more tries in {seconds} s");

    let is_logged = || {
        let log = cluster.log(1);
        log.lines().any(|line| line.contains("2/0/2") && line.contains("\"signed\""))
    };
    wait::until(Duration::from_secs(10), || "the log line".into(), is_logged);
}
