//! The running cosigner. This crate joins the engine to sockets, files, clocks and threads, and runs
//! Raft and the gRPC service. It gets its keys from `cosigner-home`, and passes them to the engine
//! or to a key's thread.
//!
//! A cosigner has two runtimes. The signing runtime has its own thread. It runs the node
//! connections, the links to peers and the [`cosigner_engine::signing::Engine`]. The background
//! runtime runs Raft, the health endpoints, the gRPC service and the signal handlers. A signature
//! never waits for it.
//!
//! Blocking work has threads of its own: one for the state that detects a rolled-back disk, one for
//! each watermark file, one for each whole (unsplit) key (of a chain or of the gRPC service) and
//! one for long computations. Start reading at `start`, which puts the parts together.

#![allow(missing_docs, reason = "internal to the workspace")]
// `println!` panics on a closed pipe and blocks on a full one. clippy.toml explains the methods.
#![cfg_attr(
    not(test),
    deny(clippy::print_stdout, clippy::print_stderr, clippy::disallowed_methods)
)]

mod chain_check;
mod chains;
mod clock;
pub mod cluster_recovery;
pub mod commands;
pub mod control;
mod error;
#[cfg(fuzzing)]
#[doc(hidden)]
pub mod fuzz;
mod keepers;
pub mod key_state;
mod lifecycle;
mod listen;
mod membership;
pub mod raft;
mod runtime;
mod server;
pub mod service;
mod service_host;
mod shares;
mod signals;
mod start;
mod status;

pub use error::DaemonError;
pub use lifecycle::reload::{Origin, try_keys};
pub use membership::changes::{Welcome, ask_for_welcomes, check_change, list_for, roster_of};
pub use membership::join::{Candidate, join_cluster};
pub use signals::survive_hangup;
pub use status::backups::{BackupRecord, ask_statuses, changes_since_backup, inventory_of};

/// The parts of a running cosigner that need no thread or socket. The simulation runs them too.
pub mod parts {
    pub use crate::chains::chain_key;
    pub use crate::key_state::rename::{renamed_key, settings_after_rename};
    pub use crate::membership::members::MemberListUpdater;
    pub use crate::runtime::incarnation_keeper::{KeeperStorage, Task};
    pub use crate::runtime::writers::{WriteQueue, WriterHandle};
    pub use crate::shares::host::ShareHost;
    pub use crate::shares::maker::{HomeShareStore, ServedKey, first_generations_input};
    pub use crate::shares::storage::RunningHome;
    pub use crate::start::disk::{StartedDisk, StartedMember};
}
