//! What the tests of all backends need: receipts and keys.

#[path = "../../tests/support/approved.rs"]
pub(super) mod approved;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;

use self::approved::Case;
use super::Approved;
use crate::privval::{Dialect, RawAllowed, RawBytes, RawMessage};
use crate::types::{Algorithm, ChainId, PublicKey};

pub(super) fn chain() -> ChainId {
    ChainId::new("test-chain-1").unwrap()
}

/// An approval of one of one, and the bytes that it must contain: the vote's and the extension's.
pub(super) fn approval(
    key: &PublicKey,
    height: i64,
    extension: Option<&[u8]>,
) -> (Approved, Vec<u8>, Option<Vec<u8>>) {
    let dir = tempfile::tempdir().unwrap();
    let extension = extension.map(<[u8]>::to_vec);
    let Case { approved, vote, extension } =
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
            let key = crate::types::BlsSecret::from_bytes(&seed).unwrap();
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

/// CometBFT's name of a key's type, behind `PrivKey` or `PubKey`.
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
    let of = if algorithm >= Algorithm::MlDsa65 { "cometbft" } else { "tendermint" };
    let name = type_name(algorithm);
    let text = serde_json::json!({
        "address": hex::encode_upper(public.address()),
        "pub_key": { "type": format!("{of}/PubKey{name}"), "value": BASE64.encode(public.as_bytes()) },
        "priv_key": { "type": format!("{of}/PrivKey{name}"), "value": BASE64.encode(private) },
    });
    (text.to_string(), public)
}

/// The receipt for so many bytes that can be no vote.
pub(super) fn raw(length: usize) -> RawAllowed {
    let dialect = Dialect { raw_bytes: RawBytes::SignBytes, ..Dialect::default() };
    RawAllowed::new(&chain(), &dialect, &RawMessage::Plain(vec![b'x'; length])).unwrap()
}
