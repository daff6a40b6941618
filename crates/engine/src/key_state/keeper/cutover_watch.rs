//! Keeps searching the chain for a later vote of the old signer, from the operator's approval of
//! `cosigner begin` until the key is activated.
//!
//! The operator approves the last height, round and step that the old signer signed. A later vote
//! shows that this state is out of date, so activating the key could cause a double sign.

use std::sync::Arc;
use std::time::{Duration, Instant};

use cosigner_core::types::{ChainId, Hrs};
use serde::{Deserialize, Serialize};
use tokio::sync::Mutex as AsyncMutex;

use super::{KeyKeeper, lock, required_approvals, within};
use crate::call::CallError;
use crate::chain::{LaterVote, RpcError, RpcUrls};
use crate::custody::BeginReplies;
use crate::key_state::{ChainRpc, Host};
use crate::log::{error, warn};
use crate::signing::ChainSnapshot;

/// How often the chain is searched while other approvals are missing.
const SEARCH_INTERVAL: Duration = Duration::from_millis(500);
/// Long enough for the requests to all unresponsive URLs to time out.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(20);
const RPC_RETRY_TIMEOUT: Duration = Duration::from_secs(2);

/// The RPC against which a command has checked a state.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct CutoverRpc {
    pub urls: RpcUrls,
    /// Whether the operator named this RPC as a node that is still running. If so, it must answer.
    #[serde(rename = "is_named")]
    pub must_respond: bool,
    /// The blocks up to this height have no later vote.
    pub searched: i64,
}

enum SearchOutcome {
    /// There is no later vote.
    Clear,
    /// No configured node accepts connections. The nodes may have stopped with the old signer.
    NoNode(String),
    Found(Hrs),
    /// The search failed or was inconclusive. That never counts as "no later vote".
    Failed(String),
}

pub(super) struct CutoverWatch {
    /// The chain's height when the command checked it.
    checked_height: i64,
    search: Arc<AsyncMutex<VoteSearch>>,
}

struct VoteSearch {
    reader: Box<dyn ChainRpc>,
    /// Whether the operator passed the URLs on the command line, as nodes that are still running.
    /// An unreachable or busy node then fails the search. Nodes from the settings need not answer,
    /// because they may have stopped with the old signer.
    must_respond: bool,
    /// The blocks up to this height contain no later vote.
    searched_through_height: i64,
    searched_at: Instant,
    /// The last search has failed.
    is_failing: bool,
}

impl KeyKeeper {
    /// Sets the RPC that is searched for later votes. `None` ends the search.
    pub fn watch_cutover(&self, chain: &ChainId, rpc: Option<CutoverRpc>) -> Result<(), CallError> {
        let Some(rpc) = rpc else {
            lock(&self.watches).remove(chain);
            return Ok(());
        };

        let search = VoteSearch {
            reader: self.host.rpc(chain, &rpc.urls, RPC_RETRY_TIMEOUT)?,
            must_respond: rpc.must_respond,
            searched_through_height: rpc.searched,
            searched_at: self.host.now(),
            is_failing: false,
        };
        let watch = CutoverWatch { checked_height: rpc.searched, search: Arc::new(search.into()) };
        lock(&self.watches).insert(chain.clone(), watch);
        Ok(())
    }

    pub(super) fn checked_height(&self, chain: &ChainId) -> Option<i64> {
        lock(&self.watches).get(chain).map(|watch| watch.checked_height)
    }

    /// Whether the search for votes after the approved state permits an activation now. A later
    /// vote withdraws the approval.
    pub(super) async fn is_chain_clear(
        &self,
        chain: &ChainId,
        own: &ChainSnapshot,
        replies: &BeginReplies,
    ) -> bool {
        let (needed, height) = (required_approvals(own), self.checked_height(chain));
        let (last, is_agreed) = {
            let approved = self.activations.lock().await;
            let Some(last) = approved.unused(chain) else { return false };
            let agreed = approved.agreed(chain, own.record.as_ref(), replies, needed, height);
            (last.hrs, agreed.is_some())
        };

        // Without an RPC, the approvals alone decide.
        let watch = lock(&self.watches).get(chain).map(|watch| Arc::clone(&watch.search));
        let Some(watch) = watch else { return true };

        // Once a threshold of peers are signing, later votes are theirs.
        if replies.is_threshold_signing(needed) {
            return true;
        }

        let mut watch = watch.lock().await;
        // Always search just before an activation. Until then, search only at intervals.
        if !is_agreed && self.elapsed(watch.searched_at) < SEARCH_INTERVAL {
            return false;
        }

        let search = watch.search(&*self.host, last).await;
        let was_failing =
            std::mem::replace(&mut watch.is_failing, matches!(search, SearchOutcome::Failed(_)));
        match search {
            SearchOutcome::Clear => return true,
            SearchOutcome::NoNode(reason) => {
                if is_agreed {
                    warn!(%chain, why = reason,
                        "activating the key without checking the chain for later votes: no node \
                         in `rpc` is running");
                }
                return true;
            }
            SearchOutcome::Found(later)
                if self.activations.lock().await.withdraw_below(chain, later) =>
            {
                error!(
                    %chain, %last, %later,
                    "approval withdrawn: the old signer voted after the approved state. Stop it \
                     permanently, then run `cosigner begin` again"
                )
            }
            SearchOutcome::Failed(reason) if !was_failing => warn!(
                %chain, why = reason,
                "cannot check the chain for later votes, so the key is not activated yet. See \
                 `cosigner begin --help`"
            ),
            SearchOutcome::Found(_) | SearchOutcome::Failed(_) => {}
        }
        false
    }
}

impl VoteSearch {
    /// Searches the new blocks, and the open height (where consensus is in progress), for a vote
    /// after `last_signed`.
    async fn search(&mut self, host: &dyn Host, last_signed: Hrs) -> SearchOutcome {
        let found = within(host, SEARCH_TIMEOUT, self.later_vote(last_signed)).await;
        self.searched_at = host.now();

        match found {
            Some(Ok(LaterVote::None | LaterVote::NoneInBlocks(_))) => SearchOutcome::Clear,
            Some(Ok(LaterVote::InBlock(hrs) | LaterVote::AtOpenHeight(hrs))) => {
                SearchOutcome::Found(hrs)
            }
            Some(Ok(LaterVote::NotSearched(height))) => {
                SearchOutcome::Failed(format!("block {height} cannot be searched"))
            }
            Some(Err(RpcError::Unreachable(reason))) if !self.must_respond => {
                SearchOutcome::NoNode(reason)
            }
            Some(Err(error)) => SearchOutcome::Failed(error.to_string()),
            None => SearchOutcome::Failed("the search timed out".to_owned()),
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
