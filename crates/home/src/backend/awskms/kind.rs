//! The KMS key spec, signing algorithm and public key encoding for each of our algorithms.

use aws_sdk_kms::types::{KeySpec, SigningAlgorithmSpec};
use cosigner_core::types::{Algorithm, PublicKey};
use cosigner_engine::signing::KeyFault;

use crate::backend::verified::verifier;

/// The prefix of an Ed25519 `SubjectPublicKeyInfo` (RFC 8410 §4): the algorithm, then a bit string
/// of 33 bytes, whose first byte is the number of unused bits. The 32 key bytes follow.
const ED25519_DER_PREFIX: &[u8] =
    &[0x30, 0x2a, 0x30, 0x05, 0x06, 0x03, 0x2b, 0x65, 0x70, 0x03, 0x21, 0x00];

/// The prefix for secp256k1 (RFC 5480 §2): `id-ecPublicKey`, the curve 1.3.132.0.10, then a bit
/// string of 66 bytes. The 65 bytes of an uncompressed point follow.
const SECP256K1_DER_PREFIX: &[u8] = &[
    0x30, 0x56, 0x30, 0x10, 0x06, 0x07, 0x2a, 0x86, 0x48, 0xce, 0x3d, 0x02, 0x01, 0x06, 0x05, 0x2b,
    0x81, 0x04, 0x00, 0x0a, 0x03, 0x42, 0x00,
];

pub(super) struct KeyKind {
    pub(super) algorithm: Algorithm,
    pub(super) spec: KeySpec,
    pub(super) signing: SigningAlgorithmSpec,
    /// The DER prefix of the public key, and the number of bytes that follow it.
    prefix: &'static [u8],
    key_len: usize,
}

impl KeyKind {
    /// Fails for an algorithm that is not supported with KMS.
    pub(super) fn from_algorithm(algorithm: Algorithm) -> Result<Self, KeyFault> {
        match algorithm {
            Algorithm::Ed25519 => Ok(Self {
                algorithm,
                spec: KeySpec::EccNistEdwards25519,
                signing: SigningAlgorithmSpec::Ed25519Sha512,
                prefix: ED25519_DER_PREFIX,
                key_len: 32,
            }),
            Algorithm::Secp256k1 | Algorithm::Secp256k1Eth => Ok(Self {
                algorithm,
                spec: KeySpec::EccSecgP256K1,
                signing: SigningAlgorithmSpec::EcdsaSha256,
                prefix: SECP256K1_DER_PREFIX,
                key_len: 65,
            }),
            // The settings do not allow these algorithms with KMS.
            Algorithm::MlDsa65 | Algorithm::Bls12381 => Err(KeyFault::Unusable(format!(
                "{algorithm} keys are only supported by the file backend"
            ))),
        }
    }

    /// Parses the public key. Only the exact encoding is accepted.
    pub(super) fn parse_public_key(&self, der: &[u8]) -> Result<PublicKey, KeyFault> {
        let algorithm = self.algorithm;
        let bytes = der.strip_prefix(self.prefix).filter(|bytes| bytes.len() == self.key_len);
        let key = bytes.and_then(|bytes| PublicKey::from_encoding(algorithm, bytes).ok());

        // Also refuse a weak key, for which a signature can be valid for any message.
        let key = key.filter(|key| verifier(key).is_ok());
        key.ok_or_else(|| {
            let length = self.prefix.len() + self.key_len;
            let found = der.len();
            KeyFault::Unusable(format!(
                "the public key is not a valid {algorithm} key (expected {length} bytes of DER, \
                 found {found})"
            ))
        })
    }
}

/// The values of `algorithm` in the settings that match a key of this spec.
pub(super) fn matching_algorithms(spec: &str) -> Option<&'static str> {
    match KeySpec::from(spec) {
        KeySpec::EccNistEdwards25519 => Some("\"ed25519\""),
        KeySpec::EccSecgP256K1 => Some("\"secp256k1\" or \"secp256k1eth\""),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::backend::tests_support::key_pair;

    #[test]
    fn secp256k1_public_key_must_be_exactly_88_der_bytes() {
        for algorithm in [Algorithm::Secp256k1, Algorithm::Secp256k1Eth] {
            let kind = KeyKind::from_algorithm(algorithm).unwrap();
            let (_, key) = key_pair(algorithm, 7);
            let point = key.uncompressed().unwrap();
            let der = [SECP256K1_DER_PREFIX, &point].concat();
            assert_eq!(der.len(), 88);
            assert_eq!(kind.parse_public_key(&der).as_ref(), Ok(&key));

            let mut off_curve = der.clone();
            off_curve[87] ^= 1;
            let compressed = [SECP256K1_DER_PREFIX, key.as_bytes()].concat();
            let p256 = [&der[..13], &[0x06, 0x08, 0x2a][..], &der[16..]].concat();
            for wrong in [
                &der[..87],
                &[&der[..], &[0]].concat(),
                &point[..],
                &off_curve,
                &compressed,
                &p256,
                &[],
            ] {
                let refused = kind.parse_public_key(wrong);
                assert!(matches!(refused, Err(KeyFault::Unusable(_))), "{}", hex::encode(wrong));
            }
        }
    }
}
