//! A real CometBFT node produces blocks with a whole key in a file, a token or a KMS. The key is
//! used by a standalone signer, or by a cluster whose cosigners are killed.
//!
//! The version is `COSIGNER_COMETBFT`, v0.38.23 by default. It is built with `scripts/cometbft`.

#![cfg(all(feature = "pkcs11", feature = "awskms"))]

use std::time::Duration;

use cosigner::types::Algorithm;
use support::cluster::{Cluster, ClusterSpec};
use support::comet::{Comet, Signer, version};
use support::failover::{FailoverStats, check_every_commit, kill_and_restart};
use support::ministack::Ministack;
use support::ports;
use support::softhsm::SoftHsm;
use support::{key, kms};

/// Enough for a hundred blocks on a busy machine. On an idle one, they take ten seconds.
const BLOCKS_TIMEOUT: Duration = Duration::from_secs(120);

/// The number of blocks that the chain must produce.
const BLOCKS: i64 = 100;

/// How often the leader is killed.
const KILLS: usize = 10;

/// Runs a chain with a standalone signer, and checks that each block is signed in its first round.
fn makes_blocks(mut node: Comet, spec: ClusterSpec, address: &str) {
    // This is the chain's only validator, so a refused vote would halt the chain permanently.
    let spec = spec.validator(1, address).give_up_after("never");
    let mut cluster = Cluster::new(spec);
    cluster.start_all();

    node.start(&Signer::Remote(address.to_owned()));
    node.wait_height(BLOCKS + 1, BLOCKS_TIMEOUT);
    node.assert_healthy();
    check_every_commit(&node, &FailoverStats::default());
    cluster.assert_running();
    cluster.terminate(1);
}

#[test]
#[ignore = "needs Go; step: nodes"]
fn standalone_key_file_makes_blocks() {
    let node = Comet::init(false);
    let spec = ClusterSpec::file(1).key_file(node.take_key());
    makes_blocks(node, spec, &format!("tcp://{}", ports::free_address()));
}

/// Covers the algorithms other than Ed25519 that the node's release supports.
#[test]
#[ignore = "needs Go; step: nodes"]
fn standalone_key_files_of_other_algorithms_make_blocks() {
    let known: &[Algorithm] = match version().as_str() {
        // secp256k1, secp256k1eth and ML-DSA-65.
        newest if newest.starts_with("v0.40") => &Algorithm::ALL[1..4],
        _ => &[Algorithm::Secp256k1],
    };
    for &algorithm in known {
        let node = Comet::init(true);
        let directory = tempfile::tempdir().unwrap();
        let key_file = directory.path().join("priv_validator_key.json");
        node.set_validator(&key::write_throwaway_of(algorithm, &key_file));
        makes_blocks(
            node,
            ClusterSpec::file(1).algorithm(algorithm).key_file(key_file),
            &format!("tcp://{}", ports::free_address()),
        );
    }
}

#[test]
#[ignore = "needs Go, softhsm2 and opensc; step: nodes"]
fn standalone_token_makes_blocks_with_vote_extensions() {
    let token = SoftHsm::generated();
    let backend = token.backend();
    let node = Comet::init(true);
    node.set_validator(&backend.public_key);
    let address = node.socket();
    makes_blocks(node, ClusterSpec::standalone(backend), &address);
}

#[test]
#[ignore = "needs Go and the KMS emulator; step: nodes"]
fn standalone_aws_kms_makes_blocks_with_vote_extensions() {
    let (kms, environment) = (Ministack::start(), kms::Environment::new());
    let backend = environment.emulated(&kms);
    let node = Comet::init(true);
    node.set_validator(&backend.public_key);
    makes_blocks(
        node,
        ClusterSpec::standalone(backend),
        &format!("tcp://{}", ports::free_address()),
    );
}

#[test]
#[ignore = "needs Go and minutes; step: nodes"]
fn whole_key_cluster_makes_blocks_while_leaders_die() {
    let mut node = Comet::init(true);
    let address = format!("tcp://{}", ports::free_address());
    let spec =
        ClusterSpec::file(3).key_file(node.take_key()).shared_node(&address).give_up_after("never");
    let mut cluster = Cluster::new(spec);

    cluster.start_all();
    node.start(&Signer::Remote(address));
    node.wait_height(BLOCKS, BLOCKS_TIMEOUT);

    let mut stats = FailoverStats::default();
    for _ in 0..KILLS {
        let leader = cluster.wait_leader();
        kill_and_restart(&mut cluster, &mut node, leader, &mut stats);
    }

    node.assert_healthy();
    check_every_commit(&node, &stats);
    cluster.assert_running();
    for id in cluster.ids() {
        cluster.terminate(id);
    }
}
