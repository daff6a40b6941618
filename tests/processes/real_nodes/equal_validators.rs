//! A chain of three validators with equal power, one of which signs with a 2-of-3 cluster. The
//! chain halts while the cluster has no quorum, and must resume by itself when the quorum is back.

use std::thread;
use std::time::Duration;

use support::cluster::{Cluster, ClusterSpec};
use support::comet::{Comet, Signer};
use support::ports;
use support::wait::TIMEOUT;

/// The longest outage stays just below the time for which a node keeps requesting a vote: 50
/// attempts, each answered with a request to retry after 4.4 s, or about 220 s.
const OUTAGE_SECONDS: [u64; 3] = [6, 60, 200];

#[test]
#[ignore = "needs Go and five minutes; step: nodes"]
fn chain_resumes_unattended_after_cosigner_quorum_outages() {
    let mut nodes: Vec<Comet> = (0..3).map(|_| Comet::init(false)).collect();
    Comet::join(&nodes);

    let address = format!("tcp://127.0.0.1:{}", ports::free());
    let spec = ClusterSpec::new(2, 3)
        .key_file(nodes[0].take_key())
        .shared_node(&address)
        .give_up_after("never");
    let mut cluster = Cluster::new(spec);
    cluster.start_all();

    nodes[0].start(&Signer::Remote(address));
    nodes[1].start(&Signer::Own);
    nodes[2].start(&Signer::Own);
    nodes[0].wait_height(5, TIMEOUT);

    for seconds in OUTAGE_SECONDS {
        for id in [2, 3] {
            cluster.kill(id);
        }
        thread::sleep(Duration::from_secs(seconds));

        let before = nodes[1].height();
        cluster.start(2);
        cluster.start(3);
        nodes[1].wait_height(before + 10, TIMEOUT);
        println!("after {seconds} s without a quorum the chain went on from height {before}");
        nodes.iter_mut().for_each(Comet::assert_healthy);
    }
}
