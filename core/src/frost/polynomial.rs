//! What public shares say of the polynomial that they lie on.

use std::collections::BTreeMap;

use curve25519_dalek::edwards::EdwardsPoint;

use super::lagrange::coefficient;
use super::{VerifyingKey, VerifyingShare};
use crate::types::MemberId;

/// How many of these shares sign together: t if all of them lie on one polynomial of degree t − 1, which
/// is the key at zero. `None` if they are not all shares of this key.
#[must_use]
pub fn threshold_of(
    key: &VerifyingKey,
    shares: &BTreeMap<MemberId, VerifyingShare>,
) -> Option<u16> {
    let members: Vec<MemberId> = shares.keys().copied().collect();
    let gives_key = |signers: &[MemberId]| {
        let weighted = signers.iter().filter_map(|member| {
            Some(shares.get(member)?.point() * coefficient(*member, signers.iter()))
        });
        weighted.sum::<EdwardsPoint>().compress().as_bytes() == key.as_bytes()
    };
    // The first t give the key, and no fewer: so their polynomial has exactly the degree t − 1.
    let t = (1..=members.len()).find(|&t| members.get(..t).is_some_and(gives_key))?;
    let (first, others) = members.split_at_checked(t)?;
    // The key and all but one of them determine it. Each other share gives the key with these only if it lies there.
    let (_, fixed) = first.split_first()?;
    let is_there = |other: &MemberId| gives_key(&[fixed, &[*other]].concat());
    if others.iter().all(is_there) { u16::try_from(t).ok() } else { None }
}
