//! Fuzzes the inputs of the gRPC service: requests, a key's list of callers, and its certificate. A
//! request gets either no signature, or a signature of its own bytes by the intended key. That key
//! is named by a `ServiceKey`, the receipt which shows that no chain uses it for consensus.

use std::fs::{self, OpenOptions};
use std::io::Write as _;
use std::os::unix::fs::OpenOptionsExt as _;
use std::sync::LazyLock;

use cosigner::privval::{VoteEncoding, is_vote_or_proposal};
use cosigner::types::{Algorithm, CertificatePin, ChainId, PublicKey, Signature};
use cosigner_daemon::service::{GetKeyRequest, Kind, SignRequest};
use cosigner_engine::signing::KeyFault;
use cosigner_home::backend::{ConsensusKeys, ServiceKey, ServiceKeyError, ToSign};
use cosigner_home::config::Callers;
use cosigner_home::identities::ServiceIdentity;
use ed25519_dalek::Signer as _;
use prost::Message as _;

enum Private {
    Edwards(ed25519_dalek::SigningKey),
    Ecdsa(k256::ecdsa::SigningKey),
}

impl Private {
    fn public(&self, algorithm: Algorithm) -> PublicKey {
        match self {
            Self::Edwards(key) => PublicKey::ed25519(key.verifying_key().to_bytes()),
            Self::Ecdsa(key) => {
                let point = key.verifying_key().to_sec1_point(true);
                PublicKey::new(algorithm, point.as_bytes()).unwrap()
            }
        }
    }

    fn sign(&self, algorithm: Algorithm, what: &ToSign<'_>) -> Vec<u8> {
        match (self, what) {
            (Self::Edwards(key), ToSign::Message(message)) => key.sign(message).to_bytes().to_vec(),
            (Self::Ecdsa(key), ToSign::Digest(digest)) => {
                let (pair, v) = key.sign_prehash_recoverable(digest);
                let v = (algorithm == Algorithm::Secp256k1Eth).then_some(v.to_byte());
                pair.to_bytes().into_iter().chain(v).collect()
            }
            _ => panic!("what a key of another kind signs"),
        }
    }
}

static KEYS: LazyLock<Vec<(Algorithm, Private, ServiceKey)>> = LazyLock::new(|| {
    let ecdsa = |byte| Private::Ecdsa(k256::ecdsa::SigningKey::from_slice(&[byte; 32]).unwrap());
    let keys = [
        (Algorithm::Ed25519, Private::Edwards(ed25519_dalek::SigningKey::from_bytes(&[1; 32]))),
        (Algorithm::Secp256k1, ecdsa(2)),
        (Algorithm::Secp256k1Eth, ecdsa(3)),
    ];

    let with_receipt = |(algorithm, private): (Algorithm, Private)| {
        let public = private.public(algorithm);
        let receipt = ServiceKey::new(public, &ConsensusKeys::default()).unwrap();
        (algorithm, private, receipt)
    };
    keys.into_iter().map(with_receipt).collect()
});

/// Signs a payload with each key that accepts it.
fn payload(bytes: &[u8]) {
    assert!(is_vote_or_proposal(bytes) || VoteEncoding::parse_any(bytes).is_err());

    for (algorithm, private, receipt) in KEYS.iter() {
        let is_refused = (*algorithm == Algorithm::Secp256k1Eth && bytes.len() != 32)
            || is_vote_or_proposal(bytes);
        let message = receipt.message(bytes.to_vec());
        assert_eq!(message.is_err(), is_refused);
        let Ok(message) = message else { continue };

        for (_, _, other) in KEYS.iter().filter(|(other, ..)| other != algorithm) {
            let refused = message.to_sign(other.public_key());
            assert!(matches!(refused, Err(KeyFault::WrongKey { .. })));
        }

        let what = message.to_sign(receipt.public_key()).unwrap();
        let mut signature = private.sign(*algorithm, &what);
        assert!(message.accepts(&Signature::new(*algorithm, signature.clone())));
        signature[40] ^= 1;
        assert!(!message.accepts(&Signature::new(*algorithm, signature)));
    }
}

fn requests(bytes: &[u8]) {
    if let Ok(request) = GetKeyRequest::decode(bytes) {
        assert_eq!(GetKeyRequest::decode(request.encode_to_vec().as_slice()), Ok(request));
    }
    let Ok(request) = SignRequest::decode(bytes) else { return };
    if let Some(Kind::Generic(bytes)) = request.payload.and_then(|payload| payload.kind) {
        payload(&bytes);
    }
}

/// Checks that a public key is refused for the service if a chain uses the same key.
fn keys(bytes: &[u8]) {
    let chain = ChainId::new("test-chain-1").unwrap();
    for algorithm in Algorithm::ALL {
        let Ok(key) = PublicKey::new(algorithm, bytes.to_vec()) else { continue };
        let chains = ConsensusKeys::new([(&chain, &key)]);
        let refused = ServiceKey::new(key.clone(), &chains);
        assert!(matches!(refused, Err(ServiceKeyError::Consensus { .. })));
        let _ = ServiceKey::new(key, &ConsensusKeys::default());
    }
}

/// Parses a list with one caller on each line.
fn callers(text: &str) {
    match Callers::pinned(text.lines()) {
        Ok(callers) => {
            let shown = callers.to_string();
            assert_eq!(Callers::pinned(shown.split(", ")), Ok(callers.clone()));
            assert!(!callers.allows(None));
            let Callers::Pinned(pins) = &callers else { panic!("a list that is everybody") };
            assert!(pins.iter().all(|pin| callers.allows(Some(*pin))));
            let stranger = CertificatePin([0x5a; 32]);
            assert_eq!(callers.allows(Some(stranger)), pins.contains(&stranger));
        }
        Err(error) => assert!(!error.to_string().is_empty()),
    }
}

/// Reads a certificate and its key from one PEM file.
fn pem(text: &[u8]) {
    let path = std::env::temp_dir().join(format!("cosigner-fuzz-{}.pem", std::process::id()));
    let file = OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(&path);
    file.unwrap().write_all(text).unwrap();
    let read = ServiceIdentity::read(&path, &path);
    fs::remove_file(&path).unwrap();
    if let Err(error) = read {
        assert!(error.to_string().len() < 1000);
    }
}

/// The first byte selects what is fuzzed. The `-` is the start of a PEM file's `-----BEGIN`.
pub fn run(input: &[u8]) {
    match input.split_first() {
        Some((b'r', bytes)) => requests(bytes),
        Some((b'p', bytes)) => payload(bytes),
        Some((b'k', bytes)) => keys(bytes),
        Some((b'c', bytes)) => callers(&String::from_utf8_lossy(bytes)),
        Some((b'-', _)) => pem(input),
        _ => {}
    }
}
