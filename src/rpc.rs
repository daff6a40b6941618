//! Reads a chain through the RPC of its CometBFT nodes.
//!
//! Nothing that a node says lets anything be signed. Its claims can refuse a command or hold back one
//! height, and only a signature that verifies can suspend a key.

mod answers;
mod client;
mod comparison;
mod http;
#[cfg(test)]
mod mock;
mod reader;
mod url;

pub use answers::{Commit, NodeStatus, UnverifiedVote};
pub use client::{RpcClient, RpcError};
pub use comparison::{Compared, Comparison};
pub use http::{LocalError, block_on, get_local};
pub use reader::{ChainReader, LaterVote, Node, Search, most_current};
pub use url::{RpcUrl, RpcUrls};
