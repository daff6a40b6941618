//! Queries each node of a chain separately.
//!
//! "There is no vote" is true only of one node at one height. That conclusion must not be assembled
//! from the responses of several URLs, or drawn from a node that is behind another.

use std::time::Duration;

use cosigner_core::types::Hrs;
use cosigner_engine::chain::{NodeStatus, RpcError};
use futures_util::future::join_all;
use tokio::time::sleep;

use super::ChainReader;
use crate::rpc::answers::{self, Answer};
use crate::rpc::route;

/// Nodes that follow the same chain differ by this many blocks at most.
const MAX_LAG_BLOCKS: i64 = 2;

/// How long a node may take to report the open height after it has reported its status.
const BUSY_TIMEOUT: Duration = Duration::from_secs(1);

/// A node that has shown that it serves the chain.
pub struct Node {
    /// A reader that queries only this node.
    pub reader: ChainReader,
    pub status: NodeStatus,
    /// The validator's highest vote at the height that was open just before `status` was read. It
    /// cannot be verified, because a node shows only the first bytes of each signature.
    pub open_vote: Result<Option<Hrs>, RpcError>,
}

impl Node {
    async fn read(reader: ChainReader) -> Result<Self, RpcError> {
        let read = |Answer { result, .. }| {
            Ok((answers::open_vote(&result, &reader.address)?, answers::open_height(&result)))
        };
        let status_after_timeout = async {
            let status = reader.status().await?;
            sleep(BUSY_TIMEOUT).await;
            Ok(status)
        };

        // Only a request that hangs shows a busy node, so the timeout must not include retries.
        let call = reader.current(&route::CONSENSUS_STATE);
        let (mut open, mut status) = tokio::select! {
            // If the open height is committed meanwhile, this later status includes its block.
            open = reader.client.call_once(&call, &read) => (open, reader.status().await?),
            status = status_after_timeout => (Err(RpcError::Busy), status?),
        };
        if open.as_ref().is_err_and(RpcError::is_transient) {
            open = reader.client.call(&call, read).await;
            status = reader.status().await?;
        }

        // Before its first block a chain reports height 0, whatever its initial height is.
        if let (0, Ok((_, Some(initial)))) = (status.latest, &open) {
            status.earliest = initial.get();
            status.latest = initial.get().saturating_sub(1).max(0);
        }

        let open_vote = open.and_then(|(vote, _)| match vote {
            Some(vote) if vote.height.get() > status.latest.saturating_add(MAX_LAG_BLOCKS) => {
                Err(RpcError::Failed(format!(
                    "the node is at height {}, but reports a vote at {vote}",
                    status.latest
                )))
            }
            vote => Ok(vote),
        });
        Ok(Self { reader, status, open_vote })
    }

    /// Queries the same node again.
    pub async fn refreshed(self) -> Result<Self, RpcError> {
        Self::read(self.reader).await
    }

    /// Fails unless the node has synced, and has the block of this height.
    pub fn check_reached(&self, height: i64) -> Result<(), RpcError> {
        let latest = self.status.latest;
        let reason = if latest < height {
            format!("the node is at height {latest}, but the chain has reached {height}")
        } else if self.status.is_catching_up {
            format!("the node is still catching up, at height {latest}")
        } else {
            return Ok(());
        };
        Err(RpcError::Failed(reason))
    }
}

impl ChainReader {
    /// Queries all nodes concurrently. Returns a result for each node that serves the chain, and
    /// fails if none does.
    pub async fn ask_nodes<F: Future>(
        &self,
        ask: impl Fn(Node) -> F,
    ) -> Result<Vec<F::Output>, RpcError> {
        let ask = &ask;
        let asked = self.client.split().map(|client| async move {
            let reader = Self { client, chain: self.chain.clone(), address: self.address.clone() };
            Ok(ask(Node::read(reader).await?).await)
        });

        let mut results = Vec::new();
        let mut errors = Vec::new();
        for result in join_all(asked).await {
            match result {
                Ok(result) => results.push(result),
                Err(error) => errors.push(error),
            }
        }
        if results.is_empty() { Err(RpcError::most_significant(errors)) } else { Ok(results) }
    }
}

/// Picks a result from the nodes that are within [`MAX_LAG_BLOCKS`] of the highest one. It prefers
/// a result that `is_good`, and then the greater height.
pub fn most_current<T>(
    results: Vec<T>,
    height: impl Fn(&T) -> i64,
    is_good: impl Fn(&T) -> bool,
) -> Result<T, RpcError> {
    let lowest = results.iter().map(&height).max().unwrap_or(0).saturating_sub(MAX_LAG_BLOCKS);
    let current = results.into_iter().filter(|result| height(result) >= lowest);
    current
        .max_by_key(|result| (is_good(result), height(result)))
        .ok_or_else(|| RpcError::most_significant([]))
}
