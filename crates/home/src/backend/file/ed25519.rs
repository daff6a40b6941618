//! A bare Ed25519 key in base64, in the format of tmkms's softsign (`key_format = "base64"`).
//!
//! The length determines the format (see `src/keyring/ed25519/signing_key.rs` in tmkms):
//!
//! - 32 bytes are a seed.
//! - 64 bytes are either a seed and its public key, or an expanded key without a known seed, which
//!   newer tmkms releases accept. An expanded key is the scalar followed by the nonce prefix.
//! - 96 bytes are an expanded key from a YubiHSM, with the scalar in reverse byte order, followed
//!   by its public key.

use cosigner_core::types::{PublicKey, base64_bytes};
use curve25519_dalek::scalar::{Scalar, clamp_integer};
use ed25519_dalek::hazmat::{ExpandedSecretKey, raw_sign};
use ed25519_dalek::{Signer as _, SigningKey, VerifyingKey};
use sha2::Sha512;
use zeroize::Zeroizing;

/// A private key in memory. It is wiped when dropped (ed25519-dalek, feature `zeroize`).
pub(super) enum Ed25519Secret {
    Seed(SigningKey),
    Expanded(ExpandedSecretKey, VerifyingKey),
}

impl Ed25519Secret {
    pub(super) fn from_seed(seed: &[u8; 32]) -> Self {
        Self::Seed(SigningKey::from_bytes(seed))
    }

    /// Parses a key in base64. `expected` is its public key, if that is known.
    pub(super) fn parse(text: &str, expected: Option<&PublicKey>) -> Result<Self, String> {
        let decoded = base64_bytes(text).ok_or(
            "neither a priv_validator_key.json nor a key in base64. Use the file exactly as \
             CometBFT or tmkms wrote it",
        )?;

        let found = decoded.len();
        let length_error = || {
            format!(
                "the file decodes to {found} bytes. An Ed25519 key has 32 bytes (seed), 64 (seed \
                 and public key), or 96 that end with its public key (tmkms, from a YubiHSM)"
            )
        };

        let (first, rest) = decoded.split_first_chunk::<32>().ok_or_else(length_error)?;
        match rest.split_first_chunk::<32>() {
            None if rest.is_empty() => Ok(Self::from_seed(first)),
            Some((second, [])) => {
                let seed = SigningKey::from_bytes(first);
                if seed.verifying_key().as_bytes() == second {
                    return Ok(Self::Seed(seed));
                }

                let expected = expected.ok_or(
                    "the file's 64 bytes are not a seed with its public key. They are either an \
                     expanded key (from tmkms or `cosigner share combine`) or damaged. The public \
                     key is needed to check this: set public_key for this chain, or pass \
                     --public-key to `cosigner init`",
                )?;
                Self::from_expanded(first, second, expected.as_bytes())?.ok_or_else(|| {
                    format!(
                        "the file's 64 bytes are neither a seed with its public key nor an \
                         expanded key for the expected public key {}. The file is damaged or holds \
                         a different key",
                        expected.base64()
                    )
                })
            }
            // From a YubiHSM. The public key in the file is used to check the scalar.
            Some((prefix, public)) if public.len() == 32 => {
                let mut scalar = Zeroizing::new(*first);
                scalar.reverse();
                Self::from_expanded(&scalar, prefix, public)?.ok_or_else(length_error)
            }
            _ => Err(length_error()),
        }
    }

    /// Returns the expanded key with these two halves, or `None` if its public key is not
    /// `expected`. The first half is either the scalar itself or the hash that is clamped to give
    /// the scalar. Fails if the prefix is not secret.
    fn from_expanded(
        first: &[u8; 32],
        prefix: &[u8; 32],
        expected: &[u8],
    ) -> Result<Option<Self>, String> {
        for scalar in [*first, clamp_integer(*first)].map(Zeroizing::new) {
            let key = ExpandedSecretKey {
                scalar: Scalar::from_bytes_mod_order(*scalar),
                hash_prefix: *prefix,
            };
            let public = VerifyingKey::from(&key);
            if public.as_bytes() != expected {
                continue;
            }

            // A nonce is the hash of prefix and message. If the prefix is publicly known, a single
            // signature reveals the scalar.
            let known = if prefix == public.as_bytes() {
                "its public key"
            } else if *prefix == [0; 32] {
                "zeros"
            } else {
                return Ok(Some(Self::Expanded(key, public)));
            };

            return Err(format!(
                "the file holds an expanded key with {known} in place of the secret prefix. Any \
                 signature would reveal the private key, so cosigner refuses to use it"
            ));
        }

        Ok(None)
    }

    pub(super) fn seed(&self) -> Option<Zeroizing<[u8; 32]>> {
        match self {
            Self::Seed(key) => Some(Zeroizing::new(key.to_bytes())),
            Self::Expanded(..) => None,
        }
    }

    pub(super) fn public_key(&self) -> PublicKey {
        PublicKey::ed25519(match self {
            Self::Seed(key) => key.verifying_key().to_bytes(),
            Self::Expanded(_, public) => public.to_bytes(),
        })
    }

    pub(super) fn sign(&self, message: &[u8]) -> [u8; 64] {
        match self {
            Self::Seed(key) => key.sign(message),
            Self::Expanded(key, public) => raw_sign::<Sha512>(key, message, public),
        }
        .to_bytes()
    }
}
