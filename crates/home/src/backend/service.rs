//! Prevents gRPC clients from signing with a consensus key.
//!
//! A client that could sign arbitrary bytes with a consensus key could double sign. So a client's
//! payload reaches a key only as a [`ServiceMessage`]. Only a [`ServiceKey`] can create one, and a
//! [`ServiceKey`] exists only for a public key that no chain uses.
//!
//! That check covers only the chains that this home directory knows from its settings and
//! watermarks. The key may belong to another signer, so no vote or proposal becomes a
//! [`ServiceMessage`] either. A secp256k1eth key signs digests, in which a vote cannot be recognised.

use std::collections::BTreeMap;

use cosigner_core::privval::is_vote_or_proposal;
use cosigner_core::types::{Algorithm, ChainId, InvalidKey, KeyId, PublicKey, Signature, Verifier};
use sha2::{Digest as _, Sha256};
use sha3::Keccak256;

use super::KeyFault;

/// Length of the digest that a secp256k1eth key signs over gRPC, in bytes.
pub const DIGEST_BYTES: usize = 32;

/// The keys that sign for a chain, or have done so from this home directory.
#[derive(Clone, Debug, Default)]
pub struct ConsensusKeys(BTreeMap<KeyId, ChainId>);

/// The receipt that no chain uses this public key.
///
/// ```
/// # use cosigner_home::backend::{ConsensusKeys, ServiceKey};
/// # use cosigner_core::types::{PublicKey, Verifier};
/// # fn receipt(public_key: PublicKey, verifier: Verifier, chains: &ConsensusKeys) -> ServiceKey {
/// ServiceKey::new(public_key, chains).unwrap()
/// # }
/// ```
/// ```compile_fail
/// # use cosigner_home::backend::{ConsensusKeys, ServiceKey};
/// # use cosigner_core::types::{PublicKey, Verifier};
/// # fn receipt(public_key: PublicKey, verifier: Verifier, chains: &ConsensusKeys) -> ServiceKey {
/// ServiceKey { public_key, verifier }
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct ServiceKey {
    public_key: PublicKey,
    verifier: Verifier,
}

/// The receipt that allows one [`ServiceKey`] to sign this payload.
///
/// ```
/// # use cosigner_home::backend::{ServiceKey, ServiceMessage};
/// # fn receipt(key: &ServiceKey, payload: Vec<u8>) -> ServiceMessage<'_> {
/// key.message(payload).unwrap()
/// # }
/// ```
/// ```compile_fail
/// # use cosigner_home::backend::{ServiceKey, ServiceMessage};
/// # fn receipt(key: &ServiceKey, payload: Vec<u8>) -> ServiceMessage<'_> {
/// ServiceMessage { key, payload }
/// # }
/// ```
#[derive(Debug)]
pub struct ServiceMessage<'k> {
    key: &'k ServiceKey,
    payload: Vec<u8>,
}

/// The input to a backend's signing operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ToSign<'m> {
    /// The message itself, for Ed25519, ML-DSA and BLS.
    Message(&'m [u8]),
    /// A digest, which is not hashed again, for ECDSA.
    Digest([u8; DIGEST_BYTES]),
}

/// Why a key cannot be used over gRPC.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ServiceKeyError {
    #[error(
        "is the consensus key of chain {chain}, so any client that can sign with it could double \
         sign"
    )]
    Consensus { chain: ChainId },
    #[error("uses {0}, but the service only supports ed25519, secp256k1 and secp256k1eth")]
    Algorithm(Algorithm),
    #[error(transparent)]
    InvalidKey(#[from] InvalidKey),
}

/// Why a payload is not signed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PayloadError {
    #[error("ECDSA_SECP256K1ETH payload must be a 32-byte digest")]
    NotADigest,
    #[error("payload is a CometBFT vote or proposal, which the service never signs")]
    Consensus,
}

/// Returns every public key whose owner can also sign for `key`. The same point under another
/// algorithm has the same private key. The negated point is equivalent too: a signature (r, s) by
/// −P over a digest e is the signature (r, −s) by P over −e.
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

    /// Adds the keys of existing watermarks, which cover chains that have been removed from the
    /// settings.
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
    pub fn new(public_key: PublicKey, chains: &ConsensusKeys) -> Result<Self, ServiceKeyError> {
        if let Some(chain) = chains.chain_of(&public_key) {
            return Err(ServiceKeyError::Consensus { chain: chain.clone() });
        }
        if matches!(public_key.algorithm(), Algorithm::MlDsa65 | Algorithm::Bls12381) {
            return Err(ServiceKeyError::Algorithm(public_key.algorithm()));
        }

        // The verifier accepts only one encoding of each point. A different encoding of a consensus
        // key could have passed the check above.
        let verifier = Verifier::new(&public_key)?;
        Ok(Self { public_key, verifier })
    }

    pub const fn public_key(&self) -> &PublicKey {
        &self.public_key
    }

    /// Accepts a payload for signing with this key.
    pub fn message(&self, payload: Vec<u8>) -> Result<ServiceMessage<'_>, PayloadError> {
        let wants_digest = self.public_key.algorithm() == Algorithm::Secp256k1Eth;
        if wants_digest && payload.len() != DIGEST_BYTES {
            return Err(PayloadError::NotADigest);
        }
        // A node verifies only sign bytes that it has encoded itself, so an exact match is enough.
        // The wider check of raw bytes would refuse some ordinary payloads.
        if is_vote_or_proposal(&payload) {
            return Err(PayloadError::Consensus);
        }

        Ok(ServiceMessage { key: self, payload })
    }
}

impl ServiceMessage<'_> {
    /// Returns what `key` must sign. This is the only access to the payload. Fails with
    /// [`KeyFault::WrongKey`] if the receipt belongs to another key.
    pub fn to_sign(&self, key: &PublicKey) -> Result<ToSign<'_>, KeyFault> {
        KeyFault::check_key(Some(&self.key.public_key), key)?;

        match key.algorithm() {
            Algorithm::Secp256k1Eth => {
                let digest = self.payload.as_slice().try_into().map(ToSign::Digest);
                digest.map_err(|_| KeyFault::Other(PayloadError::NotADigest.to_string()))
            }
            algorithm => Ok(ToSign::new(algorithm, &self.payload)),
        }
    }

    /// Whether `signature` is valid for this message, and is in the format that the service
    /// promises.
    pub fn accepts(&self, signature: &Signature) -> bool {
        let ServiceKey { public_key, verifier } = self.key;
        self.to_sign(public_key).is_ok_and(|input| input.verify(verifier, signature))
    }
}

impl<'m> ToSign<'m> {
    /// Hashes the message if the algorithm signs digests.
    pub(super) fn new(algorithm: Algorithm, message: &'m [u8]) -> Self {
        match algorithm {
            Algorithm::Secp256k1 => Self::Digest(Sha256::digest(message).into()),
            Algorithm::Secp256k1Eth => Self::Digest(Keccak256::digest(message).into()),
            Algorithm::Ed25519 | Algorithm::MlDsa65 | Algorithm::Bls12381 => Self::Message(message),
        }
    }

    pub(super) fn verify(&self, verifier: &Verifier, signature: &Signature) -> bool {
        match self {
            Self::Message(message) => verifier.accepts(message, signature),
            Self::Digest(digest) => verifier.accepts_digest(digest, signature),
        }
    }
}

#[cfg(test)]
mod tests {
    use cosigner_core::privval::{
        BlockId, Fields, Proposal, Vote, VoteEncoding, VoteKind, delimited,
    };
    use cosigner_core::types::{Height, Round, Timestamp};
    use k256::ecdsa::{Signature as Ecdsa, SigningKey};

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
    fn consensus_key_is_refused_as_a_service_key_under_any_algorithm() {
        use Algorithm::{Secp256k1, Secp256k1Eth};
        let used = [ed25519(1), secp256k1(Secp256k1, 2), secp256k1(Secp256k1Eth, 3)];
        let settings = chains(&used);
        let chain = ChainId::new("test-chain-1").unwrap();
        let watermarks = used.iter().map(|key| (key.id(), chain.clone()));

        for chains in [settings, ConsensusKeys::default().with_watermarks(watermarks)] {
            assert_refuses_equivalent_keys(&chains);
        }
    }

    fn assert_refuses_equivalent_keys(chains: &ConsensusKeys) {
        use Algorithm::{Secp256k1, Secp256k1Eth};
        let refused = |key: PublicKey| {
            let found = ServiceKey::new(key, chains).err();
            matches!(found, Some(ServiceKeyError::Consensus { .. }))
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
    fn service_key_refuses_ml_dsa_and_invalid_points() {
        let no_chains = ConsensusKeys::default();
        let lattice = PublicKey::new(Algorithm::MlDsa65, vec![1; 1952]).unwrap();
        let refused = ServiceKey::new(lattice, &no_chains).unwrap_err();
        assert_eq!(refused, ServiceKeyError::Algorithm(Algorithm::MlDsa65));

        let no_point = PublicKey::new(Algorithm::Secp256k1, vec![2; 33]);
        let no_point = no_point.map(|key| PublicKey::new(key.algorithm(), [[9; 33]].concat()));
        let refused = ServiceKey::new(no_point.unwrap().unwrap(), &no_chains).unwrap_err();
        assert!(matches!(refused, ServiceKeyError::InvalidKey(_)));
    }

    #[test]
    fn service_key_signs_no_vote_or_proposal_of_an_unknown_chain() {
        let chain = ChainId::new("another-signers-1").unwrap();
        let (height, round) = (Height::new(7).unwrap(), Round::new(0).unwrap());
        let timestamp = Timestamp::new(1_704_164_645, 6).unwrap();
        let block_id = BlockId::new(Some([1; 32]), 1, Some([2; 32]));
        let vote = |kind, block_id| Fields::Vote(Vote { kind, height, round, block_id, timestamp });
        let messages = [
            vote(VoteKind::Prevote, None),
            vote(VoteKind::Precommit, block_id.clone()),
            Fields::Proposal(Proposal { height, round, pol_round: -1, block_id, timestamp }),
        ];

        for key in [ed25519(1), secp256k1(Algorithm::Secp256k1, 1)] {
            let key = ServiceKey::new(key, &ConsensusKeys::default()).unwrap();
            for encoding in VoteEncoding::ALL {
                for fields in &messages {
                    let refused = key.message(encoding.sign_bytes(&chain, fields)).err();
                    assert_eq!(refused, Some(PayloadError::Consensus), "{encoding} {fields:?}");
                }
            }
            assert!(key.message(delimited(b"\x08\x01\x12\x05price")).is_ok(), "other protobuf");
        }
    }

    #[test]
    fn service_message_cannot_be_signed_with_another_key() {
        let no_chains = ConsensusKeys::default();
        let key = ServiceKey::new(ed25519(1), &no_chains).unwrap();
        let message = key.message(b"bytes".to_vec()).unwrap();
        assert_eq!(message.to_sign(&ed25519(1)).unwrap(), ToSign::Message(b"bytes"));
        assert!(matches!(message.to_sign(&ed25519(2)), Err(KeyFault::WrongKey { .. })));
    }

    #[test]
    fn secp256k1_payload_is_hashed_and_secp256k1eth_requires_a_digest() {
        let no_chains = ConsensusKeys::default();
        let plain = secp256k1(Algorithm::Secp256k1, 1);
        let key = ServiceKey::new(plain.clone(), &no_chains).unwrap();
        let message = key.message(b"bytes".to_vec()).unwrap();
        let digest = ToSign::Digest(Sha256::digest(b"bytes").into());
        assert_eq!(message.to_sign(&plain).unwrap(), digest);

        let eth = secp256k1(Algorithm::Secp256k1Eth, 1);
        let key = ServiceKey::new(eth.clone(), &no_chains).unwrap();
        let message = key.message(vec![7; 32]).unwrap();
        assert_eq!(message.to_sign(&eth).unwrap(), ToSign::Digest([7; 32]));

        for length in [0, 31, 33, 64] {
            assert!(matches!(key.message(vec![7; length]), Err(PayloadError::NotADigest)));
        }
    }

    #[test]
    fn digest_signature_requires_low_s_and_the_correct_v() {
        let no_chains = ConsensusKeys::default();
        let key = ServiceKey::new(secp256k1(Algorithm::Secp256k1Eth, 5), &no_chains).unwrap();
        let message = key.message(vec![7; 32]).unwrap();
        let signer = SigningKey::from_slice(&[5; 32]).unwrap();
        let (signature, v) = signer.sign_prehash_recoverable(&[7; 32]);
        let accepts = |bytes: &[u8], v: u8| {
            let bytes = [bytes, &[v]].concat();
            message.accepts(&Signature::new(Algorithm::Secp256k1Eth, bytes))
        };

        let v = v.to_byte();
        assert!(accepts(&signature.to_bytes(), v));
        assert!(!accepts(&signature.to_bytes(), 1 - v) && !accepts(&signature.to_bytes(), v + 27));
        let high = Ecdsa::from_scalars(signature.r(), -signature.s()).unwrap();
        assert!(!accepts(&high.to_bytes(), v) && !accepts(&high.to_bytes(), 1 - v));
    }
}
