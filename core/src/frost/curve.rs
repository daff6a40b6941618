//! The groups in which keys can be split. Dealing, resharing and interpolation use the same
//! polynomial arithmetic in each group.

use std::fmt::Debug;

use curve25519_dalek::edwards::{EdwardsPoint, SubgroupPoint};
use curve25519_dalek::scalar::{Scalar, clamp_integer};
use group::ff::PrimeField;
use group::{Group, GroupEncoding};
use sha2::{Digest as _, Sha512};
use vsss_rs::subtle::ConditionallySelectable;
use zeroize::{Zeroize, Zeroizing};

use super::key::decode;
use super::{FrostError, PointKind, VerifyingKey, hash};
use crate::types::{Algorithm, MemberId, PublicKey};

/// The group of a key type that can be split.
pub trait Curve: Copy + Debug + Eq + Send + Sync + 'static {
    /// The signature algorithm of keys in this group.
    const ALGORITHM: Algorithm;
    /// A scalar, encoded as 32 little-endian bytes.
    type Scalar: PrimeField<Repr = [u8; 32]> + Zeroize;
    /// A point. It is known to be of prime order only if [`Self::decode`] has checked it.
    type Point: Group<Scalar = Self::Scalar>;
    /// The point type in the form that `vsss-rs` requires.
    type PrimePoint: Group<Scalar = Self::Scalar>
        + GroupEncoding
        + Default
        + ConditionallySelectable
        + Into<Self::Point>;
    /// A compressed point.
    type Bytes: Copy + Ord + Debug + Send + Sync + AsRef<[u8]> + for<'b> TryFrom<&'b [u8]>;

    /// Multiplies the base point by a scalar, in constant time.
    fn mul_base(scalar: &Self::Scalar) -> Self::Point;

    /// Compresses a point.
    fn encode(point: &Self::Point) -> Self::Bytes;

    /// Decodes a point. Accepts only canonical encodings of points of prime order.
    fn decode(bytes: &Self::Bytes, kind: PointKind) -> Result<Self::Point, FrostError>;

    /// Reduces uniform bytes to a uniform scalar.
    fn reduce(wide: &[u8; 64]) -> Self::Scalar;

    /// The challenge for a dealer's proof that it knows its secret.
    fn proof_challenge(
        dealer: MemberId,
        public: &Self::Bytes,
        commitment: &Self::Bytes,
    ) -> Self::Scalar;

    /// Derives the secret scalar and the public key from a private key in its key file format. The
    /// public key is the one that a signer with the whole key would derive.
    fn key_pair(private: &[u8; 32]) -> Option<(Zeroizing<Self::Scalar>, PublicKey)>;

    /// Converts a point to a consensus key.
    fn public_key(point: &Self::Point) -> PublicKey;

    /// Converts a consensus key to a point. The key must be of this type and of prime order.
    fn point_of(key: &PublicKey) -> Result<Self::Point, FrostError>;
}

/// The group of Ed25519 keys, which sign with FROST.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Ed25519;

impl Curve for Ed25519 {
    const ALGORITHM: Algorithm = Algorithm::Ed25519;
    type Scalar = Scalar;
    type Point = EdwardsPoint;
    type PrimePoint = SubgroupPoint;
    type Bytes = [u8; 32];

    fn mul_base(scalar: &Scalar) -> EdwardsPoint {
        EdwardsPoint::mul_base(scalar)
    }

    fn encode(point: &EdwardsPoint) -> [u8; 32] {
        point.compress().to_bytes()
    }

    fn decode(bytes: &[u8; 32], kind: PointKind) -> Result<EdwardsPoint, FrostError> {
        decode(bytes, kind)
    }

    fn reduce(wide: &[u8; 64]) -> Scalar {
        Scalar::from_bytes_mod_order_wide(wide)
    }

    fn proof_challenge(dealer: MemberId, public: &[u8; 32], commitment: &[u8; 32]) -> Scalar {
        hash::proof_challenge(dealer, public, commitment)
    }

    /// The scalar is the first half of the seed's SHA-512 hash, clamped and reduced modulo the
    /// group order (RFC 8032 §5.1.5).
    fn key_pair(seed: &[u8; 32]) -> Option<(Zeroizing<Scalar>, PublicKey)> {
        let mut hash = Zeroizing::new([0; 64]);
        Sha512::new().chain_update(seed).finalize_into((&mut *hash).into());
        let clamped = Zeroizing::new(clamp_integer(*hash.first_chunk()?));

        let public_key = ed25519_dalek::SigningKey::from_bytes(seed).verifying_key().to_bytes();
        Some((
            Zeroizing::new(Scalar::from_bytes_mod_order(*clamped)),
            PublicKey::ed25519(public_key),
        ))
    }

    fn public_key(point: &EdwardsPoint) -> PublicKey {
        PublicKey::ed25519(Self::encode(point))
    }

    fn point_of(key: &PublicKey) -> Result<EdwardsPoint, FrostError> {
        VerifyingKey::from_public_key(key).map(|key| key.point)
    }
}

/// Converts a member ID to a scalar.
pub(super) fn identifier<C: Curve>(member: MemberId) -> C::Scalar {
    u64::from(member.get()).into()
}
