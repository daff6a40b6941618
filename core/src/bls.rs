//! Threshold signatures with a BLS12-381 key. This module is pure: it uses no clock and no I/O.
//!
//! A cosigner's signature share is an ordinary signature with its key share. The weighted sum of
//! any t shares is the key's unique signature. So signing takes one round and no nonce, and an
//! invalid share can be detected with the cosigner's public share.

use std::collections::BTreeMap;

use bls12_381::{G1Affine, G1Projective, Scalar};
use blst::MultiPoint as _;
use blst::min_pk;
use sha2::{Digest as _, Sha512};
use zeroize::Zeroizing;

use crate::frost::deal::prove::TEST_MESSAGE;
use crate::frost::deal::{DealError, DealtIn};
use crate::frost::{Curve, FrostError, PointFault, PointKind, ShareIn, weight};
use crate::types::{Algorithm, BlsKey, BlsSecret, ClusterKey, MemberId, PublicKey, Signature};
use crate::wipe::with_wiped_stack;

/// The bit length of the group order.
const SCALAR_BITS: usize = 255;

/// A signature share as it is sent: a compressed point that has not been validated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SignatureShare(pub [u8; 96]);

/// The group of BLS12-381 keys, G1.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Bls12381;

/// One cosigner's secret share, and the public shares of all members.
pub(crate) struct Shares {
    own: Option<BlsSecret>,
    public: BTreeMap<MemberId, BlsKey>,
}

impl Shares {
    pub(crate) fn new(
        cluster_key: &ClusterKey,
        own: &ShareIn<Bls12381>,
    ) -> Result<Self, FrostError> {
        let decode =
            |(member, bytes): (&MemberId, &Vec<u8>)| Some((*member, BlsKey::decode(bytes)?));
        let public = cluster_key.verifying_shares.iter().map(decode).collect::<Option<_>>();
        Ok(Self {
            own: Some(secret(own)?),
            public: public.ok_or(not_on_curve(PointKind::VerifyingShare))?,
        })
    }

    /// `None` if this cosigner is no longer a holder.
    pub(crate) fn sign(&self, message: &[u8]) -> Option<SignatureShare> {
        let own = self.own.as_ref()?;
        Some(with_wiped_stack(|| SignatureShare(own.sign(message))))
    }

    pub(crate) fn without_secret(&self) -> Self {
        Self { own: None, public: self.public.clone() }
    }

    pub(crate) fn accepts(&self, member: MemberId, message: &[u8], share: &SignatureShare) -> bool {
        self.public.get(&member).is_some_and(|key| key.accepts(message, &share.0))
    }
}

/// The weighted sum of the shares, which is the signature if they are t valid shares. The result is
/// not verified.
pub fn sum(shares: &BTreeMap<MemberId, SignatureShare>) -> Option<Signature> {
    let points = shares.values().map(|share| min_pk::Signature::uncompress(&share.0).ok());
    let points: Vec<min_pk::Signature> =
        points.collect::<Option<_>>().filter(|_| !shares.is_empty())?;
    let weights: Vec<u8> = shares
        .keys()
        .flat_map(|member| weight::<Bls12381>(*member, shares.keys()).to_bytes())
        .collect();
    Some(Signature::new(
        Algorithm::Bls12381,
        points.mult(&weights, SCALAR_BITS).to_signature().compress(),
    ))
}

/// Tests that each set of t members can sign, as [`crate::frost::deal::Dealt::prove`] does.
pub(crate) fn prove(
    dealt: &DealtIn<Bls12381>,
    progress: impl FnMut(usize, usize),
) -> Result<(), DealError> {
    let share =
        |(member, share)| Some((member, SignatureShare(secret(share).ok()?.sign(TEST_MESSAGE))));
    let all: BTreeMap<&MemberId, SignatureShare> = dealt.shares.iter().filter_map(share).collect();
    let key = BlsKey::decode(dealt.public_key.as_bytes());

    let mut verified = None;
    let check_set = |signers: &[MemberId]| {
        let shares = signers.iter().filter_map(|member| Some((*member, *all.get(member)?)));
        let signature = sum(&shares.collect()).ok_or(FrostError::InvalidAggregate)?;
        // All sets produce the same signature, so it is verified only once.
        if verified.as_ref() != Some(&signature)
            && !key.is_some_and(|key| key.accepts(TEST_MESSAGE, signature.as_bytes()))
        {
            return Err(FrostError::InvalidSignature);
        }
        verified = Some(signature);
        Ok(())
    };

    dealt.prove_by(check_set, progress)
}

/// Reverses the byte order. Shares are little-endian, and keys are big-endian.
pub(crate) fn reversed(bytes: &[u8; 32]) -> Zeroizing<[u8; 32]> {
    let mut reversed = Zeroizing::new(*bytes);
    reversed.reverse();
    reversed
}

#[expect(clippy::disallowed_methods, reason = "secret exit: the same share, for the BLS library")]
fn secret(share: &ShareIn<Bls12381>) -> Result<BlsSecret, FrostError> {
    BlsSecret::from_bytes(&*reversed(&share.to_bytes())).ok_or(FrostError::ShareNotCanonical)
}

const fn not_on_curve(kind: PointKind) -> FrostError {
    FrostError::Point { kind, fault: PointFault::NotOnCurve }
}

/// Rejects an invalid point and the identity. The library has already checked that the point is in
/// the prime-order subgroup.
fn require_non_identity(
    point: Option<G1Affine>,
    kind: PointKind,
) -> Result<G1Projective, FrostError> {
    let point = point.ok_or(not_on_curve(kind))?;
    if point == G1Affine::identity() {
        Err(FrostError::Point { kind, fault: PointFault::Identity })
    } else {
        Ok(point.into())
    }
}

impl Curve for Bls12381 {
    const ALGORITHM: Algorithm = Algorithm::Bls12381;
    type Scalar = Scalar;
    type Point = G1Projective;
    type PrimePoint = G1Projective;
    type Bytes = [u8; 48];

    fn mul_base(scalar: &Scalar) -> G1Projective {
        G1Projective::generator() * scalar
    }

    fn encode(point: &G1Projective) -> [u8; 48] {
        G1Affine::from(point).to_compressed()
    }

    fn decode(bytes: &[u8; 48], kind: PointKind) -> Result<G1Projective, FrostError> {
        require_non_identity(G1Affine::from_compressed(bytes).into(), kind)
    }

    fn reduce(wide: &[u8; 64]) -> Scalar {
        Scalar::from_bytes_wide(wide)
    }

    fn proof_challenge(dealer: MemberId, public: &[u8; 48], commitment: &[u8; 48]) -> Scalar {
        let hash = Sha512::new_with_prefix(b"cosigner: BLS12-381 dealing, 1")
            .chain_update(dealer.get().to_be_bytes());
        Self::reduce(&hash.chain_update(public).chain_update(commitment).finalize().into())
    }

    fn key_pair(private: &[u8; 32]) -> Option<(Zeroizing<Scalar>, PublicKey)> {
        let scalar = Zeroizing::new(Option::from(Scalar::from_bytes(&reversed(private)))?);
        Some((scalar, BlsSecret::from_bytes(private)?.public_key()))
    }

    fn public_key(point: &G1Projective) -> PublicKey {
        PublicKey::bls12381(G1Affine::from(point).to_uncompressed())
    }

    fn point_of(key: &PublicKey) -> Result<G1Projective, FrostError> {
        let bytes =
            key.as_bytes().try_into().map_err(|_| FrostError::NotEd25519(key.algorithm()))?;
        require_non_identity(G1Affine::from_uncompressed(bytes).into(), PointKind::PublicKey)
    }
}

#[cfg(test)]
mod tests;
