//! The signing engine. A coordinator requests signature shares, participants release them, and an
//! [`Engine`] connects both roles within one cosigner.
//!
//! Everything in this module is a state machine without sockets, clocks or disks. Time and
//! randomness are inputs; writes and messages are effects that the daemon carries out. A test can
//! therefore run a whole cluster in one thread and repeat the run exactly: collections are iterated
//! in a fixed order, never in the order of a hash.
//!
//! - [`Participant`]: the signer's role, in `cosigner-core`. It applies the double-sign rule, and
//!   owns the watermark, the nonces and the shares.
//! - [`coordinator`](Coordinator): the leader's role. It orders requests, chooses signing sets and
//!   aggregates shares. For a whole key it collects approvals. Raw bytes, which cannot be a vote,
//!   take a separate path through it.
//! - `requests`: tracks a node's request until it is answered, and chooses its coordinator.
//! - `placement`: moves leadership and the nodes' connections to where votes are fastest.
//! - `recovery`: the messages and writes of state recovery (I8).
//! - [`Engine`]: one cosigner's participant and coordinator, and their messages to and from peers.

mod coordinator;
mod cost;
mod distance;
mod engine;
mod key_result;
mod local_delays;
mod placement;
mod recovery;
mod request_trace;
mod requests;
mod samples;
mod task;
mod verified;
mod whole_keys;

pub use crate::protocol::{Misbehaviour, SignVerdict};
pub use coordinator::raw_session::{RawReply, RawRequestTrace, RawVerdict};
pub use coordinator::{Coordinator, Origin};
pub use cosigner_core::key::{ChainKey, ChainKeyError, WholeKeyInfo};
pub use cosigner_core::participant::{CommandError, InitialChainState, KeyCommand, Participant};
pub use cosigner_core::recovery::{UnservedKey, UnservedWatermark};
pub use cosigner_core::state_current::{
    DiskAtStart, Holders, PlannedStop, Start, StateCurrent, StopRecord,
};
pub use cost::{MEASURING_INTERVAL, is_clear_gain};
pub use distance::{RoundTrips, travel_allowance};
pub use engine::{
    Cause, ChainSnapshot, CommandResult, Conclusion, Effect, Engine, EngineOptions, Input,
    PeerSnapshot, RecoverySnapshot, Replica, Snapshot,
};
pub use key_result::{KeyFault, Signatures};
pub use placement::route::RouteReport;
pub use placement::{Bottleneck, Misplacement, NodeEvent, Obstacle, SlowRoute};
pub use request_trace::{RequestTrace, TracedAnswer};
pub use requests::KEEP_OPEN;
pub use requests::LetGoPace;
pub use samples::Samples;
pub use task::{Computed, Task};

#[cfg(test)]
pub(crate) mod tests;
