//! BLS12-381 as CometBFT uses it: keys in G1, signatures in G2, the basic scheme.

use blst::BLST_ERROR;
use blst::min_pk;
use zeroize::Zeroizing;

use super::PublicKey;

/// The domain separation tag for hashing messages to G2. Ethereum's tag ends in `_POP_` instead.
const TAG: &[u8] = b"BLS_SIG_BLS12381G2_XMD:SHA-256_SSWU_RO_NUL_";

/// A private key, or a share of one. Wiped when dropped; it is neither `Clone` nor `Debug`.
pub struct BlsSecret(Box<min_pk::SecretKey>);

/// A public key, or a public share: a point of prime order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BlsKey(min_pk::PublicKey);

impl BlsSecret {
    /// Decodes 32 big-endian bytes. Returns `None` for zero and for values at or above the group
    /// order.
    pub fn from_bytes(bytes: &[u8]) -> Option<Self> {
        min_pk::SecretKey::from_bytes(bytes).ok().map(Box::new).map(Self)
    }

    /// The key's 32 big-endian bytes, wiped when dropped.
    pub fn to_bytes(&self) -> Zeroizing<[u8; 32]> {
        Zeroizing::new(self.0.to_bytes())
    }

    /// The matching public key.
    pub fn public_key(&self) -> PublicKey {
        BlsKey(self.0.sk_to_pk()).public_key()
    }

    /// Signs a message, and returns the compressed signature. BLS signatures are unique.
    pub fn sign(&self, message: &[u8]) -> [u8; 96] {
        self.0.sign(message, TAG, &[]).compress()
    }
}

impl BlsKey {
    /// Decodes a compressed or uncompressed point. Accepts only canonical encodings. Rejects the
    /// identity, for which signatures can be forged.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let key = min_pk::PublicKey::key_validate(bytes).ok()?;
        (key.serialize() == bytes || key.compress() == bytes).then_some(Self(key))
    }

    /// The key in CometBFT's uncompressed format.
    pub fn public_key(&self) -> PublicKey {
        PublicKey::bls12381(self.0.serialize())
    }

    /// Whether `signature` is the message's signature, in its canonical compressed encoding (I5).
    pub fn accepts(&self, message: &[u8], signature: &[u8]) -> bool {
        min_pk::Signature::uncompress(signature).is_ok_and(|point| {
            point.compress() == signature
                && point.verify(true, message, TAG, &[], &self.0, false) == BLST_ERROR::BLST_SUCCESS
        })
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use base64::Engine as _;
    use base64::engine::general_purpose::STANDARD as BASE64;
    use serde_json::Value;

    use super::*;
    use crate::types::{Algorithm, Signature, Verifier};

    /// A key that CometBFT generated, and the messages that CometBFT signed with it.
    pub(crate) struct Vector {
        pub(crate) private: [u8; 32],
        pub(crate) public: PublicKey,
        address: String,
        pub(crate) signed: Vec<(Vec<u8>, Vec<u8>)>,
    }

    pub(crate) fn vectors() -> Vec<Vector> {
        let all: Value = serde_json::from_str(include_str!("bls_vectors.json")).unwrap();
        let text = |value: &Value, field: &str| value[field].as_str().unwrap().to_owned();
        let signed = |entry: &Value| {
            (
                hex::decode(text(entry, "bytes")).unwrap(),
                hex::decode(text(entry, "signature")).unwrap(),
            )
        };
        let vector = |key: &Value| Vector {
            private: BASE64.decode(text(key, "priv_key")).unwrap().try_into().unwrap(),
            public: PublicKey::new(
                Algorithm::Bls12381,
                BASE64.decode(text(key, "pub_key")).unwrap(),
            )
            .unwrap(),
            address: text(key, "address"),
            signed: key["signed"].as_array().unwrap().iter().map(signed).collect(),
        };

        let vectors: Vec<Vector> = all["keys"].as_array().unwrap().iter().map(vector).collect();
        assert_eq!(vectors.iter().map(|key| key.signed.len()).sum::<usize>(), 8);
        vectors
    }

    #[test]
    fn bls_keys_addresses_and_signatures_match_cometbft() {
        for Vector { private, public, address, signed } in vectors() {
            let secret = BlsSecret::from_bytes(&private).unwrap();
            let verifier = Verifier::new(&public).unwrap();
            assert_eq!(
                (secret.public_key(), hex::encode_upper(public.address())),
                (public, address)
            );

            for (message, signature) in signed {
                assert_eq!(secret.sign(&message).as_slice(), signature);
                let signature = Signature::new(Algorithm::Bls12381, signature);
                assert!(
                    verifier.accepts(&message, &signature)
                        && !verifier.accepts(b"other", &signature)
                );
            }
        }
    }

    #[test]
    fn bls_rejects_the_identity_and_invalid_encodings() {
        let identity = |flags: u8| [&[flags][..], &[0; 95]].concat();
        assert_eq!(BlsKey::decode(&identity(0x40)), None);
        assert!(
            BlsSecret::from_bytes(&[0; 32]).is_none()
                && BlsSecret::from_bytes(&[0xff; 32]).is_none()
        );

        let secret = BlsSecret::from_bytes(&[7; 32]).unwrap();
        let key = BlsKey::decode(secret.public_key().as_bytes()).unwrap();
        assert_eq!(
            PublicKey::from_encoding(Algorithm::Bls12381, &key.0.compress()),
            Ok(secret.public_key())
        );
        assert_eq!(BlsKey::decode(&[key.0.compress(), [0; 48]].concat()), None);

        let uncompressed = min_pk::Signature::uncompress(&secret.sign(b"m")).unwrap().serialize();
        assert!(!key.accepts(b"m", &uncompressed) && !key.accepts(b"m", &identity(0xc0)));
    }
}
