//! Splitting a validator's key: run once, offline, in a short process.

pub(crate) mod prove;

use std::collections::{BTreeMap, BTreeSet};

use group::Group as _;
use rand_core::TryCryptoRng;

use super::curve::identifier;
pub use super::error::DealError;
use super::vsss::split;
use super::{Curve, Ed25519, PublicShareIn, ShareIn};
use crate::types::{MemberId, PublicKey, Threshold};

/// An Ed25519 key, split.
pub type Dealt = DealtIn<Ed25519>;

/// A key, split. Dropping it wipes the shares.
pub struct DealtIn<C: Curve> {
    /// The validator's public key.
    pub public_key: PublicKey,
    /// Every member's secret share.
    pub shares: BTreeMap<MemberId, ShareIn<C>>,
    /// Every member's public share.
    pub verifying_shares: BTreeMap<MemberId, PublicShareIn<C>>,
    pub(super) threshold: Threshold,
}

/// Splits the key of an Ed25519 seed (RFC 8032 §5.1.5) among members 1 to n, so that any t can sign.
///
/// # Errors
/// [`DealError`], and then nothing has been split.
pub fn deal(
    seed: &[u8; 32],
    threshold: Threshold,
    rng: &mut impl TryCryptoRng,
) -> Result<Dealt, DealError> {
    let members = (1..=threshold.n()).map(|number| MemberId::new(number.into()));
    deal_among(seed, threshold, &members.collect::<Result<_, _>>()?, rng)
}

/// As [`deal`], among the members of a cluster that some may have left, so that numbers are missing.
///
/// What is shared is the clamped scalar, reduced: the seed itself cannot be recovered from shares.
/// Each share is checked against the commitments to the polynomial by the library and again
/// here, and the commitments against the public key. [`Dealt::prove`] then tries the shares out.
///
/// # Errors
/// [`DealError`], and then nothing has been split; also unless these members are n.
pub fn deal_among(
    seed: &[u8; 32],
    threshold: Threshold,
    members: &BTreeSet<MemberId>,
    rng: &mut impl TryCryptoRng,
) -> Result<Dealt, DealError> {
    deal_in(seed, threshold, members, rng)
}

/// As [`deal_among`], for the private key of any group, as its file has it.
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
    let fits = split.commitments.len() == usize::from(threshold.t())
        && first.as_ref() == Some(&public_key);
    if !fits {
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
    /// Each of n members has a share, and the public share that belongs to it.
    pub(super) fn check_members(&self) -> Result<(), DealError> {
        let n = usize::from(self.threshold.n());
        let are_all = self.shares.len() == n && self.verifying_shares.len() == n;
        for (&member, public) in &self.verifying_shares {
            let own = self.shares.get(&member).map(ShareIn::verifying_share);
            if !are_all || own.as_ref() != Some(public) {
                return Err(DealError::Share(member));
            }
        }
        Ok(())
    }
}

/// Whether the committed coefficients differ from each other and from zero. A generator that returns
/// zeros would deal the key itself to everyone, and every check of the shares would pass.
pub(super) fn all_distinct<C: Curve>(commitments: &[C::Point]) -> bool {
    let with_zero = commitments.iter().copied().chain([C::Point::identity()]);
    let distinct: BTreeSet<_> = with_zero.map(|point| C::encode(&point)).collect();
    distinct.len() > commitments.len()
}

/// The committed polynomial at `x`, in the exponent, by Horner's rule.
pub(super) fn evaluate<C: Curve>(commitments: &[C::Point], x: u16) -> C::Point {
    let x = C::Scalar::from(x.into());
    commitments.iter().rev().fold(C::Point::identity(), |sum, point| sum * x + point)
}
