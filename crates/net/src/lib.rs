//! The connections to nodes, to other cosigners and to a chain's RPC. This crate may use sockets,
//! timers and the identity keys that it is given. It cannot open a validator's key or share, and
//! carries the parts of a DKG only as bytes.

#![allow(missing_docs, reason = "internal to the workspace")]
// `println!` panics on a closed pipe and blocks on a full one. clippy.toml explains the methods.
#![cfg_attr(
    not(test),
    deny(clippy::print_stdout, clippy::print_stderr, clippy::disallowed_methods)
)]

pub mod connect;
pub mod http;
pub mod node;
pub mod peer;
pub mod ports;
pub mod resolver;
pub mod rpc;
pub mod transport;
