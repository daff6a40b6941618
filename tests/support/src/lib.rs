//! Helpers for the cluster tests, the real-node tests and the benchmark, which all run real
//! processes on loopback.
//!
//! These modules treat a cosigner as a black box: they use its binary, files and HTTP endpoints.
//! The exceptions are `approved`, `driver` and `starts`, which serve in-process tests.

#![allow(missing_docs, clippy::new_without_default, reason = "only tests use it")]
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, clippy::indexing_slicing)]

pub mod approved;
pub mod ceremony;
pub mod certificates;
pub mod cli;
pub mod clock;
pub mod cluster;
pub mod cluster_spec;
pub mod code;
pub mod comet;
pub mod conformance;
pub mod disk;
pub mod double_sign_oracle;
pub mod driver;
pub mod failover;
pub mod findings;
pub mod holders;
pub mod http;
pub mod key;
pub mod kms;
pub mod kms_fault;
pub mod ministack;
pub mod mock_node;
pub mod network;
pub mod paced_node;
pub mod placement;
pub mod ports;
pub mod process;
pub mod raft;
pub mod refusal;
pub mod relay;
pub mod rig;
pub mod rng;
pub mod rpc;
pub mod script;
pub mod second_chain;
pub mod secret;
pub mod service;
pub mod sites;
pub mod slashing;
pub mod softhsm;
pub mod staged;
pub mod standalone;
pub mod starts;
pub mod states;
pub mod trace;
pub mod vault;
pub mod votes;
pub mod voting_chains;
pub mod wait;

pub use cosigner::localnet::node;
