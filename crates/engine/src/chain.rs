//! What a chain's RPC reports, and where to find it. The client is in `cosigner-net`.

mod error;
mod url;

use std::time::{Duration, SystemTime};

use cosigner_core::types::Hrs;

pub use error::RpcError;
pub use url::{RpcUrl, RpcUrls};

/// If a node's newest block is older than this, the node is stuck or its chain has halted.
const MAX_BLOCK_AGE: Duration = Duration::from_secs(120);

/// The result of `/status`.
#[derive(Clone, Debug)]
pub struct NodeStatus {
    pub chain: String,
    /// The first and the last block that the node has.
    pub earliest: i64,
    pub latest: i64,
    pub latest_time: Option<SystemTime>,
    /// A node reports this only during its initial sync.
    pub is_catching_up: bool,
    /// The server's clock, from the HTTP `Date` header.
    pub date: Option<SystemTime>,
}

impl NodeStatus {
    /// The age of the newest block, if it is too old for a chain that is making blocks.
    pub fn stuck_for(&self, now: SystemTime) -> Option<Duration> {
        now.duration_since(self.latest_time?).ok().filter(|age| *age > MAX_BLOCK_AGE)
    }
}

/// What a node reports about votes after a last sign state. Nothing here is verified.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LaterVote {
    InBlock(Hrs),
    AtOpenHeight(Hrs),
    /// The block at this height could contain a later vote, but was not searched. The node has
    /// pruned it, or it is too old.
    NotSearched(i64),
    /// No block contains a later vote, and the node does not show the open height, for this reason.
    NoneInBlocks(RpcError),
    None,
}

/// The result of searching one node.
pub struct Search {
    pub status: NodeStatus,
    pub found: Result<LaterVote, RpcError>,
}
