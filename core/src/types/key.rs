//! Public keys, their IDs and addresses, and signatures.

mod shown;

use std::fmt;
use std::str::FromStr;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use k256::elliptic_curve::sec1::ToSec1Point as _;
use ripemd::Ripemd160;
use sha2::{Digest as _, Sha256};
use sha3::Keccak256;

use super::BlsKey;

/// The signature algorithm of a consensus key. Only Ed25519 and BLS12-381 keys can be split.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Algorithm {
    /// Pure Ed25519 (RFC 8032): 32-byte keys, 64-byte signatures.
    Ed25519,
    /// ECDSA over secp256k1 of SHA-256: 33-byte keys, signatures r ‖ s with the lower s.
    Secp256k1,
    /// ECDSA over secp256k1 of Keccak-256: 33-byte keys, signatures r ‖ s ‖ v with v 0 or 1.
    Secp256k1Eth,
    /// ML-DSA-65 (FIPS 204), pure, with an empty context: 1952-byte keys, 3309-byte signatures.
    MlDsa65,
    /// BLS over BLS12-381 with the basic scheme: uncompressed 96-byte keys in G1, 96-byte
    /// signatures in G2.
    Bls12381,
}

/// A consensus public key: algorithm and encoded bytes.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct PublicKey {
    algorithm: Algorithm,
    bytes: Vec<u8>,
}

/// Identifies a key in records and messages: the SHA-256 hash of its type and bytes.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct KeyId([u8; 32]);

/// Signature bytes and their algorithm. This type does not imply that the signature is valid.
#[derive(Clone, PartialEq, Eq, Hash)]
pub struct Signature {
    algorithm: Algorithm,
    bytes: Vec<u8>,
}

/// Why a public key is invalid.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PublicKeyError {
    /// The encoding has the wrong length for the algorithm.
    #[error("{algorithm} public keys have {expected} bytes, not {found}")]
    Length {
        /// Algorithm the key was given for.
        algorithm: Algorithm,
        /// The algorithm's key length, in bytes.
        expected: usize,
        /// Length found, in bytes.
        found: usize,
    },
    /// The encoding has the right length, but is not a point on the curve.
    #[error("these bytes are not a valid {0} public key")]
    NoPoint(Algorithm),
    /// The key type is unknown.
    #[error("unknown key type {0:?}")]
    UnknownType(String),
}

/// The text is not the name of a supported algorithm.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "expected an algorithm (ed25519, secp256k1, secp256k1eth, ml_dsa_65 or bls12_381), found {0:?}"
)]
pub struct UnknownAlgorithm(pub String);

impl Algorithm {
    /// Every supported algorithm.
    pub const ALL: [Self; 5] =
        [Self::Ed25519, Self::Secp256k1, Self::Secp256k1Eth, Self::MlDsa65, Self::Bls12381];

    /// CometBFT's name of the key type (`crypto/ed25519`, `KeyType`).
    pub const fn name(self) -> &'static str {
        match self {
            Self::Ed25519 => "ed25519",
            Self::Secp256k1 => "secp256k1",
            Self::Secp256k1Eth => "secp256k1eth",
            Self::MlDsa65 => "ml_dsa_65",
            Self::Bls12381 => "bls12_381",
        }
    }

    /// Looks up an algorithm by CometBFT's name for it.
    ///
    /// # Errors
    /// [`PublicKeyError::UnknownType`].
    pub fn from_name(name: &str) -> Result<Self, PublicKeyError> {
        Self::ALL
            .into_iter()
            .find(|algorithm| algorithm.name() == name)
            .ok_or_else(|| PublicKeyError::UnknownType(name.to_owned()))
    }

    /// Length of an encoded public key, in bytes.
    pub const fn public_key_bytes(self) -> usize {
        match self {
            Self::Ed25519 => 32,
            Self::Secp256k1 | Self::Secp256k1Eth => 33,
            Self::MlDsa65 => 1952,
            Self::Bls12381 => 96,
        }
    }

    /// Length of a public share, in bytes; `None` if such keys cannot be split.
    pub const fn public_share_bytes(self) -> Option<usize> {
        match self {
            Self::Ed25519 => Some(32),
            Self::Bls12381 => Some(48),
            Self::Secp256k1 | Self::Secp256k1Eth | Self::MlDsa65 => None,
        }
    }

    /// Length of a signature, in bytes.
    pub const fn signature_bytes(self) -> usize {
        match self {
            Self::Ed25519 | Self::Secp256k1 => 64,
            Self::Secp256k1Eth => 65,
            Self::MlDsa65 => 3309,
            Self::Bls12381 => 96,
        }
    }
}

/// Parses an operator's input: CometBFT's name, or the alias `mldsa65`.
impl FromStr for Algorithm {
    type Err = UnknownAlgorithm;

    fn from_str(text: &str) -> Result<Self, UnknownAlgorithm> {
        match text {
            "mldsa65" => Ok(Self::MlDsa65),
            name => Self::from_name(name).map_err(|_| UnknownAlgorithm(name.to_owned())),
        }
    }
}

impl PublicKey {
    /// Wraps an encoded key, and checks only its length. The point is validated when the key is
    /// decoded for verification.
    ///
    /// # Errors
    /// [`PublicKeyError::Length`].
    pub fn new(algorithm: Algorithm, bytes: impl Into<Vec<u8>>) -> Result<Self, PublicKeyError> {
        let bytes = bytes.into();
        let expected = algorithm.public_key_bytes();
        if bytes.len() != expected {
            return Err(PublicKeyError::Length { algorithm, expected, found: bytes.len() });
        }
        Ok(Self { algorithm, bytes })
    }

    /// Like [`PublicKey::new`], but also accepts other encodings that chains, tokens and services
    /// use: an uncompressed secp256k1 key (65 bytes, starting with 4), or a compressed BLS12-381
    /// key.
    ///
    /// # Errors
    /// [`PublicKeyError::Length`], [`PublicKeyError::NoPoint`].
    pub fn from_encoding(algorithm: Algorithm, bytes: &[u8]) -> Result<Self, PublicKeyError> {
        match algorithm {
            Algorithm::Secp256k1 | Algorithm::Secp256k1Eth if bytes.len() == 65 => {
                let point = k256::PublicKey::from_sec1_bytes(bytes)
                    .map_err(|_| PublicKeyError::NoPoint(algorithm))?;
                Self::new(algorithm, point.to_sec1_point(true).as_bytes())
            }
            Algorithm::Bls12381 if bytes.len() == 48 => BlsKey::decode(bytes)
                .map(|key| key.public_key())
                .ok_or(PublicKeyError::NoPoint(algorithm)),
            _ => Self::new(algorithm, bytes),
        }
    }

    /// An Ed25519 key.
    #[must_use]
    pub fn ed25519(bytes: [u8; 32]) -> Self {
        Self { algorithm: Algorithm::Ed25519, bytes: bytes.to_vec() }
    }

    /// A BLS12-381 key, uncompressed.
    #[must_use]
    pub fn bls12381(bytes: [u8; 96]) -> Self {
        Self { algorithm: Algorithm::Bls12381, bytes: bytes.to_vec() }
    }

    /// Wraps an Ed25519 or BLS12-381 key, the two types that can be split. The length determines
    /// the type.
    pub fn splittable(bytes: &[u8]) -> Option<Self> {
        bytes.try_into().map(Self::ed25519).or_else(|_| bytes.try_into().map(Self::bls12381)).ok()
    }

    /// The key's algorithm.
    pub const fn algorithm(&self) -> Algorithm {
        self.algorithm
    }

    /// The key's encoding.
    pub fn as_bytes(&self) -> &[u8] {
        &self.bytes
    }

    /// The bytes in base64, as chains and configuration files show a public key.
    pub fn base64(&self) -> String {
        BASE64.encode(&self.bytes)
    }

    /// The ID of this key in records and messages: SHA-256(type ‖ bytes).
    pub fn id(&self) -> KeyId {
        let digest = Sha256::new()
            .chain_update(self.algorithm.name().as_bytes())
            .chain_update(&self.bytes)
            .finalize();
        KeyId(digest.into())
    }

    /// The 20-byte validator address, as CometBFT derives it for the algorithm. For Ed25519, it is
    /// the first 20 bytes of the key's SHA-256 hash (`crypto/ed25519`, `Address`).
    pub fn address(&self) -> [u8; 20] {
        match self.algorithm {
            Algorithm::Ed25519 | Algorithm::MlDsa65 | Algorithm::Bls12381 => {
                Sha256::digest(&self.bytes).first_chunk().copied().unwrap_or_default()
            }
            Algorithm::Secp256k1 => Ripemd160::digest(Sha256::digest(&self.bytes)).into(),
            Algorithm::Secp256k1Eth => {
                // An invalid point has no Ethereum address. A placeholder is harmless, because
                // nothing can sign for such a key.
                let point = self.uncompressed().unwrap_or([0; 65]);
                let digest = Keccak256::digest(point.split_at(1).1);
                digest.last_chunk().copied().unwrap_or_default()
            }
        }
    }

    /// The uncompressed form of a secp256k1 key (65 bytes, starting with 4), which v2 uses for
    /// secp256k1eth. Returns `None` for other algorithms and for invalid points.
    pub fn uncompressed(&self) -> Option<[u8; 65]> {
        match self.algorithm {
            Algorithm::Secp256k1 | Algorithm::Secp256k1Eth => {
                let key = k256::PublicKey::from_sec1_bytes(&self.bytes).ok()?;
                key.to_sec1_point(false).as_bytes().try_into().ok()
            }
            Algorithm::Ed25519 | Algorithm::MlDsa65 | Algorithm::Bls12381 => None,
        }
    }
}

impl KeyId {
    /// Wraps an ID that was read from a record or message.
    pub const fn from_bytes(bytes: [u8; 32]) -> Self {
        Self(bytes)
    }

    /// The 32 bytes.
    pub const fn as_bytes(&self) -> &[u8; 32] {
        &self.0
    }
}

impl Signature {
    /// Wraps signature bytes without validating them.
    pub fn new(algorithm: Algorithm, bytes: impl Into<Vec<u8>>) -> Self {
        Self { algorithm, bytes: bytes.into() }
    }

    /// The algorithm that the signature claims to use.
    pub const fn algorithm(&self) -> Algorithm {
        self.algorithm
    }

    /// The encoding.
    pub fn as_bytes(&self) -> &[u8] {
        &self.bytes
    }
}

impl fmt::Display for Algorithm {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl fmt::Debug for PublicKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.algorithm, hex::encode(&self.bytes))
    }
}

impl fmt::Debug for KeyId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&hex::encode(self.0))
    }
}

impl fmt::Display for KeyId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&hex::encode(self.0))
    }
}

impl fmt::Debug for Signature {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.algorithm, hex::encode(&self.bytes))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Key of the seed 00..1f, as CometBFT v0.38.25 derives it.
    fn key() -> PublicKey {
        let bytes = hex::decode("03a107bff3ce10be1d70dd18e74bc09967e4d6309ba50d5f1ddc8664125531b8");
        PublicKey::new(Algorithm::Ed25519, bytes.unwrap()).unwrap()
    }

    #[test]
    fn ed25519_address_matches_cometbft() {
        assert_eq!(hex::encode_upper(key().address()), "56475AA75463474C0285DF5DBF2BCAB73DA65135");
    }

    /// The secp256k1 point of the private key 1, the curve's generator.
    fn generator(algorithm: Algorithm) -> PublicKey {
        let bytes = "0279be667ef9dcbbac55a06295ce870b07029bfcdb2dce28d959f2815b16f81798";
        PublicKey::new(algorithm, hex::decode(bytes).unwrap()).unwrap()
    }

    #[test]
    fn address_derivation_depends_on_the_algorithm() {
        // Bitcoin's and Ethereum's well-known addresses of the private key 1.
        for (algorithm, address) in [
            (Algorithm::Secp256k1, "751e76e8199196d454941c45d1b3a323f1433bd6"),
            (Algorithm::Secp256k1Eth, "7e5f4552091a69125d5dfcb7b8c2659029395bdf"),
        ] {
            assert_eq!(hex::encode(generator(algorithm).address()), address, "{algorithm}");
        }

        let key = PublicKey::new(Algorithm::MlDsa65, vec![7; 1952]).unwrap();
        let expected = Sha256::digest([7; 1952]);
        assert_eq!(key.address(), expected[..20]);

        // Different key bytes give a different address.
        let other = PublicKey::new(Algorithm::Secp256k1Eth, vec![2; 33]).unwrap();
        assert_ne!(other.address(), generator(Algorithm::Secp256k1Eth).address());
    }

    #[test]
    fn secp256k1_keys_round_trip_through_uncompressed_encoding() {
        for algorithm in [Algorithm::Secp256k1, Algorithm::Secp256k1Eth] {
            let key = generator(algorithm);
            let long = key.uncompressed().unwrap();
            assert_eq!(long[0], 4);
            assert_eq!(PublicKey::from_encoding(algorithm, &long).as_ref(), Ok(&key));
            assert_eq!(PublicKey::from_encoding(algorithm, key.as_bytes()).as_ref(), Ok(&key));

            let mut off_curve = long;
            off_curve[64] ^= 1;
            let refused = PublicKey::from_encoding(algorithm, &off_curve);
            assert_eq!(refused, Err(PublicKeyError::NoPoint(algorithm)));
        }

        assert_eq!(key().uncompressed(), None);
        let refused = PublicKey::from_encoding(Algorithm::Ed25519, &[4; 65]);
        assert!(matches!(refused, Err(PublicKeyError::Length { found: 65, .. })));
    }

    #[test]
    fn algorithm_names_round_trip_and_parsing_accepts_an_alias() {
        for algorithm in Algorithm::ALL {
            assert_eq!(algorithm.name().parse(), Ok(algorithm));
            assert_eq!(Algorithm::from_name(algorithm.name()), Ok(algorithm));
        }
        assert_eq!("mldsa65".parse(), Ok(Algorithm::MlDsa65));
        assert!(Algorithm::from_name("mldsa65").is_err(), "the alias is not valid on the wire");
        assert_eq!("rsa".parse::<Algorithm>(), Err(UnknownAlgorithm("rsa".to_owned())));
    }

    #[test]
    fn keys_of_other_algorithms_have_other_ids() {
        let [first, second] = [Algorithm::Secp256k1, Algorithm::Secp256k1Eth].map(generator);
        assert_eq!(first.as_bytes(), second.as_bytes());
        assert_ne!(first.id(), second.id());
    }

    #[test]
    fn id_depends_on_type_and_bytes() {
        let other = PublicKey::ed25519([7; 32]);
        assert_ne!(key().id(), other.id());
        let expected: [u8; 32] =
            Sha256::digest([b"ed25519".as_slice(), key().as_bytes()].concat()).into();
        assert_eq!(key().id().as_bytes(), &expected);
    }

    #[test]
    fn refuses_a_key_of_the_wrong_length() {
        let refused = PublicKey::new(Algorithm::Ed25519, vec![1; 33]);
        let expected =
            PublicKeyError::Length { algorithm: Algorithm::Ed25519, expected: 32, found: 33 };
        assert_eq!(refused, Err(expected));
    }
}
