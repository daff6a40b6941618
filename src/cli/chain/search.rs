//! Looks for a vote that another signer has made while a chain was paused or handed over.

use crate::cli::rpc::{Chain, run_requests};
use crate::cli::{Failure, note};
use crate::rpc::{LaterVote, Search};
use crate::types::Hrs;

/// Returns a vote after `last` that the chain shows. An RPC that fails causes only a warning, because
/// the operator's word is the basis, and nodes are often down at such a time.
pub(super) fn vote_after(rpc: Option<&Chain>, last: Option<Hrs>) -> Result<Option<Hrs>, Failure> {
    let Some((rpc, last)) = rpc.zip(last) else { return Ok(None) };
    let search = run_requests(async { Ok(rpc.reader.vote_after(last, 0).await) })?;

    match search.and_then(|Search { found, .. }| found) {
        Ok(LaterVote::InBlock(vote) | LaterVote::AtOpenHeight(vote)) => Ok(Some(vote)),
        Ok(LaterVote::None | LaterVote::NoneInBlocks | LaterVote::NotSearched(_)) => Ok(None),
        Err(why) => {
            note(format_args!(
                "WARNING: could not check the chain for votes from another signer: {}: {why}",
                rpc.urls
            ));
            Ok(None)
        }
    }
}
