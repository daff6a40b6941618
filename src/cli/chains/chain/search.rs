//! Searches the chain for a vote that another signer cast while the key was paused or handed over.

use crate::cli::common::rpc::{ChainRpc, run_requests};
use crate::cli::{Failure, note};
use crate::rpc::{LaterVote, Search};
use crate::types::Hrs;

/// Returns a vote after `last`, if the chain shows one.
///
/// An RPC failure is only a warning, because safety rests on the operator's confirmation and nodes
/// are often offline at such a time.
pub(super) fn vote_after(
    rpc: Option<&ChainRpc>,
    last: Option<Hrs>,
) -> Result<Option<Hrs>, Failure> {
    let Some((rpc, last)) = rpc.zip(last) else { return Ok(None) };
    let search = run_requests(async { Ok(rpc.reader.vote_after(last, 0).await) })?;

    match search.and_then(|Search { found, .. }| found) {
        Ok(LaterVote::InBlock(vote) | LaterVote::AtOpenHeight(vote)) => Ok(Some(vote)),
        Ok(LaterVote::None | LaterVote::NoneInBlocks(_) | LaterVote::NotSearched(_)) => Ok(None),
        Err(error) => {
            note(format_args!(
                "WARNING: could not check the chain for votes from another signer: {}: {error}",
                rpc.urls
            ));
            Ok(None)
        }
    }
}
