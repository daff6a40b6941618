//! The initial chain check, which precedes the first signature of a process or of a newly activated
//! key.
//!
//! It searches recent blocks, the blocks just above the watermark, and the open height, at which
//! consensus is in progress. If a block has a vote with this key that the cosigners did not sign,
//! the key is suspended. A vote at the open height cannot be verified, so an unexplained one only
//! holds back that height. A peer that has already checked the chain can vouch for it instead.
//!
//! Unless the mode is `required`, signing starts without the check if the RPC fails or is slow. With
//! `required`, the cosigner also refuses its peers' requests until then.

use std::convert::Infallible;
use std::future::pending;
use std::pin::pin;
use std::time::Duration;

use cosigner_core::provenance::{Provenance, SignedVote, precedes_reset};
use cosigner_core::types::{Height, Hrs};
use cosigner_core::watermark::{Record, is_floor};
use cosigner_engine::chain::RpcError;
use cosigner_engine::log::{error, info, warn};
use cosigner_home::config::ChainCheck;
use cosigner_net::rpc::{ChainReader, Node, most_current};
use futures_util::StreamExt as _;
use tokio::time::sleep;

use super::calls::{Vouch, Vouched};
use super::inquiry::Inquiry;
use super::{ChainChecker, WatchedChain, unix_millis};
use crate::runtime::peer_calls::PeerTransport;

/// How long the first request waits for an RPC.
const START_TIMEOUT: Duration = Duration::from_secs(2);

const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// How often the cosigner polls its own engine, or peers whose answers were inconclusive.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How many times one attempt asks the peers about a vote. The next attempt reads the chain again.
const MAX_INQUIRIES: usize = 20;

/// How many of the newest blocks are searched.
const RECENT_BLOCKS: i64 = 16;
/// How many blocks just above the watermark are searched. If the state is stale, they contain the
/// votes that it has lost.
const BLOCKS_ABOVE_WATERMARK: i64 = 2;

#[derive(Debug, thiserror::Error)]
enum CheckError {
    #[error(transparent)]
    Rpc(#[from] RpcError),
    #[error("the chain has a vote from this key, and too few cosigners can confirm who signed it")]
    Undecided,
}

impl<T: PeerTransport> ChainChecker<T> {
    /// Runs a check at the start, and after each activation of the key or removal of its ceiling.
    pub(super) async fn run_initial_checks(&self, chain: &WatchedChain, reader: &ChainReader) {
        if chain.mode == ChainCheck::Off {
            return;
        }

        // While the key is inactive, the votes of another signer prove nothing.
        while let Some(record) = chain.gate.active_record().await {
            chain.observations().unchecked = None;
            tokio::select! {
                () = self.run_initial_check(chain, reader, &record) => {}
                () = chain.gate.expired(&record) => {}
            }
            chain.gate.expired(&record).await;
        }
    }

    async fn run_initial_check(&self, chain: &WatchedChain, reader: &ChainReader, record: &Record) {
        tokio::select! {
            () = self.retry_until_checked(chain, reader, record) => {}
            held = self.wait_for_peer_check(chain) => held.into_iter().for_each(|height| hold(chain, height)),
            never = self.open_after_timeout(chain) => match never {},
        }
        info!(chain = %chain.id, "the chain was checked for another signer");
        chain.gate.open_checked(record);
        chain.update_hold();
    }

    /// Repeats the check until it succeeds. If the RPC fails while a node is waiting for a
    /// signature, signing may start unchecked in the meantime.
    async fn retry_until_checked(
        &self,
        chain: &WatchedChain,
        reader: &ChainReader,
        record: &Record,
    ) {
        let check_node = |node: Node| async move {
            (node.status.latest, self.check_node(chain, &node, record).await)
        };
        loop {
            let was_requested = chain.gate.is_requested();
            let was_recovering = self.is_recovering(chain).await;
            let results = reader.ask_nodes(check_node).await.map_err(CheckError::from);
            let is_busy = |error: &CheckError| {
                matches!(error, CheckError::Rpc(RpcError::Busy)) && chain.gate.is_requested()
            };

            let error = match results.and_then(combine_results) {
                Err(error) if !is_busy(&error) => error,
                // The check began at this disk's watermark, which may lag far behind the last
                // signature. State recovery raises it to where any lost votes would begin.
                _ if was_recovering => {
                    while self.is_recovering(chain).await {
                        sleep(POLL_INTERVAL).await;
                    }
                    continue;
                }
                Ok(()) => return,
                // CometBFT does not report the open height while it waits for a signature
                // (`RpcError::Busy`). A request is waiting here, so the blocks must suffice.
                Err(busy_error) => {
                    return warn!(chain = %chain.id, why = %busy_error,
                        "the chain check cannot see votes at the current height");
                }
            };
            chain.observations().unchecked = Some(format!("{}: {error}", chain.urls));

            // A node serves its RPC before it asks for a vote, so waiting longer would not help.
            if was_requested
                && !matches!(error, CheckError::Undecided)
                && self.can_sign(chain).await
            {
                self.open_unchecked(chain).await;
            }

            tokio::select! {
                () = sleep(RETRY_INTERVAL) => {}
                () = chain.gate.first_request(), if !was_requested => {}
            }
        }
    }

    /// Opens the gate shortly after a request could first have been signed. Until then, waiting
    /// costs nothing.
    async fn open_after_timeout(&self, chain: &WatchedChain) -> Infallible {
        chain.gate.first_request().await;
        while !self.can_sign(chain).await {
            sleep(POLL_INTERVAL).await;
        }

        sleep(START_TIMEOUT).await;
        chain
            .observations()
            .unchecked
            .get_or_insert_with(|| "the RPC did not answer in time".to_owned());
        self.open_unchecked(chain).await;
        pending().await
    }

    async fn open_unchecked(&self, chain: &WatchedChain) {
        if chain.mode == ChainCheck::Required || !chain.gate.is_waiting() {
            return;
        }

        // A peer may have seen a vote while the RPC was still answering.
        self.fetch_sightings(chain).await;
        if chain.gate.open_unchecked() {
            let reason = chain.observations().unchecked.clone();
            warn!(chain = %chain.id, why = reason, "signing without the chain check: another signer would not be noticed");
        }
    }

    /// Checks one node, and acts on any vote that it shows, even if the check is incomplete.
    /// `record` is the watermark record from when the initial check began.
    async fn check_node(
        &self,
        chain: &WatchedChain,
        node: &Node,
        record: &Record,
    ) -> Result<(), CheckError> {
        let watermark = self.snapshot(&chain.id).await.and_then(|(_, own)| own.watermark);
        let in_block = latest_vote(chain, node, watermark).await;
        let open = open_vote(chain, node, record);

        for _ in 0..MAX_INQUIRIES {
            let mut inquiries = Vec::new();
            if let Ok(Some(hrs)) = open {
                let inquiry = self.examine_step(chain, hrs).await.ok_or(CheckError::Undecided)?;
                if inquiry.verdict() == Provenance::Foreign {
                    hold(chain, hrs.height);
                }
                inquiries.push(inquiry);
            }
            if let Ok(Some(vote)) = &in_block {
                let inquiry = self.examine(chain, vote).await.ok_or(CheckError::Undecided)?;
                if inquiry.verdict() == Provenance::Foreign {
                    return Ok(());
                }
                inquiries.push(inquiry);
            }

            if !inquiries.iter().any(Inquiry::is_open) {
                // A node that lacks the block before our last vote cannot show a later one. A floor
                // is a watermark that was set to a height, and is not a vote.
                let signed = record.hrs().filter(|hrs| !is_floor(*hrs));
                let reached = node.check_reached(signed.map_or(0, |hrs| hrs.height.get() - 1));
                return Ok(in_block.and(reached).and(open).map(drop)?);
            }
            sleep(POLL_INTERVAL).await;
        }
        Err(CheckError::Undecided)
    }

    async fn is_recovering(&self, chain: &WatchedChain) -> bool {
        self.snapshot(&chain.id).await.is_some_and(|(engine, _)| engine.recovery.is_some())
    }

    /// Whether a threshold of the key's cosigners are running with a disk that is known to be
    /// current.
    pub(super) async fn can_sign(&self, chain: &WatchedChain) -> bool {
        let Some((engine, own)) = self.snapshot(&chain.id).await else { return false };
        let is_proven = |member: &&_| match engine.reachable.get(member) {
            Some(peer) => peer.state_current,
            None => **member == self.me && engine.recovery.is_none(),
        };
        let proven = own.holders.iter().filter(is_proven).count();
        own.threshold.is_some_and(|threshold| proven >= threshold.t().into())
    }

    /// Waits for a running peer that has checked the chain. Returns the height that the peer is
    /// holding back, if any.
    async fn wait_for_peer_check(&self, chain: &WatchedChain) -> Option<Height> {
        loop {
            let call = Vouch(chain.id.clone());
            let mut replies = self.ask_holders(chain, &call).await;
            while let Some((_, reply)) = replies.next().await {
                if let Ok(Vouched { held }) = reply {
                    return held.and_then(|height| Height::new(height).ok());
                }
            }

            let was_requested = chain.gate.is_requested();
            tokio::select! {
                () = sleep(RETRY_INTERVAL) => {}
                () = chain.gate.first_request(), if !was_requested => {}
            }
        }
    }
}

/// Combines the results from all nodes. Each result comes with the node's height.
fn combine_results(mut results: Vec<(i64, Result<(), CheckError>)>) -> Result<(), CheckError> {
    // An undecided vote on one node outweighs all nodes that do not show it.
    if results.iter().any(|(_, result)| matches!(result, Err(CheckError::Undecided))) {
        return Err(CheckError::Undecided);
    }

    // A busy node is the last resort, because it hides the open height.
    let is_busy = |(_, result): &(i64, Result<(), CheckError>)| {
        matches!(result, Err(CheckError::Rpc(RpcError::Busy)))
    };
    if !results.iter().all(is_busy) {
        results.retain(|result| !is_busy(result));
    }

    most_current(results, |(height, _)| *height, |(_, result)| result.is_ok())?.1
}

/// Returns the validator's newest vote in the searched blocks.
async fn latest_vote(
    chain: &WatchedChain,
    node: &Node,
    watermark: Option<Hrs>,
) -> Result<Option<SignedVote>, RpcError> {
    let status = &node.status;
    let signed = watermark.map(|hrs| hrs.height.get());
    let lowest = signed.unwrap_or(1).max(status.earliest).max(1);
    let first_recent = lowest.max(status.latest.saturating_sub(RECENT_BLOCKS - 1));
    let last_above_watermark =
        signed.map_or(0, |signed| signed.saturating_add(BLOCKS_ABOVE_WATERMARK));
    let above_watermark = lowest..=last_above_watermark.min(first_recent - 1).min(status.latest);

    let heights = above_watermark.chain(first_recent..=status.latest).rev();
    let mut commits = pin!(node.reader.commits(heights, status.latest));
    while let Some((_, commit)) = commits.next().await {
        if let Some(vote) = commit?.and_then(|commit| chain.verify(&commit.vote?)) {
            return Ok(Some(vote));
        }
    }
    Ok(None)
}

/// Returns the height, round and step of the validator's vote at the open height, if the node shows
/// one.
fn open_vote(chain: &WatchedChain, node: &Node, record: &Record) -> Result<Option<Hrs>, RpcError> {
    match &node.open_vote {
        // The node may still be serving the previous chain.
        _ if precedes_reset(record, unix_millis(node.status.latest_time)) => Ok(None),
        Err(RpcError::Unsupported(reason)) => {
            warn!(chain = %chain.id, why = reason, "the chain check cannot see votes at the current height");
            Ok(None)
        }
        open => open.clone(),
    }
}

/// Reports an unexplained vote at the open height. If the check is enforced, blocks that height.
fn hold(chain: &WatchedChain, height: Height) {
    error!(
        chain = %chain.id, %height,
        "the key has already voted at the current height, but the cosigners have no record of that \
         vote"
    );
    if chain.mode.is_enforced() {
        chain.gate.hold(height);
        chain.update_hold();
    }
}
