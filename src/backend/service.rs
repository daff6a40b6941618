//! The receipts for signing the bytes of gRPC clients, which exist only for keys that no chain
//! uses.
//!
//! A client that could sign any bytes with a consensus key could sign a second block. Therefore the
//! bytes of a client reach a key only as a [`ServiceMessage`]. Only a [`ServiceKey`] creates it,
//! and a [`ServiceKey`] exists only for a public key that no chain uses.

use std::collections::BTreeMap;

use sha2::{Digest as _, Sha256};
use sha3::Keccak256;

use super::KeyFault;
use crate::types::{Algorithm, ChainId, KeyId, PublicKey, Signature, UnfitKey, Verifier};

/// Length of the digest that a secp256k1eth key signs over gRPC, in bytes.
pub const DIGEST_BYTES: usize = 32;

/// All keys that sign for a chain, or ever did from this home.
#[derive(Clone, Debug, Default)]
pub struct ConsensusKeys(BTreeMap<KeyId, ChainId>);

/// The receipt that no chain uses this public key.
///
/// ```
/// # use cosigner::backend::{ConsensusKeys, ServiceKey};
/// # use cosigner::types::{PublicKey, Verifier};
/// # fn receipt(public_key: PublicKey, verifier: Verifier, chains: &ConsensusKeys) -> ServiceKey {
/// ServiceKey::new(public_key, chains).unwrap()
/// # }
/// ```
/// ```compile_fail
/// # use cosigner::backend::{ConsensusKeys, ServiceKey};
/// # use cosigner::types::{PublicKey, Verifier};
/// # fn receipt(public_key: PublicKey, verifier: Verifier, chains: &ConsensusKeys) -> ServiceKey {
/// ServiceKey { public_key, verifier }
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct ServiceKey {
    public_key: PublicKey,
    verifier: Verifier,
}

/// The receipt that one key, which no chain uses, may sign these bytes.
///
/// ```
/// # use cosigner::backend::{ServiceKey, ServiceMessage};
/// # fn receipt(key: &ServiceKey, payload: Vec<u8>) -> ServiceMessage<'_> {
/// key.message(payload).unwrap()
/// # }
/// ```
/// ```compile_fail
/// # use cosigner::backend::{ServiceKey, ServiceMessage};
/// # fn receipt(key: &ServiceKey, payload: Vec<u8>) -> ServiceMessage<'_> {
/// ServiceMessage { key, payload }
/// # }
/// ```
#[derive(Debug)]
pub struct ServiceMessage<'k> {
    key: &'k ServiceKey,
    payload: Vec<u8>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ToSign<'m> {
    /// The message itself, for Ed25519.
    Message(&'m [u8]),
    /// A digest, which is not hashed again, for ECDSA.
    Digest([u8; DIGEST_BYTES]),
}

/// Why a key cannot be used over gRPC.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NotForService {
    #[error(
        "is the consensus key of chain {chain}, so any client that can sign with it could double \
         sign"
    )]
    Consensus { chain: ChainId },
    #[error("uses {0}, but the service only supports ed25519, secp256k1 and secp256k1eth")]
    Algorithm(Algorithm),
    #[error(transparent)]
    Unfit(#[from] UnfitKey),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("ECDSA_SECP256K1ETH payload must be a 32-byte digest")]
pub struct NotADigest;

/// Returns all public keys whose owner can sign for this one. The same point under another
/// algorithm has the same private key. Its negative counts as the same key too: a signature (r, s)
/// of −P over a digest e is the signature (r, −s) of P over −e.
fn equivalent_keys(key: &PublicKey) -> impl Iterator<Item = PublicKey> {
    let bytes = key.as_bytes();
    let mut negative = bytes.to_vec();
    let algorithms: &[Algorithm] = match key.algorithm() {
        Algorithm::Ed25519 => {
            // The sign of x is the highest bit of the last byte.
            if let Some(last) = negative.last_mut() {
                *last ^= 0x80;
            }
            &[Algorithm::Ed25519]
        }
        Algorithm::Secp256k1 | Algorithm::Secp256k1Eth => {
            // The first byte is 2 or 3, the sign of y.
            if let Some(first) = negative.first_mut() {
                *first ^= 0x01;
            }
            &[Algorithm::Secp256k1, Algorithm::Secp256k1Eth]
        }
        Algorithm::MlDsa65 => &[Algorithm::MlDsa65],
        Algorithm::Bls12381 => &[Algorithm::Bls12381],
    };
    [bytes.to_vec(), negative].into_iter().flat_map(move |bytes| {
        algorithms
            .iter()
            .filter_map(move |algorithm| PublicKey::new(*algorithm, bytes.clone()).ok())
    })
}

impl ConsensusKeys {
    pub fn new<'k>(keys: impl IntoIterator<Item = (&'k ChainId, &'k PublicKey)>) -> Self {
        Self(keys.into_iter().map(|(chain, key)| (key.id(), chain.clone())).collect())
    }

    /// Adds the keys of existing watermarks. A chain that was removed from the settings has signed,
    /// too.
    pub fn with_watermarks(mut self, keys: impl IntoIterator<Item = (KeyId, ChainId)>) -> Self {
        for (key, chain) in keys {
            self.0.entry(key).or_insert(chain);
        }
        self
    }

    /// The chain that uses this key or an equivalent one.
    pub fn chain_of(&self, key: &PublicKey) -> Option<&ChainId> {
        equivalent_keys(key).find_map(|key| self.0.get(&key.id()))
    }
}

impl ServiceKey {
    /// Accepts a key only if no chain uses it.
    pub fn new(public_key: PublicKey, chains: &ConsensusKeys) -> Result<Self, NotForService> {
        if let Some(chain) = chains.chain_of(&public_key) {
            return Err(NotForService::Consensus { chain: chain.clone() });
        }
        if matches!(public_key.algorithm(), Algorithm::MlDsa65 | Algorithm::Bls12381) {
            return Err(NotForService::Algorithm(public_key.algorithm()));
        }
        // This accepts only one encoding of each point. Another encoding could have passed the
        // check above.
        let verifier = Verifier::new(&public_key)?;
        Ok(Self { public_key, verifier })
    }

    pub const fn public_key(&self) -> &PublicKey {
        &self.public_key
    }

    /// Accepts a payload to be signed with this key.
    /// Fails if this key signs digests.
    pub fn message(&self, payload: Vec<u8>) -> Result<ServiceMessage<'_>, NotADigest> {
        let wants_digest = self.public_key.algorithm() == Algorithm::Secp256k1Eth;
        match wants_digest && payload.len() != DIGEST_BYTES {
            true => Err(NotADigest),
            false => Ok(ServiceMessage { key: self, payload }),
        }
    }
}

impl ServiceMessage<'_> {
    /// Returns what `key` must sign. `key` must be the one of the receipt. There is no other access
    /// to the bytes.
    /// Fails with [`KeyFault::WrongKey`] if the receipt belongs to another key.
    pub fn to_sign(&self, key: &PublicKey) -> Result<ToSign<'_>, KeyFault> {
        KeyFault::check_key(Some(&self.key.public_key), key)?;
        match key.algorithm() {
            Algorithm::Secp256k1Eth => {
                let digest = self.payload.as_slice().try_into().map(ToSign::Digest);
                digest.map_err(|_| KeyFault::Other(NotADigest.to_string()))
            }
            algorithm => Ok(ToSign::of(algorithm, &self.payload)),
        }
    }

    /// Whether this is a valid signature of this message in the form that the service promises.
    pub fn accepts(&self, signature: &Signature) -> bool {
        let ServiceKey { public_key, verifier } = self.key;
        self.to_sign(public_key).is_ok_and(|what| what.accepted(verifier, signature))
    }
}

impl<'m> ToSign<'m> {
    pub(super) fn of(algorithm: Algorithm, message: &'m [u8]) -> Self {
        match algorithm {
            Algorithm::Secp256k1 => Self::Digest(Sha256::digest(message).into()),
            Algorithm::Secp256k1Eth => Self::Digest(Keccak256::digest(message).into()),
            Algorithm::Ed25519 | Algorithm::MlDsa65 | Algorithm::Bls12381 => Self::Message(message),
        }
    }

    pub(super) fn accepted(&self, verifier: &Verifier, signature: &Signature) -> bool {
        match self {
            Self::Message(message) => verifier.accepts(message, signature),
            Self::Digest(digest) => verifier.accepts_digest(digest, signature),
        }
    }
}

#[cfg(test)]
mod tests {
    use k256::ecdsa::SigningKey;

    use k256::ecdsa::Signature as Ecdsa;

    use super::*;

    fn secp256k1(algorithm: Algorithm, seed: u8) -> PublicKey {
        let key = SigningKey::from_slice(&[seed; 32]).unwrap();
        let point = key.verifying_key().to_sec1_point(true);
        PublicKey::new(algorithm, point.as_bytes()).unwrap()
    }

    fn ed25519(seed: u8) -> PublicKey {
        let key = ed25519_dalek::SigningKey::from_bytes(&[seed; 32]);
        PublicKey::ed25519(key.verifying_key().to_bytes())
    }

    fn chains(keys: &[PublicKey]) -> ConsensusKeys {
        let chain = ChainId::new("test-chain-1").unwrap();
        ConsensusKeys::new(keys.iter().map(|key| (&chain, key)))
    }

    #[test]
    fn a_consensus_key_is_refused_under_every_name_that_its_point_has() {
        use Algorithm::{Secp256k1, Secp256k1Eth};
        let used = [ed25519(1), secp256k1(Secp256k1, 2), secp256k1(Secp256k1Eth, 3)];
        let settings = chains(&used);
        let chain = ChainId::new("test-chain-1").unwrap();
        let watermarks = used.iter().map(|key| (key.id(), chain.clone()));
        for chains in [settings, ConsensusKeys::default().with_watermarks(watermarks)] {
            refuses_all_names(&chains);
        }
    }

    fn refuses_all_names(chains: &ConsensusKeys) {
        use Algorithm::{Secp256k1, Secp256k1Eth};
        let refused = |key: PublicKey| {
            let found = ServiceKey::new(key, chains).err();
            matches!(found, Some(NotForService::Consensus { .. }))
        };
        assert!(refused(ed25519(1)));
        for algorithm in [Secp256k1, Secp256k1Eth] {
            for seed in [2, 3] {
                let key = secp256k1(algorithm, seed);
                let mut negative = key.as_bytes().to_vec();
                negative[0] ^= 1;
                assert!(refused(PublicKey::new(algorithm, negative).unwrap()));
                assert!(refused(key));
            }
            assert!(ServiceKey::new(secp256k1(algorithm, 4), chains).is_ok());
        }
        let mut negative: [u8; 32] = ed25519(1).as_bytes().try_into().unwrap();
        negative[31] ^= 0x80;
        assert!(refused(PublicKey::ed25519(negative)));
        assert!(ServiceKey::new(ed25519(4), chains).is_ok());
    }

    #[test]
    fn refuses_ml_dsa_and_what_is_no_point() {
        let none = ConsensusKeys::default();
        let lattice = PublicKey::new(Algorithm::MlDsa65, vec![1; 1952]).unwrap();
        let refused = ServiceKey::new(lattice, &none).unwrap_err();
        assert_eq!(refused, NotForService::Algorithm(Algorithm::MlDsa65));
        let no_point = PublicKey::new(Algorithm::Secp256k1, vec![2; 33]);
        let no_point = no_point.map(|key| PublicKey::new(key.algorithm(), [[9; 33]].concat()));
        let refused = ServiceKey::new(no_point.unwrap().unwrap(), &none).unwrap_err();
        assert!(matches!(refused, NotForService::Unfit(_)));
    }

    #[test]
    fn a_receipt_of_one_key_opens_nothing_for_another() {
        let none = ConsensusKeys::default();
        let key = ServiceKey::new(ed25519(1), &none).unwrap();
        let message = key.message(b"bytes".to_vec()).unwrap();
        assert_eq!(message.to_sign(&ed25519(1)).unwrap(), ToSign::Message(b"bytes"));
        assert!(matches!(message.to_sign(&ed25519(2)), Err(KeyFault::WrongKey { .. })));
    }

    #[test]
    fn secp256k1_is_hashed_here_and_a_digest_of_secp256k1eth_is_not() {
        let none = ConsensusKeys::default();
        let plain = secp256k1(Algorithm::Secp256k1, 1);
        let key = ServiceKey::new(plain.clone(), &none).unwrap();
        let message = key.message(b"bytes".to_vec()).unwrap();
        let digest = ToSign::Digest(Sha256::digest(b"bytes").into());
        assert_eq!(message.to_sign(&plain).unwrap(), digest);
        let eth = secp256k1(Algorithm::Secp256k1Eth, 1);
        let key = ServiceKey::new(eth.clone(), &none).unwrap();
        let message = key.message(vec![7; 32]).unwrap();
        assert_eq!(message.to_sign(&eth).unwrap(), ToSign::Digest([7; 32]));
        for length in [0, 31, 33, 64] {
            assert!(matches!(key.message(vec![7; length]), Err(NotADigest)));
        }
    }

    #[test]
    fn a_signature_of_a_digest_counts_with_the_lower_s_and_the_v_of_its_key() {
        let none = ConsensusKeys::default();
        let key = ServiceKey::new(secp256k1(Algorithm::Secp256k1Eth, 5), &none).unwrap();
        let message = key.message(vec![7; 32]).unwrap();
        let signer = SigningKey::from_slice(&[5; 32]).unwrap();
        let (made, v) = signer.sign_prehash_recoverable(&[7; 32]);
        let accepts = |bytes: &[u8], v: u8| {
            let bytes = [bytes, &[v]].concat();
            message.accepts(&Signature::new(Algorithm::Secp256k1Eth, bytes))
        };
        let v = v.to_byte();
        assert!(accepts(&made.to_bytes(), v));
        assert!(!accepts(&made.to_bytes(), 1 - v) && !accepts(&made.to_bytes(), v + 27));
        let high = Ecdsa::from_scalars(made.r(), -made.s()).unwrap();
        assert!(!accepts(&high.to_bytes(), v) && !accepts(&high.to_bytes(), 1 - v));
    }
}
