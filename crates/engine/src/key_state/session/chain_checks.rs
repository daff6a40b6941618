//! Checks a state or a height against the chain before it is approved.
//!
//! A later vote from the validator, in a block or at the open height, shows that a state is
//! outdated or that another signer is still running. No check can prove that such a signer has
//! stopped.

use std::time::{Duration, UNIX_EPOCH};

use cosigner_core::types::{Height, Hrs};
use cosigner_core::watermark::is_floor;

use super::{Result, Session};
use crate::chain::{LaterVote, NodeStatus, RpcError, RpcUrls, Search};
use crate::key_state::CommandFailure::{self, Failed, Refused, Usage};
use crate::key_state::{ChainRpc, CutoverRpc, RpcChoice};

/// How long each call keeps retrying after transient errors.
const RPC_RETRY_TIMEOUT: Duration = Duration::from_secs(30);

/// A height that is further ahead of the chain is probably a typing error.
const MAX_BLOCKS_AHEAD: i64 = 1000;

pub(super) struct Rpc {
    pub(super) reader: Box<dyn ChainRpc>,
    urls: RpcUrls,
    is_from_flag: bool,
}

impl Rpc {
    pub(super) fn failure(&self, error: impl std::fmt::Display) -> CommandFailure {
        Failed(format!("{}: {error}. Nothing was changed", self.urls))
    }
}

#[derive(Clone, Copy, Default)]
pub(super) struct Options {
    /// The state is a `--state-height`, which the chain must not have reached.
    pub(super) must_be_unreached: bool,
    /// The height may be far ahead of the chain (`--far-ahead`).
    pub(super) allow_far_ahead: bool,
}

impl Session<'_> {
    pub(super) fn rpc(&self) -> Result<Option<Rpc>> {
        let Some(RpcChoice { urls, is_from_flag }) = self.request.rpc.clone() else {
            return Ok(None);
        };
        let reader = self.keeper.host.rpc(self.chain, &urls, RPC_RETRY_TIMEOUT)?;
        Ok(Some(Rpc { reader, urls, is_from_flag }))
    }

    /// Refuses a state that the chain contradicts. Returns the RPC that the keeper should
    /// keep checking until the key is active.
    pub(super) async fn check_state(
        &self,
        last: Hrs,
        options: Options,
    ) -> Result<Option<CutoverRpc>> {
        let Some(rpc) = &self.rpc()? else {
            self.note("the state was not checked against the chain, because this cosigner is not using an RPC");
            return Ok(None);
        };
        self.note(format!("checking the state against the chain at {}", rpc.urls));

        // `searched` is the height up to which the blocks are known to have no later vote.
        let watch_after_height = |searched| {
            Some(CutoverRpc { urls: rpc.urls.clone(), must_respond: rpc.is_from_flag, searched })
        };
        let Search { status, found } = match rpc.reader.vote_after(last, 0).await {
            // The configured node may be the validator's own, which stopped with the old signer.
            Err(RpcError::Unreachable(error)) if !rpc.is_from_flag => {
                self.note(format!(
                    "WARNING: the state was not checked against the chain: {}: {error}",
                    rpc.urls
                ));
                return Ok(watch_after_height(0));
            }
            search => search.map_err(|error| rpc_failure(rpc, error))?,
        };

        self.warn_if_stuck(&status);
        if options.must_be_unreached {
            check_unreached("--state-height", last.height, &status)?;
        }

        let found = match found {
            // The configured node may be the validator's own, which is busy while it waits for the
            // old signer. Treat that as an open height that could not be checked.
            Err(RpcError::Busy) if !rpc.is_from_flag => LaterVote::NoneInBlocks(RpcError::Busy),
            found => found.map_err(|error| rpc_failure(rpc, error))?,
        };
        self.refuse_later_vote(&found, last)?;

        if is_floor(last) && !options.allow_far_ahead {
            let remedy = format!("run `cosigner begin --state-height {} --far-ahead`", last.height);
            check_near(last.height, &status, &remedy)?;
        }

        self.note(format!(
            "found no later vote from this validator up to height {}",
            status.latest
        ));
        // The newest commit is not final, and may still gain a vote.
        Ok(watch_after_height(status.latest - 1))
    }

    fn refuse_later_vote(&self, found: &LaterVote, last: Hrs) -> Result<()> {
        let refuse = |evidence: String| {
            Err(Refused(format!(
                "{evidence}, but the state ends at {last}. Either the state is outdated or the \
                 old signer is still running. Stop and disable the old signer, then copy its \
                 state again. Nothing was approved"
            )))
        };

        match found {
            LaterVote::InBlock(later) => {
                return refuse(format!("block {} has a vote from this validator", later.height));
            }
            LaterVote::AtOpenHeight(later) => {
                return refuse(format!(
                    "the open height has a vote from this validator at {later}"
                ));
            }
            LaterVote::NotSearched(height) => {
                return Err(Refused(format!(
                    "the state ends at {last} and may be outdated. The blocks from there to \
                     height {height} are too old to search for a later vote. Stop and disable the \
                     old signer, then run `cosigner begin --from-chain`. Nothing was approved"
                )));
            }
            LaterVote::NoneInBlocks(reason) => {
                self.note(format!(
                    "WARNING: the RPC does not show the open height, so votes at that height were \
                     not checked: {reason}"
                ));
            }
            LaterVote::None => {}
        }
        Ok(())
    }

    /// Checks `--height` against the chain. If the configured RPC does not respond, this only
    /// warns, because nodes are often offline during a halt.
    pub(super) async fn check_height(&self, height: i64) -> Result<()> {
        let Some(rpc) = self.rpc()? else { return Ok(()) };
        let height = to_height(height)?;

        match rpc.reader.status().await {
            Ok(status) => {
                self.warn_if_stuck(&status);
                check_unreached("--height", height, &status)?;
                check_near(
                    height,
                    &status,
                    "stop the cosigners and run `cosigner state raise` on each",
                )?;
            }
            Err(RpcError::Unreachable(error)) if !rpc.is_from_flag => {
                self.note(format!(
                    "WARNING: could not check the height against the chain: {}: {error}",
                    rpc.urls
                ));
            }
            Err(error) => return Err(rpc.failure(error)),
        }
        Ok(())
    }

    /// Returns a vote after `last`, if the chain shows one.
    ///
    /// An RPC failure is only a warning, because safety rests on the operator's confirmation and
    /// nodes are often offline at such a time.
    pub(super) async fn vote_after(&self, last: Option<Hrs>) -> Result<Option<Hrs>> {
        let Some((rpc, last)) = self.rpc()?.zip(last) else { return Ok(None) };
        let search = rpc.reader.vote_after(last, 0).await;

        match search.and_then(|Search { found, .. }| found) {
            Ok(LaterVote::InBlock(vote) | LaterVote::AtOpenHeight(vote)) => Ok(Some(vote)),
            Ok(LaterVote::None | LaterVote::NoneInBlocks(_) | LaterVote::NotSearched(_)) => {
                Ok(None)
            }
            Err(error) => {
                self.note(format!(
                    "WARNING: could not check the chain for votes from another signer: {}: {error}",
                    rpc.urls
                ));
                Ok(None)
            }
        }
    }

    fn warn_if_stuck(&self, status: &NodeStatus) {
        let now = UNIX_EPOCH + Duration::from_millis(self.keeper.host.wall().0);
        if let Some(age) = status.stuck_for(now) {
            self.note(format!(
                "WARNING: the RPC node's latest block is {} minutes old. Unless the chain has \
                 halted, the node is stuck and cannot show later votes.",
                age.as_secs() / 60
            ));
        }
    }
}

pub(super) fn to_height(height: i64) -> Result<Height> {
    Height::new(height).map_err(|error| Usage(error.to_string()))
}

/// Refuses a height that already has a block. `flag` names the flag that set it, for the message.
fn check_unreached(flag: &str, height: Height, status: &NodeStatus) -> Result<()> {
    if status.latest < height.get() {
        return Ok(());
    }
    Err(Refused(format!(
        "the chain has reached height {}, and the other signer may have signed at that height. \
         Set {flag} a few blocks higher than that. Nothing was changed",
        status.latest.saturating_add(1)
    )))
}

/// Refuses a height far ahead of the chain, because a watermark cannot be lowered again.
fn check_near(height: Height, status: &NodeStatus, alternative: &str) -> Result<()> {
    let ahead = height.get().saturating_sub(status.latest);
    if ahead <= MAX_BLOCKS_AHEAD {
        return Ok(());
    }
    Err(Refused(format!(
        "height {height} is {ahead} blocks ahead of the chain, which is at height {}. The \
         validator would sign nothing until then, and this cannot be undone. If the height is \
         correct, {alternative}. Nothing was changed",
        status.latest
    )))
}

fn rpc_failure(rpc: &Rpc, error: impl std::fmt::Display) -> CommandFailure {
    Failed(format!(
        "{}: {error}. Nothing was approved. Try again, or pass another node to `cosigner begin` \
         with `--rpc URL`. If no RPC is available, see --skip-chain-check in its --help",
        rpc.urls
    ))
}
