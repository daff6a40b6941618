//! Compares the state of an old signer with the chain, before it is approved.

use crate::cli::rpc::{Chain, check_near, check_unreached, run_requests, warn_if_stuck};
use crate::cli::{Failure, note};
use crate::node::CutoverRpc;
use crate::rpc::{LaterVote, RpcError, Search};
use crate::types::Hrs;
use crate::watermark::is_floor;

#[derive(Clone, Copy, Default)]
pub(super) struct Options {
    /// The operator says that the chain has not reached this height.
    pub(super) is_given_height: bool,
    pub(super) may_be_far: bool,
}

/// Refuses a state that the chain contradicts. Returns the RPC that is to be searched until the key is active.
pub(super) fn check_chain(
    rpc: Option<&Chain>,
    last: Hrs,
    options: Options,
) -> Result<Option<CutoverRpc>, Failure> {
    let Some(rpc) = rpc else {
        note(format_args!(
            "not compared with the chain's blocks on this member: no RPC is used here"
        ));
        return Ok(None);
    };
    note(format_args!("comparing with the blocks at {}", rpc.urls));

    let watched =
        |searched| Some(CutoverRpc { urls: rpc.urls.clone(), is_named: rpc.is_named, searched });
    let Search { status, found } =
        match run_requests(async { Ok(rpc.reader.vote_after(last, 0).await) })? {
            // The node in the settings may be the validator's own, which has stopped with the old signer.
            Err(RpcError::Silent(why)) if !rpc.is_named => {
                note(format_args!(
                    "WARNING: not compared with the chain's blocks: {}: {why}",
                    rpc.urls
                ));
                return Ok(watched(0));
            }
            search => search.map_err(|why| unusable(rpc, why))?,
        };

    warn_if_stuck(&status);
    if options.is_given_height {
        check_unreached("--state-height", last.height, &status)?;
    }
    let found = match found {
        // The validator's own node is waiting for the old signer.
        Err(RpcError::Busy) if !rpc.is_named => LaterVote::NoneInBlocks,
        found => found.map_err(|why| unusable(rpc, why))?,
    };
    refuse_later(&found, last)?;
    if is_floor(last) && !options.may_be_far {
        let otherwise = format!("run `cosigner begin --state-height {} --far-ahead`", last.height);
        check_near(last.height, &status, &otherwise)?;
    }

    note(format_args!("those up to height {} have no later vote of this validator", status.latest));
    // The newest commit is not final, and may still gain a vote.
    Ok(watched(status.latest - 1))
}

fn refuse_later(found: &LaterVote, last: Hrs) -> Result<(), Failure> {
    let refuse = |found: String| {
        Err(Failure::refused(format!(
            "{found}, and the state ends at {last}: the state is not the last one, or the old signer is still running. Stop it \
             permanently, and copy its state again. Nothing was approved"
        )))
    };
    match found {
        LaterVote::InBlock(later) => {
            return refuse(format!("block {} has a vote of this validator", later.height));
        }
        LaterVote::AtOpenHeight(later) => {
            return refuse(format!("the open height has a vote of this validator at {later}"));
        }
        LaterVote::NotSearched(height) => {
            return Err(Failure::refused(format!(
                "the state ends at {last}, and the blocks from there to {height} are too old to be searched for a later vote: it may not \
                 be the last state. Stop the old signer permanently, and run `cosigner begin --from-chain`. Nothing was approved"
            )));
        }
        LaterVote::NoneInBlocks => {
            note(format_args!(
                "WARNING: that RPC does not show the open height, so a vote there was not looked for"
            ));
        }
        LaterVote::None => {}
    }
    Ok(())
}

fn unusable(rpc: &Chain, why: impl std::fmt::Display) -> Failure {
    Failure::failed(format!(
        "{}: {why}. Nothing was approved. Try again, or name another node with `cosigner begin --rpc URL`; see also \
         --skip-chain-check in `cosigner begin --help`",
        rpc.urls
    ))
}
