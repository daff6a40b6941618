//! Parts of shares and shards on their way through memory, the JSON around them, and public bytes beside them.

use std::{fmt, io};

use serde::de::{Error, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use zeroize::Zeroizing;

/// A secret scalar; in JSON, hexadecimal text. It is wiped when dropped, and neither copied nor printed.
///
/// ```
/// # fn with(secret: cosigner::custody::Secret) {
/// let again: cosigner::custody::Secret = secret;
/// # }
/// ```
/// ```compile_fail
/// # fn with(secret: cosigner::custody::Secret) {
/// let again: cosigner::custody::Secret = secret.clone();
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
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        let mut digits = Zeroizing::new([0; 64]);
        hex::encode_to_slice(self.expose(), digits.as_mut_slice())
            .map_err(serde::ser::Error::custom)?;
        to.serialize_str(str::from_utf8(digits.as_slice()).map_err(serde::ser::Error::custom)?)
    }
}

impl<'de> Deserialize<'de> for Secret {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        from.deserialize_str(Digits)
    }
}

/// Decodes the text where it stands. No error quotes it.
struct Digits;

impl Visitor<'_> for Digits {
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

/// JSON that may hold a [`Secret`]. It is wiped when dropped, and neither copied nor printed.
pub struct SecretJson(Zeroizing<Vec<u8>>);

impl SecretJson {
    /// A message, followed by `end`. Empty if it cannot be encoded, which numbers and texts always can.
    pub fn of(message: &impl Serialize, end: &[u8]) -> Self {
        // A buffer that grows leaves copies behind, so the length is counted first.
        let mut length = Length(end.len());
        let counted = serde_json::to_writer(&mut length, message);
        let mut json = Zeroizing::new(Vec::with_capacity(length.0));
        if counted.and_then(|()| serde_json::to_writer(&mut *json, message)).is_ok() {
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

struct Length(usize);

impl io::Write for Length {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0 = self.0.saturating_add(bytes.len());
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Public bytes, as hexadecimal text.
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
    fn a_secret_is_hexadecimal_in_a_buffer_that_never_grew_and_is_in_no_message() {
        let secret = Secret::new(&[0xab; 32]);
        let json = SecretJson::of(&secret, b"\n");
        assert_eq!(json.as_ref(), format!("\"{}\"\n", "ab".repeat(32)).as_bytes());
        assert_eq!(json.0.capacity(), json.0.len());
        assert_eq!(serde_json::from_slice::<Secret>(json.as_ref()).unwrap(), secret);
        assert_eq!(format!("{secret:?}"), "secret");
        let cut = serde_json::from_str::<Secret>("\"abab\"").unwrap_err();
        assert!(!cut.to_string().contains("abab"), "{cut}");
    }
}
