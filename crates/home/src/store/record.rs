//! The encoding of keys and values in the single sled tree.
//!
//! A stored key is the namespace length (1 byte), the namespace and the key. A stored value is the
//! version (1 byte), a checksum (8 bytes) and the value. The checksum also covers the key, so a
//! value under the wrong key is detected as damage.

use std::ops::{Bound, Range, RangeBounds};

use sha2::{Digest as _, Sha256};

use super::StoreError;

/// The maximum length of a value. A sled node with 20 such values still stays inside the log file.
pub const MAX_VALUE_BYTES: usize = 16 << 10;
/// The maximum length of a key, including its namespace.
pub const MAX_KEY_BYTES: usize = 512;

const MAX_NAMESPACE_BYTES: usize = 64;
const VERSION: u8 = 1;
const CHECKSUM_BYTES: usize = 8;

/// A range of stored keys. sled panics on some empty ranges, so check `is_empty` first.
pub type StoredRange = Range<Vec<u8>>;

pub(super) fn key(namespace: &str, key: &[u8]) -> Result<Vec<u8>, StoreError> {
    let mut stored = prefix(namespace)?;
    stored.extend_from_slice(key);
    if stored.len() > MAX_KEY_BYTES {
        return Err(StoreError::Invalid(format!(
            "a key of {} bytes in namespace {namespace:?} exceeds the limit of {MAX_KEY_BYTES}",
            stored.len()
        )));
    }
    Ok(stored)
}

pub(super) fn range<'k>(
    namespace: &str,
    keys: impl RangeBounds<&'k [u8]>,
) -> Result<StoredRange, StoreError> {
    // Appending a zero byte gives the next possible key.
    let past = |first: &[u8]| key(namespace, first).map(|stored| [stored, vec![0]].concat());

    let start = match keys.start_bound() {
        Bound::Included(first) => key(namespace, first)?,
        Bound::Excluded(before) => past(before)?,
        Bound::Unbounded => prefix(namespace)?,
    };
    let end = match keys.end_bound() {
        Bound::Included(last) => past(last)?,
        Bound::Excluded(after) => key(namespace, after)?,
        Bound::Unbounded => after_namespace(namespace)?,
    };

    Ok(start..end)
}

pub(super) fn strip(namespace: &str, stored: &[u8]) -> Result<Vec<u8>, StoreError> {
    stored
        .strip_prefix(prefix(namespace)?.as_slice())
        .map(<[u8]>::to_vec)
        .ok_or_else(|| damaged(stored, "its key is outside of the range that was read"))
}

/// Splits a stored key into its namespace and its key.
pub(super) fn split(stored: &[u8]) -> Result<(String, Vec<u8>), StoreError> {
    let parts = || {
        let (&length, rest) = stored.split_first()?;
        let (namespace, key) = rest.split_at_checked(length.into())?;
        Some((std::str::from_utf8(namespace).ok()?.to_owned(), key.to_vec()))
    };
    parts().ok_or_else(|| damaged(stored, "its key has no namespace"))
}

/// Prefixes a value with the version and the checksum. Nothing is encrypted.
pub(super) fn seal_value(
    namespace: &str,
    stored_key: &[u8],
    value: &[u8],
) -> Result<Vec<u8>, StoreError> {
    if value.len() > MAX_VALUE_BYTES {
        return Err(StoreError::Invalid(format!(
            "a value of {} bytes in namespace {namespace:?} exceeds the limit of {MAX_VALUE_BYTES}",
            value.len()
        )));
    }
    Ok([[VERSION].as_slice(), &checksum(stored_key, value), value].concat())
}

/// Verifies that a sealed value was written under this key, and returns the value.
pub(super) fn open_value(stored_key: &[u8], sealed: &[u8]) -> Result<Vec<u8>, StoreError> {
    let (&version, rest) =
        sealed.split_first().ok_or_else(|| damaged(stored_key, "its value is empty"))?;
    if version != VERSION {
        return Err(damaged(stored_key, "its version is unknown"));
    }

    let (sum, value) = rest
        .split_first_chunk::<CHECKSUM_BYTES>()
        .ok_or_else(|| damaged(stored_key, "its value is truncated"))?;
    if *sum != checksum(stored_key, value) {
        return Err(damaged(stored_key, "its checksum does not match"));
    }

    Ok(value.to_vec())
}

fn damaged(stored_key: &[u8], fault: &str) -> StoreError {
    StoreError::Invalid(format!(
        "the record {} is damaged: {fault}. Damaged state is never used for signing",
        hex::encode(stored_key)
    ))
}

fn checksum(stored_key: &[u8], value: &[u8]) -> [u8; CHECKSUM_BYTES] {
    let digest: [u8; 32] = Sha256::new()
        .chain_update((stored_key.len() as u64).to_be_bytes())
        .chain_update(stored_key)
        .chain_update(value)
        .finalize()
        .into();

    let mut sum = [0; CHECKSUM_BYTES];
    sum.copy_from_slice(digest.split_at(CHECKSUM_BYTES).0);
    sum
}

fn prefix(namespace: &str) -> Result<Vec<u8>, StoreError> {
    let length = u8::try_from(namespace.len()).unwrap_or(0);
    if length == 0 || usize::from(length) > MAX_NAMESPACE_BYTES {
        return Err(StoreError::Invalid(format!(
            "namespace {namespace:?} must have 1 to 64 bytes"
        )));
    }
    Ok([[length].as_slice(), namespace.as_bytes()].concat())
}

/// The first stored key after all keys of the namespace. The last byte cannot overflow, because
/// UTF-8 never contains 0xff.
fn after_namespace(namespace: &str) -> Result<Vec<u8>, StoreError> {
    let mut stored = prefix(namespace)?;
    if let Some(last) = stored.last_mut() {
        *last = last.saturating_add(1);
    }
    Ok(stored)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_is_only_accepted_under_its_own_key_and_unchanged() {
        let stored_key = key("raft", b"vote").unwrap();
        let sealed = seal_value("raft", &stored_key, b"value").unwrap();
        assert_eq!(open_value(&stored_key, &sealed).unwrap(), b"value");
        assert!(open_value(&key("raft", b"voto").unwrap(), &sealed).is_err());

        for bit in 0..sealed.len() * 8 {
            let mut bad = sealed.clone();
            bad[bit / 8] ^= 1 << (bit % 8);
            let refused = open_value(&stored_key, &bad).unwrap_err().to_string();
            assert!(refused.contains("is damaged"), "bit {bit}: {refused}");
        }

        for length in 0..sealed.len() {
            assert!(open_value(&stored_key, &sealed[..length]).is_err(), "length {length}");
        }
    }

    #[test]
    fn namespaces_do_not_overlap() {
        let end = range("a", ..).unwrap().end;
        assert!(key("a", &[0xff; 100]).unwrap() < end);
        assert!(key("b", b"").unwrap() >= end);
        assert!(key("ab", b"").unwrap() >= end);
        for name in ["", &"n".repeat(300)] {
            let refused = key(name, b"x").unwrap_err().to_string();
            assert!(refused.contains("must have 1 to 64 bytes"), "{refused}");
        }
    }

    #[test]
    fn reversed_or_zero_width_range_is_empty() {
        let a = b"a".as_slice();
        let b = b"b".as_slice();
        assert!(range("n", b..a).unwrap().is_empty());
        assert!(range("n", a..a).unwrap().is_empty());
        assert!(!range("n", a..=a).unwrap().is_empty());
        assert!(!range("n", a..b).unwrap().is_empty());
    }
}
