//! The state machines of a cosigner: signing, DKG and resharing, and the commands that change the
//! state of a key. They compute with shares in memory, and touch no runtime, socket, file or clock.
//! Time, randomness and messages are inputs, and the caller carries out the effects, so a test can
//! run a whole cluster in one thread.

#![allow(missing_docs, reason = "internal to the workspace")]
// `println!` panics on a closed pipe and blocks on a full one. clippy.toml explains the methods.
#![cfg_attr(
    not(test),
    deny(clippy::print_stdout, clippy::print_stderr, clippy::disallowed_methods)
)]

pub mod backoff;
pub mod call;
pub mod chain;
pub mod code;
pub mod custody;
pub mod history;
pub mod key_state;
pub mod log;
pub mod protocol;
pub mod sign_state;
pub mod signing;
pub mod standing;
pub mod wire_text;

/// The version of the binary. For a build between two releases, it includes the commit.
pub const VERSION: &str = env!("COSIGNER_VERSION");

/// The unit tests include helpers from `tests/support`, which use this name.
#[cfg(test)]
extern crate self as cosigner_engine;
