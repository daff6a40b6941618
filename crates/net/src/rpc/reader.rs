//! Reads one validator's activity through a chain's RPC: its precommits, the evidence against it,
//! and whether it is in the validator set.

mod node;
mod search;

use std::time::Duration;

use async_trait::async_trait;
use cosigner_core::types::{ChainId, Hrs, PublicKey};
use cosigner_engine::chain::{NodeStatus, RpcError, RpcUrls, Search};
use cosigner_engine::key_state::ChainRpc;
use futures_util::{Stream, StreamExt as _, stream};

use super::answers::{self, Answer, Commit, UnverifiedVote, has_address, list, number};
use super::client::RpcClient;
use super::route::{self, Call, Route, VALIDATORS_PER_PAGE};

pub use node::{Node, most_current};

/// Enough to keep up with a chain whose blocks are faster than one request.
const MAX_PARALLEL_REQUESTS: usize = 4;

/// The maximum number of pages of `/validators`. A page has 100 validators, and CometBFT allows at
/// most 10 000.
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
    /// `retry_timeout` is how long each call may keep retrying after transient errors.
    pub fn new(
        urls: &RpcUrls,
        retry_timeout: Duration,
        chain: &ChainId,
        key: &PublicKey,
    ) -> Result<Self, String> {
        Ok(Self::with_client(RpcClient::new(urls, retry_timeout)?, chain, key))
    }

    pub fn with_client(client: RpcClient, chain: &ChainId, key: &PublicKey) -> Self {
        Self { client, chain: chain.clone(), address: hex::encode(key.address()) }
    }

    /// The status of a node of this chain.
    pub async fn status(&self) -> Result<NodeStatus, RpcError> {
        let read = |answer| match answers::status(answer)? {
            status if status.chain == self.chain.as_str() => Ok(status),
            other => Err(answers::wrong_chain_error(&other.chain)),
        };
        self.client.call(&self.current(&route::STATUS), read).await
    }

    /// The final commit of a height below the newest block, or `None` if it is pruned. An unfinished
    /// commit lacks the slowest votes, so it is an error.
    pub(super) async fn final_commit(&self, height: i64) -> Result<Option<Commit>, RpcError> {
        let read = |answer| self.read_final_commit(&answer, height);
        unless_pruned(self.client.call(&self.at_height(&route::COMMIT, height), read).await)
    }

    /// Like [`Self::final_commit`], without retries.
    pub(super) async fn final_commit_once(&self, height: i64) -> Result<Option<Commit>, RpcError> {
        let read = |answer| self.read_final_commit(&answer, height);
        unless_pruned(self.client.call_once(&self.at_height(&route::COMMIT, height), &read).await)
    }

    /// The commits of these heights, in the same order. All are final, except that of the `latest`
    /// block.
    pub fn commits<'r>(
        &'r self,
        heights: impl Iterator<Item = i64> + Send + 'r,
        latest: i64,
    ) -> impl Stream<Item = (i64, Result<Option<Commit>, RpcError>)> + Send + 'r {
        let fetch = move |height| async move {
            if height < latest {
                return (height, self.final_commit(height).await);
            }
            let read = |answer| self.read_commit(&answer, height);
            (height, unless_pruned(self.client.call(&self.newest_call(height), read).await))
        };
        stream::iter(heights).map(fetch).buffered(MAX_PARALLEL_REQUESTS)
    }

    /// The commit of the newest block, without retries.
    pub(super) async fn newest_commit(&self, latest: i64) -> Result<Commit, RpcError> {
        let read = |answer| self.read_commit(&answer, latest);
        self.client.call_once(&self.newest_call(latest), &read).await
    }

    /// The duplicate-vote evidence against the validator, in a block that has evidence.
    pub async fn evidence(&self, height: i64) -> Result<Vec<[UnverifiedVote; 2]>, RpcError> {
        let read = |answer: Answer| answers::duplicate_votes(&answer.result, &self.address);
        self.client.call(&self.at_height(&route::BLOCK, height), read).await
    }

    /// Whether the validator is in the set of a height, or `None` if that is pruned.
    pub async fn is_in_set(&self, height: i64) -> Result<Option<bool>, RpcError> {
        let mut seen = 0;
        for page in 1..=MAX_PAGES {
            let mut call = self.at_height(&route::VALIDATORS, height);
            call.parameters.push(format!("per_page={VALIDATORS_PER_PAGE}&page={page}"));
            let read = |Answer { result, .. }| {
                let validators = list(&result, "/validators")?;
                let is_own = |validator| has_address(validator, "/address", &self.address);
                Ok((validators.iter().any(is_own), validators.len(), number(&result, "/total")?))
            };
            let page = unless_pruned(self.client.call(&call, read).await)?;
            let Some((is_listed, count, total)) = page else { return Ok(None) };

            seen += count;
            if is_listed || i64::try_from(seen).unwrap_or(i64::MAX) >= total {
                return Ok(Some(is_listed));
            }
        }

        Err(RpcError::Failed("the node's validator list has too many pages".to_owned()))
    }

    fn read_commit(&self, answer: &Answer, height: i64) -> Result<Commit, RpcError> {
        answers::check_requested(&answer.result, self.chain.as_str(), height)?;
        answers::commit(&answer.result, &self.address)
    }

    fn read_final_commit(&self, answer: &Answer, height: i64) -> Result<Commit, RpcError> {
        let commit = self.read_commit(answer, height)?;
        if commit.is_canonical { Ok(commit) } else { Err(RpcError::Unfinished(height)) }
    }

    fn current(&self, route: &'static Route) -> Call<'_> {
        Call { route, parameters: Vec::new(), address: &self.address, is_cacheable: false }
    }

    fn at_height(&self, route: &'static Route, height: i64) -> Call<'_> {
        let parameters = vec![format!("height={height}")];
        Call { route, parameters, address: &self.address, is_cacheable: true }
    }

    /// CometBFT marks the newest commit as cacheable, although it is not final. Under its usual URL,
    /// a cache would keep it for a day.
    fn newest_call(&self, latest: i64) -> Call<'_> {
        Call { is_cacheable: false, ..self.at_height(&route::COMMIT, latest) }
    }
}

#[async_trait]
impl ChainRpc for ChainReader {
    async fn status(&self) -> Result<NodeStatus, RpcError> {
        let statuses = self.ask_nodes(|node| async { node.status }).await?;
        most_current(statuses, |status| status.latest, |_| true)
    }

    async fn vote_after(&self, last: Hrs, searched: i64) -> Result<Search, RpcError> {
        Self::vote_after(self, last, searched).await
    }

    async fn quiet_height(&self, note: &(dyn Fn(String) + Sync)) -> Result<i64, RpcError> {
        Self::quiet_height(self, note).await
    }
}

fn unless_pruned<T>(result: Result<T, RpcError>) -> Result<Option<T>, RpcError> {
    match result {
        Err(RpcError::Pruned) => Ok(None),
        result => result.map(Some),
    }
}
