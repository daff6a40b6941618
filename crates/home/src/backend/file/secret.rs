//! A private key of any algorithm in memory. It is wiped when dropped.

use cosigner_core::types::{Algorithm, BlsSecret, PublicKey, Signature};
use cosigner_engine::signing::KeyFault;
use k256::ecdsa::SigningKey;
use zeroize::Zeroizing;

use super::ed25519::Ed25519Secret;
use super::ml_dsa::MlDsaSecret;
use crate::backend::ToSign;

pub(super) enum Secret {
    /// Signs with RFC 8032.
    Ed25519(Ed25519Secret),
    /// Signs the SHA-256 of the message. Nonces follow RFC 6979, so the same bytes give the same
    /// signature.
    Secp256k1(SigningKey),
    /// Signs the Keccak-256 of the message in the same way, and adds the recovery id.
    Secp256k1Eth(SigningKey),
    /// Signs with FIPS 204, deterministically and with an empty context.
    MlDsa65(Box<MlDsaSecret>),
    /// Signs with the basic scheme of BLS.
    Bls12381(BlsSecret),
}

impl Secret {
    /// Parses an Ed25519 seed, an ECDSA scalar (which k256 wipes), a BLS scalar or a packed ML-DSA
    /// key. Returns `None` if the bytes are not a valid private key for the algorithm.
    pub(super) fn from_bytes(algorithm: Algorithm, bytes: &[u8]) -> Option<Self> {
        match algorithm {
            Algorithm::Ed25519 => {
                Some(Self::Ed25519(Ed25519Secret::from_seed(bytes.try_into().ok()?)))
            }
            Algorithm::Secp256k1 => SigningKey::from_slice(bytes).ok().map(Self::Secp256k1),
            Algorithm::Secp256k1Eth => SigningKey::from_slice(bytes).ok().map(Self::Secp256k1Eth),
            Algorithm::MlDsa65 => MlDsaSecret::from_packed(bytes).map(Box::new).map(Self::MlDsa65),
            Algorithm::Bls12381 => BlsSecret::from_bytes(bytes).map(Self::Bls12381),
        }
    }

    pub(super) const fn algorithm(&self) -> Algorithm {
        match self {
            Self::Ed25519(_) => Algorithm::Ed25519,
            Self::Secp256k1(_) => Algorithm::Secp256k1,
            Self::Secp256k1Eth(_) => Algorithm::Secp256k1Eth,
            Self::MlDsa65(_) => Algorithm::MlDsa65,
            Self::Bls12381(_) => Algorithm::Bls12381,
        }
    }

    /// The public key. It is never `None` for a key that was parsed.
    pub(super) fn public_key(&self) -> Option<PublicKey> {
        match self {
            Self::Ed25519(key) => Some(key.public_key()),
            Self::Secp256k1(key) | Self::Secp256k1Eth(key) => {
                let point = key.verifying_key().to_sec1_point(true);
                PublicKey::new(self.algorithm(), point.as_bytes()).ok()
            }
            Self::MlDsa65(key) => key.public_key(),
            Self::Bls12381(key) => Some(key.public_key()),
        }
    }

    /// Signs a message. The caller verifies the signature.
    pub(super) fn sign(&self, message: &[u8]) -> Result<Signature, KeyFault> {
        self.sign_input(&ToSign::new(self.algorithm(), message))
    }

    /// Signs a message or, with ECDSA, a digest. The caller verifies the signature.
    pub(super) fn sign_input(&self, input: &ToSign<'_>) -> Result<Signature, KeyFault> {
        let bytes = match (self, input) {
            (Self::Ed25519(key), ToSign::Message(message)) => key.sign(message).to_vec(),
            (Self::Secp256k1(key), ToSign::Digest(digest)) => {
                key.sign_prehash_recoverable(digest).0.to_bytes().to_vec()
            }
            (Self::Secp256k1Eth(key), ToSign::Digest(digest)) => {
                let (pair, v) = key.sign_prehash_recoverable(digest);
                [pair.to_bytes().as_slice(), &[v.to_byte()]].concat()
            }
            (Self::MlDsa65(key), ToSign::Message(message)) => {
                key.sign(message).ok_or(KeyFault::BadSignature)?
            }
            (Self::Bls12381(key), ToSign::Message(message)) => key.sign(message).to_vec(),
            (_, ToSign::Digest(_)) => {
                return Err(KeyFault::Unusable("this key type cannot sign digests".to_owned()));
            }
            (_, ToSign::Message(_)) => {
                return Err(KeyFault::Unusable("this key type can only sign digests".to_owned()));
            }
        };

        Ok(Signature::new(self.algorithm(), bytes))
    }

    /// The RFC 8032 seed or the BLS scalar. Returns `None` for keys that cannot be split.
    pub(super) fn seed(&self) -> Option<Zeroizing<[u8; 32]>> {
        match self {
            Self::Ed25519(key) => key.seed(),
            #[expect(clippy::disallowed_methods, reason = "secret exit: a whole key, to be split")]
            Self::Bls12381(key) => Some(key.to_bytes()),
            Self::Secp256k1(_) | Self::Secp256k1Eth(_) | Self::MlDsa65(_) => None,
        }
    }
}
