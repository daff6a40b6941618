//! Everything that is tested with real processes, in one program: linking takes longer than compiling.
//!
//! `cargo test --test processes -- state::` runs one file. What needs more than this machine has as it is, or minutes,
//! is marked `ignore`, and run by a step of `scripts/test` that says so.

#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, clippy::indexing_slicing)]
#![allow(clippy::string_slice, clippy::cast_possible_truncation)]
#![allow(unreachable_pub, reason = "nothing outside uses this crate")]

mod accidents;
mod algorithms;
mod another_chain;
mod another_signer;
mod awskms_backend;
mod begin;
mod beside;
mod bls;
mod changes;
mod chaos;
mod cluster_conflicts;
mod cluster_failover;
mod cluster_sizes;
mod conformance;
mod doctor;
mod drain;
mod encrypted_keys;
mod ended_chains;
mod equal_validators;
mod explain;
mod extensions;
mod findings;
mod forms;
mod gno;
mod horcrux_shards;
mod hostile;
mod init;
mod installed;
mod key_faults;
mod keys_while_running;
mod leader_transfer;
mod live_page;
mod localnet;
mod manual;
mod many_chains;
mod members;
mod metrics;
mod migration;
mod monitoring;
mod networks;
mod node_matrix;
mod noise;
mod noise_node;
mod older_files;
mod older_holders;
mod outage;
mod peer_id;
mod places;
mod raw_bytes;
mod real_node;
mod recovery;
mod recovery_state;
mod released;
mod reload;
mod renewal;
mod reshare;
mod rule_battery;
mod settings;
mod signer_service;
mod signer_service_backends;
mod split_key;
mod start_refusals;
mod state;
mod state_cluster;
mod state_handover;
mod state_import;
mod support;
mod systemd;
mod told;
mod upgrade;
mod validator;
mod whole_key_nodes;
