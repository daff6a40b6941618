//! Measures the chain check, in which the cosigners read each block from an RPC to look for foreign
//! votes: what it adds to a vote, and whether it keeps up with a fast chain and a slow RPC.

use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Duration;

use support::cluster::ClusterSpec;
use support::mock_node::SignOutcome;
use support::rpc::{Chain, SignedVote, serve, set_rpc};
use support::wait::TIMEOUT;

use crate::row::{Goal, Row, percentile};
use crate::run::Run;
use crate::site::{Site, nth_vote};

/// Several times as fast as any real chain.
const BLOCK_INTERVAL: Duration = Duration::from_millis(50);

const SLOW_RPC_LATENCY: Duration = Duration::from_millis(200);
const SLOW_RPC_BLOCK_INTERVAL: Duration = Duration::from_millis(300);

/// What was measured on one cluster.
struct Sample {
    took: Vec<Duration>,
    /// The largest number of final commits that were waiting to be checked.
    backlog: i64,
}

pub(crate) fn measure(run: &mut Run) {
    let heights = run.scaled_heights(4);
    let baseline = sample(None, heights, BLOCK_INTERVAL).took;
    run.add(Row::from_votes("2-of-3 without rpc, blocks of 50 ms", &baseline));

    for (name, hangs) in [("the same with rpc", false), ("the same while the RPC hangs", true)] {
        let took = sample(Some(Chain { hangs, ..Chain::default() }), heights, BLOCK_INTERVAL).took;
        let ratio = percentile(&took, 50) / percentile(&baseline, 50);
        let row = Row::from_votes(name, &took);
        run.add(row.figure("p50 / p50 without rpc", ratio, "", Goal::AtMost(1.1)));
    }

    let slow = Chain { latency: SLOW_RPC_LATENCY, ..Chain::default() };
    let Sample { took, backlog } =
        sample(Some(slow), run.scaled_heights(10), SLOW_RPC_BLOCK_INTERVAL);
    let row = Row::from_votes("blocks of 0.3 s, an RPC that takes 0.2 s", &took);
    run.add(row.figure("largest backlog", backlog as f64, "blocks", Goal::AtMost(5.0)));
}

/// Signs heights at the leader. `chain` is the mock chain behind the RPC, and gets each precommit
/// in its next block. With `None`, the cosigners have no RPC and check nothing.
fn sample(chain: Option<Chain>, heights: i64, interval: Duration) -> Sample {
    let has_rpc = chain.is_some();
    let chain = Arc::new(Mutex::new(chain.unwrap_or_default()));
    let mut site = Site::start_after(ClusterSpec::new(2, 3), |cluster| {
        let url = serve(&chain, hex::encode_upper(cluster.public_key().address()));
        cluster.ids().into_iter().filter(|_| has_rpc).for_each(|id| set_rpc(cluster, id, &url));
    });
    let leader = site.leader();

    let mut sample = Sample { took: Vec::new(), backlog: 0 };
    for height in 1..=heights {
        let mock_node = &mut site.nodes[leader - 1];
        let [_, precommit] = [2 * height - 2, 2 * height - 1].map(|number| {
            let ask = nth_vote(number);
            let SignOutcome::Signed(signed) = mock_node.ask(&ask, TIMEOUT) else {
                panic!("height {height}")
            };
            // Leave out height 1, whose first vote waits for the initial chain check.
            sample.took.extend((height > 1).then(|| mock_node.took()));
            SignedVote { fields: ask.fields, signature: signed.signature }
        });
        chain.lock().unwrap().commit(precommit);

        thread::sleep(interval / 2);
        // One cosigner reads the blocks, and the others learn its progress up to a second later.
        let statuses = site.cluster.ids().into_iter().filter_map(|id| site.cluster.try_status(id));
        let heights = statuses.filter_map(|status| status["chains"][0]["compared_height"].as_i64());
        let compared = heights.max().unwrap_or(0);
        sample.backlog = sample.backlog.max(height - compared);
        thread::sleep(interval / 2);
    }

    sample
}
