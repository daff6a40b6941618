//! A key from a file, kept in memory.
//!
//! The content shows the format of the file: CometBFT's `priv_validator_key.json`, or the bare key
//! as text. With every algorithm, the same bytes always give the same signature.

mod bare;
mod comet;
mod ed25519;
mod expanded;
mod ml_dsa;
mod secret;

use std::path::PathBuf;
use std::sync::Arc;

use super::secret_file::{self, SecretFileError};
use super::verified::{TEST_MESSAGE, verifier};
use super::{FileSource, KeyFault, Permit, Signatures, WholeKey};
use crate::types::{Algorithm, PublicKey, text_of};
use secret::Secret;

pub use comet::KeyFile;
pub use expanded::ExpandedKey;

const MAX_BYTES: usize = 64 * 1024;

/// A key in memory. It is wiped when dropped.
#[derive(Clone)]
pub(super) struct FileKey {
    /// Shared between two handles for an Ed25519 key ([`WholeKey::at_once`]).
    secret: Arc<Secret>,
    public_key: PublicKey,
}

/// Why a key file was refused. It never contains a value from the file.
#[derive(Debug, thiserror::Error)]
pub enum FileKeyError {
    #[error(transparent)]
    File(#[from] SecretFileError),
    #[error("{path}: {why}", path = path.display())]
    Content { path: PathBuf, why: String },
    #[error(
        "{path}: holds another key: its public key is {}, expected was {}; \
         put the chain's own key there", found.base64(), expected.base64(), path = path.display()
    )]
    WrongKey { path: PathBuf, expected: PublicKey, found: PublicKey },
}

impl FileKey {
    /// Reads a key. `expected` is its public key, if that is known.
    pub(super) fn open(
        source: &FileSource,
        expected: Option<&PublicKey>,
    ) -> Result<Self, FileKeyError> {
        let FileSource { algorithm, path } = source;
        let content = secret_file::read(path, "validator's key file", MAX_BYTES)?;
        let refused = |why| FileKeyError::Content { path: path.clone(), why };
        let secret = parse(&content, *algorithm, expected).map_err(refused)?;
        let found = secret.algorithm();
        if found != *algorithm {
            return Err(refused(format!(
                "holds a {found} key, but algorithm = \"{algorithm}\" is set for it (\"ed25519\" where nothing is \
                 said): say algorithm = \"{found}\" if this is the chain's key, else put that one there"
            )));
        }
        let public_key = checked_public_key(&secret).ok_or_else(|| {
            let why = "the key in it makes signatures that do not verify: the file is damaged";
            refused(why.to_owned())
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

/// Parses a key file in either format. Only a bare key has the algorithm from the settings.
fn parse(
    content: &[u8],
    algorithm: Algorithm,
    expected: Option<&PublicKey>,
) -> Result<Secret, String> {
    let text = text_of(content).map_err(|why| why.to_string())?;
    // The parser of CometBFT's format also refuses an empty file.
    let start = text.trim_start();
    if start.is_empty() || start.starts_with('{') {
        comet::parse(text, expected).map(|(secret, _)| secret)
    } else {
        bare::parse(text, algorithm, expected)
    }
}

/// Returns the public key, if it verifies a signature of the private key.
fn checked_public_key(secret: &Secret) -> Option<PublicKey> {
    let public_key = secret.public_key()?;
    let signature = secret.sign(TEST_MESSAGE).ok()?;
    verifier(&public_key).ok()?.accepts(TEST_MESSAGE, &signature).then_some(public_key)
}

impl FileKeyError {
    /// Whether the error may pass by itself, because the file appears or can be read again.
    pub const fn may_pass(&self) -> bool {
        matches!(self, Self::File(SecretFileError::Missing { .. } | SecretFileError::Io { .. }))
    }

    /// Converts the error, for a key that is opened while the node runs.
    pub(super) fn fault(self) -> KeyFault {
        match self {
            Self::File(SecretFileError::Missing { .. }) => KeyFault::NotFound(self.to_string()),
            Self::File(SecretFileError::Io { .. }) => KeyFault::Unreachable(self.to_string()),
            Self::WrongKey { expected, found, .. } => KeyFault::WrongKey { expected, found },
            other => KeyFault::Unfit(other.to_string()),
        }
    }
}

impl WholeKey for FileKey {
    fn public_key(&self) -> &PublicKey {
        &self.public_key
    }

    fn sign(&mut self, permit: Permit<'_>) -> Result<Signatures, KeyFault> {
        Signatures::of(permit.messages(&self.public_key)?, |what| self.secret.sign_this(&what))
    }

    fn health(&mut self) -> Result<(), KeyFault> {
        Ok(())
    }

    fn at_once(&self) -> Option<Box<dyn WholeKey>> {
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
