//! gRPC between cosigners, over mutual TLS with pinned certificates.
//!
//! Each pair of cosigners shares one long-lived stream, which carries all signing messages. The
//! cosigner with the lower ID dials. A peer is identified only by its certificate. Raft uses
//! separate connections.
//!
//! `serve` and `dial_all` report what happens as `LinkEvent`s, and reconnect automatically. The
//! messages that they report are validated, bounded in size, and in order.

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
mod release;
mod serve;
mod setup;
mod tls;
mod wire;

#[cfg(test)]
mod loopback_tests;

pub use accept::{RefusalLog, accept};
pub use close_reason::root_cause;
pub use dial::dial_all;
pub use io::{AbortHandle, Abortable};
pub use link::{EventSink, Link, LinkError, LinkEvent, Permit};
pub use raft_channels::{MAX_RAFT_BYTES, RaftCallError, RaftChannels, RaftHandler};
pub use release::{UnsupportedPeers, UnsupportedRelease};
pub use serve::{ServeError, serve};
pub use setup::{Setup, SetupError};
pub use tls::{CallerPolicy, client_config, other_certificate, server_config};
pub use wire::{MAX_COMMITMENTS, MAX_KNOWN_WATERMARKS, MAX_MESSAGE_BYTES, MAX_SETS, WireError};
pub use wire::{count_fields, received};
#[cfg(fuzzing)]
#[doc(hidden)]
pub use wire::{fuzz_decode, fuzz_encode, fuzz_wire};
