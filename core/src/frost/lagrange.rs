//! Interpolation at zero: Lagrange coefficients (RFC 9591 §4.2, `derive_interpolating_value`), the threshold of public shares, and a
//! key from its shares, on a machine that is trusted with it.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use curve25519_dalek::scalar::Scalar;
use group::ff::{Field as _, PrimeField as _};
use zeroize::Zeroizing;

use super::curve::identifier;
use super::{Curve, PublicShareIn, ShareIn, VerifyingKey, VerifyingShare};
use crate::types::{MemberId, PublicKey};

/// The inverses of 1 to 14. Two ids differ by no more, so signing never waits for an inversion,
/// which would cost as much as a third of a share.
static INVERSES: LazyLock<[Scalar; 14]> = LazyLock::new(|| {
    let mut differences = 1_u16..;
    let mut inverses = [(); 14].map(|()| differences.next().map_or(Scalar::ZERO, Scalar::from));
    Scalar::invert_batch(&mut inverses);
    inverses
});

/// The factor by which `member`'s share counts among `signers`: Π xⱼ / (xⱼ − xᵢ) over the others.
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

/// 1 / `difference`, which must not be zero.
fn inverse(difference: u16) -> Scalar {
    let known = difference.checked_sub(1).and_then(|index| INVERSES.get(usize::from(index)));
    known.copied().unwrap_or_else(|| Scalar::from(difference).invert())
}

/// The same in any group, where nothing waits for it.
pub(crate) fn weight<'a, C: Curve>(
    member: MemberId,
    signers: impl Iterator<Item = &'a MemberId>,
) -> C::Scalar {
    let (own, one) = (identifier::<C>(member), C::Scalar::ONE);
    let others = signers.filter(|other| **other != member).map(|other| identifier::<C>(*other));
    let (above, below) =
        others.fold((one, one), |(above, below), other| (above * other, below * (other - own)));
    // No two members have one number.
    above * below.invert().unwrap_or(C::Scalar::ZERO)
}

/// How many of these shares sign together: t if all of them lie on one polynomial of degree t − 1, which
/// is the key at zero. `None` if they are not all shares of this key.
#[must_use]
pub fn threshold_of(
    key: &VerifyingKey,
    shares: &BTreeMap<MemberId, VerifyingShare>,
) -> Option<u16> {
    threshold_in(&key.point, shares)
}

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
    // The first t give the key, and no fewer: so their polynomial has exactly the degree t − 1.
    let t = (1..=members.len()).find(|&t| members.get(..t).is_some_and(gives_key))?;
    let (first, others) = members.split_at_checked(t)?;
    // The key and all but one of them determine it. Each other share gives the key with these only if it lies there.
    let (_, fixed) = first.split_first()?;
    let is_there = |other: &MemberId| gives_key(&[fixed, &[*other]].concat());
    if others.iter().all(is_there) { u16::try_from(t).ok() } else { None }
}

/// Puts the scalar of a key together, 32 bytes, little-endian. `None` if these shares are too few,
/// or not all of this key.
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
    fn every_inverse_is_one() {
        for difference in 1..=20 {
            assert_eq!(inverse(difference) * Scalar::from(difference), Scalar::ONE);
        }
    }

    #[test]
    fn any_set_of_signers_recovers_a_polynomial_of_lower_degree() {
        let ids: Vec<_> = (1..=15).map(|id| MemberId::new(id).unwrap()).collect();
        let at = |x: Scalar| {
            let coefficients = [3_u64, 1 << 60, 5, 77, 11].map(Scalar::from);
            coefficients.iter().rev().fold(Scalar::ZERO, |sum, c| sum * x + c)
        };
        for skip in 0..10 {
            for step in [1, 2, 3] {
                let set: Vec<_> = ids.iter().copied().skip(skip).step_by(step).take(5).collect();
                let shares =
                    set.iter().map(|id| coefficient(*id, set.iter()) * at(Scalar::from(id.get())));
                let recovered = shares.sum::<Scalar>() == at(Scalar::ZERO);
                assert_eq!(recovered, set.len() == 5, "{set:?}");
            }
        }
    }
}
