//! Containers that wipe shards and share parts from memory, including their JSON form, and a hex
//! encoding for public bytes.

use std::{fmt, io};

use serde::de::{Error, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use zeroize::Zeroizing;

/// A secret scalar, encoded as hex in JSON. It is wiped on drop, and cannot be cloned or printed.
///
/// ```
/// # fn with(secret: cosigner_engine::custody::Secret) {
/// let again: cosigner_engine::custody::Secret = secret;
/// # }
/// ```
/// ```compile_fail
/// # fn with(secret: cosigner_engine::custody::Secret) {
/// let again: cosigner_engine::custody::Secret = secret.clone();
/// # }
/// ```
#[derive(PartialEq, Eq)]
pub struct Secret(Box<Zeroizing<[u8; 32]>>);

impl Secret {
    pub(super) fn new(bytes: &[u8; 32]) -> Self {
        // On the heap, so that a move leaves no copy behind.
        let mut secret = Self(Box::default());
        secret.0.copy_from_slice(bytes);
        secret
    }

    pub(super) fn expose(&self) -> &[u8; 32] {
        &self.0
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("secret")
    }
}

impl Serialize for Secret {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut digits = Zeroizing::new([0; 64]);
        hex::encode_to_slice(self.expose(), digits.as_mut_slice())
            .map_err(serde::ser::Error::custom)?;
        serializer
            .serialize_str(str::from_utf8(digits.as_slice()).map_err(serde::ser::Error::custom)?)
    }
}

impl<'de> Deserialize<'de> for Secret {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_str(HexVisitor)
    }
}

/// Decodes hex without an intermediate copy. Its errors never quote the input.
struct HexVisitor;

impl Visitor<'_> for HexVisitor {
    type Value = Secret;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("64 hexadecimal digits")
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<Secret, E> {
        let mut secret = Secret(Box::default());
        hex::decode_to_slice(text, secret.0.as_mut_slice())
            .map_err(|_| E::custom("a secret must have 64 hexadecimal digits"))?;
        Ok(secret)
    }
}

/// JSON that may contain a [`Secret`]. It is wiped on drop, and cannot be cloned or printed.
#[derive(Default)]
pub struct SecretJson(Zeroizing<Vec<u8>>);

impl SecretJson {
    /// Encodes `message`, followed by `end`. The result is empty if encoding fails, which cannot
    /// happen for numbers and strings.
    pub fn encode(message: &impl Serialize, end: &[u8]) -> Self {
        // Count the length first, because reallocation would leave unwiped copies.
        let mut length = ByteCounter(end.len());
        let count_result = serde_json::to_writer(&mut length, message);

        let mut json = Zeroizing::new(Vec::with_capacity(length.0));
        if count_result.and_then(|()| serde_json::to_writer(&mut *json, message)).is_ok() {
            json.extend_from_slice(end);
        }
        Self(json)
    }
}

impl AsRef<[u8]> for SecretJson {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

struct ByteCounter(usize);

impl io::Write for ByteCounter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0 = self.0.saturating_add(bytes.len());
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Public bytes, encoded as hex in JSON.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(into = "String", try_from = "String")]
pub struct Bytes(pub Vec<u8>);

impl From<Bytes> for String {
    fn from(bytes: Bytes) -> Self {
        hex::encode(bytes.0)
    }
}

impl TryFrom<String> for Bytes {
    type Error = hex::FromHexError;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        hex::decode(text).map(Self)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secret_is_hex_encoded_without_reallocation_and_redacted_in_messages() {
        let secret = Secret::new(&[0xab; 32]);
        let json = SecretJson::encode(&secret, b"\n");
        assert_eq!(json.as_ref(), format!("\"{}\"\n", "ab".repeat(32)).as_bytes());
        assert_eq!(json.0.capacity(), json.0.len());
        assert_eq!(serde_json::from_slice::<Secret>(json.as_ref()).unwrap(), secret);
        assert_eq!(format!("{secret:?}"), "secret");

        let error = serde_json::from_str::<Secret>("\"abab\"").unwrap_err();
        assert!(!error.to_string().contains("abab"), "{error}");
    }
}
