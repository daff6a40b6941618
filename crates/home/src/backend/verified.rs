//! Converts the output of a backend to a verified signature (I5).
//!
//! Tokens and KMS are not trusted to sign correctly. Their output is converted to CometBFT's
//! format, and is returned only if it verifies against the message and the public key.
//!
//! For secp256k1 keys, they sign a digest and return only r and s, where s may be high or low.
//! CometBFT accepts only a low s. secp256k1eth also needs the recovery ID v, which they do not
//! return, so both values of v are tried.

use cosigner_core::types::{Algorithm, PublicKey, Signature, Verifier};
use k256::ecdsa::Signature as Ecdsa;

use super::{KeyFault, ToSign};

/// The message that tests a key. It is signed when a key file is opened or a token is connected,
/// and as the health check of Vault, or of a token that offers no other. No other message is signed
/// without a [`Permit`].
///
/// It cannot be a consensus message on any chain. Sign bytes begin with their own length, but this
/// message begins with the byte 99 (`c`) and has only 27 more bytes. Nor is it a protobuf message
/// without a length prefix, because its first tag (field 12) has a deprecated wire type.
///
/// [`Permit`]: super::Permit
pub(super) const TEST_MESSAGE: &[u8] = b"cosigner: is this key there?";

/// Creates a verifier for a public key. Fails with [`KeyFault::Unusable`] if the bytes cannot
/// belong to any private key.
pub(super) fn verifier(key: &PublicKey) -> Result<Verifier, KeyFault> {
    Verifier::new(key)
        .map_err(|error| KeyFault::Unusable(format!("its public key {}: {error}", key.base64())))
}

/// Converts a backend's output to a signature in CometBFT's format, and returns it only if it
/// verifies (I5). For ECDSA, the output is r ‖ s. Fails with [`KeyFault::BadSignature`] otherwise.
pub(super) fn verified(
    verifier: &Verifier,
    algorithm: Algorithm,
    to_sign: &ToSign<'_>,
    output: &[u8],
) -> Result<Signature, KeyFault> {
    let candidates: Vec<Vec<u8>> = match algorithm {
        Algorithm::Ed25519 | Algorithm::MlDsa65 | Algorithm::Bls12381 => vec![output.to_vec()],
        Algorithm::Secp256k1 => normalize_s(output).into_iter().map(Vec::from).collect(),
        Algorithm::Secp256k1Eth => {
            let with_each_v = |pair: [u8; 64]| [0, 1].map(|v| [pair.as_slice(), &[v]].concat());
            normalize_s(output).into_iter().flat_map(with_each_v).collect()
        }
    };

    let mut candidates = candidates.into_iter().map(|bytes| Signature::new(algorithm, bytes));
    candidates.find(|signature| to_sign.verify(verifier, signature)).ok_or(KeyFault::BadSignature)
}

/// Decodes a DER-encoded ECDSA signature, as KMS returns it, to r ‖ s.
pub(super) fn from_der(der: &[u8]) -> Result<[u8; 64], KeyFault> {
    let pair = Ecdsa::from_der(der).map_err(|_| KeyFault::BadSignature)?;
    Ok(pair.to_bytes().into())
}

fn normalize_s(pair: &[u8]) -> Option<[u8; 64]> {
    let pair = Ecdsa::from_slice(pair).ok()?;
    Some(pair.normalize_s().to_bytes().into())
}

#[cfg(test)]
mod tests {
    use cosigner_core::privval::parse_sign_bytes;
    use k256::ecdsa::SigningKey;

    use super::*;

    #[test]
    fn test_message_does_not_parse_as_sign_bytes() {
        let message = TEST_MESSAGE;
        assert!(parse_sign_bytes(message).is_err());
        // As a length prefix, 99 does not match the length. That rules out votes and extensions.
        assert_eq!((usize::from(message[0]), message.len()), (99, 28));
        // Without a prefix, the first tag has wire type 3, which no CometBFT message uses.
        assert_eq!(message[0] & 7, 3);
        for length in 0..=message.len() {
            assert!(parse_sign_bytes(&message[..length]).is_err());
        }
    }

    /// A signature with a high or a low s is converted to the form that CometBFT accepts.
    #[test]
    fn ecdsa_signature_is_normalised_to_low_s_and_the_correct_v() {
        for seed in 1..20 {
            let key = SigningKey::from_slice(&[seed; 32]).unwrap();
            let point = key.verifying_key().to_sec1_point(true);
            for algorithm in [Algorithm::Secp256k1, Algorithm::Secp256k1Eth] {
                let public = PublicKey::new(algorithm, point.as_bytes()).unwrap();
                let verifier = verifier(&public).unwrap();
                let to_sign = ToSign::new(algorithm, b"message");
                let ToSign::Digest(digest) = to_sign else { panic!("{algorithm}") };

                let (low, v) = key.sign_prehash_recoverable(&digest);
                let high = Ecdsa::from_scalars(low.r(), -low.s()).unwrap();
                let mut expected = low.to_bytes().to_vec();
                if algorithm == Algorithm::Secp256k1Eth {
                    expected.push(v.to_byte());
                }

                for signature in [low, high] {
                    let found = verified(&verifier, algorithm, &to_sign, &signature.to_bytes());
                    assert_eq!(found.unwrap().as_bytes(), expected);
                    let der = signature.to_der();
                    assert_eq!(from_der(der.as_bytes()).unwrap()[..], signature.to_bytes()[..]);
                }

                let other = ToSign::new(algorithm, b"other");
                let other = verified(&verifier, algorithm, &other, &low.to_bytes());
                assert_eq!(other, Err(KeyFault::BadSignature));
            }
        }
    }

    #[test]
    fn malformed_ecdsa_output_is_reported_as_a_bad_signature() {
        let key = SigningKey::from_slice(&[9; 32]).unwrap();
        let point = key.verifying_key().to_sec1_point(true);
        for algorithm in [Algorithm::Secp256k1, Algorithm::Secp256k1Eth] {
            let verifier = verifier(&PublicKey::new(algorithm, point.as_bytes()).unwrap()).unwrap();
            for output in [&[][..], &[0; 64], &[1; 63], &[1; 65], &[0xff; 64]] {
                let to_sign = ToSign::new(algorithm, b"message");
                let found = verified(&verifier, algorithm, &to_sign, output);
                assert_eq!(found, Err(KeyFault::BadSignature));
            }
        }

        assert_eq!(from_der(&[0x30, 0]), Err(KeyFault::BadSignature));
        assert_eq!(from_der(&[]), Err(KeyFault::BadSignature));
    }

    #[test]
    fn small_order_public_key_is_refused_by_the_verifier() {
        let mut neutral = [0; 32];
        neutral[0] = 1;
        assert!(matches!(verifier(&PublicKey::ed25519(neutral)), Err(KeyFault::Unusable(_))));
    }
}
