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
            "the state was not checked against the chain, because this cosigner is not using an RPC"
        ));
        return Ok(None);
    };
    note(format_args!("checking the state against the chain at {}", rpc.urls));

    let watched =
        |searched| Some(CutoverRpc { urls: rpc.urls.clone(), is_named: rpc.is_named, searched });
    let Search { status, found } =
        match run_requests(async { Ok(rpc.reader.vote_after(last, 0).await) })? {
            // The node in the settings may be the validator's own, which has stopped with the old signer.
            Err(RpcError::Silent(why)) if !rpc.is_named => {
                note(format_args!(
                    "WARNING: the state was not checked against the chain: {}: {why}",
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

    note(format_args!("found no later vote from this validator up to height {}", status.latest));
    // The newest commit is not final, and may still gain a vote.
    Ok(watched(status.latest - 1))
}

fn refuse_later(found: &LaterVote, last: Hrs) -> Result<(), Failure> {
    let refuse = |found: String| {
        Err(Failure::refused(format!(
            "{found}, but the state ends at {last}. Either the state is outdated or the old signer \
             is still running. Stop and disable the old signer, then copy its state again. Nothing \
             was approved"
        )))
    };
    match found {
        LaterVote::InBlock(later) => {
            return refuse(format!("block {} has a vote from this validator", later.height));
        }
        LaterVote::AtOpenHeight(later) => {
            return refuse(format!("the open height has a vote from this validator at {later}"));
        }
        LaterVote::NotSearched(height) => {
            return Err(Failure::refused(format!(
                "the state ends at {last} and may be outdated. The blocks from there to height \
                 {height} are too old to search for a later vote. Stop and disable the old signer, \
                 then run `cosigner begin --from-chain`. Nothing was approved"
            )));
        }
        LaterVote::NoneInBlocks => {
            note(format_args!(
                "WARNING: the RPC does not show the open height, so votes at that height were not \
                 checked"
            ));
        }
        LaterVote::None => {}
    }
    Ok(())
}

fn unusable(rpc: &Chain, why: impl std::fmt::Display) -> Failure {
    Failure::failed(format!(
        "{}: {why}. Nothing was approved. Try again, or pass another node to `cosigner begin` \
         with `--rpc URL`. If no RPC is available, see --skip-chain-check in `cosigner begin \
         --help`",
        rpc.urls
    ))
}
