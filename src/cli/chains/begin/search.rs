//! Checks the old signer's state against the chain before the state is approved.
//!
//! A later vote from the validator, in a block or at the height that is still being decided, shows
//! that the state is outdated or that the old signer is still running. The check is skipped with a
//! message if there is no RPC, or if the configured RPC is unreachable. An RPC that was passed with
//! `--rpc` must answer.

use crate::cli::common::rpc::{ChainRpc, check_near, check_unreached, run_requests, warn_if_stuck};
use crate::cli::{Failure, note};
use crate::node::control::CutoverRpc;
use crate::rpc::{LaterVote, RpcError, Search};
use crate::types::Hrs;
use crate::watermark::is_floor;

#[derive(Clone, Copy, Default)]
pub(super) struct Options {
    /// The state is a `--state-height`, which the chain must not have reached.
    pub(super) must_be_unreached: bool,
    /// The height may be far ahead of the chain (`--far-ahead`).
    pub(super) allow_far_ahead: bool,
}

/// Refuses a state that the chain contradicts. Returns the RPC that the running cosigner should
/// keep checking until the key is active.
pub(super) fn check_chain(
    rpc: Option<&ChainRpc>,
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

    // `searched` is the height up to which the blocks are known to have no later vote.
    let watch_after_height = |searched| {
        Some(CutoverRpc { urls: rpc.urls.clone(), must_respond: rpc.is_from_flag, searched })
    };
    let Search { status, found } =
        match run_requests(async { Ok(rpc.reader.vote_after(last, 0).await) })? {
            // The configured node may be the validator's own, which stopped with the old signer.
            Err(RpcError::Unreachable(error)) if !rpc.is_from_flag => {
                note(format_args!(
                    "WARNING: the state was not checked against the chain: {}: {error}",
                    rpc.urls
                ));
                return Ok(watch_after_height(0));
            }
            search => search.map_err(|error| rpc_failure(rpc, error))?,
        };

    warn_if_stuck(&status);
    if options.must_be_unreached {
        check_unreached("--state-height", last.height, &status)?;
    }

    let found = match found {
        // The configured node may be the validator's own, which is busy while it waits for the old
        // signer. Treat that as an open height that could not be checked.
        Err(RpcError::Busy) if !rpc.is_from_flag => LaterVote::NoneInBlocks(RpcError::Busy),
        found => found.map_err(|error| rpc_failure(rpc, error))?,
    };
    refuse_later_vote(&found, last)?;

    if is_floor(last) && !options.allow_far_ahead {
        let remedy = format!("run `cosigner begin --state-height {} --far-ahead`", last.height);
        check_near(last.height, &status, &remedy)?;
    }

    note(format_args!("found no later vote from this validator up to height {}", status.latest));
    // The newest commit is not final, and may still gain a vote.
    Ok(watch_after_height(status.latest - 1))
}

fn refuse_later_vote(found: &LaterVote, last: Hrs) -> Result<(), Failure> {
    let refuse = |evidence: String| {
        Err(Failure::refused(format!(
            "{evidence}, but the state ends at {last}. Either the state is outdated or the old signer \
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
        LaterVote::NoneInBlocks(reason) => {
            note(format_args!(
                "WARNING: the RPC does not show the open height, so votes at that height were not \
                 checked: {reason}"
            ));
        }
        LaterVote::None => {}
    }
    Ok(())
}

fn rpc_failure(rpc: &ChainRpc, error: impl std::fmt::Display) -> Failure {
    Failure::failed(format!(
        "{}: {error}. Nothing was approved. Try again, or pass another node to `cosigner begin` \
         with `--rpc URL`. If no RPC is available, see --skip-chain-check in `cosigner begin \
         --help`",
        rpc.urls
    ))
}
