//! A cosigner's home directory: its settings, keys and state, and the verdict on its disk. Only
//! this crate opens a validator's key or share, or a watermark for writing. It may use files, sled,
//! PKCS#11 tokens, AWS KMS and Vault, and listens on no socket.

#![allow(missing_docs, reason = "internal to the workspace")]
// `println!` panics on a closed pipe and blocks on a full one. clippy.toml explains the methods.
#![cfg_attr(
    not(test),
    deny(clippy::print_stdout, clippy::print_stderr, clippy::disallowed_methods)
)]

pub mod backend;
pub mod config;
pub mod failure;
mod home;
pub mod keystore;
mod memory;
pub mod rollback;
#[cfg(test)]
#[path = "../../../tests/support/src/starts.rs"]
mod starts;
pub mod state;
pub mod store;

pub use home::*;
pub use memory::protect_memory;
