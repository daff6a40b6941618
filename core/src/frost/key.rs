//! Secret shares, public shares and public keys, and the validation of untrusted points.

use std::fmt;

use curve25519_dalek::edwards::{CompressedEdwardsY, EdwardsPoint};
use curve25519_dalek::scalar::Scalar;
use curve25519_dalek::traits::IsIdentity as _;
use group::ff::{Field as _, PrimeField as _};
use zeroize::Zeroizing;

use super::{Curve, Ed25519, FrostError, PointFault, PointKind};
use crate::types::{Algorithm, PublicKey};

/// A member's secret share of a key. Wiped when dropped; it is neither `Clone` nor `Debug`.
///
/// ```
/// # let share = cosigner_core::frost::SigningShare::from_bytes(&[1; 32]).unwrap();
/// println!("{:?}", share.verifying_share());
/// ```
/// ```compile_fail
/// # let share = cosigner_core::frost::SigningShare::from_bytes(&[1; 32]).unwrap();
/// println!("{:?}", share);
/// ```
pub struct ShareIn<C: Curve>(Box<Zeroizing<C::Scalar>>);

/// A share of an Ed25519 key.
pub type SigningShare = ShareIn<Ed25519>;

/// A member's public share: the group's base point times its signing share.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct PublicShareIn<C: Curve> {
    point: C::Point,
    bytes: C::Bytes,
}

/// A public share of an Ed25519 key.
pub type VerifyingShare = PublicShareIn<Ed25519>;

/// The validator's public key, decoded and validated.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct VerifyingKey {
    pub(super) point: EdwardsPoint,
    library: ed25519_dalek::VerifyingKey,
}

impl<C: Curve> ShareIn<C> {
    /// Decodes a share from 32 little-endian bytes.
    ///
    /// # Errors
    /// [`FrostError::ShareNotCanonical`] at or above the group order, [`FrostError::ShareIsZero`].
    pub fn from_bytes(bytes: &[u8; 32]) -> Result<Self, FrostError> {
        let scalar = Option::from(C::Scalar::from_repr(*bytes));
        Self::from_scalar(scalar.ok_or(FrostError::ShareNotCanonical)?)
    }

    pub(super) fn from_scalar(scalar: C::Scalar) -> Result<Self, FrostError> {
        let boxed = Box::new(Zeroizing::new(scalar));
        if **boxed == C::Scalar::ZERO {
            return Err(FrostError::ShareIsZero);
        }
        Ok(Self(boxed))
    }

    /// The share's 32 bytes, wiped when dropped.
    pub fn to_bytes(&self) -> Zeroizing<[u8; 32]> {
        Zeroizing::new(self.0.to_repr())
    }

    /// The matching public share.
    pub fn verifying_share(&self) -> PublicShareIn<C> {
        let point = C::mul_base(self.scalar());
        PublicShareIn { point, bytes: C::encode(&point) }
    }

    pub(super) fn scalar(&self) -> &C::Scalar {
        &self.0
    }
}

impl<C: Curve> PublicShareIn<C> {
    /// Decodes a compressed point, which must be of prime order.
    ///
    /// # Errors
    /// [`FrostError::Point`].
    pub fn from_bytes(bytes: &C::Bytes) -> Result<Self, FrostError> {
        let point = C::decode(bytes, PointKind::VerifyingShare)?;
        Ok(Self { point, bytes: *bytes })
    }

    /// Like [`Self::from_bytes`], but takes a slice. A slice of the wrong length is an error.
    ///
    /// # Errors
    /// [`FrostError::Point`].
    pub fn from_slice(bytes: &[u8]) -> Result<Self, FrostError> {
        let kind = PointKind::VerifyingShare;
        let fault = PointFault::NotOnCurve;
        Self::from_bytes(&bytes.try_into().map_err(|_| FrostError::Point { kind, fault })?)
    }

    /// The compressed point.
    pub const fn to_bytes(&self) -> C::Bytes {
        self.bytes
    }

    pub(super) const fn point(&self) -> &C::Point {
        &self.point
    }
}

impl VerifyingKey {
    /// Decodes a consensus key. It must be of prime order, as every key derived from a seed is.
    ///
    /// # Errors
    /// [`FrostError::NotEd25519`], [`FrostError::Point`].
    pub fn from_public_key(key: &PublicKey) -> Result<Self, FrostError> {
        let wrong_algorithm = || FrostError::NotEd25519(key.algorithm());
        if key.algorithm() != Algorithm::Ed25519 {
            return Err(wrong_algorithm());
        }

        let bytes = key.as_bytes().try_into().map_err(|_| wrong_algorithm())?;
        let point = decode(&bytes, PointKind::PublicKey)?;
        let library = ed25519_dalek::VerifyingKey::from_bytes(&bytes).map_err(|_| {
            FrostError::Point { kind: PointKind::PublicKey, fault: PointFault::NotOnCurve }
        })?;

        Ok(Self { point, library })
    }

    /// The compressed point.
    pub fn as_bytes(&self) -> &[u8; 32] {
        self.library.as_bytes()
    }

    /// Verifies a signature strictly. Every other Ed25519 rule accepts a signature that passes.
    ///
    /// # Errors
    /// [`FrostError::InvalidSignature`].
    pub fn verify(&self, message: &[u8], signature: &[u8; 64]) -> Result<(), FrostError> {
        let signature = ed25519_dalek::Signature::from_bytes(signature);
        self.library.verify_strict(message, &signature).map_err(|_| FrostError::InvalidSignature)
    }

    /// Like [`Self::verify`], for a challenge that is already known. Compares R with zB − cA as
    /// bytes.
    ///
    /// B and A are of prime order, so the right side is too. R therefore needs no decoding and no
    /// torsion check, but the caller must ensure that it is not the identity.
    pub(super) fn accepts(
        &self,
        group_commitment: &[u8; 32],
        challenge: &Scalar,
        response: &Scalar,
    ) -> bool {
        let expected =
            EdwardsPoint::vartime_double_scalar_mul_basepoint(challenge, &-self.point, response);
        expected.compress().as_bytes() == group_commitment
    }
}

/// Decodes a point, and accepts only canonical encodings of points of prime order (RFC 9591 §6.1,
/// `DeserializeElement`).
pub(super) fn decode(bytes: &[u8; 32], kind: PointKind) -> Result<EdwardsPoint, FrostError> {
    let refuse = |fault| Err(FrostError::Point { kind, fault });
    let Some(point) = CompressedEdwardsY(*bytes).decompress() else {
        return refuse(PointFault::NotOnCurve);
    };

    if point.compress().as_bytes() != bytes {
        return refuse(PointFault::NotCanonical);
    }
    if point.is_identity() {
        return refuse(PointFault::Identity);
    }
    if !point.is_torsion_free() {
        return refuse(PointFault::Torsion);
    }

    Ok(point)
}

impl<C: Curve> fmt::Debug for PublicShareIn<C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "VerifyingShare({})", hex::encode(self.bytes))
    }
}

impl fmt::Debug for VerifyingKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "VerifyingKey({})", hex::encode(self.as_bytes()))
    }
}
