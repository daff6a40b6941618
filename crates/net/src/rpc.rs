//! Reads a chain through the RPC of its CometBFT nodes.
//!
//! No response from a node can cause anything to be signed. A node's claims can make a command fail
//! or hold back one height, but only a verified signature can suspend a key.

mod answers;
mod client;
mod comparison;
#[cfg(test)]
mod mock;
mod projection;
mod quiet;
mod reader;
mod route;
mod standing;
mod transport;

use crate::http;

pub use answers::{Commit, UnverifiedVote};
pub use client::RpcClient;
pub use comparison::{Comparison, ComparisonStep};
pub use http::{LocalError, block_on, get_local};
pub use reader::{ChainReader, Node, most_current};
pub use standing::{StandingError, StandingReader};
pub use transport::Query;
