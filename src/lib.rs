//! `cosigner`, a threshold remote signer for CometBFT validators: the program, and four modules for others.
//!
//! - [`types`]: chains, heights, members, thresholds, keys, checked when they are made.
//! - [`privval`]: a validator's messages, and the bytes that are signed for them.
//! - [`frost`]: RFC 9591 for Ed25519, pure.
//! - [`watermark`]: the double-sign rule, and the file that remembers what was signed.
//!
//! Each has a program in `examples/`. What stands here stays as it is within a minor version; the other modules are
//! the program's own, and may change at any time.
//!
//! A signature travels through the modules in this order: `validator` receives the request, `privval`
//! turns it into checked fields, `signing` coordinates it, `watermark` rules on it at every member,
//! `frost` makes the shares, `peer` carries them. `node` puts the modules together.

// They panic where nobody reads any more, and wait for whoever reads slowly.
#![cfg_attr(not(test), warn(clippy::print_stdout, clippy::print_stderr))]
// Only `watermark::transition` changes the state of a key, and only `rollback` opens a watermark for
// writing; see clippy.toml.
#![cfg_attr(not(test), deny(clippy::disallowed_methods))]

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
pub mod rollback;
#[doc(hidden)]
pub mod rpc;
#[doc(hidden)]
pub mod service;
#[doc(hidden)]
pub mod signing;
#[doc(hidden)]
pub mod store;
#[doc(hidden)]
pub mod validator;
#[doc(hidden)]
pub mod wire_text;

/// Helpers of `tests/support` name this crate as the tests there do.
#[cfg(test)]
extern crate self as cosigner;
