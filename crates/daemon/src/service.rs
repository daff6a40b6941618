//! The gRPC service `cosmos.kms.signerservice`, which signs with keys that no chain uses.
//!
//! Each key has its own thread, which checks that no chain uses the key and makes the blocking
//! calls to its backend. Callers are identified by their certificates. Without TLS, the service
//! runs on loopback only, and any local process may call it. Every call checks whether its caller
//! may use the key. The service has its own listener, and consensus signing never waits for it.
//!
//! - `worker`: the thread of one key.
//! - `directory`: all keys, for the calls and for `/status`.
//! - `rpc`: the three calls, with their status codes and texts.
//! - `accept`, `connection`, `tls`: a limited number of connections.

mod accept;
mod connection;
mod directory;
mod rpc;
mod tls;
mod worker;

pub use accept::{ServerSetup, serve};
pub use directory::{Directory, KeyProblem, KeyStatus};
#[cfg(fuzzing)]
#[doc(hidden)]
pub use proto::{GetKeyRequest, SignRequest, payload::Kind};
pub use worker::Worker;

/// The maximum payload size, which equals the maximum size of a vote extension.
pub const MAX_PAYLOAD_BYTES: usize = 1 << 20;

/// Generated from `proto/signerservice.proto`; its documentation is there.
#[allow(missing_docs, unreachable_pub, unused_qualifications, clippy::all, clippy::pedantic)]
mod proto {
    include!("../proto/signerservice.rs");
}
