//! A cosigner's home directory: its settings, keys and state, and the verdict on its disk. Only
//! this crate opens a validator's key or share, or a watermark for writing. It may use files, sled,
//! PKCS#11 tokens, AWS KMS and Vault, and listens on no socket.
//!
//! The modules below are in four layers. No module imports from a later layer.

#![allow(missing_docs, reason = "internal to the workspace")]
// `println!` panics on a closed pipe and blocks on a full one. clippy.toml explains the methods.
#![cfg_attr(
    not(test),
    deny(clippy::print_stdout, clippy::print_stderr, clippy::disallowed_methods)
)]

// The directory.
pub mod directory;
mod memory;
pub mod store;

// Keys and settings.
pub mod addition;
pub mod backend;
pub mod config;
pub mod identities;
pub mod incarnation_store;
pub mod keystore;
pub mod load;
pub mod settings;

// The verdict on the disk.
pub mod rollback;

// The commands.
pub mod commands;
pub mod failure;

#[cfg(test)]
#[path = "../../../tests/support/src/starts.rs"]
mod starts;

pub use directory::Home;
pub use memory::protect_memory;
