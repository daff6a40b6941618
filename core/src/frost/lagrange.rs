//! Lagrange interpolation at zero (RFC 9591 §4.2, `derive_interpolating_value`).
//!
//! It weights signature shares, derives the threshold from public shares, and reconstructs a key
//! from its shares on a machine that is trusted with the key.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use curve25519_dalek::scalar::Scalar;
use group::ff::{Field as _, PrimeField as _};
use zeroize::Zeroizing;

use super::curve::identifier;
use super::{Curve, PublicShareIn, ShareIn, VerifyingKey, VerifyingShare};
use crate::types::{MemberId, PublicKey};

/// The inverses of 1 to 14, which covers every difference between two member IDs. An inversion
/// during signing would cost a third as much as a signature share.
static INVERSES: LazyLock<[Scalar; 14]> = LazyLock::new(|| {
    let mut differences = 1_u16..;
    let mut inverses = [(); 14].map(|()| differences.next().map_or(Scalar::ZERO, Scalar::from));
    Scalar::invert_batch(&mut inverses);
    inverses
});

/// The Lagrange coefficient of `member` among `signers`: Π xⱼ / (xⱼ − xᵢ) over the other signers.
pub(super) fn coefficient<'a>(
    member: MemberId,
    signers: impl Iterator<Item = &'a MemberId>,
) -> Scalar {
    let mut coefficient = Scalar::ONE;
    for other in signers.filter(|other| **other != member) {
        coefficient *= Scalar::from(other.get());
        coefficient *= inverse(other.get().abs_diff(member.get()));
        if *other < member {
            coefficient = -coefficient;
        }
    }
    coefficient
}

/// Returns 1 / `difference`. `difference` must not be zero.
fn inverse(difference: u16) -> Scalar {
    let known = difference.checked_sub(1).and_then(|index| INVERSES.get(usize::from(index)));
    known.copied().unwrap_or_else(|| Scalar::from(difference).invert())
}

/// Like [`coefficient`], but for any group and without precomputed inverses, so it is slower.
pub(crate) fn weight<'a, C: Curve>(
    member: MemberId,
    signers: impl Iterator<Item = &'a MemberId>,
) -> C::Scalar {
    let own = identifier::<C>(member);
    let one = C::Scalar::ONE;
    let others = signers.filter(|other| **other != member).map(|other| identifier::<C>(*other));
    let (numerator, denominator) = others.fold((one, one), |(numerator, denominator), other| {
        (numerator * other, denominator * (other - own))
    });

    // Member IDs are distinct, so the denominator is never zero.
    numerator * denominator.invert().unwrap_or(C::Scalar::ZERO)
}

/// Derives the threshold from public shares. Returns t if all of them lie on one polynomial of
/// degree t − 1 whose value at zero is the key, and `None` if they are not all shares of this key.
#[must_use]
pub fn threshold_of(
    key: &VerifyingKey,
    shares: &BTreeMap<MemberId, VerifyingShare>,
) -> Option<u16> {
    threshold_in(&key.point, shares)
}

/// Like [`threshold_of`], but for any group.
pub(crate) fn threshold_in<C: Curve>(
    key: &C::Point,
    shares: &BTreeMap<MemberId, PublicShareIn<C>>,
) -> Option<u16> {
    let members: Vec<MemberId> = shares.keys().copied().collect();
    let gives_key = |signers: &[MemberId]| {
        let weighted = signers.iter().filter_map(|member| {
            Some(*shares.get(member)?.point() * weight::<C>(*member, signers.iter()))
        });
        weighted.sum::<C::Point>() == *key
    };

    // Find the smallest t for which the first t shares give the key. Their polynomial then has
    // degree exactly t − 1.
    let t = (1..=members.len()).find(|&t| members.get(..t).is_some_and(gives_key))?;
    let (first, others) = members.split_at_checked(t)?;

    // The key and t − 1 of these shares determine the polynomial. Another share gives the key
    // together with those t − 1 only if it lies on the same polynomial.
    let (_, fixed) = first.split_first()?;
    let is_on_polynomial = |other: &MemberId| gives_key(&[fixed, &[*other]].concat());
    if others.iter().all(is_on_polynomial) { u16::try_from(t).ok() } else { None }
}

/// Reconstructs the secret scalar of a key, as 32 little-endian bytes. Returns `None` if there are
/// too few shares, or if they do not all belong to this key.
#[must_use]
pub fn combine<C: Curve>(
    shares: &BTreeMap<MemberId, ShareIn<C>>,
    key: &PublicKey,
) -> Option<Zeroizing<[u8; 32]>> {
    let weighted =
        shares.iter().map(|(member, share)| *share.scalar() * weight::<C>(*member, shares.keys()));
    let scalar = Zeroizing::new(weighted.sum::<C::Scalar>());
    (C::public_key(&C::mul_base(&scalar)) == *key).then(|| Zeroizing::new(scalar.to_repr()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn inverse_times_its_input_is_one() {
        for difference in 1..=20 {
            assert_eq!(inverse(difference) * Scalar::from(difference), Scalar::ONE);
        }
    }

    #[test]
    fn any_set_of_signers_recovers_a_polynomial_of_lower_degree() {
        let ids: Vec<_> = (1..=15).map(|id| MemberId::new(id).unwrap()).collect();
        let evaluate = |x: Scalar| {
            let coefficients = [3_u64, 1 << 60, 5, 77, 11].map(Scalar::from);
            coefficients.iter().rev().fold(Scalar::ZERO, |sum, c| sum * x + c)
        };

        for skip in 0..10 {
            for step in [1, 2, 3] {
                let set: Vec<_> = ids.iter().copied().skip(skip).step_by(step).take(5).collect();
                let shares = set
                    .iter()
                    .map(|id| coefficient(*id, set.iter()) * evaluate(Scalar::from(id.get())));
                let recovered = shares.sum::<Scalar>() == evaluate(Scalar::ZERO);
                assert_eq!(recovered, set.len() == 5, "{set:?}");
            }
        }
    }
}
