//! Waits until a chain's new blocks show that no signer is using a key.

use std::pin::pin;
use std::time::{Duration, SystemTime};

use cosigner_engine::chain::RpcError;
use futures_util::StreamExt as _;
use tokio::time::{Instant, sleep};

use super::{ChainReader, Node, most_current};

/// A key counts as unused when this many new blocks in a row lack its vote.
const QUIET_BLOCKS: i64 = 5;
const POLL_INTERVAL: Duration = Duration::from_millis(500);
const MAX_COMMITS_PER_POLL: usize = 100;
/// How long to wait for each new block, and for an RPC that has started to fail.
const BLOCK_TIMEOUT: Duration = Duration::from_secs(120);

/// Takes a line of progress for the operator.
type Note<'n> = &'n (dyn Fn(String) + Sync);

impl ChainReader {
    /// Polls a node until its blocks show that the key is unused. Returns its latest height at that
    /// time. The validator is down meanwhile, so errors after the first answer are retried.
    pub async fn quiet_height(&self, note: Note<'_>) -> Result<i64, RpcError> {
        note(format!(
            "waiting for {QUIET_BLOCKS} new blocks in a row without a vote from this validator"
        ));

        let started_at = SystemTime::now();
        let mut node = self.best_node().await?;
        let mut count = QuietBlocks::new(&node, started_at);
        let mut last_block_at = Instant::now();

        loop {
            let searched = count.searched;
            let polled = count.poll(&node, note).await;
            if let Ok(Some(latest)) = polled {
                return Ok(latest);
            }
            if polled.is_ok() && count.searched > searched {
                last_block_at = Instant::now();
            }
            if last_block_at.elapsed() > BLOCK_TIMEOUT {
                polled?;
                return Err(RpcError::Failed(NO_NEW_BLOCKS_MESSAGE.to_owned()));
            }

            sleep(POLL_INTERVAL).await;
            let refreshed = async { polled.map(|_| node)?.refreshed().await };
            node = match refreshed.await {
                Ok(node) => node,
                Err(error) => self.node_after(error, last_block_at + BLOCK_TIMEOUT, note).await?,
            };
            // The absence of a vote counts only within one node's blocks.
            if node.reader.client.url() != count.url {
                count = QuietBlocks::new(&node, started_at);
            }
        }
    }

    /// Asks all URLs until one of them has a usable node.
    async fn node_after(
        &self,
        error: RpcError,
        deadline: Instant,
        note: Note<'_>,
    ) -> Result<Node, RpcError> {
        note(format!("the RPC has failed ({error}). Trying again"));
        loop {
            match self.best_node().await {
                Err(_) if Instant::now() < deadline => sleep(POLL_INTERVAL).await,
                node => return node,
            }
        }
    }

    async fn best_node(&self) -> Result<Node, RpcError> {
        let nodes = self.ask_nodes(|node| async { node }).await?;
        let is_usable = |node: &Node| check_following(node).is_ok() && node.open_vote.is_ok();
        let node = most_current(nodes, |node| node.status.latest, is_usable)?;
        check_following(&node).map(|()| node)
    }
}

/// Counts one node's consecutive blocks without the validator's vote.
struct QuietBlocks {
    url: String,
    started_at: SystemTime,
    /// The height up to which the commits have been read.
    searched: i64,
    /// The highest block that has, or may have, the validator's vote. Only later ones count as
    /// quiet.
    quiet_since: i64,
}

impl QuietBlocks {
    fn new(node: &Node, started_at: SystemTime) -> Self {
        // The block that is being decided may have been signed before this command started.
        let latest = node.status.latest;
        Self { url: node.reader.client.url(), started_at, searched: latest, quiet_since: latest }
    }

    /// Reads the node's new blocks. Returns its latest height if the key is unused.
    async fn poll(&mut self, node: &Node, note: Note<'_>) -> Result<Option<i64>, RpcError> {
        check_following(node)?;
        let latest = node.status.latest;
        // A lagging node delivers old blocks as if they were new, so they must not count as quiet.
        if node.status.latest_time.is_some_and(|time| time < self.started_at) {
            self.quiet_since = latest;
        }

        // Skip the latest commit, which is not final yet.
        let heights = (self.searched.saturating_add(1)..latest).take(MAX_COMMITS_PER_POLL);
        let mut commits = pin!(node.reader.commits(heights, latest));
        while let Some((height, commit)) = commits.next().await {
            let has_vote = match commit {
                Ok(Some(commit)) => commit.in_block.is_some(),
                // A block that cannot be read may have a vote. Start counting again after the
                // latest block, so that the next poll does not fail on the same one.
                unknown => {
                    (self.searched, self.quiet_since) = (latest - 1, latest);
                    return Err(unknown.err().unwrap_or(RpcError::Pruned));
                }
            };
            if has_vote {
                note(format!(
                    "block {height} has a vote from this validator: another signer is still running"
                ));
                self.quiet_since = self.quiet_since.max(height);
            }
            self.searched = height;
        }

        let quiet_blocks = self.searched.saturating_sub(self.quiet_since);
        if quiet_blocks < QUIET_BLOCKS || self.searched < latest - 1 {
            return Ok(None);
        }
        match node.open_vote.clone() {
            Ok(Some(vote)) => {
                note(format!(
                    "this validator has voted at {vote}, in the height that is being decided"
                ));
                self.quiet_since = latest;
                return Ok(None);
            }
            Ok(None) => {}
            Err(RpcError::Unsupported(reason)) => {
                note(format!("WARNING: the open height was not checked: {reason}"));
            }
            Err(error) => return Err(error),
        }
        Ok(Some(node.reader.status().await?.latest.max(latest)))
    }
}

/// Fails if the node is still catching up, or has had no new block for too long.
fn check_following(node: &Node) -> Result<(), RpcError> {
    node.check_reached(0)?;
    match node.status.stuck_for(SystemTime::now()) {
        Some(_) => Err(RpcError::Failed(NO_NEW_BLOCKS_MESSAGE.to_owned())),
        None => Ok(()),
    }
}

const NO_NEW_BLOCKS_MESSAGE: &str = "the node has had no new block for two minutes. If the node is stuck, choose \
     another node with --rpc. If the chain has halted, see docs/chain-halts.md";
