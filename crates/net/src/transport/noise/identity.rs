//! The identity that a signer presents to nodes, and its file format (CometBFT's `node_key.json`).

use std::fmt;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use cosigner_core::types::{base64_bytes, plain_json, text_of};
use ed25519_dalek::Signer as _;
use serde::Deserialize;
use zeroize::Zeroizing;

use super::PeerId;

const ED25519: &str = "tendermint/PrivKeyEd25519";
const SECP256K1: &str = "tendermint/PrivKeySecp256k1";
/// Large enough for the whole file, because reallocation would leave unwiped copies of the key.
const FILE_CAPACITY: usize = 512;

/// The key by which a node recognizes its signer. It signs only handshakes, never blocks.
pub struct Identity {
    secret: Secret,
    peer_id: PeerId,
}

/// Both key types are zeroized on drop.
enum Secret {
    Ed25519(ed25519_dalek::SigningKey),
    Secp256k1(k256::ecdsa::SigningKey),
}

/// The reason why an identity could not be read or generated. It contains no secrets.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum IdentityError {
    /// The file is not in CometBFT's format. serde's message is omitted, because it quotes the
    /// input.
    #[error(
        "not a valid identity file (line {line}, column {column}). Expected the format of \
         CometBFT's node_key.json: \
         {{\"priv_key\":{{\"type\":\"tendermint/PrivKeyEd25519\",\"value\":\"…\"}}}}"
    )]
    Json {
        /// The line number, starting at 1.
        line: usize,
        /// The column number, starting at 1.
        column: usize,
    },
    /// The key type is not supported.
    #[error("the key type {0:?} is not supported. Use {ED25519:?} or {SECP256K1:?}")]
    Type(String),
    /// The value is not base64, has the wrong length, or is not a valid key.
    #[error("the file is damaged: priv_key is not a base64-encoded key of {0} bytes")]
    Encoding(usize),
    /// The second half of the private key is not the public key of the first.
    #[error("the file is damaged: the private and public halves of priv_key do not match")]
    Halves,
    /// The system's random number generator failed.
    #[error("cannot get random bytes for an identity: {0}")]
    Random(getrandom::Error),
}

#[derive(Deserialize)]
struct File<'f> {
    #[serde(borrow)]
    priv_key: Typed<'f>,
}

/// The fields are borrowed, so that the secret stays in the one buffer that is wiped.
#[derive(Deserialize)]
struct Typed<'f> {
    #[serde(rename = "type")]
    tag: &'f str,
    value: &'f str,
}

impl Identity {
    /// Generates a new Ed25519 identity.
    ///
    /// # Errors
    /// [`IdentityError::Random`].
    pub fn generate() -> Result<Self, IdentityError> {
        let mut seed = Zeroizing::new([0; 32]);
        getrandom::fill(seed.as_mut_slice()).map_err(IdentityError::Random)?;
        Self::from_seed(&seed)
    }

    /// The Ed25519 identity of an RFC 8032 seed.
    ///
    /// # Errors
    /// Never fails in practice, because every seed gives a valid key.
    pub fn from_seed(seed: &[u8; 32]) -> Result<Self, IdentityError> {
        let key = ed25519_dalek::SigningKey::from_bytes(seed);
        let peer_id = PeerId::ed25519(key.verifying_key().to_bytes());
        let peer_id = peer_id.map_err(|_| IdentityError::Halves)?;
        Ok(Self { secret: Secret::Ed25519(key), peer_id })
    }

    pub(super) fn secp256k1(bytes: &[u8; 32]) -> Result<Self, IdentityError> {
        let invalid_key = || IdentityError::Encoding(32);
        let key = k256::ecdsa::SigningKey::from_slice(bytes).map_err(|_| invalid_key())?;
        let public = key.verifying_key().to_sec1_point(true);
        let public = public.as_bytes().try_into().map_err(|_| invalid_key())?;
        let peer_id = PeerId::secp256k1(public).map_err(|_| invalid_key())?;
        Ok(Self { secret: Secret::Secp256k1(key), peer_id })
    }

    /// Parses an identity file written by `cosigner` or by cosmos/kms.
    ///
    /// # Errors
    /// [`IdentityError`], which contains no secrets.
    pub fn parse(text: &[u8]) -> Result<Self, IdentityError> {
        let text = text_of(text).map_err(|_| IdentityError::Json { line: 1, column: 1 })?;
        let text = plain_json(text);
        let File { priv_key: Typed { tag, value } } = serde_json::from_str(&text)
            .map_err(|error| IdentityError::Json { line: error.line(), column: error.column() })?;

        match tag {
            ED25519 => {
                let private = decode::<64>(value)?;
                let (seed, public_half) = private.split_at(32);
                let mut bytes = Zeroizing::new([0; 32]);
                bytes.copy_from_slice(seed);
                let identity = Self::from_seed(&bytes)?;
                match &identity.secret {
                    Secret::Ed25519(key) if key.verifying_key().as_bytes() == public_half => {
                        Ok(identity)
                    }
                    _ => Err(IdentityError::Halves),
                }
            }
            SECP256K1 => Self::secp256k1(&*decode::<32>(value)?),
            other => Err(IdentityError::Type(other.to_owned())),
        }
    }

    /// Returns the content of the identity file.
    pub fn render(&self) -> Zeroizing<String> {
        let (tag, private) = match &self.secret {
            Secret::Ed25519(key) => (ED25519, Zeroizing::new(key.to_keypair_bytes().to_vec())),
            Secret::Secp256k1(key) => (SECP256K1, Zeroizing::new(key.to_bytes().to_vec())),
        };

        let mut text = Zeroizing::new(String::with_capacity(FILE_CAPACITY));
        text.push_str("{\"priv_key\":{\"type\":\"");
        text.push_str(tag);
        text.push_str("\",\"value\":\"");
        BASE64.encode_string(private.as_slice(), &mut text);
        text.push_str("\"}}\n");
        text
    }

    /// The ID that a node pins in its `priv_validator_laddr`.
    pub const fn peer_id(&self) -> &PeerId {
        &self.peer_id
    }

    /// Returns the key for use in a SecretConnection, which supports only Ed25519.
    pub const fn ed25519(&self) -> Option<&ed25519_dalek::SigningKey> {
        match &self.secret {
            Secret::Ed25519(key) => Some(key),
            Secret::Secp256k1(_) => None,
        }
    }

    pub(super) fn sign(&self, message: &[u8]) -> Vec<u8> {
        match &self.secret {
            Secret::Ed25519(key) => key.sign(message).to_bytes().to_vec(),
            Secret::Secp256k1(key) => {
                let signature: k256::ecdsa::Signature =
                    k256::ecdsa::signature::Signer::sign(key, message);
                signature.to_der().as_bytes().to_vec()
            }
        }
    }
}

fn decode<const N: usize>(text: &str) -> Result<Zeroizing<[u8; N]>, IdentityError> {
    let decoded = base64_bytes(text).filter(|decoded| decoded.len() == N);
    let mut bytes = Zeroizing::new([0; N]);
    bytes.copy_from_slice(&decoded.ok_or(IdentityError::Encoding(N))?);
    Ok(bytes)
}

impl fmt::Debug for Identity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Identity").field("peer_id", &self.peer_id).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests;
