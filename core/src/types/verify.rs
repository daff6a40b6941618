//! Strict signature verification for every supported algorithm.
//!
//! A signature is verified before it is released (I5). Only canonical encodings are accepted, so
//! that a signature that passes is valid under every verification rule for its algorithm.

use ed25519_dalek::VerifyingKey as Ed25519Key;
use k256::ecdsa::signature::hazmat::PrehashVerifier as _;
use k256::ecdsa::{RecoveryId, Signature as Ecdsa, VerifyingKey as Secp256k1Key};
use ml_dsa::{EncodedVerifyingKey, MlDsa65, VerifyingKey as MlDsaKey};
use sha2::{Digest as _, Sha256};
use sha3::Keccak256;

use super::{Algorithm, BlsKey, PublicKey, Signature};

/// A decoded and validated public key that verifies signatures.
#[derive(Clone, Debug)]
pub struct Verifier(DecodedKey);

#[derive(Clone, Debug)]
enum DecodedKey {
    Ed25519(Ed25519Key),
    Secp256k1(Secp256k1Key),
    Secp256k1Eth(Secp256k1Key),
    MlDsa65(Box<MlDsaKey<MlDsa65>>),
    Bls12381(BlsKey),
}

/// The bytes are not a valid key of their algorithm, or are a weak key for which signatures can be
/// forged.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("these bytes are not a usable {0} public key, because no private key corresponds to them")]
pub struct InvalidKey(pub Algorithm);

impl Verifier {
    /// Decodes a key. Ed25519 keys must be canonical and of prime order, as every key derived from
    /// a seed is.
    pub fn new(key: &PublicKey) -> Result<Self, InvalidKey> {
        let decoded = match key.algorithm() {
            Algorithm::Ed25519 => decode_ed25519(key.as_bytes()).map(DecodedKey::Ed25519),
            Algorithm::Secp256k1 => decode_secp256k1(key.as_bytes()).map(DecodedKey::Secp256k1),
            Algorithm::Secp256k1Eth => {
                decode_secp256k1(key.as_bytes()).map(DecodedKey::Secp256k1Eth)
            }
            Algorithm::MlDsa65 => decode_ml_dsa(key.as_bytes()).map(DecodedKey::MlDsa65),
            Algorithm::Bls12381 => BlsKey::decode(key.as_bytes()).map(DecodedKey::Bls12381),
        };
        decoded.map(Self).ok_or(InvalidKey(key.algorithm()))
    }

    /// Verifies a signature strictly (I5). A signature that passes is accepted by CometBFT and by
    /// every other rule for the algorithm. An ECDSA signature must have the lower s.
    pub fn accepts(&self, message: &[u8], signature: &Signature) -> bool {
        let bytes = signature.as_bytes();
        let accepted = match (&self.0, signature.algorithm()) {
            (DecodedKey::Ed25519(key), Algorithm::Ed25519) => ed25519_accepts(key, message, bytes),
            (DecodedKey::Secp256k1(_), _) => {
                return self.accepts_digest(&Sha256::digest(message).into(), signature);
            }
            (DecodedKey::Secp256k1Eth(_), _) => {
                return self.accepts_digest(&Keccak256::digest(message).into(), signature);
            }
            (DecodedKey::MlDsa65(key), Algorithm::MlDsa65) => ml_dsa_accepts(key, message, bytes),
            (DecodedKey::Bls12381(key), Algorithm::Bls12381) => return key.accepts(message, bytes),
            _ => None,
        };
        accepted.is_some()
    }

    /// Like [`Self::accepts`], for a message that is already hashed. Returns `false` unless the key
    /// is an ECDSA key.
    pub fn accepts_digest(&self, digest: &[u8; 32], signature: &Signature) -> bool {
        let bytes = signature.as_bytes();
        let accepted = match (&self.0, signature.algorithm()) {
            (DecodedKey::Secp256k1(key), Algorithm::Secp256k1) => {
                parse_low_s(bytes).and_then(|parsed| key.verify_prehash(digest, &parsed).ok())
            }
            (DecodedKey::Secp256k1Eth(key), Algorithm::Secp256k1Eth) => {
                verify_recoverable(key, digest, bytes)
            }
            _ => None,
        };
        accepted.is_some()
    }
}

fn decode_ed25519(bytes: &[u8]) -> Option<Ed25519Key> {
    let key = Ed25519Key::from_bytes(bytes.try_into().ok()?).ok()?;
    let point = key.to_edwards();
    let canonical = point.compress().as_bytes() == bytes;
    (canonical && !key.is_weak() && point.is_torsion_free()).then_some(key)
}

fn ed25519_accepts(key: &Ed25519Key, message: &[u8], signature: &[u8]) -> Option<()> {
    let signature = ed25519_dalek::Signature::from_bytes(signature.try_into().ok()?);
    key.verify_strict(message, &signature).ok()
}

/// Decodes a key. Accepts only the compressed encoding, which starts with 2 or 3.
fn decode_secp256k1(bytes: &[u8]) -> Option<Secp256k1Key> {
    let key = Secp256k1Key::from_sec1_bytes(bytes).ok()?;
    (key.to_sec1_point(true).as_bytes() == bytes).then_some(key)
}

/// Parses r ‖ s, and accepts only the lower s.
fn parse_low_s(bytes: &[u8]) -> Option<Ecdsa> {
    let signature = Ecdsa::from_slice(bytes).ok()?;
    (signature.normalize_s() == signature).then_some(signature)
}

/// Verifies r ‖ s ‖ v, and checks that the recovery ID v recovers exactly this key.
fn verify_recoverable(key: &Secp256k1Key, digest: &[u8], bytes: &[u8]) -> Option<()> {
    let (&v, signature) = bytes.split_last()?;
    let signature = parse_low_s(signature)?;
    let v = RecoveryId::from_byte(v).filter(|_| v <= 1)?;

    key.verify_prehash(digest, &signature).ok()?;
    let recovered = Secp256k1Key::recover_from_prehash(digest, &signature, v).ok()?;
    (recovered == *key).then_some(())
}

fn decode_ml_dsa(bytes: &[u8]) -> Option<Box<MlDsaKey<MlDsa65>>> {
    let bytes = EncodedVerifyingKey::<MlDsa65>::try_from(bytes).ok()?;
    Some(Box::new(MlDsaKey::decode(&bytes)))
}

fn ml_dsa_accepts(key: &MlDsaKey<MlDsa65>, message: &[u8], signature: &[u8]) -> Option<()> {
    let signature = ml_dsa::Signature::<MlDsa65>::try_from(signature).ok()?;
    key.verify_with_context(message, &[], &signature).then_some(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn signature(algorithm: Algorithm, bytes: &[u8]) -> Signature {
        Signature::new(algorithm, bytes)
    }

    #[test]
    fn verifier_rejects_a_small_order_ed25519_key() {
        let mut small = [0; 32];
        small[0] = 1;
        assert_eq!(
            Verifier::new(&PublicKey::ed25519(small)).err(),
            Some(InvalidKey(Algorithm::Ed25519))
        );
    }

    #[test]
    fn refuses_other_encodings_of_a_secp256k1_point() {
        let key = k256::ecdsa::SigningKey::from_slice(&[7; 32]).unwrap();
        let mut bytes = key.verifying_key().to_sec1_point(true).as_bytes().to_vec();
        for algorithm in [Algorithm::Secp256k1, Algorithm::Secp256k1Eth] {
            bytes[0] = 5;
            let compact = PublicKey::new(algorithm, bytes.clone()).unwrap();
            assert_eq!(Verifier::new(&compact).err(), Some(InvalidKey(algorithm)));
            bytes[0] = 2;
            assert!(Verifier::new(&PublicKey::new(algorithm, bytes.clone()).unwrap()).is_ok());
        }
    }

    #[test]
    fn secp256k1_accepts_only_low_s_signatures() {
        use k256::ecdsa::SigningKey;
        use k256::ecdsa::signature::hazmat::PrehashSigner as _;
        let key = SigningKey::from_slice(&[7; 32]).unwrap();
        let public = key.verifying_key().to_sec1_point(true);
        let digest = Sha256::digest(b"message");
        let signed: Ecdsa = key.sign_prehash(&digest).unwrap();
        let low = signed.normalize_s();
        let high = Ecdsa::from_scalars(low.r(), -low.s()).unwrap();

        let public = PublicKey::new(Algorithm::Secp256k1, public.as_bytes()).unwrap();
        let verifier = Verifier::new(&public).unwrap();

        let wrap = |ecdsa: &Ecdsa| signature(Algorithm::Secp256k1, &ecdsa.to_bytes());
        assert!(verifier.accepts(b"message", &wrap(&low)));
        assert!(!verifier.accepts(b"message", &wrap(&high)));
        assert!(!verifier.accepts(b"other", &wrap(&low)));
        assert!(!verifier.accepts(b"message", &signature(Algorithm::Ed25519, &low.to_bytes())));
    }

    #[test]
    fn secp256k1eth_accepts_only_the_matching_recovery_id() {
        use k256::ecdsa::SigningKey;
        let key = SigningKey::from_slice(&[9; 32]).unwrap();
        let public = key.verifying_key().to_sec1_point(true);
        let digest = Keccak256::digest(b"message");
        let (signed, v) = key.sign_prehash_recoverable(&digest);

        let public = PublicKey::new(Algorithm::Secp256k1Eth, public.as_bytes()).unwrap();
        let verifier = Verifier::new(&public).unwrap();

        let accepts_v = |v: u8| {
            let bytes = [signed.to_bytes().as_slice(), &[v]].concat();
            verifier.accepts(b"message", &signature(Algorithm::Secp256k1Eth, &bytes))
        };
        assert!(accepts_v(v.to_byte()));
        assert!(!accepts_v(1 - v.to_byte()));
        assert!(!accepts_v(v.to_byte() + 2) && !accepts_v(v.to_byte() + 27));
    }

    #[test]
    fn ml_dsa_65_accepts_only_signatures_with_an_empty_context() {
        use ml_dsa::{ExpandedSigningKey, Seed};
        let key = ExpandedSigningKey::<MlDsa65>::from_seed(&Seed::from([7; 32]));
        let encoded = key.verifying_key().encode();
        let public = PublicKey::new(Algorithm::MlDsa65, &encoded[..]).unwrap();
        let verifier = Verifier::new(&public).unwrap();

        let sign = |message: &[u8], context: &[u8]| {
            let bytes = key.sign_deterministic(message, context).unwrap().encode();
            signature(Algorithm::MlDsa65, &bytes)
        };

        let right = sign(b"message", b"");
        assert_eq!(right.as_bytes().len(), Algorithm::MlDsa65.signature_bytes());
        assert_eq!(right, sign(b"message", b""), "signing must be deterministic");
        assert!(verifier.accepts(b"message", &right));
        assert!(!verifier.accepts(b"other", &right));
        assert!(!verifier.accepts(b"message", &sign(b"message", b"context")));

        let mut changed = right.as_bytes().to_vec();
        changed[100] ^= 1;
        assert!(!verifier.accepts(b"message", &signature(Algorithm::MlDsa65, &changed)));
    }

    #[test]
    fn verifier_rejects_signatures_of_the_wrong_length() {
        use ed25519_dalek::Signer as _;
        use k256::ecdsa::SigningKey;
        let key = ed25519_dalek::SigningKey::from_bytes(&[3; 32]);
        let ecdsa = SigningKey::from_slice(&[3; 32]).unwrap();
        let point = ecdsa.verifying_key().to_sec1_point(true);
        let sign_digest = |digest: &[u8]| ecdsa.sign_prehash_recoverable(digest);
        let (plain, _) = sign_digest(&Sha256::digest(b"m"));
        let (eth, v) = sign_digest(&Keccak256::digest(b"m"));

        for (algorithm, public, right) in [
            (
                Algorithm::Ed25519,
                key.verifying_key().to_bytes().to_vec(),
                key.sign(b"m").to_bytes().to_vec(),
            ),
            (Algorithm::Secp256k1, point.as_bytes().to_vec(), plain.to_bytes().to_vec()),
            (
                Algorithm::Secp256k1Eth,
                point.as_bytes().to_vec(),
                [eth.to_bytes().as_slice(), &[v.to_byte()]].concat(),
            ),
        ] {
            let verifier = Verifier::new(&PublicKey::new(algorithm, public).unwrap()).unwrap();
            assert_eq!(right.len(), algorithm.signature_bytes());
            assert!(verifier.accepts(b"m", &signature(algorithm, &right)), "{algorithm}");
            for wrong in
                [&[][..], &right[1..], &right[..right.len() - 1], &[&right[..], &[0]].concat()]
            {
                assert!(!verifier.accepts(b"m", &signature(algorithm, wrong)), "{algorithm}");
            }
        }
    }

    #[test]
    fn verifier_rejects_an_invalid_secp256k1_point() {
        for algorithm in [Algorithm::Secp256k1, Algorithm::Secp256k1Eth] {
            let invalid = PublicKey::new(algorithm, vec![5; 33]).unwrap();
            assert_eq!(Verifier::new(&invalid).err(), Some(InvalidKey(algorithm)));
        }
    }
}
