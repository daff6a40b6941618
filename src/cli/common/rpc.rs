//! Helpers for commands that query a chain: the `--rpc` flag, height checks, and the wait until no
//! other signer is using a key.

use std::ffi::OsStr;
use std::pin::pin;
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

/// How long each call keeps retrying after transient errors.
const RPC_RETRY_TIMEOUT: Duration = Duration::from_secs(30);

/// A key counts as unused when this many new blocks in a row lack its vote.
const QUIET_BLOCKS: i64 = 5;
const POLL_INTERVAL: Duration = Duration::from_millis(500);
const MAX_COMMITS_PER_POLL: usize = 100;
/// How long to wait for each new block, and for an RPC that has started to fail.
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
        note(format_args!(
            "waiting for {QUIET_BLOCKS} new blocks in a row without a vote from this validator"
        ));

        let latest = self.quiet_height().await.map_err(|error| self.failure(error))?;
        // Add one for the height that is being decided, and one in case the node is a block behind.
        Height::new(latest.saturating_add(2)).map_err(|error| self.failure(error))
    }

    /// Polls a node until its blocks show that the key is unused. Returns its latest height at that
    /// time. The validator is down meanwhile, so errors after the first answer are retried.
    async fn quiet_height(&self) -> Result<i64, RpcError> {
        let started_at = SystemTime::now();
        let mut node = self.best_node().await?;
        let mut count = QuietBlocks::new(&node, started_at);
        let mut last_block_at = Instant::now();

        loop {
            let searched = count.searched;
            let polled = count.poll(&node).await;
            if let Ok(Some(latest)) = polled {
                return Ok(latest);
            }
            if polled.is_ok() && count.searched > searched {
                last_block_at = Instant::now();
            }
            if last_block_at.elapsed() > BLOCK_TIMEOUT {
                polled?;
                return Err(RpcError::Failed(NO_NEW_BLOCKS_MESSAGE.to_owned()));
            }

            sleep(POLL_INTERVAL).await;
            let refreshed = async { polled.map(|_| node)?.refreshed().await };
            node = match refreshed.await {
                Ok(node) => node,
                Err(error) => self.node_after(error, last_block_at + BLOCK_TIMEOUT).await?,
            };
            // The absence of a vote counts only within one node's blocks.
            if node.reader.client.url() != count.url {
                count = QuietBlocks::new(&node, started_at);
            }
        }
    }

    /// Asks all URLs until one of them has a usable node.
    async fn node_after(&self, error: RpcError, deadline: Instant) -> Result<Node, RpcError> {
        note(format_args!("the RPC has failed ({error}). Trying again"));
        loop {
            match self.best_node().await {
                Err(_) if Instant::now() < deadline => sleep(POLL_INTERVAL).await,
                node => return node,
            }
        }
    }

    async fn best_node(&self) -> Result<Node, RpcError> {
        let nodes = self.reader.ask_nodes(|node| async { node }).await?;
        let is_usable = |node: &Node| check_following(node).is_ok() && node.open_vote.is_ok();
        let node = most_current(nodes, |node| node.status.latest, is_usable)?;
        check_following(&node).map(|()| node)
    }
}

/// Counts one node's consecutive blocks without the validator's vote.
struct QuietBlocks {
    url: String,
    started_at: SystemTime,
    /// The height up to which the commits have been read.
    searched: i64,
    /// The highest block that has, or may have, the validator's vote. Only later ones count as
    /// quiet.
    quiet_since: i64,
}

impl QuietBlocks {
    fn new(node: &Node, started_at: SystemTime) -> Self {
        // The block that is being decided may have been signed before this command started.
        let latest = node.status.latest;
        Self { url: node.reader.client.url(), started_at, searched: latest, quiet_since: latest }
    }

    /// Reads the node's new blocks. Returns its latest height if the key is unused.
    async fn poll(&mut self, node: &Node) -> Result<Option<i64>, RpcError> {
        check_following(node)?;
        let latest = node.status.latest;
        // A lagging node delivers old blocks as if they were new, so they must not count as quiet.
        if node.status.latest_time.is_some_and(|time| time < self.started_at) {
            self.quiet_since = latest;
        }

        // Skip the latest commit, which is not final yet.
        let heights = (self.searched.saturating_add(1)..latest).take(MAX_COMMITS_PER_POLL);
        let mut commits = pin!(node.reader.commits(heights, latest));
        while let Some((height, commit)) = commits.next().await {
            let has_vote = match commit {
                Ok(Some(commit)) => commit.in_block.is_some(),
                // A block that cannot be read may have a vote. Start counting again after the
                // latest block, so that the next poll does not fail on the same one.
                unknown => {
                    (self.searched, self.quiet_since) = (latest - 1, latest);
                    return Err(unknown.err().unwrap_or(RpcError::Pruned));
                }
            };
            if has_vote {
                note(format_args!(
                    "block {height} has a vote from this validator: another signer is still running"
                ));
                self.quiet_since = self.quiet_since.max(height);
            }
            self.searched = height;
        }

        let quiet_blocks = self.searched.saturating_sub(self.quiet_since);
        if quiet_blocks < QUIET_BLOCKS || self.searched < latest - 1 {
            return Ok(None);
        }
        match node.open_vote.clone() {
            Ok(Some(vote)) => {
                note(format_args!(
                    "this validator has voted at {vote}, in the height that is being decided"
                ));
                self.quiet_since = latest;
                return Ok(None);
            }
            Ok(None) => {}
            Err(RpcError::Unsupported(reason)) => {
                note(format_args!("WARNING: the open height was not checked: {reason}"));
            }
            Err(error) => return Err(error),
        }
        Ok(Some(node.reader.status().await?.latest.max(latest)))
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
