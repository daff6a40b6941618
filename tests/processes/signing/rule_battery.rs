//! What CometBFT's own FilePV signs, repeats and refuses, asked of real processes by `cosigner conformance`: the answers are the
//! same whatever signs.

use std::time::Duration;

use crate::support::asker::{Ask, Asker, Ending, Kind};
use crate::support::cluster::{Cluster, Shape};
use crate::support::conformance::{CHAIN, judge};
use crate::support::ports;
use cosigner::types::Algorithm;

/// CometBFT asks again for as long as this; a busy machine may need it.
const PATIENCE: Duration = Duration::from_secs(20);

/// Refusals have the words of CometBFT, on which operators alert.
const WORDS: [(&str, &str); 9] = [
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

/// `cosigner conformance` finds nothing, and raw bytes are on.
fn passes(shape: Shape) {
    let listen = [(); 2].map(|()| format!("tcp://127.0.0.1:{}", ports::free()));
    let (last, all) = (shape.members, Vec::from_iter(1..=shape.members));
    let shape =
        Shape { chain: CHAIN, ..shape }.raw_bytes(&all, "sign_bytes").give_up_after("never");
    let mut cluster =
        Cluster::new(shape.validator(1, listen[0].clone()).validator(last, listen[1].clone()));
    cluster.start_all();
    let key = hex::encode(cluster.public_key().address());
    let mut restart = || {
        all.iter().for_each(|id| cluster.kill(*id));
        all.iter().for_each(|id| cluster.start(*id));
    };
    let judged = judge(&listen, &key, Some(&mut restart));
    // How long a vote takes depends on what else this machine does.
    let mut rules = judged.rules.iter().filter(|(rule, _)| *rule != "latency");
    assert!(rules.all(|(_, (verdict, _))| verdict != "failed"), "{:#?}", judged.rules);
    for (rule, words) in WORDS.into_iter().chain([("raw-bytes", "verified")]) {
        assert!(judged.rules[rule].1.contains(words), "{rule}: {:?}", judged.rules[rule]);
    }
}

fn started(shape: Shape) -> (Cluster, Asker) {
    let mut asker = Asker::listen();
    let mut cluster = Cluster::new(shape.validator(1, asker.address()));
    cluster.start_all();
    asker.verify_with(cluster.public_key());
    (cluster, asker)
}

fn prevote(asker: &mut Asker, height: i64) -> Ending {
    asker.ask(&Ask::new(Kind::Prevote, height, [1; 32]), PATIENCE)
}

/// A rule of this signer alone, at a height that the others are never asked for.
#[test]
fn a_height_too_far_ahead_is_refused_and_changes_nothing() {
    for shape in [Shape::new(2, 3), Shape::file(1), Shape::file(3)] {
        let (_cluster, mut asker) = started(shape);
        assert!(matches!(prevote(&mut asker, 30), Ending::Signed(_)));
        assert!(
            matches!(prevote(&mut asker, 5_000_000), Ending::Refused(why) if why.contains("too far ahead"))
        );
        assert!(matches!(prevote(&mut asker, 31), Ending::Signed(_)));
    }
}

#[test]
fn shares_pass() {
    passes(Shape::new(2, 3));
}

#[test]
fn shares_of_a_bls_key_pass() {
    passes(Shape::new(2, 3).algorithm(Algorithm::Bls12381));
}

#[test]
fn a_bls_key_file_passes_alone_and_in_a_cluster() {
    [1, 3]
        .into_iter()
        .for_each(|members| passes(Shape::file(members).algorithm(Algorithm::Bls12381)));
}

#[test]
fn a_key_file_passes_alone() {
    passes(Shape::file(1));
}

#[test]
fn a_key_file_passes_in_a_cluster() {
    passes(Shape::file(3));
}

#[test]
fn a_secp256k1_key_file_passes_alone() {
    passes(Shape::file(1).algorithm(Algorithm::Secp256k1));
}

#[test]
fn a_secp256k1eth_key_file_passes_alone() {
    passes(Shape::file(1).algorithm(Algorithm::Secp256k1Eth));
}

#[test]
#[ignore = "needs a core to itself; step: heavy"]
fn an_ml_dsa_65_key_file_passes_alone() {
    passes(Shape::file(1).algorithm(Algorithm::MlDsa65));
}

#[test]
#[ignore = "needs a core to itself; step: heavy"]
fn an_ml_dsa_65_key_file_passes_in_a_cluster() {
    passes(Shape::file(3).algorithm(Algorithm::MlDsa65));
}

/// Both forms, and each at its place in the reply: the node that reads them finds the key.
#[test]
fn a_validator_of_either_line_reads_the_key_of_every_algorithm() {
    for algorithm in Algorithm::ALL {
        for version in ["v1", "v2"] {
            let shape = Shape::file(1).algorithm(algorithm).privval_version(version);
            let (cluster, mut asker) = started(shape);
            assert_eq!(
                asker.ask_public_key(PATIENCE),
                Some(cluster.public_key()),
                "{algorithm} {version}"
            );
            assert!(matches!(prevote(&mut asker, 7), Ending::Signed(_)));
        }
    }
}

#[test]
#[cfg(feature = "pkcs11")]
#[ignore = "needs softhsm2 and opensc; step: tokens"]
fn secp256k1_tokens_pass_alone() {
    for algorithm in [Algorithm::Secp256k1, Algorithm::Secp256k1Eth] {
        let token = crate::support::softhsm::SoftHsm::generated_of(algorithm);
        passes(Shape::alone(token.backend()));
    }
}

#[test]
#[cfg(feature = "awskms")]
fn secp256k1_keys_of_aws_kms_pass_alone() {
    for algorithm in [Algorithm::Secp256k1, Algorithm::Secp256k1Eth] {
        let kms = crate::support::kms_fault::KmsFault::start_of(algorithm, [42; 32]);
        let environment = crate::support::kms::Environment::new();
        passes(Shape::alone(environment.told(&kms)));
    }
}

#[test]
#[cfg(feature = "pkcs11")]
#[ignore = "needs softhsm2 and opensc; step: tokens"]
fn a_token_passes_alone() {
    let token = crate::support::softhsm::SoftHsm::generated();
    passes(Shape::alone(token.backend()));
}

#[test]
#[cfg(feature = "awskms")]
fn aws_kms_passes_alone() {
    let kms = crate::support::kms_fault::KmsFault::start([42; 32]);
    let environment = crate::support::kms::Environment::new();
    passes(Shape::alone(environment.told(&kms)));
}
