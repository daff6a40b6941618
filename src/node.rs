//! The composition root: the only module that joins sockets, files, clocks and threads.
//!
//! A node has two runtimes. The *signing* runtime has a thread of its own: it runs the validators'
//! connections, the links to the other members and the [`crate::signing::Engine`]. The background
//! runtime runs Raft, the health endpoints, the gRPC service and the signal handlers; a signature
//! never waits for it.
//!
//! Blocking work has threads of its own: one for incarnations and boot records (I8), one for each
//! watermark file, one for each whole key (of a chain or of the gRPC service) and one for long
//! computations. Nothing here decides what is signed.

mod background;
mod backups;
mod begin_keeper;
mod certificate_keeper;
mod chain_actions;
mod chain_check;
mod chains;
mod change_keeper;
mod clock;
mod command_channels;
mod compute;
mod control_socket;
mod cutover_watch;
mod deferred_work;
mod drain;
mod engine_thread;
mod error;
mod event;
mod explainer;
mod incarnation_keeper;
mod kept_history;
mod key_shares;
mod key_threads;
mod listen;
mod member_keeper;
mod observer;
mod present;
mod raft_transport;
mod reload;
mod service;
mod share_answers;
mod share_calls;
mod share_maker;
mod signals;
mod signing_thread;
mod start;
mod status_source;
mod steps;
mod systemd;
mod unserved_key;
mod writers;

pub use backups::{BackupRecord, ask_statuses, changes_since_backup, inventory_of};
pub use begin_keeper::{BeginRequest, Beginning, Withdrawal};
pub use chain_actions::{ChainReply, ChainRequest};
pub use chain_check::{KeyReport, KeyReports, ResumeRequest};
pub use change_keeper::{
    ChangeRequest, Welcome, ask_for_welcomes, check_change, list_for, roster_of,
};
pub use control_socket::line::CertificateChange;
pub use control_socket::{
    ControlReply, ControlRequest, LeaderAt, MadeShares, NodeCall, Shard, ask_node,
};
pub use cutover_watch::CutoverRpc;
pub use error::NodeError;
pub use reload::{Origin, Reload, try_keys};
pub use signals::survive_hangup;
pub use start::run;
