//! Helpers for commands that query a chain: the `--rpc` flag, height checks, and the wait until no
//! other signer is using a key.

use std::ffi::OsStr;
use std::time::{Duration, Instant, SystemTime};

use clap::builder::TypedValueParser;
use clap::error::ErrorKind;
use futures_util::StreamExt as _;
use tokio::time::sleep;

use crate::cli::{Failure, note};
use crate::config::Overrides;
use crate::home::Home;
use crate::rpc::{
    ChainReader, Node, NodeStatus, RpcError, RpcUrl, RpcUrls, block_on, most_current,
};
use crate::types::{ChainId, Height, PublicKey};

/// How long each call keeps retrying a rate-limited RPC.
const RPC_RETRY_TIMEOUT: Duration = Duration::from_secs(30);

/// A key counts as unused when this many new blocks in a row lack its vote.
const QUIET_BLOCKS: i64 = 5;
const POLL_INTERVAL: Duration = Duration::from_millis(500);
const MAX_COMMITS_PER_POLL: usize = 100;
/// How long to wait for each new block.
const BLOCK_TIMEOUT: Duration = Duration::from_secs(120);

/// A height that is further ahead of the chain is probably a typing error.
const MAX_BLOCKS_AHEAD: i64 = 1000;

/// Parses `--rpc`. Unlike clap's own parsers, it does not echo an invalid value, which may contain
/// a password.
#[derive(Clone)]
pub(in crate::cli) struct UrlParser;

impl TypedValueParser for UrlParser {
    type Value = RpcUrl;

    fn parse_ref(
        &self,
        command: &clap::Command,
        _: Option<&clap::Arg>,
        value: &OsStr,
    ) -> Result<RpcUrl, clap::Error> {
        value.to_string_lossy().parse().map_err(|error| {
            clap::Error::raw(ErrorKind::ValueValidation, format!("--rpc: {error}\n"))
                .with_cmd(command)
        })
    }
}

pub(in crate::cli) const NEW_CHAIN_HELP: &str = "Watch the chain at this node RPC URL to detect another \
     signer of the key (repeatable)";

/// `--rpc` of the commands that add a chain.
#[derive(Debug, clap::Args)]
pub(in crate::cli) struct NewChainRpc {
    #[arg(long = "rpc", value_name = "URL", value_parser = UrlParser, help = NEW_CHAIN_HELP)]
    urls: Vec<RpcUrl>,
}

impl NewChainRpc {
    pub(in crate::cli) fn urls(&self) -> Result<Option<RpcUrls>, Failure> {
        given_urls(&self.urls)
    }
}

pub(in crate::cli) fn given_urls(given: &[RpcUrl]) -> Result<Option<RpcUrls>, Failure> {
    let urls = (!given.is_empty()).then(|| RpcUrls::new(given.to_vec()));
    urls.transpose().map_err(|error| Failure::usage(format!("--rpc: {error}")))
}

/// RPC access to one chain, for the duration of a command.
pub(in crate::cli) struct ChainRpc {
    pub(in crate::cli) reader: ChainReader,
    pub(in crate::cli) urls: RpcUrls,
    /// Whether the URLs come from `--rpc` rather than from the settings.
    pub(in crate::cli) is_from_flag: bool,
}

impl ChainRpc {
    /// Uses `--rpc`, or else the chain's `rpc`. Returns `None` if there is neither.
    pub(in crate::cli) fn find(
        home: &Home,
        chain: &ChainId,
        key: &PublicKey,
        given: &[RpcUrl],
    ) -> Result<Option<Self>, Failure> {
        let mut chains = home.settings(&Overrides::default())?.chains.into_iter();
        let configured =
            chains.find(|settings| settings.id == *chain).and_then(|settings| settings.rpc);
        let Some(urls) = given_urls(given)?.or(configured) else { return Ok(None) };

        let reader =
            ChainReader::new(&urls, RPC_RETRY_TIMEOUT, chain, key).map_err(Failure::failed)?;
        Ok(Some(Self { reader, urls, is_from_flag: !given.is_empty() }))
    }

    pub(in crate::cli) fn failure(&self, error: impl std::fmt::Display) -> Failure {
        Failure::failed(format!("{}: {error}. Nothing was changed", self.urls))
    }

    /// Waits until several new blocks in a row lack the key's vote. Returns a height above the one
    /// that is being decided.
    pub(in crate::cli) async fn wait_until_unused(&self) -> Result<Height, Failure> {
        let started_at = SystemTime::now();
        let nodes = self.reader.ask_nodes(|node| async { node }).await;
        let is_usable = |node: &Node| check_following(node).is_ok() && node.open_vote.is_ok();
        let node =
            nodes.and_then(|nodes| most_current(nodes, |node| node.status.latest, is_usable));

        note(format_args!(
            "waiting for {QUIET_BLOCKS} new blocks in a row without a vote from this validator"
        ));
        let latest = async { quiet_height(node?, started_at).await }.await;
        // Add one for the height that is being decided, and one in case the node is a block behind.
        Height::new(latest.map_err(|error| self.failure(error))?.saturating_add(2))
            .map_err(|error| self.failure(error))
    }
}

/// Polls a node until its blocks show that the key is unused. Returns its latest height at that
/// time.
async fn quiet_height(mut node: Node, started_at: SystemTime) -> Result<i64, RpcError> {
    // The block that is being decided may have been signed before this command started.
    let mut searched = node.status.latest;
    let mut quiet_since = node.status.latest;
    let mut last_block_at = Instant::now();

    loop {
        check_following(&node)?;
        let latest = node.status.latest;
        // A lagging node delivers old blocks as if they were new, so they must not count as quiet.
        if node.status.latest_time.is_some_and(|time| time < started_at) {
            quiet_since = latest;
        }

        // Skip the latest commit, which is not final yet.
        let commits: Vec<_> = node
            .reader
            .commits(searched.saturating_add(1)..latest)
            .take(MAX_COMMITS_PER_POLL)
            .collect()
            .await;
        for (height, commit) in commits {
            if commit?.ok_or(RpcError::Pruned)?.in_block.is_some() {
                note(format_args!(
                    "block {height} has a vote from this validator: another signer is still running"
                ));
                quiet_since = quiet_since.max(height);
            }
            searched = height;
            last_block_at = Instant::now();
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

        if last_block_at.elapsed() > BLOCK_TIMEOUT {
            return Err(RpcError::Failed(NO_NEW_BLOCKS_MESSAGE.to_owned()));
        }
        sleep(POLL_INTERVAL).await;
        node = node.refreshed().await?;
    }
}

/// Fails if the node is still catching up, or has had no new block for too long.
fn check_following(node: &Node) -> Result<(), RpcError> {
    node.check_reached(0)?;
    match node.status.stuck_for(SystemTime::now()) {
        Some(_) => Err(RpcError::Failed(NO_NEW_BLOCKS_MESSAGE.to_owned())),
        None => Ok(()),
    }
}

const NO_NEW_BLOCKS_MESSAGE: &str = "the node has had no new block for two minutes. If the node is stuck, choose \
     another node with --rpc. If the chain has halted, see docs/chain-halts.md";

pub(in crate::cli) fn run_requests<T>(
    requests: impl Future<Output = Result<T, Failure>>,
) -> Result<T, Failure> {
    block_on(requests).map_err(Failure::failed)?
}

/// Refuses a height that already has a block. `flag` names the flag that set it, for the message.
pub(in crate::cli) fn check_unreached(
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
pub(in crate::cli) fn check_near(
    height: Height,
    status: &NodeStatus,
    alternative: &str,
) -> Result<(), Failure> {
    let ahead = height.get().saturating_sub(status.latest);
    if ahead <= MAX_BLOCKS_AHEAD {
        return Ok(());
    }
    Err(Failure::refused(format!(
        "height {height} is {ahead} blocks ahead of the chain, which is at height {}. The \
         validator would sign nothing until then, and this cannot be undone. If the height is \
         correct, {alternative}. Nothing was changed",
        status.latest
    )))
}

pub(in crate::cli) fn warn_if_stuck(status: &NodeStatus) {
    if let Some(age) = status.stuck_for(SystemTime::now()) {
        note(format_args!(
            "WARNING: the RPC node's latest block is {} minutes old. Unless the chain has halted, \
             the node is stuck and cannot show later votes.",
            age.as_secs() / 60
        ));
    }
}
