//! A narrow module around openraft: it elects a leader, and replicates the newest signatures to
//! every member.
//!
//! No signature waits for Raft, and nothing read from Raft may deny one. The double-sign rule holds
//! whatever Raft does: two leaders, a lost entry or a wrong one cost time, not safety.

#![expect(clippy::result_large_err, reason = "openraft's traits ask for its own storage error")]

mod error;
mod handle;
mod id;
mod leadership;
mod log_store;
mod network;
mod offline;
mod request;
mod settled;
mod signatures;
mod state_machine;
mod successor;
#[cfg(test)]
mod tests;
mod timing;
mod types;
mod validate;

pub use error::RaftError;
pub use handle::{FIRST_GENERATION, Raft};
pub use id::{RaftId, RaftIdError, create_state, raft_generation_of};
pub use leadership::{Leadership, RaftStatus, Role};
pub use network::{Transport, TransportError};
pub use offline::{forget_in, settled_in};
pub use settled::{Settled, SettledError};
use signatures::Signatures;
pub use timing::Timing;
