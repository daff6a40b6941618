//! A disposable consensus key, in the format of CometBFT's `priv_validator_key.json`.

use std::io;
use std::path::Path;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use ed25519_dalek::SigningKey;
use serde_json::json;

use crate::fs::write_new;
use crate::types::{Algorithm, PublicKey};

/// Writes a new Ed25519 key file with permissions 0600. The file must not exist yet.
pub fn write_throwaway_key(path: &Path) -> io::Result<PublicKey> {
    let (public, text) = throwaway_key()?;
    write_new(path, text.as_bytes())?;
    Ok(public)
}

/// Returns a new Ed25519 key, and the text of its file.
pub(crate) fn throwaway_key() -> io::Result<(PublicKey, String)> {
    let mut seed = [0; 32];
    getrandom::fill(&mut seed).map_err(io::Error::other)?;
    let key = SigningKey::from_bytes(&seed);
    let public = key.verifying_key().to_bytes();
    let public = PublicKey::new(Algorithm::Ed25519, public.to_vec()).map_err(io::Error::other)?;

    let file = json!({
        "address": hex::encode_upper(public.address()),
        "pub_key": { "type": "tendermint/PubKeyEd25519", "value": STANDARD.encode(public.as_bytes()) },
        "priv_key": { "type": "tendermint/PrivKeyEd25519", "value": STANDARD.encode(key.to_keypair_bytes()) },
    });
    Ok((public, format!("{file:#}\n")))
}
