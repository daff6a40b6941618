//! How the records of an encrypted `keys/` are encrypted.
//!
//! One record, the *head*, is in clear. It says how the key is made of the secret, and proves a secret:
//!
//! | what | bytes |
//! |---|---|
//! | format | 1 |
//! | 0: the secret is random, 1: it is a passphrase | 1 |
//! | salt | 16 |
//! | an empty value, encrypted | 29 |
//!
//! A random secret goes through HKDF-SHA256, a passphrase through Argon2id with the parameters of a share file. Each
//! value is one of ChaCha20-Poly1305, with its place in the database as associated data:
//!
//! | what | bytes |
//! |---|---|
//! | format | 1 |
//! | nonce | 12 |
//! | value, encrypted, and its tag | the value's and 16 |

use chacha20poly1305::aead::{AeadInOut as _, KeyInit as _};
use chacha20poly1305::{ChaCha20Poly1305, Key, Nonce};
use hkdf::Hkdf;
use sha2::Sha256;
use zeroize::Zeroizing;

use super::KeystoreError;
use super::share_file::{check_passphrase, stretched};
use crate::types::{Reader, text_of};

const HEAD_FORMAT: u8 = 1;
/// No record in clear begins with it, so a program that knows no encryption takes none for one.
const VALUE_FORMAT: u8 = 2;
const SALT_BYTES: usize = 16;
const NONCE_BYTES: usize = 12;
const TAG_BYTES: usize = 16;
const PURPOSE: &[u8] = b"cosigner keys";

/// A secret that nobody can find by trying, though it is not stretched.
const SHORTEST_RANDOM_SECRET: usize = 32;

/// Where the bytes of a secret come from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SecretKind {
    /// A generator of random numbers: 32 bytes or more.
    Random,
    /// A person: one line of text.
    Passphrase,
}

#[derive(Clone)]
pub(super) struct RecordCipher(ChaCha20Poly1305);

impl RecordCipher {
    /// A new key, and the head by which the same secret gives it again.
    pub(super) fn create(
        secret: &[u8],
        kind: SecretKind,
    ) -> Result<(Self, Vec<u8>), KeystoreError> {
        match kind {
            SecretKind::Random if secret.len() < SHORTEST_RANDOM_SECRET => {
                return Err(KeystoreError::Secret(format!(
                    "the secret for keys/ has {} bytes, but a random secret needs at least \
                     {SHORTEST_RANDOM_SECRET}. Generate one with `head -c 32 /dev/urandom`. If the \
                     secret is a passphrase, add --passphrase",
                    secret.len()
                )));
            }
            SecretKind::Random => {}
            SecretKind::Passphrase => check_passphrase(line(secret)?).map_err(unfit)?,
        }
        let salt = random::<SALT_BYTES>()?;
        let cipher = Self::derive(secret, kind, &salt)?;
        let mut head = vec![HEAD_FORMAT, u8::from(kind == SecretKind::Passphrase)];
        head.extend(salt);
        let proof = cipher.encrypt(&head, &[])?;
        head.extend(proof);
        Ok((cipher, head))
    }

    /// The key that the head was made with; `None` if this is another secret, or the head is damaged.
    pub(super) fn open(head: &[u8], secret: &[u8]) -> Result<Option<Self>, KeystoreError> {
        if head.first() != Some(&HEAD_FORMAT) {
            return Err(KeystoreError::Unfit(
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
        let proven = head.strip_suffix(rest.0).and_then(|about| cipher.decrypt(about, rest.0));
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
                // Fails only for keys that are hundreds of times as long.
                Hkdf::<Sha256>::new(Some(salt), secret)
                    .expand(PURPOSE, &mut *key)
                    .map_err(unfit)?;
                key
            }
            SecretKind::Passphrase => stretched(line(secret)?, salt).map_err(unfit)?,
        };
        Ok(Self(ChaCha20Poly1305::new(&Key::from(*key))))
    }

    pub(super) fn encrypt(&self, place: &[u8], value: &[u8]) -> Result<Vec<u8>, KeystoreError> {
        let nonce = random::<NONCE_BYTES>()?;
        // With its capacity, the tag's too, from the start: growing would leave copies of the value behind.
        let mut bytes = Zeroizing::new(Vec::with_capacity(value.len().saturating_add(TAG_BYTES)));
        bytes.extend_from_slice(value);
        self.0.encrypt_in_place(&Nonce::from(nonce), place, &mut *bytes).map_err(unfit)?;
        Ok([&[VALUE_FORMAT], nonce.as_slice(), &bytes].concat())
    }

    /// The value, if it was encrypted with this key for this place.
    pub(super) fn decrypt(&self, place: &[u8], stored: &[u8]) -> Option<Zeroizing<Vec<u8>>> {
        let mut rest = Reader(stored);
        let ([VALUE_FORMAT], nonce) = (rest.take()?, rest.take::<NONCE_BYTES>()?) else {
            return None;
        };
        let mut value = Zeroizing::new(rest.0.to_vec());
        self.0.decrypt_in_place(&Nonce::from(nonce), place, &mut *value).ok()?;
        Some(value)
    }
}

impl std::fmt::Debug for RecordCipher {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("RecordCipher").finish_non_exhaustive()
    }
}

/// A passphrase as it is typed, whether or not the editor of its file has ended the line.
fn line(secret: &[u8]) -> Result<&str, KeystoreError> {
    let text = text_of(secret).map(|text| text.trim_end_matches(['\n', '\r']));
    text.ok().filter(|line| !line.contains(['\n', '\r', '\0'])).ok_or_else(|| {
        KeystoreError::Secret("the passphrase for keys/ must be one line of UTF-8".to_owned())
    })
}

fn random<const N: usize>() -> Result<[u8; N], KeystoreError> {
    let mut bytes = [0; N];
    getrandom::fill(&mut bytes).map_err(unfit)?;
    Ok(bytes)
}

fn unfit(why: impl std::fmt::Display) -> KeystoreError {
    KeystoreError::Secret(format!("the secret for keys/ cannot be used: {why}"))
}
