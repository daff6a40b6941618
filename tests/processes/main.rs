//! Tests that run real processes. They share one binary, because linking takes longer than
//! compiling.
//!
//! Commands exit with code 2 for a usage error, and with 3 for a refusal.
//!
//! `cargo test --test processes -- cli::state::` runs one file. An ignored test names what it
//! needs, and the step of `scripts/test` that runs it. See `tests/README.md`.

#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, clippy::indexing_slicing)]
#![allow(clippy::string_slice, clippy::cast_possible_truncation)]
#![allow(unreachable_pub, reason = "nothing outside uses this crate")]

/// Whole keys in tokens, AWS KMS and Vault, and the gRPC service.
mod backends {
    pub mod awskms_backend;
    pub mod key_faults;
    pub mod signer_service;
    pub mod signer_service_backends;
    pub mod vault;
}

/// Detecting another signer of the key, or a stale state, from the chain's blocks.
mod chain_check {
    pub mod cutover;
    pub mod initial_check;
    pub mod real_nodes;
    pub mod seen_votes;
    pub mod settings;
    pub mod unreliable_rpc;
    pub mod watching;
}

/// Commands, flags and files.
mod cli {
    pub mod algorithms;
    pub mod conformance;
    pub mod encrypted_keys;
    pub mod forms;
    pub mod init;
    pub mod installed;
    pub mod localnet;
    pub mod memory;
    pub mod peer_id;
    pub mod places;
    pub mod printed_commands;
    pub mod settings;
    pub mod split_key;
    pub mod start_refusals;
    pub mod state;
    pub mod state_cluster;
    pub mod state_handover;
    pub mod state_import;
    pub mod volumes;
}

/// Homes and binaries of earlier releases.
mod compat {
    pub mod released;
    pub mod upgrade;
}

/// Cosigners and nodes at different sites.
mod distance {
    pub mod coordinator;
    pub mod holder;
    pub mod letting_go;
    pub mod raft;
    pub mod relay;
    pub mod slow_route;
}

/// Adding, activating and migrating keys.
mod keys {
    pub mod another_chain;
    pub mod begin;
    pub mod chain_commands;
    pub mod horcrux_shards;
    pub mod keygen_options;
    pub mod keys_while_running;
    pub mod migration;
    pub mod removed_chains;
    pub mod rename;
    pub mod shared_key;
}

/// Resharing, membership changes and certificates.
mod membership {
    pub mod changes;
    pub mod ended_chains;
    pub mod members;
    pub mod renewal;
    pub mod reshare;
    pub mod retired_shares;
}

/// Status, findings, metrics, reload and drain.
mod ops {
    pub mod diagnosis;
    pub mod doctor;
    pub mod drain;
    pub mod explain;
    pub mod findings;
    pub mod leader_transfer;
    pub mod live_page;
    pub mod metrics;
    pub mod monitoring;
    pub mod reload;
    pub mod reporting;
    pub mod several_chains;
    pub mod supervisor;
    pub mod systemd;
    pub mod unapproved_pause;
}

/// Real CometBFT nodes.
mod real_nodes {
    pub mod equal_validators;
    pub mod key_rotation;
    pub mod node_matrix;
    pub mod noise_node;
    pub mod real_node;
    pub mod whole_key_nodes;
}

/// Restored, copied and lost disks.
mod rollback {
    pub mod accidents;
    pub mod after_recovery;
    pub mod another_signer;
    pub mod backups;
    pub mod cluster_recovery;
    pub mod older_files;
    pub mod older_holders;
    pub mod planned_stop;
    pub mod recovery;
    pub mod recovery_state;
}

/// The contract for scripts (`docs/scripts.md`).
mod scripts {
    pub mod at_once;
    pub mod files;
    pub mod last_approval;
    pub mod many_keys;
    pub mod one_home;
    pub mod repeats;
}

/// Signing, failover and conflicting requests.
mod signing {
    pub mod beside;
    pub mod bls;
    pub mod cluster_conflicts;
    pub mod cluster_failover;
    pub mod cluster_sizes;
    pub mod extensions;
    pub mod gno;
    pub mod many_chains;
    pub mod networks;
    pub mod outage;
    pub mod raw_bytes;
    pub mod rule_battery;
}

/// Connections to nodes.
mod transports {
    pub mod hostile;
    pub mod node_connection;
    pub mod noise;
    pub mod relay;
    pub mod relay_faults;
}

mod chaos;
mod manual;
