//! Splits a validator's key into shares, as a trusted dealer that sees the whole key. This runs
//! once, offline, in a short-lived process.

pub(crate) mod prove;

use std::collections::{BTreeMap, BTreeSet};

use group::Group as _;
use rand_core::TryCryptoRng;

use super::curve::identifier;
pub use super::error::DealError;
use super::vsss::split;
use super::{Curve, Ed25519, PublicShareIn, ShareIn};
use crate::types::{MemberId, PublicKey, Threshold};

/// An Ed25519 key that has been split into shares.
pub type Dealt = DealtIn<Ed25519>;

/// A key that has been split into shares. Dropping it wipes the shares.
pub struct DealtIn<C: Curve> {
    /// The validator's public key.
    pub public_key: PublicKey,
    /// Every member's secret share.
    pub shares: BTreeMap<MemberId, ShareIn<C>>,
    /// Every member's public share.
    pub verifying_shares: BTreeMap<MemberId, PublicShareIn<C>>,
    pub(super) threshold: Threshold,
}

/// Splits the key of an Ed25519 seed (RFC 8032 §5.1.5) among members 1 to n, so that any t of them
/// can sign.
///
/// # Errors
/// [`DealError`]. No shares are returned in that case.
pub fn deal(
    seed: &[u8; 32],
    threshold: Threshold,
    rng: &mut impl TryCryptoRng,
) -> Result<Dealt, DealError> {
    let members = (1..=threshold.n()).map(|number| MemberId::new(number.into()));
    deal_among(seed, threshold, &members.collect::<Result<_, _>>()?, rng)
}

/// Like [`deal`], but for a given set of members. Their IDs have gaps if members have left.
///
/// The shared secret is the clamped and reduced scalar, so the seed cannot be recovered from the
/// shares. Both `vsss-rs` and this module check each share against the commitments to the
/// polynomial. The commitments are checked against the public key. Call [`Dealt::prove`] afterwards
/// to test the shares by signing.
///
/// # Errors
/// [`DealError`], also if there are not exactly n members. No shares are returned in that case.
pub fn deal_among(
    seed: &[u8; 32],
    threshold: Threshold,
    members: &BTreeSet<MemberId>,
    rng: &mut impl TryCryptoRng,
) -> Result<Dealt, DealError> {
    deal_in(seed, threshold, members, rng)
}

/// Like [`deal_among`], but for any group. `private` is the key in its key file format.
pub(crate) fn deal_in<C: Curve>(
    private: &[u8; 32],
    threshold: Threshold,
    members: &BTreeSet<MemberId>,
    rng: &mut impl TryCryptoRng,
) -> Result<DealtIn<C>, DealError> {
    if threshold.n() == 1 {
        return Err(DealError::WholeKey);
    }

    let (secret, public_key) =
        C::key_pair(private).ok_or(DealError::Sharing(vsss_rs::Error::InvalidSecret))?;

    let split = split::<C>(&secret, threshold.t(), members, rng)?;

    let first = split.commitments.first().map(C::public_key);
    let matches_key = split.commitments.len() == usize::from(threshold.t())
        && first.as_ref() == Some(&public_key);
    if !matches_key {
        return Err(DealError::Commitments { public_key });
    }
    if !all_distinct::<C>(&split.commitments) {
        return Err(DealError::NotRandom);
    }

    let mut dealt = DealtIn {
        public_key,
        shares: BTreeMap::new(),
        verifying_shares: BTreeMap::new(),
        threshold,
    };
    for (&member, (at, value)) in members.iter().zip(split.shares()) {
        let share = ShareIn::<C>::from_scalar(*value).map_err(|_| DealError::Share(member))?;
        let verifying_share = share.verifying_share();
        let on_polynomial =
            *verifying_share.point() == evaluate::<C>(&split.commitments, member.get());
        if *at != identifier::<C>(member) || !on_polynomial {
            return Err(DealError::Share(member));
        }
        dealt.shares.insert(member, share);
        dealt.verifying_shares.insert(member, verifying_share);
    }

    dealt.check_members()?;
    Ok(dealt)
}

impl<C: Curve> DealtIn<C> {
    /// Checks that each of the n members has a share and the matching public share.
    pub(super) fn check_members(&self) -> Result<(), DealError> {
        let n = usize::from(self.threshold.n());
        let is_complete = self.shares.len() == n && self.verifying_shares.len() == n;

        for (&member, public) in &self.verifying_shares {
            let derived = self.shares.get(&member).map(ShareIn::verifying_share);
            if !is_complete || derived.as_ref() != Some(public) {
                return Err(DealError::Share(member));
            }
        }

        Ok(())
    }
}

/// Whether the committed coefficients differ from each other and from zero. With a random number
/// generator that returns zeros, every share would be the key itself, and all other checks would
/// pass.
pub(super) fn all_distinct<C: Curve>(commitments: &[C::Point]) -> bool {
    let with_zero = commitments.iter().copied().chain([C::Point::identity()]);
    let distinct: BTreeSet<_> = with_zero.map(|point| C::encode(&point)).collect();
    distinct.len() > commitments.len()
}

/// Evaluates the committed polynomial at `x`, in the exponent, by Horner's rule.
pub(super) fn evaluate<C: Curve>(commitments: &[C::Point], x: u16) -> C::Point {
    let x = C::Scalar::from(x.into());
    commitments.iter().rev().fold(C::Point::identity(), |sum, point| sum * x + point)
}
