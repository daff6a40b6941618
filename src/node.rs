//! The composition root: the only module that joins sockets, files, clocks and threads.
//!
//! A cosigner has two runtimes. The signing runtime has its own thread. It runs the node
//! connections, the links to peers and the [`crate::signing::Engine`]. The background runtime runs
//! Raft, the health endpoints, the gRPC service and the signal handlers. A signature never waits
//! for it.
//!
//! Blocking work has threads of its own: one for the state that detects a rolled-back disk, one for
//! each watermark file, one for each whole (unsplit) key (of a chain or of the gRPC service) and
//! one for long computations. Nothing here decides what is signed.
//!
//! The parts are layered, and each uses only those before it: `runtime` (threads),
//! `cluster_recovery`, `control` (the protocol of commands), `chain_check`, `lifecycle`, `shares`,
//! `key_state`, `membership`, `keepers`, `status`, `server`, and `start`, which puts them together.
//! `tests/project/layers.rs` checks the order.

mod chain_check;
mod chains;
mod clock;
pub mod cluster_recovery;
pub mod control;
mod error;
mod keepers;
pub mod key_state;
mod lifecycle;
mod listen;
mod membership;
mod runtime;
mod server;
mod service;
mod shares;
mod signals;
mod start;
mod status;

pub use crate::custody::Shard;
pub use error::NodeError;
pub use lifecycle::reload::{Origin, try_keys};
pub use membership::changes::{Welcome, ask_for_welcomes, check_change, list_for, roster_of};
pub use signals::survive_hangup;
pub use start::run;
pub use status::backups::{BackupRecord, ask_statuses, changes_since_backup, inventory_of};
