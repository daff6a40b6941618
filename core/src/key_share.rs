//! A share of a key of either kind that can be split, for whoever stores it or passes it on.

use std::collections::{BTreeMap, BTreeSet};

use rand_core::TryCryptoRng;
use zeroize::Zeroizing;

use crate::bls::{self, Bls12381};
use crate::frost::deal::{DealError, DealtIn, deal_in};
use crate::frost::{self, Curve, Ed25519, FrostError, PublicShareIn, ShareIn, threshold_in};
use crate::types::{Algorithm, MemberId, PublicKey, Threshold};

/// A member's secret share. Wiped when dropped; it is neither `Clone` nor `Debug`.
pub struct KeyShare {
    algorithm: Algorithm,
    bytes: Box<Zeroizing<[u8; 32]>>,
    public: Vec<u8>,
}

impl<C: Curve> From<&ShareIn<C>> for KeyShare {
    fn from(share: &ShareIn<C>) -> Self {
        let public = share.verifying_share().to_bytes().as_ref().to_vec();
        Self { algorithm: C::ALGORITHM, bytes: Box::new(share.to_bytes()), public }
    }
}

impl<C: Curve> From<ShareIn<C>> for KeyShare {
    fn from(share: ShareIn<C>) -> Self {
        Self::from(&share)
    }
}

impl KeyShare {
    /// Takes 32 bytes, little-endian.
    pub fn from_bytes(algorithm: Algorithm, bytes: &[u8; 32]) -> Result<Self, FrostError> {
        match algorithm {
            Algorithm::Ed25519 => ShareIn::<Ed25519>::from_bytes(bytes).map(Self::from),
            Algorithm::Bls12381 => ShareIn::<Bls12381>::from_bytes(bytes).map(Self::from),
            other => Err(FrostError::NotEd25519(other)),
        }
    }

    /// Of its key.
    pub const fn algorithm(&self) -> Algorithm {
        self.algorithm
    }

    /// The share's 32 bytes, wiped when dropped.
    pub fn to_bytes(&self) -> Zeroizing<[u8; 32]> {
        (*self.bytes).clone()
    }

    /// The public share that belongs to it, as a member list has it.
    pub const fn public(&self) -> &Vec<u8> {
        &self.public
    }

    /// The share for arithmetic, if it is of this group.
    pub fn of<C: Curve>(&self) -> Result<ShareIn<C>, FrostError> {
        if self.algorithm != C::ALGORITHM {
            return Err(FrostError::NotEd25519(self.algorithm));
        }
        ShareIn::from_bytes(&self.bytes)
    }
}

/// A key's public half, and each member's share of it.
pub type SplitKey = (PublicKey, BTreeMap<MemberId, KeyShare>);

/// Splits a private key, as its file has it, and has every set of t members sign. `progress` gets (done, all) of these.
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

/// Puts a key together: the scalar of an Ed25519 key, little-endian, or a BLS key as its file has it. `None` if these shares are too
/// few, or not all of this key.
pub fn combine(
    shares: &BTreeMap<MemberId, KeyShare>,
    key: &PublicKey,
) -> Option<Zeroizing<[u8; 32]>> {
    fn scalar<C: Curve>(
        shares: &BTreeMap<MemberId, KeyShare>,
        key: &PublicKey,
    ) -> Option<Zeroizing<[u8; 32]>> {
        let shares = shares.iter().map(|(member, share)| Some((*member, share.of::<C>().ok()?)));
        frost::combine(&shares.collect::<Option<_>>()?, key)
    }
    match key.algorithm() {
        Algorithm::Bls12381 => scalar::<Bls12381>(shares, key).map(|scalar| bls::reversed(&scalar)),
        _ => scalar::<Ed25519>(shares, key),
    }
}

/// How many of these public shares sign together; `None` if they are not all shares of this key.
pub fn threshold_of(key: &PublicKey, shares: &BTreeMap<MemberId, Vec<u8>>) -> Option<u16> {
    fn of<C: Curve>(key: &PublicKey, shares: &BTreeMap<MemberId, Vec<u8>>) -> Option<u16> {
        let shares = shares
            .iter()
            .map(|(member, share)| Some((*member, PublicShareIn::<C>::from_slice(share).ok()?)));
        threshold_in(&C::point_of(key).ok()?, &shares.collect::<Option<_>>()?)
    }
    match key.algorithm() {
        Algorithm::Bls12381 => of::<Bls12381>(key, shares),
        _ => of::<Ed25519>(key, shares),
    }
}
