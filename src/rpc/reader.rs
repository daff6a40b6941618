//! The calls that concern one validator of one chain.

mod node;
mod search;

use std::time::Duration;

use futures_util::{Stream, StreamExt as _, stream};

use super::answers::{self, Commit, NodeStatus, UnverifiedVote, has_address, list, number};
use super::client::{RpcClient, RpcError};
use super::url::RpcUrls;
use crate::types::{ChainId, PublicKey};

pub use node::{Node, most_current};
pub use search::{LaterVote, Search};

/// Enough to keep up with a chain whose blocks are faster than one request.
const MAX_PARALLEL_REQUESTS: usize = 4;

/// CometBFT has at most 10 000 validators.
const MAX_PAGES: usize = 100;

/// Reads one validator's activity from a chain. Each call goes to the first URL that responds,
/// except [`Self::ask_nodes`], which queries all of them.
pub struct ChainReader {
    pub client: RpcClient,
    chain: ChainId,
    /// The validator's address, in hex.
    address: String,
}

impl ChainReader {
    /// `retry_timeout` is how long each call may wait for a node that is rate limiting.
    pub fn new(
        urls: &RpcUrls,
        retry_timeout: Duration,
        chain: &ChainId,
        key: &PublicKey,
    ) -> Result<Self, String> {
        let client = RpcClient::new(urls, retry_timeout)?;
        Ok(Self { client, chain: chain.clone(), address: hex::encode(key.address()) })
    }

    /// The status of a node of this chain.
    pub async fn status(&self) -> Result<NodeStatus, RpcError> {
        let read = |answer| match answers::status(answer)? {
            status if status.chain == self.chain.as_str() => Ok(status),
            other => Err(answers::wrong_chain_error(&other.chain)),
        };
        self.client.call("/status", read).await
    }

    /// The commit of a height, or `None` if it is pruned.
    pub async fn commit(&self, height: i64) -> Result<Option<Commit>, RpcError> {
        let call = format!("/commit?height={height}");
        let commit = self.client.call(&call, |answer| {
            answers::check_chain(&answer.result, self.chain.as_str())?;
            answers::commit(&answer.result, &self.address)
        });
        unless_pruned(commit.await)
    }

    /// The commits of these heights, in the same order.
    pub fn commits<'r>(
        &'r self,
        heights: impl Iterator<Item = i64> + Send + 'r,
    ) -> impl Stream<Item = (i64, Result<Option<Commit>, RpcError>)> + Send + 'r {
        let fetch = move |height| async move { (height, self.commit(height).await) };
        stream::iter(heights).map(fetch).buffered(MAX_PARALLEL_REQUESTS)
    }

    /// The duplicate-vote evidence against the validator in a block.
    pub async fn evidence(&self, height: i64) -> Result<Vec<[UnverifiedVote; 2]>, RpcError> {
        let call = format!("/block?height={height}");
        self.client
            .call(&call, |answer| Ok(answers::duplicate_votes(&answer.result, &self.address)))
            .await
    }

    /// Whether the validator is in the set of a height, or `None` if that is pruned.
    pub(super) async fn is_in_set(&self, height: i64) -> Result<Option<bool>, RpcError> {
        let mut seen = 0;
        for page in 1..=MAX_PAGES {
            let call = format!("/validators?height={height}&per_page=100&page={page}");
            let page = self.client.call(&call, |answer| Ok(answer.result)).await;
            let Some(page) = unless_pruned(page)? else { return Ok(None) };

            let validators = list(&page, "/validators")?;
            seen += validators.len();
            let is_listed = validators
                .iter()
                .any(|validator| has_address(validator, "/address", &self.address));
            if is_listed || i64::try_from(seen).unwrap_or(i64::MAX) >= number(&page, "/total")? {
                return Ok(Some(is_listed));
            }
        }

        Err(RpcError::Failed("the node's validator list has too many pages".to_owned()))
    }
}

fn unless_pruned<T>(result: Result<T, RpcError>) -> Result<Option<T>, RpcError> {
    match result {
        Err(RpcError::Pruned) => Ok(None),
        result => result.map(Some),
    }
}
