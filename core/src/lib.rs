#![doc = include_str!("../README.md")]
// `println!` panics on a closed pipe and blocks on a full one.
#![cfg_attr(not(test), warn(clippy::print_stdout, clippy::print_stderr))]
// Only `watermark::transition` may change the state of a key; see clippy.toml.
#![cfg_attr(not(test), deny(clippy::disallowed_methods))]

pub mod access;
pub mod added_key;
pub mod approvals;
pub mod bls;
mod deprecated;
pub mod frost;
pub mod fs;
pub mod key;
pub mod key_share;
pub mod participant;
pub mod privval;
pub mod protocol;
pub mod provenance;
pub mod recovery;
pub mod state_current;
pub mod types;
pub mod verified;
pub mod watermark;
pub mod wipe;
