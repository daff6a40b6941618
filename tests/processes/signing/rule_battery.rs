//! Runs `cosigner conformance` against real processes. Every kind of key and cluster must sign,
//! repeat and refuse the same requests as CometBFT's own FilePV.

use std::net::Ipv4Addr;
use std::time::Duration;

use cosigner::types::Algorithm;
use support::cluster::{Cluster, ClusterSpec};
use support::conformance::{CHAIN, run_conformance};
use support::mock_node::{Kind, MockNode, NodeRequest, SignOutcome};
use support::relay::Relay;
use support::{ports, wait};

/// Allows for CometBFT's retries, which a busy machine may need.
const VOTE_TIMEOUT: Duration = Duration::from_secs(20);

/// The text expected in each rule's result. Refusals use CometBFT's wording, because operators
/// alert on it.
const EXPECTED_TEXTS: [(&str, &str); 9] = [
    ("height-regression", "height regression"),
    ("round-regression", "round regression"),
    ("step-regression", "step regression"),
    ("proposal-conflict", "conflicting data"),
    ("prevote-conflict", "conflicting data"),
    ("precommit-conflict", "conflicting data"),
    ("restart-conflict", "conflicting data"),
    ("repeat", "the same signature"),
    ("public-key", "all CometBFT versions"),
];

/// Checks that `cosigner conformance` reports no failure, with raw bytes enabled.
fn assert_conforms(spec: ClusterSpec) {
    assert_conforms_via(spec, false);
}

fn assert_conforms_via(spec: ClusterSpec, has_relays: bool) {
    let listen = [(); 2].map(|()| format!("tcp://127.0.0.1:{}", ports::free()));
    let last = spec.members;
    let all = Vec::from_iter(1..=spec.members);
    let spec =
        ClusterSpec { chain: CHAIN, ..spec }.raw_bytes(&all, "sign_bytes").give_up_after("never");
    let direct = |spec: ClusterSpec| spec.validator(1, &listen[0]).validator(last, &listen[1]);
    let mut cluster = Cluster::new(if has_relays { spec } else { direct(spec) });

    let start_relay = |node: &String| {
        let mut relay = Relay::init(&cluster, CHAIN, node, Ipv4Addr::LOCALHOST.into());
        cluster.add_validator_for(CHAIN, &all, &relay.address);
        relay.start();
        relay
    };
    let _relays: Vec<Relay> = listen.iter().filter(|_| has_relays).map(start_relay).collect();
    cluster.start_all();

    let key = hex::encode(cluster.public_key().address());
    let mut restart = || {
        all.iter().for_each(|id| cluster.kill(*id));
        all.iter().for_each(|id| cluster.start(*id));
    };
    let report = run_conformance(&listen, &key, Some(&mut restart));

    // Ignore latency, which depends on the load of this machine.
    let mut rules = report.rules.iter().filter(|(rule, _)| *rule != "latency");
    assert!(rules.all(|(_, (verdict, _))| verdict != "failed"), "{:#?}", report.rules);
    for (rule, expected) in EXPECTED_TEXTS.into_iter().chain([("raw-bytes", "verified")]) {
        assert!(report.rules[rule].1.contains(expected), "{rule}: {:?}", report.rules[rule]);
    }
}

fn started(spec: ClusterSpec) -> (Cluster, MockNode) {
    let mut mock_node = MockNode::listen();
    let mut cluster = Cluster::new(spec.validator(1, mock_node.address()));
    cluster.start_all();
    mock_node.verify_with(cluster.public_key());
    (cluster, mock_node)
}

fn prevote(mock_node: &mut MockNode, height: i64) -> SignOutcome {
    mock_node.ask(&NodeRequest::new(Kind::Prevote, height, [1; 32]), VOTE_TIMEOUT)
}

/// FilePV has no height jump limit, so the conformance rules do not cover it.
#[test]
fn a_height_too_far_ahead_is_refused_and_changes_nothing() {
    for spec in [ClusterSpec::new(2, 3), ClusterSpec::file(1), ClusterSpec::file(3)] {
        let (cluster, mut mock_node) = started(spec);
        assert!(matches!(prevote(&mut mock_node, 30), SignOutcome::Signed(_)));
        assert!(matches!(prevote(&mut mock_node, 5_000_000), SignOutcome::Refused(_)));

        let has_denied = |id| {
            let denied = &cluster.status(id)["chains"][0]["last_denied"];
            denied["reason"] == "height_jump" && denied["height"] == 5_000_000
        };
        wait::until(VOTE_TIMEOUT, || cluster.log(1), || cluster.ids().into_iter().any(has_denied));
        assert!(matches!(prevote(&mut mock_node, 31), SignOutcome::Signed(_)));
    }
}

#[test]
fn shares_pass() {
    assert_conforms(ClusterSpec::new(2, 3));
}

#[test]
fn shares_pass_through_relays() {
    assert_conforms_via(ClusterSpec::new(2, 3), true);
}

#[test]
fn shares_of_a_bls_key_pass() {
    assert_conforms(ClusterSpec::new(2, 3).algorithm(Algorithm::Bls12381));
}

#[test]
fn bls_key_file_conforms_standalone_and_in_a_cluster() {
    [1, 3].into_iter().for_each(|members| {
        assert_conforms(ClusterSpec::file(members).algorithm(Algorithm::Bls12381))
    });
}

#[test]
fn a_key_file_passes_alone() {
    assert_conforms(ClusterSpec::file(1));
}

#[test]
fn a_key_file_passes_in_a_cluster() {
    assert_conforms(ClusterSpec::file(3));
}

#[test]
fn secp256k1_key_file_conforms_standalone() {
    assert_conforms(ClusterSpec::file(1).algorithm(Algorithm::Secp256k1));
}

#[test]
fn secp256k1eth_key_file_conforms_standalone() {
    assert_conforms(ClusterSpec::file(1).algorithm(Algorithm::Secp256k1Eth));
}

#[test]
#[ignore = "needs a core to itself; step: heavy"]
fn ml_dsa_65_key_file_conforms_standalone() {
    assert_conforms(ClusterSpec::file(1).algorithm(Algorithm::MlDsa65));
}

#[test]
#[ignore = "needs a core to itself; step: heavy"]
fn ml_dsa_65_key_file_conforms_in_a_cluster() {
    assert_conforms(ClusterSpec::file(3).algorithm(Algorithm::MlDsa65));
}

/// The public key reply has the form that each privval version expects, for every algorithm.
#[test]
fn v1_and_v2_nodes_read_the_public_key_of_every_algorithm() {
    for algorithm in Algorithm::ALL {
        for version in ["v1", "v2"] {
            let spec = ClusterSpec::file(1).algorithm(algorithm).privval_version(version);
            let (cluster, mut mock_node) = started(spec);
            assert_eq!(
                mock_node.ask_public_key(VOTE_TIMEOUT),
                Some(cluster.public_key()),
                "{algorithm} {version}"
            );
            assert!(matches!(prevote(&mut mock_node, 7), SignOutcome::Signed(_)));
        }
    }
}

#[test]
#[cfg(feature = "pkcs11")]
#[ignore = "needs softhsm2 and opensc; step: tokens"]
fn secp256k1_tokens_conform_standalone() {
    for algorithm in [Algorithm::Secp256k1, Algorithm::Secp256k1Eth] {
        let token = support::softhsm::SoftHsm::generated_of(algorithm);
        assert_conforms(ClusterSpec::standalone(token.backend()));
    }
}

#[test]
#[cfg(feature = "awskms")]
fn secp256k1_aws_kms_keys_conform_standalone() {
    for algorithm in [Algorithm::Secp256k1, Algorithm::Secp256k1Eth] {
        let kms = support::kms_fault::MockKms::start_of(algorithm, [42; 32]);
        let environment = support::kms::Environment::new();
        assert_conforms(ClusterSpec::standalone(environment.mock_backend(&kms)));
    }
}

#[test]
#[cfg(feature = "pkcs11")]
#[ignore = "needs softhsm2 and opensc; step: tokens"]
fn a_token_passes_alone() {
    let token = support::softhsm::SoftHsm::generated();
    assert_conforms(ClusterSpec::standalone(token.backend()));
}

#[test]
#[cfg(feature = "awskms")]
fn aws_kms_key_conforms_standalone() {
    let kms = support::kms_fault::MockKms::start([42; 32]);
    let environment = support::kms::Environment::new();
    assert_conforms(ClusterSpec::standalone(environment.mock_backend(&kms)));
}

#[test]
#[ignore = "needs micromamba; step: vault"]
fn vault_key_conforms_standalone_and_in_a_cluster() {
    let vault = support::vault::Vault::start();
    let public_key = vault.import_key();
    for members in [1, 3] {
        assert_conforms(ClusterSpec::with_backend(vault.backend(&public_key), members));
    }
}
