//! The gRPC service `cosmos.kms.signerservice`, which signs with keys that no chain uses.
//!
//! Each key has a thread of its own, which checks that no chain uses the key, and on which its
//! calls block. Callers are known by their certificates; on loopback every process of the machine
//! may call. Each call checks which keys its caller may use. Only this service listens here, and a
//! validator's signature never waits for it.
//!
//! - `callers`: the permitted callers of a key.
//! - `worker`: the thread of one key.
//! - `directory`: all keys, for the calls and for `/status`.
//! - `rpc`: the three calls, with their status codes and texts.
//! - `accept`, `connection`, `tls`: a limited number of connections.

mod accept;
mod callers;
mod connection;
mod directory;
mod rpc;
mod tls;
mod worker;

pub use accept::{Serving, serve};
pub use callers::{Callers, CallersError};
pub use directory::{Directory, KeyFacts, KeyStatus, Trouble};
#[cfg(fuzzing)]
#[doc(hidden)]
pub use proto::{GetKeyRequest, SignRequest, payload::Kind};
pub use tls::{Identity, IdentityError};
pub use worker::{Open, Opened, Worker};

/// Longest payload, in bytes: the greatest length of a vote extension.
pub const MAX_PAYLOAD_BYTES: usize = 1 << 20;

/// Generated from `proto/signerservice.proto`; its documentation is there.
#[allow(missing_docs, unreachable_pub, unused_qualifications, clippy::all, clippy::pedantic)]
mod proto {
    include!("../proto/signerservice.rs");
}
