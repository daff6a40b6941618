//! Runs the chain check of several cosigners on real engines, against a scripted chain and with a
//! paused clock. `tests/processes/chain_check` covers the commands and the wiring.
//!
//! The chain has one letter for each block, and `a` is a block without the validator's vote.

#[allow(unreachable_pub)]
#[path = "../../../../tests/support/src/rpc/chain.rs"]
mod chain;
mod cluster;
mod cosigner;
#[path = "../../../../tests/support/src/driver/mod.rs"]
mod driver;
mod initial_check;
mod nodes;
mod quiet_blocks;
mod restarts;
mod rig;
mod seen_votes;
#[allow(unreachable_pub)]
#[path = "../../../../tests/support/src/slashing.rs"]
mod slashing;
#[path = "../../../../tests/support/src/starts.rs"]
mod starts;
mod unreliable_rpc;
mod watching;

pub(crate) use nodes::{Nodes, chain_id, public_key};
pub(crate) use slashing::Slashing;

const CHAIN: &str = "cosigner-test-1";
