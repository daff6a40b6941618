//! Searches a chain for a vote that is later than the last sign state of a previous signer.
//!
//! Such a vote shows that the sign state is stale, or that the signer is still running. Each node
//! is searched separately: first its commits, newest first, and then the open height, which is the
//! one being decided.
//!
//! The search covers only recent blocks and verifies no signatures. A commit holds only the
//! precommits of one round, so other votes at a committed height cannot be found.

use std::pin::pin;

use cosigner_core::types::{Height, Hrs, Step};
use cosigner_core::watermark::is_floor;
use cosigner_engine::chain::{LaterVote, RpcError, Search};
use futures_util::StreamExt as _;

use super::{ChainReader, Node, most_current};

const MAX_SEARCHED_BLOCKS: i64 = 1000;

impl ChainReader {
    /// Searches for a vote after `last`, at the open height and in the blocks above the height
    /// `searched`. A later vote counts on any node, but its absence counts only on a node that is
    /// not behind.
    pub async fn vote_after(&self, last: Hrs, searched: i64) -> Result<Search, RpcError> {
        let search = |node: Node| async move {
            Search { found: vote_after(&node, last, searched).await, status: node.status }
        };
        let mut searches = self.ask_nodes(search).await?;

        let is_later = |outcome: &Search| {
            matches!(outcome.found, Ok(LaterVote::InBlock(_) | LaterVote::AtOpenHeight(_)))
        };
        if let Some(index) = searches.iter().position(is_later) {
            return Ok(searches.swap_remove(index));
        }

        let is_clear = |outcome: &Search| {
            matches!(outcome.found, Ok(LaterVote::None | LaterVote::NoneInBlocks(_)))
        };
        most_current(searches, |outcome| outcome.status.latest, is_clear)
    }
}

async fn vote_after(node: &Node, last: Hrs, searched: i64) -> Result<LaterVote, RpcError> {
    let status = &node.status;
    let oldest = status.earliest.max(status.latest.saturating_sub(MAX_SEARCHED_BLOCKS));
    // A floor is a height that an operator has set, rather than the position of a signature. It
    // covers every round of its height, so no vote at that height can be later.
    let first = last.height.get().saturating_add(is_floor(last).into());
    let first = first.max(searched.saturating_add(1)).max(1);

    let heights = (first.max(oldest)..=status.latest).rev();
    let mut commits = pin!(node.reader.commits(heights, status.latest));
    while let Some((height, commit)) = commits.next().await {
        let Some(commit) = commit? else { return Ok(LaterVote::NotSearched(height)) };
        if commit.in_block.is_none() {
            continue;
        }

        let position = Height::new(height).ok().zip(commit.round);
        let (height, round) = position.ok_or_else(|| {
            RpcError::Failed("the node returned a commit without a round".to_owned())
        })?;
        let at = Hrs { height, round, step: Step::Precommit };
        if at > last {
            return Ok(LaterVote::InBlock(at));
        }
    }

    // Before its first block, a chain has nothing to search, whatever its initial height is.
    if first < oldest && oldest <= status.latest {
        return Ok(LaterVote::NotSearched(oldest - 1));
    }

    let found = match node.open_vote.clone() {
        Ok(Some(open)) if open > last => return Ok(LaterVote::AtOpenHeight(open)),
        Ok(_) => Ok(LaterVote::None),
        Err(reason @ RpcError::Unsupported(_)) => Ok(LaterVote::NoneInBlocks(reason)),
        Err(error) => Err(error),
    };

    // A vote at height h shows that block h - 1 exists, so the node must have reached it. A floor
    // shows nothing, because it may be ahead of the chain.
    let reached = if is_floor(last) { 0 } else { last.height.get() - 1 };
    node.check_reached(reached.max(searched))?;
    found
}
