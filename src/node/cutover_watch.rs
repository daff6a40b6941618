//! Keeps searching the chain for a later vote of the old signer, from an approval until the key is
//! activated.

use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};
use tokio::time::timeout;

use crate::rpc::{ChainReader, LaterVote, RpcError, RpcUrls};
use crate::types::{ChainId, Hrs, PublicKey};

/// How often the chain is searched while other approvals are missing.
const SEARCH_INTERVAL: Duration = Duration::from_millis(500);
/// Longer than the requests to all URLs that do not answer.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(20);
const RPC_RETRY_TIMEOUT: Duration = Duration::from_secs(2);

/// The RPC with which a command has compared a state.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct CutoverRpc {
    pub urls: RpcUrls,
    /// The operator has named it as a node that is still running, so it has to answer.
    pub is_named: bool,
    /// The blocks up to this height have no later vote.
    pub searched: i64,
}

pub(super) enum Search {
    /// There is no later vote.
    Clear,
    /// No node of the settings accepts connections. It may have stopped with the old signer.
    NoNode(String),
    Found(Hrs),
    /// A node answers, but not usefully. That never counts as "no later vote".
    Failed(String),
}

pub(super) struct CutoverWatch {
    reader: ChainReader,
    is_named: bool,
    searched: i64,
    searched_at: Instant,
    /// The last search has failed.
    pub(super) is_failing: bool,
}

impl CutoverWatch {
    pub(super) fn new(rpc: &CutoverRpc, chain: &ChainId, key: &PublicKey) -> Result<Self, String> {
        let reader = ChainReader::new(&rpc.urls, RPC_RETRY_TIMEOUT, chain, key)?;
        Ok(Self {
            reader,
            is_named: rpc.is_named,
            searched: rpc.searched,
            searched_at: Instant::now(),
            is_failing: false,
        })
    }

    pub(super) fn is_due(&self) -> bool {
        self.searched_at.elapsed() >= SEARCH_INTERVAL
    }

    pub(super) async fn search(&mut self, last: Hrs) -> Search {
        let found = timeout(SEARCH_TIMEOUT, self.later_vote(last)).await;
        self.searched_at = Instant::now();
        match found {
            Ok(Ok(LaterVote::None | LaterVote::NoneInBlocks)) => Search::Clear,
            Ok(Ok(LaterVote::InBlock(hrs) | LaterVote::AtOpenHeight(hrs))) => Search::Found(hrs),
            Ok(Ok(LaterVote::NotSearched(height))) => {
                Search::Failed(format!("block {height} cannot be searched"))
            }
            Ok(Err(RpcError::Silent(why))) if !self.is_named => Search::NoNode(why),
            Ok(Err(error)) => Search::Failed(error.to_string()),
            Err(_) => Search::Failed("the search timed out".to_owned()),
        }
    }

    async fn later_vote(&mut self, last: Hrs) -> Result<LaterVote, RpcError> {
        let search = self.reader.vote_after(last, self.searched).await?;
        let found = match search.found {
            // The validator's own node is waiting for the old signer.
            Err(RpcError::Busy) if !self.is_named => LaterVote::NoneInBlocks,
            // This node has answered a moment ago, so it is not one that has stopped earlier.
            found => found.map_err(|error| RpcError::Failed(error.to_string()))?,
        };
        if matches!(found, LaterVote::None | LaterVote::NoneInBlocks) {
            // The newest commit is not final, and may still gain the vote.
            self.searched = self.searched.max(search.status.latest - 1);
        }
        Ok(found)
    }
}
