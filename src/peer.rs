//! gRPC between cosigners, over mutual TLS with pinned certificates.
//!
//! One long-lived stream for each pair of members carries everything about signing. The member with
//! the lower id dials. Only the certificate tells who is at the other end. Raft has connections of
//! its own. `serve` and `dial_all` report what happens as `Event`s and reconnect by
//! themselves; the messages that they report are checked, bounded, and in order.

mod accept;
mod close_reason;
mod connection_log;
mod dial;
mod handshake;
mod io;
mod link;
mod raft_channels;
mod reconnect_backoff;
mod refusal;
mod registry;
mod serve;
mod setup;
mod tls;
mod wire;

#[cfg(test)]
mod loopback_tests;

pub(crate) use accept::{Refused, accept};
pub(crate) use close_reason::root_cause;
pub use dial::dial_all;
pub(crate) use io::{AbortHandle, Abortable};
pub use link::{Event, EventSink, Link, LinkError, Permit};
pub use raft_channels::{MAX_RAFT_BYTES, RaftCallError, RaftChannels, RaftHandler};
pub use serve::{ServeError, serve};
pub use setup::{Setup, SetupError};
pub(crate) use tls::{Callers, client_config, other_certificate, server_config};
pub(crate) use wire::fields;
pub use wire::{MAX_COMMITMENTS, MAX_KNOWN_WATERMARKS, MAX_MESSAGE_BYTES, MAX_SETS, WireError};
#[cfg(fuzzing)]
#[doc(hidden)]
pub use wire::{fuzz_decode, fuzz_encode, fuzz_wire};
