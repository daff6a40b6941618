//! libp2p peer IDs, which identify nodes and signers on `noise://`. An ID contains the whole public
//! key.

use std::fmt;
use std::str::FromStr;

use k256::ecdsa::signature::Verifier as _;

/// The protobuf bytes before a libp2p public key, which give its type and length.
const ED25519_PREFIX: [u8; 4] = [0x08, 0x01, 0x12, 0x20];
const SECP256K1_PREFIX: [u8; 4] = [0x08, 0x02, 0x12, 0x21];
/// The multihash code for content that is not hashed.
const IDENTITY: u8 = 0x00;
/// Multihash code and length of SHA-256.
const SHA256: [u8; 2] = [0x12, 0x20];
/// Version and codec of a CID that names a libp2p key.
const CID_PREFIX: [u8; 2] = [0x01, 0x72];
/// No encoding of a peer ID has more characters than this.
const MAX_TEXT_LENGTH: usize = 128;

/// The identity of a node or signer: a validated public key in libp2p's format.
///
/// It is parsed from plain base58 (`12D3KooW…`, `16Uiu2…`) or from a CIDv1 in base32 or base58, and
/// is displayed in plain base58.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct PeerId(Key);

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
enum Key {
    Ed25519([u8; 32]),
    /// A compressed point.
    Secp256k1([u8; 33]),
}

/// The reason why a peer ID is invalid.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PeerIdError {
    /// Neither base58 nor a CID in base32 or base58.
    #[error(
        "it is neither base58 (12D3KooW… or 16Uiu2…) nor a CIDv1 in base32 or base58 (b… or z…)"
    )]
    Encoding,
    /// The CID does not name a libp2p key.
    #[error("it is a CID, but not for a libp2p key")]
    Codec,
    /// The ID is only a hash, from which the key cannot be recovered.
    #[error("it is a hashed key (Qm…), as used for RSA, but {SUPPORTED_KEY_TYPES}")]
    Hashed,
    /// The multihash declares a length that does not match its content.
    #[error("it is truncated or too long")]
    Length,
    /// The key type is not supported.
    #[error("its key is {}, but {SUPPORTED_KEY_TYPES}", kind(*.0))]
    KeyType(u8),
    /// The key is not in libp2p's canonical encoding.
    #[error("its key is not in libp2p's encoding")]
    KeyForm,
    /// Anyone can sign for the key, or it is not the canonical encoding of a point.
    #[error("its key is not a canonical point of large order")]
    Key,
}

const SUPPORTED_KEY_TYPES: &str = "only Ed25519 (12D3KooW…) and secp256k1 (16Uiu2…) are supported";

fn kind(number: u8) -> String {
    match number {
        0 => "an RSA key".to_owned(),
        3 => "an ECDSA key".to_owned(),
        other => format!("of the unknown type {other}"),
    }
}

impl PeerId {
    /// Returns the ID of an Ed25519 key.
    ///
    /// # Errors
    /// [`PeerIdError::Key`].
    pub fn ed25519(key: [u8; 32]) -> Result<Self, PeerIdError> {
        let point = ed25519_dalek::VerifyingKey::from_bytes(&key).map_err(|_| PeerIdError::Key)?;
        if point.is_weak() || *point.to_edwards().compress().as_bytes() != key {
            return Err(PeerIdError::Key);
        }
        Ok(Self(Key::Ed25519(key)))
    }

    /// Returns the ID of a compressed secp256k1 key.
    ///
    /// # Errors
    /// [`PeerIdError::Key`].
    pub fn secp256k1(key: [u8; 33]) -> Result<Self, PeerIdError> {
        let point =
            k256::ecdsa::VerifyingKey::from_sec1_bytes(&key).map_err(|_| PeerIdError::Key)?;
        // Accept only the canonical encoding of the point.
        if point.to_sec1_point(true).as_bytes() != key {
            return Err(PeerIdError::Key);
        }
        Ok(Self(Key::Secp256k1(key)))
    }

    /// Parses a key in libp2p's protobuf encoding, as handshakes carry it.
    pub(super) fn from_encoded_key(encoded: &[u8]) -> Result<Self, PeerIdError> {
        if let Some(key) = encoded.strip_prefix(&ED25519_PREFIX) {
            return Self::ed25519(key.try_into().map_err(|_| PeerIdError::KeyForm)?);
        }
        if let Some(key) = encoded.strip_prefix(&SECP256K1_PREFIX) {
            return Self::secp256k1(key.try_into().map_err(|_| PeerIdError::KeyForm)?);
        }

        match encoded {
            [0x08, 1 | 2, ..] => Err(PeerIdError::KeyForm),
            [0x08, kind, 0x12, ..] => Err(PeerIdError::KeyType(*kind)),
            _ => Err(PeerIdError::KeyForm),
        }
    }

    /// Returns the key in libp2p's protobuf encoding.
    pub(super) fn encoded_key(&self) -> Vec<u8> {
        match &self.0 {
            Key::Ed25519(key) => [ED25519_PREFIX.as_slice(), key].concat(),
            Key::Secp256k1(key) => [SECP256K1_PREFIX.as_slice(), key].concat(),
        }
    }

    /// Whether `signature` is a valid signature of `message` by this ID's key.
    pub(super) fn has_signed(&self, message: &[u8], signature: &[u8]) -> bool {
        match &self.0 {
            Key::Ed25519(key) => {
                let key = ed25519_dalek::VerifyingKey::from_bytes(key);
                let signature = ed25519_dalek::Signature::from_slice(signature);
                matches!((key, signature), (Ok(key), Ok(signature))
                    if key.verify_strict(message, &signature).is_ok())
            }
            Key::Secp256k1(key) => {
                let key = k256::ecdsa::VerifyingKey::from_sec1_bytes(key);
                let signature = k256::ecdsa::Signature::from_der(signature);
                matches!((key, signature), (Ok(key), Ok(signature))
                    if key.verify(message, &signature).is_ok())
            }
        }
    }

    fn from_multihash(bytes: &[u8]) -> Result<Self, PeerIdError> {
        match bytes {
            [IDENTITY, length, key @ ..] if usize::from(*length) == key.len() => {
                Self::from_encoded_key(key)
            }
            [IDENTITY, ..] => Err(PeerIdError::Length),
            _ if bytes.starts_with(&SHA256) => Err(PeerIdError::Hashed),
            _ => Err(PeerIdError::Encoding),
        }
    }
}

impl FromStr for PeerId {
    type Err = PeerIdError;

    fn from_str(text: &str) -> Result<Self, PeerIdError> {
        if text.len() > MAX_TEXT_LENGTH {
            return Err(PeerIdError::Encoding);
        }

        let base58 = |text: &str| bs58::decode(text).into_vec().map_err(|_| PeerIdError::Encoding);
        // A plain base58 ID starts with 1 or Qm, so a leading `b` or `z` must be a multibase
        // prefix.
        let cid = match (text.strip_prefix('b'), text.strip_prefix('z')) {
            (Some(rest), _) => decode_base32(rest).ok_or(PeerIdError::Encoding)?,
            (None, Some(rest)) => base58(rest)?,
            (None, None) => return Self::from_multihash(&base58(text)?),
        };

        let multihash = cid.strip_prefix(&CID_PREFIX).ok_or(PeerIdError::Codec)?;
        Self::from_multihash(multihash)
    }
}

/// Decodes lowercase, unpadded RFC 4648 base32 (multibase prefix `b`).
fn decode_base32(text: &str) -> Option<Vec<u8>> {
    let mut bytes = Vec::new();
    let mut pending = 0_u32;
    let mut pending_bits = 0_u32;
    for letter in text.bytes() {
        let digit = match letter {
            b'a'..=b'z' => letter - b'a',
            b'2'..=b'7' => letter - b'2' + 26,
            _ => return None,
        };

        pending = (pending << 5) | u32::from(digit);
        pending_bits += 5;
        if pending_bits >= 8 {
            pending_bits -= 8;
            bytes.push((pending >> pending_bits) as u8);
            pending &= (1 << pending_bits) - 1;
        }
    }

    // Leftover bits may only pad the last character and must be zero, so that each ID has exactly
    // one encoding.
    (pending_bits < 5 && pending == 0).then_some(bytes)
}

impl fmt::Display for PeerId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let key = self.encoded_key();
        // The length is 36 or 37, so the cast cannot truncate.
        let length = key.len() as u8;
        f.write_str(&bs58::encode([&[IDENTITY, length], key.as_slice()].concat()).into_string())
    }
}

impl fmt::Debug for PeerId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "PeerId({self})")
    }
}

#[cfg(test)]
pub(crate) use tests::cid_in_base32;

#[cfg(test)]
mod tests;
