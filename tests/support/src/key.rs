//! Throwaway consensus keys in the format of CometBFT's `priv_validator_key.json`.

// Each test binary uses only part of this module.
#![allow(dead_code, unreachable_pub)]
#![allow(clippy::unwrap_used, clippy::indexing_slicing)]

use std::fs::OpenOptions;
use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use cosigner::types::{Algorithm, PublicKey};
use ed25519_dalek::SigningKey;
use serde_json::{Value, json};
use sha2::{Digest, Sha256};

/// Writes a fresh Ed25519 key file (0600), and returns its public key.
pub fn write_throwaway(path: &Path) -> [u8; 32] {
    write_throwaway_of(Algorithm::Ed25519, path).as_bytes().try_into().unwrap()
}

/// Writes a fresh Ed25519 key file (0600), and returns its seed.
pub fn write_with_seed(path: &Path) -> [u8; 32] {
    write_throwaway(path);
    cosigner_home::backend::KeyFile::parse(&std::fs::read(path).unwrap())
        .map(|file| *file.seed)
        .unwrap()
}

/// Writes a fresh key file (0600) for any algorithm, and returns its public key.
pub fn write_throwaway_of(algorithm: Algorithm, path: &Path) -> PublicKey {
    let mut seed = [0; 32];
    getrandom::fill(&mut seed).unwrap();
    // Keep the seed below the order of secp256k1.
    seed[0] &= 0x7f;

    let (namespace, name) = KEY_TYPE_NAMES[algorithm as usize];
    let (private, public) = match algorithm {
        Algorithm::Ed25519 => {
            let key = SigningKey::from_bytes(&seed);
            (key.to_keypair_bytes().to_vec(), key.verifying_key().to_bytes().to_vec())
        }
        Algorithm::Secp256k1 | Algorithm::Secp256k1Eth => {
            let key = k256::ecdsa::SigningKey::from_slice(&seed).unwrap();
            let point = key.verifying_key().to_sec1_point(true);
            (seed.to_vec(), point.as_bytes().to_vec())
        }
        Algorithm::Bls12381 => {
            seed[0] &= 0x3f;
            let key = cosigner::types::BlsSecret::from_bytes(&seed).unwrap();
            (seed.to_vec(), key.public_key().as_bytes().to_vec())
        }
        Algorithm::MlDsa65 => {
            let key = ml_dsa::ExpandedSigningKey::<ml_dsa::MlDsa65>::from_seed(&seed.into());
            #[expect(deprecated, reason = "the form of CometBFT")]
            let packed = key.to_expanded().as_slice().to_vec();
            (packed, key.verifying_key().encode().as_slice().to_vec())
        }
    };

    let public = PublicKey::new(algorithm, public).unwrap();
    let mut file = json!({
        "address": hex::encode_upper(public.address()),
        "pub_key": { "type": format!("{namespace}/PubKey{name}"), "value": STANDARD.encode(public.as_bytes()) },
        "priv_key": { "type": format!("{namespace}/PrivKey{name}"), "value": STANDARD.encode(private) },
    });
    if algorithm == Algorithm::Ed25519 {
        // Compute the address independently of the code under test.
        file["address"] = hex::encode_upper(&Sha256::digest(public.as_bytes())[..20]).into();
    }

    let mut out = OpenOptions::new().write(true).create_new(true).mode(0o600).open(path).unwrap();
    out.write_all(serde_json::to_string_pretty(&file).unwrap().as_bytes()).unwrap();
    public
}

/// CometBFT's names for the key types, in the order of [`Algorithm::ALL`].
const KEY_TYPE_NAMES: [(&str, &str); 5] = [
    ("tendermint", "Ed25519"),
    ("tendermint", "Secp256k1"),
    ("tendermint", "Secp256k1eth"),
    ("cometbft", "MlDsa65"),
    ("cometbft", "Bls12_381"),
];

/// The public key of a key file.
pub fn public_of(path: &Path) -> PublicKey {
    let file: Value = serde_json::from_slice(&std::fs::read(path).unwrap()).unwrap();
    let public = STANDARD.decode(file["pub_key"]["value"].as_str().unwrap()).unwrap();
    let type_name = file["pub_key"]["type"].as_str().or(file["pub_key"]["@type"].as_str()).unwrap();
    let is_match = |algorithm: &Algorithm| {
        type_name.ends_with(&format!("PubKey{}", KEY_TYPE_NAMES[*algorithm as usize].1))
    };
    PublicKey::new(Algorithm::ALL.into_iter().find(is_match).unwrap(), public).unwrap()
}
