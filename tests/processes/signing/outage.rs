//! A vote that is asked for while nothing can be signed stays open, and is answered once it can be.

use std::thread;
use std::time::{Duration, Instant};

use crate::support::asker::{Ask, Asker, Ending, Kind};
use crate::support::cluster::{Cluster, Shape};
use crate::support::wait;

/// Longer than an attempt, and than what a node waits between two tries.
const OUTAGE: Duration = Duration::from_millis(2500);

#[test]
fn a_vote_waits_for_the_quorum_and_is_signed_without_being_asked_for_again() {
    let mut asker = Asker::listen();
    let shape = Shape::new(2, 3).validator(1, asker.address()).give_up_after("never");
    let mut cluster = Cluster::new(shape);
    asker.verify_with(cluster.public_key());
    cluster.start_all();
    let first = asker.ask(&Ask::new(Kind::Prevote, 1, [1; 32]), Duration::from_secs(30));
    assert!(matches!(first, Ending::Signed(_)), "{first:?}");
    for id in [2, 3] {
        cluster.kill(id);
    }
    let next = Ask::new(Kind::Prevote, 2, [2; 32]);
    let began = Instant::now();
    let ending = thread::scope(|scope| {
        scope.spawn(|| {
            thread::sleep(OUTAGE);
            cluster.start(2);
        });
        asker.ask(&next, Duration::from_secs(60))
    });
    assert!(matches!(ending, Ending::Signed(_)), "{ending:?}");
    assert!(began.elapsed() >= OUTAGE);
    // A node has 50 tries: one is for some 4 s, not for a tenth of a second.
    let (tries, seconds) = (u64::from(asker.retries()), began.elapsed().as_secs());
    assert!(tries <= 1 + seconds / 4, "{tries} more tries in {seconds} s");
    let is_logged = || {
        let log = cluster.log(1);
        log.lines().any(|line| line.contains("2/0/2") && line.contains("\"signed\""))
    };
    wait::until(Duration::from_secs(10), || "the log line".into(), is_logged);
}
