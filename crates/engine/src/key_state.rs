//! Runs the commands that change the state of a key: `begin`, `resume`, and `chain pause`,
//! `export`, `remove` and `rename`.
//!
//! This module does no I/O and reads no clock. It reaches the engine, the peers, the chain and the
//! home directory through the traits in `host`, so the simulation runs the same code.
//!
//! - `command` is what the command line sends, and the progress that it prints.
//! - `session` takes one command from its checks to its result.
//! - `keeper` holds the operator's approvals, and acts on them together with the peers.
//! - `calls` is what the keepers ask each other.
//!
//! `custody` has the rules for approvals. The result of a command enters the key's
//! [ledger](cosigner_core::watermark::ledger), through which it reaches the cosigners that took no
//! part.

pub mod calls;
mod command;
mod host;
mod keeper;
mod session;

pub use command::{
    Checkpoint, Command, CommandFailure, Conclusion, Progress, Prompt, Request, RpcChoice,
    SignedSince, StartingPoint,
};
pub use host::{
    ChainFacts, ChainRpc, ExportedKey, HomeFiles, Host, Operator, ProvenKey, RenamePlan, Requester,
    VoteEvidence,
};
pub use keeper::{
    Activation, ActivationProgress, CutoverRpc, KeeperHandoff, KeyKeeper, KeyReports, Withdrawal,
    not_served,
};
pub use session::unresponsive_warning;
