//! A share of an Ed25519 or BLS12-381 key, for code that stores or forwards shares of either kind.

use std::collections::{BTreeMap, BTreeSet};

use rand_core::TryCryptoRng;
use zeroize::Zeroizing;

use crate::bls::{self, Bls12381};
use crate::frost::deal::{DealError, DealtIn, deal_in};
use crate::frost::{self, Curve, Ed25519, FrostError, PublicShareIn, ShareIn, threshold_in};
use crate::types::{Algorithm, MemberId, PublicKey, Threshold};
use crate::wipe::with_wiped_stack;

/// A cosigner's secret share. It is wiped when dropped, and is neither `Clone` nor `Debug`.
pub struct KeyShare {
    algorithm: Algorithm,
    bytes: Box<Zeroizing<[u8; 32]>>,
    public: Vec<u8>,
}

impl<C: Curve> From<&ShareIn<C>> for KeyShare {
    #[expect(clippy::disallowed_methods, reason = "secret exit: the same share, for any curve")]
    fn from(share: &ShareIn<C>) -> Self {
        with_wiped_stack(|| {
            let public = share.verifying_share().to_bytes().as_ref().to_vec();
            Self { algorithm: C::ALGORITHM, bytes: Box::new(share.to_bytes()), public }
        })
    }
}

impl<C: Curve> From<ShareIn<C>> for KeyShare {
    fn from(share: ShareIn<C>) -> Self {
        Self::from(&share)
    }
}

impl KeyShare {
    /// Decodes a share from 32 little-endian bytes.
    pub fn from_bytes(algorithm: Algorithm, bytes: &[u8; 32]) -> Result<Self, FrostError> {
        with_wiped_stack(|| match algorithm {
            Algorithm::Ed25519 => ShareIn::<Ed25519>::from_bytes(bytes).map(Self::from),
            Algorithm::Bls12381 => ShareIn::<Bls12381>::from_bytes(bytes).map(Self::from),
            other => Err(FrostError::NotEd25519(other)),
        })
    }

    /// Copies the share. This is not `Clone`, so that no derived `Clone` copies one by accident.
    pub fn duplicate(&self) -> Self {
        let bytes = with_wiped_stack(|| self.bytes.clone());
        Self { algorithm: self.algorithm, bytes, public: self.public.clone() }
    }

    /// The algorithm of the key.
    pub const fn algorithm(&self) -> Algorithm {
        self.algorithm
    }

    /// The share's 32 bytes. Unlike [`Self::to_bytes`], this leaves no copy on the stack.
    pub fn expose_secret(&self) -> &[u8; 32] {
        &self.bytes
    }

    /// A copy of the share's 32 bytes, wiped when dropped.
    pub fn to_bytes(&self) -> Zeroizing<[u8; 32]> {
        (*self.bytes).clone()
    }

    /// The corresponding public share, encoded as in a member list.
    pub const fn public(&self) -> &Vec<u8> {
        &self.public
    }

    /// The share as a scalar of the curve `C`. Fails if it belongs to another curve.
    pub fn to_curve_share<C: Curve>(&self) -> Result<ShareIn<C>, FrostError> {
        if self.algorithm != C::ALGORITHM {
            return Err(FrostError::NotEd25519(self.algorithm));
        }
        ShareIn::from_bytes(&self.bytes)
    }
}

/// A public key, and each member's share of the private key.
pub type SplitKey = (PublicKey, BTreeMap<MemberId, KeyShare>);

/// Splits a private key, given in the byte order of its key file, and tests that every set of t
/// members can sign. `progress` receives the number of tested sets and the total.
pub fn split(
    algorithm: Algorithm,
    private: &[u8; 32],
    (threshold, members): (Threshold, &BTreeSet<MemberId>),
    rng: &mut impl TryCryptoRng,
    progress: impl FnMut(usize, usize),
) -> Result<SplitKey, DealError> {
    fn shares<C: Curve>(dealt: &DealtIn<C>) -> SplitKey {
        let shares = dealt.shares.iter().map(|(member, share)| (*member, share.into()));
        (dealt.public_key.clone(), shares.collect())
    }

    if algorithm == Algorithm::Bls12381 {
        let dealt = deal_in(private, threshold, members, rng)?;
        return bls::prove(&dealt, progress).map(|()| shares(&dealt));
    }

    let dealt = deal_in::<Ed25519>(private, threshold, members, rng)?;
    dealt.prove(progress).map(|()| shares(&dealt))
}

/// Reconstructs a key: the little-endian scalar of an Ed25519 key, or a BLS key in the byte order
/// of its key file. `None` if there are too few shares, or if one belongs to another key.
pub fn combine(
    shares: &BTreeMap<MemberId, KeyShare>,
    key: &PublicKey,
) -> Option<Zeroizing<[u8; 32]>> {
    #[expect(clippy::disallowed_methods, reason = "secret exit: its callers are checked")]
    fn scalar<C: Curve>(
        shares: &BTreeMap<MemberId, KeyShare>,
        key: &PublicKey,
    ) -> Option<Zeroizing<[u8; 32]>> {
        let shares =
            shares.iter().map(|(member, share)| Some((*member, share.to_curve_share::<C>().ok()?)));
        frost::combine(&shares.collect::<Option<_>>()?, key)
    }

    match key.algorithm() {
        Algorithm::Bls12381 => scalar::<Bls12381>(shares, key).map(|scalar| bls::reversed(&scalar)),
        _ => scalar::<Ed25519>(shares, key),
    }
}

/// The threshold of these public shares. `None` if they are not all shares of this key.
pub fn threshold_of(key: &PublicKey, shares: &BTreeMap<MemberId, Vec<u8>>) -> Option<u16> {
    fn threshold_on_curve<C: Curve>(
        key: &PublicKey,
        shares: &BTreeMap<MemberId, Vec<u8>>,
    ) -> Option<u16> {
        let shares = shares
            .iter()
            .map(|(member, share)| Some((*member, PublicShareIn::<C>::from_slice(share).ok()?)));
        threshold_in(&C::point_of(key).ok()?, &shares.collect::<Option<_>>()?)
    }

    match key.algorithm() {
        Algorithm::Bls12381 => threshold_on_curve::<Bls12381>(key, shares),
        _ => threshold_on_curve::<Ed25519>(key, shares),
    }
}
