//! The wait for blocks without the validator's vote, which `begin --from-chain` and `resume` use.

use std::sync::Mutex;
use std::time::{Duration, SystemTime};

use cosigner_engine::chain::RpcError;
use tokio::time::{Instant, sleep};

use super::chain::{Chain, unfinished_commit};
use super::nodes::{MAIN, Nodes, urls};
use super::rig::foreign;

/// Waits for quiet blocks, and returns the result and the notes for the operator. `grow` is called
/// about once a second, with the heights from 2.
async fn quiet_height(
    nodes: &Nodes,
    grow: impl Fn(&mut Chain, i64),
) -> (Result<i64, RpcError>, String) {
    let reader = nodes.reader(&urls(&[MAIN]));
    let notes = Mutex::new(Vec::new());
    let note = |line| notes.lock().unwrap().push(line);
    let make_blocks = async {
        for height in 2..200 {
            sleep(Duration::from_millis(1001)).await;
            grow(&mut nodes.chain(), height);
        }
    };

    let result = tokio::select! {
        result = reader.quiet_height(&note) => result,
        () = make_blocks => panic!("still waiting: {notes:?}"),
    };
    (result, notes.into_inner().unwrap().join("\n"))
}

/// The old signer is slow, so only the final commits have its vote.
#[tokio::test(start_paused = true)]
async fn cached_commits_do_not_count_as_quiet_blocks() {
    let nodes = Nodes::new();
    let is_cached = |path: &str| path.starts_with("/commit") && !path.contains("nocache");
    nodes.chain().proxy = Some(Box::new(move |path| is_cached(path).then(unfinished_commit)));
    let grow = |chain: &mut Chain, height| match height {
        ..=21 if height % 3 == 0 => chain.commit(foreign(height, 9)),
        _ => chain.letters.push('a'),
    };

    let (result, notes) = quiet_height(&nodes, grow).await;
    // The fifth quiet commit is final once another block follows it.
    assert_eq!(result, Ok(21 + 5 + 1));
    assert!(notes.contains("block 21 has a vote"), "{notes}");
}

#[tokio::test(start_paused = true)]
async fn old_blocks_of_a_lagging_node_do_not_count_as_quiet() {
    let nodes = Nodes::new();
    let old = SystemTime::now() - Duration::from_secs(10);
    let grow = |chain: &mut Chain, height| {
        chain.letters.push('a');
        chain.block_time = (height <= 20).then_some(old);
    };
    assert_eq!(quiet_height(&nodes, grow).await.0, Ok(20 + 5 + 1));
}

#[tokio::test(start_paused = true)]
async fn wait_for_quiet_blocks_outlasts_a_failing_proxy() {
    let nodes = Nodes::new();
    // There are more failures than one call retries.
    let mut requests = 0;
    nodes.chain().proxy = Some(Box::new(move |_| {
        requests += 1;
        (5..15).contains(&requests).then(|| (502, "Bad Gateway".into()))
    }));

    let (result, notes) = quiet_height(&nodes, |chain, _| chain.letters.push('a')).await;
    assert!(result.is_ok() && notes.contains("HTTP 502"), "{result:?}: {notes}");
}

#[tokio::test(start_paused = true)]
async fn wait_for_quiet_blocks_ends_after_two_minutes_without_a_block() {
    let started_at = Instant::now();
    let (result, _) = quiet_height(&Nodes::new(), |_, _| {}).await;
    assert!(result.unwrap_err().to_string().contains("no new block for two minutes"));
    assert_eq!(started_at.elapsed().as_secs(), 120);
}
