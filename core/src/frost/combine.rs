//! The way out: a key from its shares, on a machine that is trusted with it.

use std::collections::BTreeMap;

use curve25519_dalek::edwards::EdwardsPoint;
use curve25519_dalek::scalar::Scalar;
use zeroize::Zeroizing;

use super::SigningShare;
use super::lagrange::coefficient;
use crate::types::{MemberId, PublicKey};

/// Puts the scalar of a key together, 32 bytes, little-endian. `None` if these shares are too few,
/// or not all of this key.
#[must_use]
pub fn combine(
    shares: &BTreeMap<MemberId, SigningShare>,
    key: &PublicKey,
) -> Option<Zeroizing<[u8; 32]>> {
    let weighted =
        shares.iter().map(|(member, share)| share.scalar() * coefficient(*member, shares.keys()));
    let scalar = Zeroizing::new(weighted.sum::<Scalar>());
    let public = EdwardsPoint::mul_base(&scalar).compress();
    (public.as_bytes() == key.as_bytes()).then(|| Zeroizing::new(scalar.to_bytes()))
}
