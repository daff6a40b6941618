//! The `file` backend, which loads a key file into memory.
//!
//! The format is detected from the content: either CometBFT's `priv_validator_key.json` or a bare
//! key as text. Signatures are deterministic for every algorithm.

mod comet;
mod ed25519;
mod ml_dsa;
mod secret;

use std::path::PathBuf;
use std::sync::Arc;

use cosigner_core::types::{Algorithm, PublicKey, base64_bytes, text_of, without_space};
use zeroize::Zeroizing;

use super::secret_file::{self, SecretFileError};
use super::verified::{TEST_MESSAGE, verifier};
use super::{FileSource, KeyFault, Permit, Signatures, WholeKey};
use ed25519::Ed25519Secret;
use ml_dsa::PACKED_BYTES;
use secret::Secret;

pub(crate) use comet::ExpandedKey;
pub use comet::KeyFile;

const MAX_FILE_BYTES: usize = 64 * 1024;

/// A key in memory. It is wiped when dropped.
#[derive(Clone)]
pub(super) struct FileKey {
    /// Shared between two handles for an Ed25519 key ([`WholeKey::inline_handle`]).
    secret: Arc<Secret>,
    public_key: PublicKey,
}

/// Why a key file was refused. It never includes secret content.
#[derive(Debug, thiserror::Error)]
pub enum FileKeyError {
    #[error(transparent)]
    File(#[from] SecretFileError),
    #[error("{path}: {why}", path = path.display())]
    Content { path: PathBuf, why: String },
    #[error(
        "{path}: holds the wrong key: its public key is {}, expected {}. Put the chain's key in \
         this file", found.base64(), expected.base64(), path = path.display()
    )]
    WrongKey { path: PathBuf, expected: PublicKey, found: PublicKey },
}

impl FileKey {
    /// Reads and tests a key. `expected` is its public key, if known.
    pub(super) fn open(
        source: &FileSource,
        expected: Option<&PublicKey>,
    ) -> Result<Self, FileKeyError> {
        let FileSource { algorithm, path } = source;
        let content = secret_file::read(path, "validator's key file", MAX_FILE_BYTES)?;
        let refused = |reason| FileKeyError::Content { path: path.clone(), why: reason };
        let secret = parse(&content, *algorithm, expected).map_err(refused)?;

        let found = secret.algorithm();
        if found != *algorithm {
            return Err(refused(format!(
                "holds a {found} key, but the configuration has algorithm = \"{algorithm}\" (the \
                 default is \"ed25519\"). If this is the chain's key, set algorithm = \"{found}\". \
                 Otherwise put the chain's key in this file"
            )));
        }

        let public_key = checked_public_key(&secret).ok_or_else(|| {
            let reason = "the file is damaged: its key produces invalid signatures";
            refused(reason.to_owned())
        })?;

        match expected {
            Some(expected) if *expected != public_key => Err(FileKeyError::WrongKey {
                path: path.clone(),
                expected: expected.clone(),
                found: public_key,
            }),
            _ => Ok(Self { secret: Arc::new(secret), public_key }),
        }
    }
}

/// Parses a key file in either format. `algorithm` applies only to a bare key, because CometBFT's
/// format names its own.
fn parse(
    content: &[u8],
    algorithm: Algorithm,
    expected: Option<&PublicKey>,
) -> Result<Secret, String> {
    let text = text_of(content).map_err(|error| error.to_string())?;

    // An empty file goes to the JSON parser, which has a specific error for it.
    let start = text.trim_start();
    if start.is_empty() || start.starts_with('{') {
        comet::parse(text, expected).map(|(secret, _)| secret)
    } else {
        parse_bare(text, algorithm, expected)
    }
}

/// Returns the public key, if a test signature by the private key verifies against it.
fn checked_public_key(secret: &Secret) -> Option<PublicKey> {
    let public_key = secret.public_key()?;
    let signature = secret.sign(TEST_MESSAGE).ok()?;
    verifier(&public_key).ok()?.accepts(TEST_MESSAGE, &signature).then_some(public_key)
}

impl FileKeyError {
    /// Whether the error may clear without a restart, when the file appears or becomes readable.
    pub const fn may_be_transient(&self) -> bool {
        matches!(self, Self::File(SecretFileError::Missing { .. } | SecretFileError::Io { .. }))
    }

    /// Converts the error for a key that is opened while the cosigner is running.
    pub(super) fn into_fault(self) -> KeyFault {
        match self {
            Self::File(SecretFileError::Missing { .. }) => KeyFault::NotFound(self.to_string()),
            Self::File(SecretFileError::Io { .. }) => KeyFault::Unreachable(self.to_string()),
            Self::WrongKey { expected, found, .. } => KeyFault::WrongKey { expected, found },
            other => KeyFault::Unusable(other.to_string()),
        }
    }
}

impl WholeKey for FileKey {
    fn public_key(&self) -> &PublicKey {
        &self.public_key
    }

    fn sign(&mut self, permit: Permit<'_>) -> Result<Signatures, KeyFault> {
        Signatures::sign_each(permit.messages(&self.public_key)?, |to_sign| {
            self.secret.sign_input(&to_sign)
        })
    }

    fn health(&mut self) -> Result<(), KeyFault> {
        Ok(())
    }

    fn inline_handle(&self) -> Option<Box<dyn WholeKey>> {
        let is_fast = self.secret.algorithm() == Algorithm::Ed25519;
        is_fast.then(|| Box::new(self.clone()) as Box<dyn WholeKey>)
    }
}

/// For tests/fuzz: parses the text of a key file. Returns the public key if its signatures verify.
#[cfg(fuzzing)]
pub fn fuzz_key_file(
    text: &[u8],
    algorithm: Algorithm,
    expected: &PublicKey,
) -> Result<(Algorithm, Option<PublicKey>), String> {
    let secret = parse(text, algorithm, Some(expected))?;
    Ok((secret.algorithm(), checked_public_key(&secret)))
}

#[cfg(test)]
mod tests;

/// Length of a secp256k1 or BLS12-381 private key, in bytes.
const SCALAR_BYTES: usize = 32;

/// Parses a bare key: a file with only the private key as text, on one or more lines. Errors never
/// include a value from the file.
///
/// - Ed25519: base64, in the format of tmkms (see `ed25519`).
/// - secp256k1 and BLS12-381: 32 bytes in hex, with or without 0x, or in base64.
/// - secp256k1eth: 32 bytes in hex, with or without 0x.
/// - ML-DSA-65: the 4032 packed bytes of FIPS 204, in base64.
fn parse_bare(
    text: &str,
    algorithm: Algorithm,
    expected: Option<&PublicKey>,
) -> Result<Secret, String> {
    let (bytes, expected_format, damaged_error) = match algorithm {
        Algorithm::Ed25519 => return Ed25519Secret::parse(text, expected).map(Secret::Ed25519),
        Algorithm::Secp256k1 => (
            decode_hex(text).or_else(|| decode_base64(text, SCALAR_BYTES)),
            "32 bytes in hex (with or without 0x) or base64",
            INVALID_SCALAR,
        ),
        Algorithm::Secp256k1Eth => {
            (decode_hex(text), "32 bytes in hex (with or without 0x)", INVALID_SCALAR)
        }
        Algorithm::Bls12381 => (
            decode_hex(text).or_else(|| decode_base64(text, SCALAR_BYTES)),
            "32 big-endian bytes in hex (with or without 0x) or base64",
            "the file is damaged: its 32 bytes are not a valid BLS12-381 private key",
        ),
        Algorithm::MlDsa65 => (
            decode_base64(text, PACKED_BYTES),
            "4032 bytes (FIPS 204, packed) in base64",
            "the file is damaged: its 4032 bytes are not a valid ML-DSA-65 private key (FIPS 204, \
             packed)",
        ),
    };

    let bytes = bytes.ok_or_else(|| {
        format!("neither a priv_validator_key.json nor a raw {algorithm} key, which is {expected_format}")
    })?;
    Secret::from_bytes(algorithm, &bytes).ok_or_else(|| damaged_error.to_owned())
}

/// The error for 32 bytes that are zero or not below the curve's order.
const INVALID_SCALAR: &str =
    "the file is damaged: its 32 bytes are not a valid secp256k1 private key";

fn decode_hex(text: &str) -> Option<Zeroizing<Vec<u8>>> {
    let text = without_space(text);
    let mut bytes = Zeroizing::new(vec![0; SCALAR_BYTES]);
    hex::decode_to_slice(text.strip_prefix("0x").unwrap_or(&text), &mut bytes).ok()?;
    Some(bytes)
}

/// Decodes base64, and requires exactly `length` bytes.
fn decode_base64(text: &str, length: usize) -> Option<Zeroizing<Vec<u8>>> {
    base64_bytes(text).filter(|bytes| bytes.len() == length)
}
