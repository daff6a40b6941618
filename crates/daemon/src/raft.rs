//! A thin wrapper around openraft that elects a leader and replicates the newest signatures to
//! every cosigner.
//!
//! No signature waits for Raft, and nothing read from Raft may deny one. The double-sign rule holds
//! regardless of Raft: two leaders, a lost entry or a wrong entry can only delay a signature.

mod error;
mod handle;
mod id;
mod leadership;
mod log_store;
mod network;
mod offline;
mod request;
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
pub use offline::{read_settled_signatures, recreate_cluster, remove_settled_signatures};

use signatures::SignatureBatch;
pub use timing::Timing;
#[cfg(fuzzing)]
pub(crate) use validate::fuzz_raft;
