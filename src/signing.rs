//! How one signature is made: the coordinator asks, participants give shares, an [`Engine`] joins them.
//!
//! Everything in this module is a state machine without sockets, clocks or disks. Time and
//! randomness are inputs; writes and messages are effects that the composition root carries out. A
//! test can therefore run a whole cluster in one thread and repeat the run exactly: collections are
//! iterated in a fixed order, never in the order of a hash.
//!
//! - [`Participant`]: the member's side, in `cosigner-core`. Rule, watermark, nonces, shares.
//! - [`coordinator`](Coordinator): the leader's side. It orders requests, chooses signing sets and
//!   aggregates shares. For a whole key it collects approvals.
//! - `raw`: signatures over raw bytes that cannot be a vote. They take a path of their own.
//! - `requests`: a validator's request until it is answered, and which member coordinates it.
//! - [`Engine`]: one node's participant and coordinator, and the messages between them and others.

mod coordinator;
mod engine;
mod latency_estimator;
mod recovery;
mod request_trace;
mod requests;
mod task;
mod verified;
mod whole_keys;

pub use crate::protocol::{Misbehaviour, Verdict};
pub use coordinator::raw_session::{RawReply, RawRequestTrace, RawVerdict};
pub use coordinator::{Coordinator, Origin};
pub use cosigner_core::key::{ChainKey, ChainKeyError, WholeKeyInfo};
pub use cosigner_core::participant::{Participant, Starting};
pub use cosigner_core::recovery::{UnconfiguredChain, UnservedKey};
pub use cosigner_core::state_current::{DiskAtStart, Holders, Start, StateCurrent};
pub use engine::{
    Cause, ChainSnapshot, Conclusion, Effect, Engine, EngineOptions, Input, PeerSnapshot,
    RecoverySnapshot, Replica, Snapshot,
};
pub use request_trace::{RequestTrace, TracedAnswer};
pub use requests::KEEP_OPEN;
pub use task::{Computed, Task};

#[cfg(test)]
pub(crate) mod tests;
