//! Converts the output of a backend to a verified signature (I5).
//!
//! For secp256k1 keys, tokens and services sign hashes and return only r and s, where s can be the
//! higher or the lower value. CometBFT accepts only the lower s. secp256k1eth also needs the
//! recovery id v, which no backend returns.

use k256::ecdsa::Signature as Ecdsa;

use super::{KeyFault, ToSign};
use crate::types::{Algorithm, PublicKey, Signature, Verifier};

/// The test message. It is signed at each connect before the first use of the key, and as a health
/// check of tokens that offer no other. This is the only text that is signed without a [`Approved`].
/// It cannot be a message of any chain: sign bytes begin with their own length, while this begins
/// with 99 and has only 27 bytes after it. It is no protobuf message without that prefix either,
/// because its first tag (field 12) has a deprecated wire type.
///
/// [`Approved`]: super::Approved
pub(super) const TEST_MESSAGE: &[u8] = b"cosigner: is this key there?";

/// Prepares a public key to verify signatures.
/// Fails with [`KeyFault::Unfit`] if no private key can belong to these bytes.
pub(super) fn verifier(key: &PublicKey) -> Result<Verifier, KeyFault> {
    Verifier::new(key)
        .map_err(|why| KeyFault::Unfit(format!("its public key {}: {why}", key.base64())))
}

/// Returns the signature of `what` in CometBFT's form, if the output of the backend is a valid one
/// (I5). For ECDSA the output is r ‖ s.
/// Fails with [`KeyFault::BadSignature`] for anything else.
pub(super) fn verified(
    verifier: &Verifier,
    algorithm: Algorithm,
    what: &ToSign<'_>,
    made: &[u8],
) -> Result<Signature, KeyFault> {
    let candidates: Vec<Vec<u8>> = match algorithm {
        Algorithm::Ed25519 | Algorithm::MlDsa65 | Algorithm::Bls12381 => vec![made.to_vec()],
        Algorithm::Secp256k1 => lower_s(made).into_iter().map(Vec::from).collect(),
        Algorithm::Secp256k1Eth => {
            let with = |pair: [u8; 64]| [0, 1].map(|v| [pair.as_slice(), &[v]].concat());
            lower_s(made).into_iter().flat_map(with).collect()
        }
    };
    let mut candidates = candidates.into_iter().map(|bytes| Signature::new(algorithm, bytes));
    candidates.find(|signature| what.accepted(verifier, signature)).ok_or(KeyFault::BadSignature)
}

/// Returns r ‖ s of an ECDSA signature in DER, as services send it.
pub(super) fn from_der(der: &[u8]) -> Result<[u8; 64], KeyFault> {
    let pair = Ecdsa::from_der(der).map_err(|_| KeyFault::BadSignature)?;
    Ok(pair.to_bytes().into())
}

fn lower_s(pair: &[u8]) -> Option<[u8; 64]> {
    let pair = Ecdsa::from_slice(pair).ok()?;
    Some(pair.normalize_s().to_bytes().into())
}

#[cfg(test)]
mod tests {
    use k256::ecdsa::SigningKey;

    use super::*;
    use crate::privval::parse_sign_bytes;

    #[test]
    fn the_test_message_is_no_sign_bytes_of_any_chain() {
        let message = TEST_MESSAGE;
        assert!(parse_sign_bytes(message).is_err());
        // Its length prefix would be 99, and that is not how long it is, with an extension or without.
        assert_eq!((usize::from(message[0]), message.len()), (99, 28));
        // Without a prefix its first tag has wire type 3, which no message of CometBFT has.
        assert_eq!(message[0] & 7, 3);
        for length in 0..=message.len() {
            assert!(parse_sign_bytes(&message[..length]).is_err());
        }
    }

    /// Both s and both v, and for each what CometBFT takes.
    #[test]
    fn ecdsa_gets_the_lower_s_and_the_v_of_its_key() {
        for seed in 1..20 {
            let key = SigningKey::from_slice(&[seed; 32]).unwrap();
            let point = key.verifying_key().to_sec1_point(true);
            for algorithm in [Algorithm::Secp256k1, Algorithm::Secp256k1Eth] {
                let public = PublicKey::new(algorithm, point.as_bytes()).unwrap();
                let verifier = verifier(&public).unwrap();
                let what = ToSign::of(algorithm, b"message");
                let ToSign::Digest(digest) = what else { panic!("{algorithm}") };
                let (low, v) = key.sign_prehash_recoverable(&digest);
                let high = Ecdsa::from_scalars(low.r(), -low.s()).unwrap();
                let mut expected = low.to_bytes().to_vec();
                if algorithm == Algorithm::Secp256k1Eth {
                    expected.push(v.to_byte());
                }
                for made in [low, high] {
                    let found = verified(&verifier, algorithm, &what, &made.to_bytes());
                    assert_eq!(found.unwrap().as_bytes(), expected);
                    let der = made.to_der();
                    assert_eq!(from_der(der.as_bytes()).unwrap()[..], made.to_bytes()[..]);
                }
                let other = ToSign::of(algorithm, b"other");
                let other = verified(&verifier, algorithm, &other, &low.to_bytes());
                assert_eq!(other, Err(KeyFault::BadSignature));
            }
        }
    }

    #[test]
    fn what_is_no_signature_is_a_bad_one() {
        let key = SigningKey::from_slice(&[9; 32]).unwrap();
        let point = key.verifying_key().to_sec1_point(true);
        for algorithm in [Algorithm::Secp256k1, Algorithm::Secp256k1Eth] {
            let verifier = verifier(&PublicKey::new(algorithm, point.as_bytes()).unwrap()).unwrap();
            for made in [&[][..], &[0; 64], &[1; 63], &[1; 65], &[0xff; 64]] {
                let what = ToSign::of(algorithm, b"message");
                let found = verified(&verifier, algorithm, &what, made);
                assert_eq!(found, Err(KeyFault::BadSignature));
            }
        }
        assert_eq!(from_der(&[0x30, 0]), Err(KeyFault::BadSignature));
        assert_eq!(from_der(&[]), Err(KeyFault::BadSignature));
    }

    #[test]
    fn a_key_with_signatures_that_hold_for_anything_is_unfit() {
        let mut neutral = [0; 32];
        neutral[0] = 1;
        assert!(matches!(verifier(&PublicKey::ed25519(neutral)), Err(KeyFault::Unfit(_))));
    }
}
