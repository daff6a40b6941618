//! The groups in which keys are split. Dealing, renewing and interpolating are the same polynomials in each.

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

/// The group of a kind of key that can be split.
pub trait Curve: Copy + Debug + Eq + Send + Sync + 'static {
    /// Of the keys.
    const ALGORITHM: Algorithm;
    /// 32 bytes, little-endian.
    type Scalar: PrimeField<Repr = [u8; 32]> + Zeroize;
    /// Only those that [`Self::decode`] has checked are known to be of prime order.
    type Point: Group<Scalar = Self::Scalar>;
    /// The same as `vsss-rs` wants it.
    type PrimePoint: Group<Scalar = Self::Scalar>
        + GroupEncoding
        + Default
        + ConditionallySelectable
        + Into<Self::Point>;
    /// A compressed point.
    type Bytes: Copy + Ord + Debug + Send + Sync + AsRef<[u8]> + for<'b> TryFrom<&'b [u8]>;

    /// The base point times a scalar, in constant time.
    fn mul_base(scalar: &Self::Scalar) -> Self::Point;

    /// Compresses a point.
    fn encode(point: &Self::Point) -> Self::Bytes;

    /// Takes only canonical points of prime order.
    fn decode(bytes: &Self::Bytes, kind: PointKind) -> Result<Self::Point, FrostError>;

    /// Reduces uniform bytes to a uniform scalar.
    fn reduce(wide: &[u8; 64]) -> Self::Scalar;

    /// The challenge for a dealer's proof that it knows its secret.
    fn proof_challenge(
        dealer: MemberId,
        public: &Self::Bytes,
        commitment: &Self::Bytes,
    ) -> Self::Scalar;

    /// The scalar of a private key as its file has it, and the public key that signers of whole keys derive from that.
    fn key_pair(private: &[u8; 32]) -> Option<(Zeroizing<Self::Scalar>, PublicKey)>;

    /// The consensus key that a point is.
    fn public_key(point: &Self::Point) -> PublicKey;

    /// The point of a consensus key, which must be of this kind and of prime order.
    fn point_of(key: &PublicKey) -> Result<Self::Point, FrostError>;
}

/// Keys that sign by FROST.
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

    /// The scalar of a seed: SHA-512, first half, clamped, modulo the group order (RFC 8032 §5.1.5).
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

/// A member's number as a scalar.
pub(super) fn identifier<C: Curve>(member: MemberId) -> C::Scalar {
    u64::from(member.get()).into()
}
