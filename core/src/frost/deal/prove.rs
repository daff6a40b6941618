//! Tests new shares before they are written, by signing with every set of t members.

use std::collections::BTreeMap;

use getrandom::SysRng;

use super::DealtIn;
use crate::frost::error::DealError;
use crate::frost::{
    Curve, Ed25519, FrostError, HedgeSecret, SigningPackage, VerifyingKey, commit, sign,
};
use crate::types::MemberId;

/// The message that every set signs. The signatures are discarded.
///
/// It cannot be mistaken for the sign bytes of any chain. Read as a length prefix, its first byte
/// (7) does not match its length. Read as a protobuf tag, that byte has wire type 7, which does not
/// exist.
pub(crate) const TEST_MESSAGE: &[u8] = b"\x07cosigner: trying out freshly split shares";

impl DealtIn<Ed25519> {
    /// Signs with each set of t members, using fresh nonces from the system's random number
    /// generator, and verifies each signature strictly.
    ///
    /// `progress` is called with `(done, total)` before the first set and after each set. The
    /// largest case is 8-of-15, whose 6435 sets take a few seconds.
    ///
    /// # Errors
    /// [`DealError::Share`] if a share does not match its public share,
    /// [`DealError::Subset`] if a set cannot sign.
    pub fn prove(&self, progress: impl FnMut(usize, usize)) -> Result<(), DealError> {
        self.prove_by(|signers| self.test_sign(signers), progress)
    }

    fn test_sign(&self, signers: &[MemberId]) -> Result<(), FrostError> {
        let key = VerifyingKey::from_public_key(&self.public_key)?;
        let hedge = HedgeSecret::random(&mut SysRng)?;

        let mut nonces = Vec::new();
        let mut commitments = BTreeMap::new();
        for member in signers {
            let (secret, public) = commit(&hedge, &mut SysRng)?;
            nonces.push((*member, secret));
            commitments.insert(*member, public);
        }

        let package = SigningPackage::new(&key, &commitments, TEST_MESSAGE)?;
        let mut shares = BTreeMap::new();
        for (member, secret) in nonces {
            let unknown = || FrostError::NotASigner { member, signers: signers.to_vec() };
            let share = self.shares.get(&member).ok_or_else(unknown)?;
            #[expect(
                clippy::disallowed_methods,
                reason = "secret exit: the dealer signs a test message"
            )]
            shares.insert(member, sign(secret, member, share, &package)?);
        }

        let signature = package.aggregate(&shares, &self.verifying_shares)?;
        key.verify(TEST_MESSAGE, &signature)
    }
}

impl<C: Curve> DealtIn<C> {
    /// Calls `test_sign` with each set of t members.
    pub(crate) fn prove_by(
        &self,
        mut test_sign: impl FnMut(&[MemberId]) -> Result<(), FrostError>,
        mut progress: impl FnMut(usize, usize),
    ) -> Result<(), DealError> {
        self.check_members()?;

        let members: Vec<_> = self.shares.keys().copied().collect();
        let sets = subsets(&members, self.threshold.t());
        progress(0, sets.len());

        for (index, signers) in sets.iter().enumerate() {
            test_sign(signers)
                .map_err(|error| DealError::Subset { signers: signers.clone(), error })?;
            progress(index.saturating_add(1), sets.len());
        }

        Ok(())
    }
}

/// All subsets of `members` with exactly `size` elements.
fn subsets(members: &[MemberId], size: u16) -> Vec<Vec<MemberId>> {
    let masks = (0..1_u32 << members.len()).filter(|mask| mask.count_ones() == u32::from(size));
    let subset = |mask: u32| {
        let selected = members.iter().enumerate().filter(move |(bit, _)| mask >> bit & 1 == 1);
        selected.map(|(_, member)| *member).collect()
    };
    masks.map(subset).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn subsets_are_distinct_and_match_the_binomial_coefficient() {
        for (t, n, count) in [(2, 3, 3), (3, 5, 10), (4, 7, 35), (8, 15, 6435), (15, 15, 1)] {
            let members: Vec<_> = (1..=n).map(|id| MemberId::new(id).unwrap()).collect();
            let mut sets = subsets(&members, t);
            assert!(sets.iter().all(|set| set.len() == usize::from(t)));
            sets.sort();
            sets.dedup();
            assert_eq!(sets.len(), count);
        }
    }
}
