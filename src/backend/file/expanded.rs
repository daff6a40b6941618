//! Writes an Ed25519 key without a seed, such as one that was put together from shares.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use curve25519_dalek::scalar::clamp_integer;
use zeroize::Zeroizing;

/// The order of the group, little-endian.
const ORDER: [u8; 32] = *b"\xed\xd3\xf5\x5c\x1a\x63\x12\x58\xd6\x9c\xf7\xa2\xde\xf9\xde\x14\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\x10";

/// A key as the text of a key file: scalar and nonce prefix in base64.
pub struct ExpandedKey {
    /// For [`FileSource`](crate::backend::FileSource), with the key's `public_key` in the settings.
    pub text: Zeroizing<String>,
    /// Whether tmkms reads the same key in it. It clamps every scalar (RFC 8032), which changes
    /// half of those that never had a seed.
    pub is_for_tmkms: bool,
}

impl ExpandedKey {
    /// `prefix` is what nonces are derived from: 32 bytes, secret and random.
    pub fn new(scalar: &[u8; 32], prefix: &[u8; 32]) -> Self {
        let clamped = clamped(scalar);
        let is_for_tmkms = clamped.is_some();
        let scalar = clamped.unwrap_or_else(|| Zeroizing::new(*scalar));
        let mut bytes = Zeroizing::new([0; 64]);
        let (first, second) = bytes.split_at_mut(32);
        first.copy_from_slice(&*scalar);
        second.copy_from_slice(prefix);
        Self { text: Zeroizing::new(BASE64.encode(*bytes)), is_for_tmkms }
    }
}

/// The integer that is the same scalar and that clamping does not change, if there is one. There is
/// for every key that was made from a seed.
fn clamped(scalar: &[u8; 32]) -> Option<Zeroizing<[u8; 32]>> {
    let mut integer = Zeroizing::new(*scalar);
    for _ in 0..8 {
        if clamp_integer(*integer) == *integer {
            return Some(integer);
        }
        let mut carry = 0;
        for (byte, order) in integer.iter_mut().zip(ORDER) {
            let (sum, first) = byte.overflowing_add(order);
            let (sum, second) = sum.overflowing_add(carry);
            (*byte, carry) = (sum, u8::from(first || second));
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use curve25519_dalek::scalar::Scalar;
    use ed25519_dalek::hazmat::ExpandedSecretKey;
    use ed25519_dalek::{SigningKey, VerifyingKey};
    use sha2::{Digest as _, Sha512};

    use super::super::ed25519::Ed25519Secret;
    use super::*;
    use crate::types::PublicKey;

    #[test]
    fn a_key_that_had_a_seed_is_written_as_every_program_reads_it() {
        for seed in 0..50 {
            let seed = [seed; 32];
            let public = SigningKey::from_bytes(&seed).verifying_key();
            let hash: [u8; 32] = Sha512::digest(seed)[..32].try_into().unwrap();
            let scalar = Scalar::from_bytes_mod_order(clamp_integer(hash));
            let written = ExpandedKey::new(scalar.as_bytes(), &[5; 32]);
            assert!(written.is_for_tmkms);
            let bytes: [u8; 64] = BASE64.decode(&*written.text).unwrap().try_into().unwrap();
            assert_eq!(bytes[..32], clamp_integer(hash));
            // As tmkms does.
            assert_eq!(VerifyingKey::from(&ExpandedSecretKey::from_bytes(&bytes)), public);
            let expected = PublicKey::ed25519(public.to_bytes());
            let read = Ed25519Secret::parse(&written.text, Some(&expected)).unwrap();
            assert_eq!(read.public_key(), expected);
        }
    }

    #[test]
    fn a_key_that_never_had_a_seed_is_read_here_and_says_whether_elsewhere() {
        let mut elsewhere = 0;
        for number in 1..=100_u64 {
            let scalar = Scalar::from(number) * Scalar::from(u64::MAX).invert();
            let public = VerifyingKey::from(&ExpandedSecretKey { scalar, hash_prefix: [5; 32] });
            let written = ExpandedKey::new(scalar.as_bytes(), &[5; 32]);
            let bytes: [u8; 64] = BASE64.decode(&*written.text).unwrap().try_into().unwrap();
            let theirs = VerifyingKey::from(&ExpandedSecretKey::from_bytes(&bytes));
            assert_eq!(theirs == public, written.is_for_tmkms);
            elsewhere += u32::from(written.is_for_tmkms);
            let expected = PublicKey::ed25519(public.to_bytes());
            assert!(Ed25519Secret::parse(&written.text, Some(&expected)).is_ok());
        }
        assert!((30..=70).contains(&elsewhere), "{elsewhere}");
    }
}
