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
//! The rest of this crate is the command line, with `doctor`, the cutover, the relay and the demo
//! cluster. It may use the terminal, and calls the crates in `crates/` for keys and for decisions about
//! signing.

// `println!` panics on a closed pipe and blocks on a full one. clippy.toml explains the others.
#![cfg_attr(
    not(test),
    deny(
        clippy::print_stdout,
        clippy::print_stderr,
        clippy::disallowed_methods,
        clippy::disallowed_types
    )
)]

pub mod privval;
pub mod watermark;
#[doc(inline)]
pub use cosigner_core::{frost, types};

#[doc(hidden)]
pub use cosigner_core::{access, bls, fs, key_share};
#[doc(hidden)]
pub mod cli;
#[doc(hidden)]
pub mod conformance;
mod cutover;
#[doc(hidden)]
pub mod doctor;
#[doc(hidden)]
pub mod localnet;
#[doc(hidden)]
pub mod relay;
