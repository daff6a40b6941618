//! What commands share that ask a chain: the flag `--rpc`, and waiting until a key is unused.

use std::ffi::OsStr;
use std::time::{Duration, Instant, SystemTime};

use clap::builder::TypedValueParser;
use clap::error::ErrorKind;
use futures_util::StreamExt as _;
use tokio::time::sleep;

use super::{Failure, note};
use crate::config::Overrides;
use crate::home::Home;
use crate::rpc::{
    ChainReader, Node, NodeStatus, RpcError, RpcUrl, RpcUrls, block_on, most_current,
};
use crate::types::{ChainId, Height, PublicKey};

/// How long each call of a command waits for an RPC that limits its rate.
const RPC_RETRY_TIMEOUT: Duration = Duration::from_secs(30);

/// A key counts as unused when this many new blocks in a row lack its vote.
const QUIET_BLOCKS: i64 = 5;
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// How many commits are read between two polls.
const MAX_STEP_BLOCKS: usize = 100;
/// How long to wait for each new block.
const BLOCK_TIMEOUT: Duration = Duration::from_secs(120);

/// A height that is further ahead of the chain is probably a typing error.
const MAX_BLOCKS_AHEAD: i64 = 1000;

/// Parses `--rpc`. Unlike clap's own parsers, it does not repeat an invalid value, which may hold a password.
#[derive(Clone)]
pub(super) struct UrlParser;

impl TypedValueParser for UrlParser {
    type Value = RpcUrl;

    fn parse_ref(
        &self,
        command: &clap::Command,
        _: Option<&clap::Arg>,
        value: &OsStr,
    ) -> Result<RpcUrl, clap::Error> {
        value.to_string_lossy().parse().map_err(|why| {
            clap::Error::raw(ErrorKind::ValueValidation, format!("--rpc: {why}\n"))
                .with_cmd(command)
        })
    }
}

pub(super) const NEW_CHAIN_HELP: &str = "Watch the chain at this node RPC URL to detect another \
     signer of the key (repeatable)";

/// `--rpc` of the commands that add a chain.
#[derive(Debug, clap::Args)]
pub(super) struct NewChainRpc {
    #[arg(long = "rpc", value_name = "URL", value_parser = UrlParser, help = NEW_CHAIN_HELP)]
    urls: Vec<RpcUrl>,
}

impl NewChainRpc {
    pub(super) fn urls(&self) -> Result<Option<RpcUrls>, Failure> {
        given_urls(&self.urls)
    }
}

pub(super) fn given_urls(given: &[RpcUrl]) -> Result<Option<RpcUrls>, Failure> {
    let urls = (!given.is_empty()).then(|| RpcUrls::new(given.to_vec()));
    urls.transpose().map_err(|why| Failure::usage(format!("--rpc: {why}")))
}

/// The chain as a command sees it.
pub(super) struct Chain {
    pub(super) reader: ChainReader,
    pub(super) urls: RpcUrls,
    /// The operator has named the RPC with `--rpc`.
    pub(super) is_named: bool,
}

impl Chain {
    /// Uses `--rpc`, or else the chain's `rpc`. Returns `None` if there is neither.
    pub(super) fn find(
        home: &Home,
        chain: &ChainId,
        key: &PublicKey,
        given: &[RpcUrl],
    ) -> Result<Option<Self>, Failure> {
        let mut chains = home.settings(&Overrides::default())?.chains.into_iter();
        let configured = chains.find(|it| it.id == *chain).and_then(|it| it.rpc);
        let Some(urls) = given_urls(given)?.or(configured) else { return Ok(None) };

        let reader =
            ChainReader::new(&urls, RPC_RETRY_TIMEOUT, chain, key).map_err(Failure::failed)?;
        Ok(Some(Self { reader, urls, is_named: !given.is_empty() }))
    }

    pub(super) fn failure(&self, why: impl std::fmt::Display) -> Failure {
        Failure::failed(format!("{}: {why}. Nothing was changed", self.urls))
    }

    /// Waits until several new blocks in a row lack the key's vote. Returns a height above the open one.
    pub(super) async fn wait_until_unused(&self) -> Result<Height, Failure> {
        let started_at = SystemTime::now();
        let nodes = self.reader.ask_nodes(|node| async { node }).await;
        let is_usable = |node: &Node| check_following(node).is_ok() && node.open_vote.is_ok();
        let node =
            nodes.and_then(|nodes| most_current(nodes, |node| node.status.latest, is_usable));

        note(format_args!(
            "waiting for {QUIET_BLOCKS} new blocks in a row without a vote from this validator"
        ));
        let latest = async { quiet_height(node?, started_at).await }.await;
        // The open height, and one more for a node that is a block behind.
        Height::new(latest.map_err(|why| self.failure(why))?.saturating_add(2))
            .map_err(|why| self.failure(why))
    }
}

/// Follows a node until it shows the key unused. Returns the height of its newest block then.
async fn quiet_height(mut node: Node, started_at: SystemTime) -> Result<i64, RpcError> {
    // The block that is being decided now may have been signed before this command began.
    let (mut searched, mut quiet_since) = (node.status.latest, node.status.latest);
    let mut last_block = Instant::now();
    loop {
        check_following(&node)?;
        let latest = node.status.latest;
        // To a node that lags, old blocks are new.
        if node.status.latest_time.is_some_and(|time| time < started_at) {
            quiet_since = latest;
        }

        // Only a commit below the newest one is final.
        let commits: Vec<_> = node
            .reader
            .commits(searched.saturating_add(1)..latest)
            .take(MAX_STEP_BLOCKS)
            .collect()
            .await;
        for (height, commit) in commits {
            if commit?.ok_or(RpcError::Pruned)?.in_block.is_some() {
                note(format_args!(
                    "block {height} has a vote from this validator: another signer is still running"
                ));
                quiet_since = quiet_since.max(height);
            }
            (searched, last_block) = (height, Instant::now());
        }

        if searched.saturating_sub(quiet_since) >= QUIET_BLOCKS && searched >= latest - 1 {
            match node.open_vote.clone() {
                Ok(None) | Err(RpcError::Unsupported(_)) => {
                    return Ok(node.reader.status().await?.latest.max(latest));
                }
                Ok(Some(vote)) => {
                    note(format_args!(
                        "this validator has voted at {vote}, in the height that is being decided"
                    ));
                    quiet_since = latest;
                }
                Err(error) => return Err(error),
            }
        }
        if last_block.elapsed() > BLOCK_TIMEOUT {
            return Err(RpcError::Failed(HALTED.to_owned()));
        }
        sleep(POLL_INTERVAL).await;
        node = node.refreshed().await?;
    }
}

fn check_following(node: &Node) -> Result<(), RpcError> {
    node.check_reached(0)?;
    match node.status.stuck_for(SystemTime::now()) {
        Some(_) => Err(RpcError::Failed(HALTED.to_owned())),
        None => Ok(()),
    }
}

const HALTED: &str = "the node has had no new block for two minutes. If the node is stuck, choose \
     another node with --rpc. If the chain has halted, see docs/chain-halts.md";

pub(super) fn run_requests<T>(
    requests: impl Future<Output = Result<T, Failure>>,
) -> Result<T, Failure> {
    block_on(requests).map_err(Failure::failed)?
}

/// Refuses a height that already has a block. `flag` is how the operator has given it.
pub(super) fn check_unreached(
    flag: &str,
    height: Height,
    status: &NodeStatus,
) -> Result<(), Failure> {
    if status.latest < height.get() {
        return Ok(());
    }
    Err(Failure::refused(format!(
        "the chain has reached height {}, and the other signer may have signed at that height. Set \
         {flag} a few blocks higher than that. Nothing was changed",
        status.latest.saturating_add(1)
    )))
}

/// Refuses a height far ahead of the chain, because a watermark cannot be lowered again.
pub(super) fn check_near(
    height: Height,
    status: &NodeStatus,
    otherwise: &str,
) -> Result<(), Failure> {
    let ahead = height.get().saturating_sub(status.latest);
    if ahead <= MAX_BLOCKS_AHEAD {
        return Ok(());
    }
    Err(Failure::refused(format!(
        "height {height} is {ahead} blocks ahead of the chain, which is at height {}. The \
         validator would sign nothing until then, and this cannot be undone. If the height is \
         correct, {otherwise}. Nothing was changed",
        status.latest
    )))
}

pub(super) fn warn_if_stuck(status: &NodeStatus) {
    if let Some(age) = status.stuck_for(SystemTime::now()) {
        note(format_args!(
            "WARNING: the RPC node's latest block is {} minutes old. Unless the chain has halted, \
             the node is stuck and cannot show later votes.",
            age.as_secs() / 60
        ));
    }
}
