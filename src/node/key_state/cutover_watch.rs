//! Keeps searching the chain for a later vote of the old signer, from the operator's approval of
//! `cosigner begin` until the key is activated.
//!
//! The operator approves the last height, round and step that the old signer signed. A later vote
//! shows that this state is out of date, so activating the key could cause a double sign.

use std::time::{Duration, Instant};

use tokio::time::timeout;

use crate::node::control::CutoverRpc;
use crate::rpc::{ChainReader, LaterVote, RpcError};
use crate::types::{ChainId, Hrs, PublicKey};

/// How often the chain is searched while other approvals are missing.
const SEARCH_INTERVAL: Duration = Duration::from_millis(500);
/// Long enough for the requests to all unresponsive URLs to time out.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(20);
const RPC_RETRY_TIMEOUT: Duration = Duration::from_secs(2);

pub(in crate::node) enum SearchOutcome {
    /// There is no later vote.
    Clear,
    /// No configured node accepts connections. The nodes may have stopped with the old signer.
    NoNode(String),
    Found(Hrs),
    /// The search failed or was inconclusive. That never counts as "no later vote".
    Failed(String),
}

pub(in crate::node) struct CutoverWatch {
    reader: ChainReader,
    /// Whether the operator passed the URLs on the command line, as nodes that are still running.
    /// An unreachable or busy node then fails the search. Nodes from the settings need not answer,
    /// because they may have stopped with the old signer.
    must_respond: bool,
    /// The blocks up to this height contain no later vote.
    searched_through_height: i64,
    searched_at: Instant,
    /// The last search has failed. Set by the caller.
    pub(in crate::node) is_failing: bool,
}

impl CutoverWatch {
    pub(in crate::node) fn new(
        rpc: &CutoverRpc,
        chain: &ChainId,
        key: &PublicKey,
    ) -> Result<Self, String> {
        let reader = ChainReader::new(&rpc.urls, RPC_RETRY_TIMEOUT, chain, key)?;
        Ok(Self {
            reader,
            must_respond: rpc.must_respond,
            searched_through_height: rpc.searched,
            searched_at: Instant::now(),
            is_failing: false,
        })
    }

    pub(in crate::node) fn is_due(&self) -> bool {
        self.searched_at.elapsed() >= SEARCH_INTERVAL
    }

    /// Searches the new blocks, and the open height (where consensus is in progress), for a vote
    /// after `last_signed`.
    pub(in crate::node) async fn search(&mut self, last_signed: Hrs) -> SearchOutcome {
        let found = timeout(SEARCH_TIMEOUT, self.later_vote(last_signed)).await;
        self.searched_at = Instant::now();

        match found {
            Ok(Ok(LaterVote::None | LaterVote::NoneInBlocks(_))) => SearchOutcome::Clear,
            Ok(Ok(LaterVote::InBlock(hrs) | LaterVote::AtOpenHeight(hrs))) => {
                SearchOutcome::Found(hrs)
            }
            Ok(Ok(LaterVote::NotSearched(height))) => {
                SearchOutcome::Failed(format!("block {height} cannot be searched"))
            }
            Ok(Err(RpcError::Unreachable(reason))) if !self.must_respond => {
                SearchOutcome::NoNode(reason)
            }
            Ok(Err(error)) => SearchOutcome::Failed(error.to_string()),
            Err(_) => SearchOutcome::Failed("the search timed out".to_owned()),
        }
    }

    async fn later_vote(&mut self, last_signed: Hrs) -> Result<LaterVote, RpcError> {
        let search = self.reader.vote_after(last_signed, self.searched_through_height).await?;
        let found = match search.found {
            // CometBFT does not report the open height while it waits for its signer. That is
            // expected once the old signer has stopped, so the blocks must suffice.
            Err(RpcError::Busy) if !self.must_respond => LaterVote::NoneInBlocks(RpcError::Busy),
            // This node answered a moment ago, so an error must not count as `NoNode`.
            found => found.map_err(|error| RpcError::Failed(error.to_string()))?,
        };

        if matches!(found, LaterVote::None | LaterVote::NoneInBlocks(_)) {
            // The newest commit is not final, and may still gain the vote.
            self.searched_through_height =
                self.searched_through_height.max(search.status.latest - 1);
        }
        Ok(found)
    }
}
