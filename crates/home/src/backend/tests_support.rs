//! Receipts and keys for the tests of all backends.

#[path = "../../../../tests/support/src/approved.rs"]
pub(super) mod approved;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use cosigner_core::privval::{Dialect, RawAllowed, RawBytes, RawMessage};
use cosigner_core::types::{Algorithm, ChainId, PublicKey};

use self::approved::ApprovedVote;
use super::Approved;

pub(super) fn chain() -> ChainId {
    ChainId::new("test-chain-1").unwrap()
}

/// Returns a 1-of-1 approval of a precommit, with the sign bytes of the vote and the extension.
pub(super) fn approval(
    key: &PublicKey,
    height: i64,
    extension: Option<&[u8]>,
) -> (Approved, Vec<u8>, Option<Vec<u8>>) {
    let dir = tempfile::tempdir().unwrap();
    let extension = extension.map(<[u8]>::to_vec);
    let ApprovedVote { approved, vote, extension } =
        approved::precommit(dir.path(), key, height, extension);
    (approved, vote, extension)
}

pub(super) fn key_pair(algorithm: Algorithm, seed: u8) -> (Vec<u8>, PublicKey) {
    let seed = [seed; 32];
    let (private, public) = match algorithm {
        Algorithm::Ed25519 => {
            let key = ed25519_dalek::SigningKey::from_bytes(&seed);
            (key.to_keypair_bytes().to_vec(), key.verifying_key().to_bytes().to_vec())
        }
        Algorithm::Secp256k1 | Algorithm::Secp256k1Eth => {
            let key = k256::ecdsa::SigningKey::from_slice(&seed).unwrap();
            let point = key.verifying_key().to_sec1_point(true);
            (seed.to_vec(), point.as_bytes().to_vec())
        }
        Algorithm::Bls12381 => {
            let key = cosigner_core::types::BlsSecret::from_bytes(&seed).unwrap();
            (seed.to_vec(), key.public_key().as_bytes().to_vec())
        }
        Algorithm::MlDsa65 => {
            let key = ml_dsa::ExpandedSigningKey::<ml_dsa::MlDsa65>::from_seed(&seed.into());
            #[expect(deprecated, reason = "the form of CometBFT")]
            let packed = key.to_expanded().as_slice().to_vec();
            (packed, key.verifying_key().encode().as_slice().to_vec())
        }
    };

    (private, PublicKey::new(algorithm, public).unwrap())
}

/// The part of CometBFT's type name that follows `PrivKey` or `PubKey`.
pub(super) fn type_name(algorithm: Algorithm) -> &'static str {
    match algorithm {
        Algorithm::Ed25519 => "Ed25519",
        Algorithm::Secp256k1 => "Secp256k1",
        Algorithm::Secp256k1Eth => "Secp256k1eth",
        Algorithm::MlDsa65 => "MlDsa65",
        Algorithm::Bls12381 => "Bls12_381",
    }
}

/// The text of a `priv_validator_key.json`, and the public key in it.
pub(super) fn comet_key_file(algorithm: Algorithm, seed: u8) -> (String, PublicKey) {
    let (private, public) = key_pair(algorithm, seed);
    let namespace = if algorithm >= Algorithm::MlDsa65 { "cometbft" } else { "tendermint" };
    let name = type_name(algorithm);
    let text = serde_json::json!({
        "address": hex::encode_upper(public.address()),
        "pub_key": { "type": format!("{namespace}/PubKey{name}"), "value": BASE64.encode(public.as_bytes()) },
        "priv_key": { "type": format!("{namespace}/PrivKey{name}"), "value": BASE64.encode(private) },
    });
    (text.to_string(), public)
}

/// Returns a receipt for `length` raw bytes that cannot be a vote.
pub(super) fn raw(length: usize) -> RawAllowed {
    let dialect = Dialect { raw_bytes: RawBytes::SignBytes, ..Dialect::default() };
    RawAllowed::new(&chain(), &dialect, &RawMessage::Plain(vec![b'x'; length])).unwrap()
}
