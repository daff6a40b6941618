//! Tests the gRPC service with keys in tokens and AWS KMS, and on cosigners of a cluster. A backend
//! that goes offline recovers by itself. A consensus key is never offered, even if it is recognised
//! only after the start.

#![cfg(all(feature = "pkcs11", feature = "awskms"))]

use std::fs;
use std::time::{Duration, Instant};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use cosigner::types::{Algorithm, PublicKey, Signature, Verifier};
use ed25519_dalek::SigningKey;
use sha2::{Digest as _, Sha256};
use support::cluster::Backend;
use support::kms::{Environment, SECRETS};
use support::kms_fault::{Answer, Call, MockKms};
use support::service::{
    Client, Home, SERVICE_TIMEOUT, assert_refused, backend_key, ed25519_file, file_key,
};
use support::softhsm::{PIN, SoftHsm};
use tonic::{Code, Status};

#[track_caller]
fn assert_signed(key: &PublicKey, message: &[u8], result: Result<Vec<u8>, Status>) {
    let signature = Signature::new(key.algorithm(), result.unwrap());
    assert!(Verifier::new(key).unwrap().accepts(message, &signature));
}

#[track_caller]
fn assert_unusable(result: Result<Vec<u8>, Status>) -> String {
    let status = result.unwrap_err();
    let text = status.message().to_owned();
    assert_eq!(status.code(), Code::Internal, "{text}");
    assert!(text.starts_with("sign: the key cannot be used now: "), "{text}");
    text
}

/// Waits until the key signs again without intervention.
async fn wait_until_signing(client: &mut Client, id: &str, key: &PublicKey) {
    let started_at = Instant::now();
    loop {
        match client.sign(id, b"again").await {
            Ok(signature) => return assert_signed(key, b"again", Ok(signature)),
            Err(status) => assert!(started_at.elapsed() < SERVICE_TIMEOUT, "{status}"),
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

/// Creates a home directory with two service keys: `id` in `backend`, and an always available key
/// file.
fn home_with_backend(id: &str, backend: &Backend) -> Home {
    let mut home = Home::bare();
    home.write("file", &ed25519_file([8; 32]));
    home.service(&(backend_key(id, backend) + &file_key("file", "file", "ed25519")));
    home.environment = backend.environment.clone();
    home
}

fn file_public() -> PublicKey {
    PublicKey::ed25519(SigningKey::from_bytes(&[8; 32]).verifying_key().to_bytes())
}

/// The service signs a secp256k1eth payload as it is, but hashes a secp256k1 payload first.
#[tokio::test]
#[ignore = "needs softhsm2 and opensc; step: tools"]
async fn service_signs_with_secp256k1_and_secp256k1eth_token_keys() {
    for algorithm in [Algorithm::Secp256k1, Algorithm::Secp256k1Eth] {
        let token = SoftHsm::generated_of(algorithm);
        let backend = token.backend();
        let mut home = home_with_backend("hsm", &backend);
        home.start();
        let mut client = home.client().await;
        let key = &backend.public_key;
        assert_eq!(client.key("hsm").await.unwrap().pubkey, key.as_bytes());

        let digest: [u8; 32] = Sha256::digest(b"message").into();
        let payload: &[u8] = match algorithm {
            Algorithm::Secp256k1 => b"message",
            _ => &digest,
        };
        let bytes = client.sign("hsm", payload).await.unwrap();
        let signature = Signature::new(algorithm, bytes);
        assert_eq!(signature.as_bytes().len(), algorithm.signature_bytes());
        assert!(Verifier::new(key).unwrap().accepts_digest(&digest, &signature));
    }
}

#[tokio::test]
#[ignore = "needs softhsm2 and opensc; step: tools"]
async fn service_key_recovers_after_its_token_is_removed() {
    let token = SoftHsm::generated();
    let backend = token.backend();
    let mut home = home_with_backend("hsm", &backend);
    let ended = home.check();
    assert!(
        ended.code == 0 && ended.output.contains("hsm: ed25519 (pkcs11) is usable"),
        "{}",
        ended.output
    );

    home.start();
    let mut client = home.client().await;
    assert_eq!(client.key("hsm").await.unwrap().pubkey, backend.public_key.as_bytes());
    assert_signed(&backend.public_key, b"message", client.sign("hsm", b"message").await);
    assert_signed(&backend.public_key, b"", client.sign("hsm", b"").await);
    let long = vec![1; 1 << 20];
    assert_signed(&backend.public_key, &long, client.sign("hsm", &long).await);

    token.empty_slot();
    assert_unusable(client.sign("hsm", b"message").await);
    assert_signed(&file_public(), b"message", client.sign("file", b"message").await);
    assert!(home.key_status("hsm")["key_fault"]["text"].as_str().unwrap().contains("pkcs11"));
    assert_eq!(home.get("/readyz").status, 200, "a service key has no say in readiness");
    assert_eq!(client.ids().await, ["file", "hsm"], "it is known all the same");

    token.bring_back();
    wait_until_signing(&mut client, "hsm", &backend.public_key).await;
    home.wait_fault("hsm", None);
    assert!(!home.log().contains(PIN));
}

#[tokio::test]
#[ignore = "needs softhsm2 and opensc; step: tools"]
async fn service_finds_a_token_that_was_offline_at_startup() {
    let token = SoftHsm::generated();
    let backend = token.backend();
    let mut home = home_with_backend("hsm", &backend);
    token.empty_slot();
    let ended = home.check();
    assert!(ended.code == 1 && ended.output.contains("service key \"hsm\""), "{}", ended.output);

    home.start();
    let mut client = home.client().await;
    assert_unusable(client.sign("hsm", b"message").await);
    let text = "the key's backend has not been reached yet";
    assert_refused(client.key("hsm").await, Code::Unavailable, text);
    assert_eq!(client.ids().await, ["file"]);

    token.bring_back();
    wait_until_signing(&mut client, "hsm", &backend.public_key).await;
    assert_eq!(client.ids().await, ["file", "hsm"]);
}

/// If a token that was offline at the start turns out to hold a consensus key, the service refuses
/// that key before it signs anything.
#[tokio::test]
#[ignore = "needs softhsm2 and opensc; step: tools"]
async fn service_refuses_a_consensus_key_discovered_after_startup() {
    let token = SoftHsm::imported([1; 32]);
    let mut home = Home::with_whole_key([1; 32]);
    home.write("file", &ed25519_file([8; 32]));
    home.service(&(backend_key("oops", &token.backend()) + &file_key("file", "file", "ed25519")));
    home.environment = token.backend().environment;
    let ended = home.check();
    assert!(ended.code == 2 && ended.output.contains("chain test-chain-1"), "{}", ended.output);

    token.empty_slot();
    home.start();
    token.bring_back();
    home.wait_fault("oops", Some("consensus_key"));

    let mut client = home.client().await;
    for _ in 0..3 {
        let text = assert_unusable(client.sign("oops", b"message").await);
        assert!(text.ends_with("consensus_key"), "{text}");
    }
    assert!(client.key("oops").await.is_err());
    assert_eq!(client.ids().await, ["file"]);
    assert_eq!(home.key_status("oops")["counts"]["signed"], 0);

    let log = home.log();
    let error = log.lines().find(|line| line.contains(" ERROR ")).unwrap();
    assert!(error.contains("oops") && error.contains("test-chain-1"), "{error}");
    assert_signed(&file_public(), b"m", client.sign("file", b"m").await);
}

#[tokio::test]
async fn replaced_service_key_is_not_used_and_does_not_prevent_the_start() {
    let (kms, environment) = (MockKms::start([5; 32]), Environment::new());
    let backend = environment.mock_backend(&kms);
    let mut home = home_with_backend("kms", &backend);
    home.service(&format!(
        "{}public_key = \"{}\"\n",
        backend_key("kms", &backend),
        file_public().base64()
    ));
    assert_eq!(home.check().code, 3);

    home.start();
    home.wait_fault("kms", Some("wrong_key"));
    assert!(assert_unusable(home.client().await.sign("kms", b"m").await).ends_with("wrong_key"));
}

#[tokio::test]
async fn kms_key_has_its_own_size_limit_and_a_hang_blocks_no_other_key() {
    let kms = MockKms::start([5; 32]);
    let environment = Environment::new();
    let backend = environment.mock_backend(&kms);
    let mut home = home_with_backend("kms", &backend);
    home.start();
    let mut client = home.client().await;
    assert_signed(&backend.public_key, b"message", client.sign("kms", b"message").await);

    let calls = kms.calls(Call::Sign);
    let too_long = "payload is longer than the 4096 bytes that are signed";
    assert_refused(client.sign("kms", &[1; 4097]).await, Code::InvalidArgument, too_long);
    assert_eq!(kms.calls(Call::Sign), calls, "refused without asking");
    assert!(home.key_status("kms")["key_fault"].is_null(), "a request's fault is not the key's");

    kms.answer_to(Call::Sign, Answer::OtherBytes);
    assert!(assert_unusable(client.sign("kms", b"message").await).ends_with("bad_signature"));

    kms.answer(Answer::Slow(Duration::from_secs(3)));
    let mut other = client.clone();
    let hung = client.sign("kms", b"message");
    let started_at = Instant::now();
    let (hung, other_key_latency) = tokio::join!(hung, async {
        for _ in 0..20 {
            assert_signed(&file_public(), b"m", other.sign("file", b"m").await);
        }
        started_at.elapsed()
    });
    assert!(other_key_latency < Duration::from_secs(2), "{other_key_latency:?}");
    assert!(assert_unusable(hung).ends_with("no_answer"));

    kms.answer(Answer::Right);
    wait_until_signing(&mut client, "kms", &backend.public_key).await;
    let log = home.log();
    assert!(SECRETS.iter().all(|secret| !log.contains(secret)));
}

/// The service refuses the consensus key of any chain in the cluster, even a split key or one that
/// this cosigner does not serve.
#[test]
fn service_refuses_split_keys_and_keys_of_other_cluster_chains() {
    let home = Home::with_share([1; 32]);
    home.write("copy", &STANDARD.encode([1; 32]));
    home.write("other", &STANDARD.encode([2; 32]));
    home.service(&file_key("oops", "copy", "ed25519"));
    for ended in [home.check(), home.start_refused()] {
        assert_eq!(ended.code, 2, "{}", ended.output);
        for word in ["service key \"oops\"", "consensus key of chain test-chain-1"] {
            assert!(ended.output.contains(word), "{}", ended.output);
        }
    }

    home.service(&file_key("other", "other", "ed25519"));
    let ended = home.check();
    assert_eq!(ended.code, 0, "{}", ended.output);

    // Add a chain that the cluster knows, but that this cosigner is not configured for.
    let list = fs::read_to_string(home.path("cluster.toml")).unwrap();
    let public = SigningKey::from_bytes(&[2; 32]).verifying_key().to_bytes();
    let public = STANDARD.encode(public);
    let more = format!("\n[[key]]\nchain_id = \"other-chain-2\"\npublic_key = \"{public}\"\n");
    fs::write(home.path("cluster.toml"), list + &more).unwrap();
    let ended = home.check();
    assert!(ended.code == 2 && ended.output.contains("chain other-chain-2"), "{}", ended.output);
}
