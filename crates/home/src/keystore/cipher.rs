//! The encryption of the records in `keys/`.
//!
//! One record, the head, is plaintext. It says how the key is derived from the secret, and allows a
//! secret to be verified:
//!
//! | what | bytes |
//! |---|---|
//! | format | 1 |
//! | 0: the secret is random, 1: it is a passphrase | 1 |
//! | salt | 16 |
//! | an empty value, encrypted | 29 |
//!
//! A random secret is expanded with HKDF-SHA256. A passphrase is stretched with Argon2id, using the
//! parameters of a share file. Each value is encrypted with ChaCha20-Poly1305, with its location in
//! the database as associated data:
//!
//! | what | bytes |
//! |---|---|
//! | format | 1 |
//! | nonce | 12 |
//! | value, encrypted, and its tag | the value's length + 16 |

use chacha20poly1305::aead::{AeadInOut as _, KeyInit as _};
use chacha20poly1305::{ChaCha20Poly1305, Nonce};
use cosigner_core::types::{Reader, text_of};
use hkdf::Hkdf;
use sha2::Sha256;
use zeroize::{ZeroizeOnDrop, Zeroizing};

use super::KeystoreError;
use super::share_file::{check_passphrase, stretch_passphrase};

const HEAD_FORMAT: u8 = 1;
/// Releases without encryption have no record that starts with this byte, so they cannot mistake an
/// encrypted record for a plaintext one. A plaintext BLS12-381 share does start with it, so only
/// the presence of the head shows whether a database is encrypted.
const VALUE_FORMAT: u8 = 2;
const SALT_BYTES: usize = 16;
const NONCE_BYTES: usize = 12;
const TAG_BYTES: usize = 16;
const PURPOSE: &[u8] = b"cosigner keys";

/// A random secret is not stretched, so it must be long enough to resist brute force.
const MIN_RANDOM_SECRET_BYTES: usize = 32;

/// Where the bytes of a secret come from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SecretKind {
    /// At least 32 bytes from a random number generator.
    Random,
    /// One line of text, chosen by a person.
    Passphrase,
}

#[derive(Clone)]
pub(super) struct RecordCipher(ChaCha20Poly1305);

/// Fails to compile without the feature `zeroize`, which makes the cipher wipe its key.
const _: fn(&ChaCha20Poly1305) -> &dyn ZeroizeOnDrop = |cipher| cipher;

impl RecordCipher {
    /// Creates a key, and the head from which the same secret derives it again.
    pub(super) fn create(
        secret: &[u8],
        kind: SecretKind,
    ) -> Result<(Self, Vec<u8>), KeystoreError> {
        match kind {
            SecretKind::Random if secret.len() < MIN_RANDOM_SECRET_BYTES => {
                return Err(KeystoreError::Secret(format!(
                    "the secret for keys/ has {} bytes, but a random secret needs at least \
                     {MIN_RANDOM_SECRET_BYTES}. Generate one with `head -c 32 /dev/urandom`. If the \
                     secret is a passphrase, add --passphrase",
                    secret.len()
                )));
            }
            SecretKind::Random => {}
            SecretKind::Passphrase => {
                check_passphrase(passphrase_line(secret)?).map_err(unusable_secret)?
            }
        }

        let salt = random::<SALT_BYTES>()?;
        let cipher = Self::derive(secret, kind, &salt)?;

        let mut head = vec![HEAD_FORMAT, u8::from(kind == SecretKind::Passphrase)];
        head.extend(salt);
        let proof = cipher.encrypt(&head, &[])?;
        head.extend(proof);
        Ok((cipher, head))
    }

    /// Derives the key of an existing head. Returns `None` if the secret is wrong, or if the head
    /// is damaged after its first byte.
    ///
    /// Fails if the first byte is missing or is not the known format, because damage there looks
    /// like another release's format. Also fails if the head calls for a passphrase and the secret
    /// cannot be used as one.
    pub(super) fn open(head: &[u8], secret: &[u8]) -> Result<Option<Self>, KeystoreError> {
        if head.first() != Some(&HEAD_FORMAT) {
            return Err(KeystoreError::Invalid(
                "keys/ is encrypted in an unsupported format; use the release that wrote it"
                    .to_owned(),
            ));
        }

        let mut rest = Reader(head);
        let (kind, salt) = match (rest.take(), rest.take()) {
            (Some([HEAD_FORMAT, 0]), Some(salt)) => (SecretKind::Random, salt),
            (Some([HEAD_FORMAT, 1]), Some(salt)) => (SecretKind::Passphrase, salt),
            _ => return Ok(None),
        };

        let cipher = Self::derive(secret, kind, &salt)?;
        let proven =
            head.strip_suffix(rest.0).and_then(|parameters| cipher.decrypt(parameters, rest.0));
        Ok(proven.map(|_| cipher))
    }

    fn derive(
        secret: &[u8],
        kind: SecretKind,
        salt: &[u8; SALT_BYTES],
    ) -> Result<Self, KeystoreError> {
        let key = match kind {
            SecretKind::Random => {
                let mut key = Zeroizing::new([0; 32]);
                // This fails only for an output that is hundreds of times longer.
                Hkdf::<Sha256>::new(Some(salt), secret)
                    .expand(PURPOSE, &mut *key)
                    .map_err(unusable_secret)?;
                key
            }
            SecretKind::Passphrase => stretch_passphrase(passphrase_line(secret)?.into(), salt)
                .map_err(unusable_secret)?,
        };
        Ok(Self(ChaCha20Poly1305::new((&*key).into())))
    }

    pub(super) fn encrypt(&self, location: &[u8], value: &[u8]) -> Result<Vec<u8>, KeystoreError> {
        let nonce = random::<NONCE_BYTES>()?;
        // Preallocate, including the tag: reallocation would leave unwiped copies of the value.
        let mut bytes = Zeroizing::new(Vec::with_capacity(value.len().saturating_add(TAG_BYTES)));
        bytes.extend_from_slice(value);
        self.0
            .encrypt_in_place(&Nonce::from(nonce), location, &mut *bytes)
            .map_err(unusable_secret)?;
        Ok([&[VALUE_FORMAT], nonce.as_slice(), &bytes].concat())
    }

    /// Returns the value if it was encrypted with this key for this location.
    pub(super) fn decrypt(&self, location: &[u8], stored: &[u8]) -> Option<Zeroizing<Vec<u8>>> {
        let mut rest = Reader(stored);
        let ([VALUE_FORMAT], nonce) = (rest.take()?, rest.take::<NONCE_BYTES>()?) else {
            return None;
        };
        let mut value = Zeroizing::new(rest.0.to_vec());
        self.0.decrypt_in_place(&Nonce::from(nonce), location, &mut *value).ok()?;
        Some(value)
    }
}

impl std::fmt::Debug for RecordCipher {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("RecordCipher").finish_non_exhaustive()
    }
}

/// The passphrase as it would be typed, without a line ending that an editor may have added.
fn passphrase_line(secret: &[u8]) -> Result<&str, KeystoreError> {
    let text = text_of(secret).map(|text| text.trim_end_matches(['\n', '\r']));
    text.ok().filter(|line| !line.contains(['\n', '\r', '\0'])).ok_or_else(|| {
        KeystoreError::Secret("the passphrase for keys/ must be one line of UTF-8".to_owned())
    })
}

fn random<const N: usize>() -> Result<[u8; N], KeystoreError> {
    let mut bytes = [0; N];
    getrandom::fill(&mut bytes).map_err(unusable_secret)?;
    Ok(bytes)
}

fn unusable_secret(error: impl std::fmt::Display) -> KeystoreError {
    KeystoreError::Secret(format!("the secret for keys/ cannot be used: {error}"))
}
