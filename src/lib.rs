//! `cosigner` is a threshold remote signer for CometBFT validators. This crate contains the
//! program, and four modules that other projects can use:
//!
//! - [`types`]: chains, heights, members, thresholds and keys, validated on construction.
//! - [`privval`]: a node's messages, and their sign bytes.
//! - [`frost`]: RFC 9591 for Ed25519, without I/O.
//! - [`watermark`]: the double-sign rule, and the file that records what was signed.
//!
//! Each has a program in `examples/`. These four modules are stable within a minor version, except
//! for items that this documentation hides. The other modules are internal, and may change at any
//! time.
//!
//! The smaller crate `cosigner-core` has the same four modules without tokio, openraft, sled and
//! AWS. It lacks only the node transports, and the import and export of other signers' state files.
//!
//! A signature travels through the modules in this order: `validator` receives the request,
//! `privval` parses it into validated fields, `signing` coordinates it, `watermark` applies the
//! double-sign rule on every cosigner, `frost` creates the signature shares, and `peer` carries
//! them. `node` connects the modules.

// `println!` panics on a closed pipe and blocks on a full one.
#![cfg_attr(not(test), warn(clippy::print_stdout, clippy::print_stderr))]
// Only `watermark::transition` changes the state of a key, and only `rollback` opens a watermark
// for writing. See clippy.toml.
#![cfg_attr(not(test), deny(clippy::disallowed_methods))]

mod code;
mod connect;
#[doc(hidden)]
mod http;
pub mod privval;
pub mod watermark;
#[doc(inline)]
pub use cosigner_core::{frost, types};

#[doc(hidden)]
pub use cosigner_core::{access, bls, fs, key_share};
#[doc(hidden)]
pub mod backend;
#[doc(hidden)]
pub mod backoff;
#[doc(hidden)]
pub mod call;
#[doc(hidden)]
pub mod cli;
#[doc(hidden)]
pub mod config;
#[doc(hidden)]
pub mod conformance;
#[doc(hidden)]
pub mod custody;
#[doc(hidden)]
pub mod doctor;
#[doc(hidden)]
pub mod history;
#[doc(hidden)]
pub mod home;
#[doc(hidden)]
pub mod key_state;
#[doc(hidden)]
pub mod keystore;
#[doc(hidden)]
pub mod localnet;
#[doc(hidden)]
pub mod node;
#[doc(hidden)]
pub mod ops;
#[doc(hidden)]
pub mod peer;
#[doc(hidden)]
pub mod protocol;
#[doc(hidden)]
pub mod raft;
#[doc(hidden)]
pub mod relay;
#[doc(hidden)]
pub mod rollback;
#[doc(hidden)]
pub mod rpc;
#[doc(hidden)]
pub mod service;
#[doc(hidden)]
pub mod signing;
#[doc(hidden)]
pub mod standing;
#[doc(hidden)]
pub mod store;
#[doc(hidden)]
pub mod validator;
#[doc(hidden)]
pub mod wire_text;

/// The helpers in `tests/support` refer to this crate as `cosigner`, also in unit tests.
#[cfg(test)]
extern crate self as cosigner;
