//! The signing package, which holds the public values of one signature, and the aggregation of
//! signature shares.
//!
//! The aggregate signature is verified before it is returned (I5). Individual shares are checked
//! only if that fails, to identify the signers that sent invalid ones.

use std::collections::{BTreeMap, BTreeSet};

use curve25519_dalek::constants::ED25519_BASEPOINT_POINT;
use curve25519_dalek::edwards::EdwardsPoint;
use curve25519_dalek::scalar::Scalar;
use curve25519_dalek::traits::{IsIdentity as _, VartimeMultiscalarMul as _};

use super::hash::{self, BindingFactors};
use super::{FrostError, NonceCommitment, RawShare, VerifyingKey, VerifyingShare, lagrange};
use crate::types::{MemberId, PublicKey};

/// The signers of one message, and the values derived from their commitments and the message.
///
/// Every cosigner computes its own package. Accepting a group commitment or challenge from the
/// coordinator would break the scheme. The values are cached, so that the coordinator computes them
/// once for both signing and aggregation.
#[derive(Clone, Debug)]
pub struct SigningPackage {
    key: VerifyingKey,
    group_commitment: [u8; 32],
    challenge: Scalar,
    signers: BTreeMap<MemberId, Signer>,
}

/// The values of one signer, all of which are public.
#[derive(Clone, Debug)]
pub(super) struct Signer {
    commitment: NonceCommitment,
    binding_factor: Scalar,
    /// λc, the factor by which the secret share enters the signature share.
    weight: Scalar,
}

impl SigningPackage {
    /// Computes each signer's binding factor, the group commitment and the challenge (RFC 9591 §4.4
    /// to §4.6). Signers are ordered by member ID.
    ///
    /// # Errors
    /// [`FrostError::NoSigners`]; [`FrostError::GroupCommitmentIsIdentity`], which an attacker
    /// cannot provoke.
    pub fn new(
        key: &VerifyingKey,
        commitments: &BTreeMap<MemberId, NonceCommitment>,
        message: &[u8],
    ) -> Result<Self, FrostError> {
        if commitments.is_empty() {
            return Err(FrostError::NoSigners);
        }

        let list = commitments.iter().map(|(member, commitment)| (*member, commitment.encoded()));
        let prefix = hash::binding_input_prefix(key.as_bytes(), message, list);
        let factors = BindingFactors::new(&prefix);
        let factors: Vec<_> =
            commitments.keys().map(|member| factors.for_signer(*member)).collect();

        // Variable time: commitments, factors and their sum are public.
        let bindings = commitments.values().map(NonceCommitment::binding);
        let group_commitment = EdwardsPoint::vartime_multiscalar_mul(&factors, bindings)
            + commitments.values().map(NonceCommitment::hiding).sum::<EdwardsPoint>();
        if group_commitment.is_identity() {
            return Err(FrostError::GroupCommitmentIsIdentity);
        }
        let group_commitment = group_commitment.compress().to_bytes();
        let challenge = hash::challenge(&group_commitment, key.as_bytes(), message);

        let signers = commitments.iter().zip(factors).map(|((member, commitment), factor)| {
            let signer = Signer {
                commitment: commitment.clone(),
                binding_factor: factor,
                weight: lagrange::coefficient(*member, commitments.keys()) * challenge,
            };
            (*member, signer)
        });
        Ok(Self { key: *key, group_commitment, challenge, signers: signers.collect() })
    }

    /// The signers, in ascending order.
    pub fn signers(&self) -> impl ExactSizeIterator<Item = MemberId> + '_ {
        self.signers.keys().copied()
    }

    /// Verifies one cosigner's signature share (RFC 9591 §5.4): zB = D + ρE + λcP.
    ///
    /// # Errors
    /// [`FrostError::InvalidShares`] naming the cosigner, also for a non-canonical scalar;
    /// [`FrostError::NotASigner`].
    pub fn verify_share(
        &self,
        member: MemberId,
        verifying_share: &VerifyingShare,
        share: RawShare,
    ) -> Result<(), FrostError> {
        let signer = self.signer(member)?;
        if (SubmittedShare { member, signer, share, verifying_share }).is_valid() {
            return Ok(());
        }
        Err(FrostError::InvalidShares { culprits: BTreeSet::from([member]) })
    }

    /// Sums the shares into a signature, and verifies it strictly against this package's message
    /// and key (I5). The shares are checked individually only if the signature is invalid.
    ///
    /// # Errors
    /// [`FrostError::WrongSigners`] unless there is exactly one share per signer;
    /// [`FrostError::NoVerifyingShare`]; [`FrostError::InvalidShares`] naming every signer whose
    /// share is invalid; [`FrostError::InvalidAggregate`] if all shares are valid but their sum is
    /// not.
    pub fn aggregate(
        &self,
        shares: &BTreeMap<MemberId, RawShare>,
        verifying_shares: &BTreeMap<MemberId, VerifyingShare>,
    ) -> Result<[u8; 64], FrostError> {
        let parts = self.parts(shares, verifying_shares)?;

        let sum = parts.iter().map(|part| part.share.decode()).sum::<Option<Scalar>>();
        if let Some(z) = sum
            && self.key.accepts(&self.group_commitment, &self.challenge, &z)
        {
            let mut signature = [0; 64];
            signature.copy_from_slice([self.group_commitment, z.to_bytes()].as_flattened());
            return Ok(signature);
        }

        let invalid = parts.iter().filter(|part| !part.is_valid());
        let culprits: BTreeSet<_> = invalid.map(|part| part.member).collect();
        if culprits.is_empty() {
            return Err(FrostError::InvalidAggregate);
        }
        Err(FrostError::InvalidShares { culprits })
    }

    /// Whether the package was built for this key and message.
    pub(crate) fn is_for(&self, key: &PublicKey, message: &[u8]) -> bool {
        let package_key = self.key.as_bytes();
        key.as_bytes() == package_key
            && hash::challenge(&self.group_commitment, package_key, message) == self.challenge
    }

    /// Looks up the values of one signer.
    pub(super) fn signer(&self, member: MemberId) -> Result<&Signer, FrostError> {
        let unknown = || FrostError::NotASigner { member, signers: self.signers().collect() };
        self.signers.get(&member).ok_or_else(unknown)
    }

    /// Pairs each signer with its signature share and its verifying share.
    fn parts<'a>(
        &'a self,
        shares: &BTreeMap<MemberId, RawShare>,
        verifying_shares: &'a BTreeMap<MemberId, VerifyingShare>,
    ) -> Result<Vec<SubmittedShare<'a>>, FrostError> {
        let mut parts = Vec::new();
        let mut missing = BTreeSet::new();
        let mut unknown = BTreeSet::new();
        for (member, signer) in &self.signers {
            match (shares.get(member), verifying_shares.get(member)) {
                (None, _) => drop(missing.insert(*member)),
                (_, None) => drop(unknown.insert(*member)),
                (Some(share), Some(verifying_share)) => {
                    parts.push(SubmittedShare {
                        member: *member,
                        signer,
                        share: *share,
                        verifying_share,
                    });
                }
            }
        }

        let is_not_signer = |member: &&MemberId| !self.signers.contains_key(*member);
        let foreign: BTreeSet<_> = shares.keys().filter(is_not_signer).copied().collect();
        if !missing.is_empty() || !foreign.is_empty() {
            return Err(FrostError::WrongSigners { missing, foreign });
        }
        if !unknown.is_empty() {
            return Err(FrostError::NoVerifyingShare(unknown));
        }

        Ok(parts)
    }

    #[cfg(test)]
    pub(super) const fn group_commitment(&self) -> &[u8; 32] {
        &self.group_commitment
    }
}

impl Signer {
    pub(super) const fn commitment(&self) -> &NonceCommitment {
        &self.commitment
    }

    pub(super) const fn binding_factor(&self) -> &Scalar {
        &self.binding_factor
    }

    pub(super) const fn weight(&self) -> &Scalar {
        &self.weight
    }
}

/// One signer's signature share, with everything that is needed to verify it.
struct SubmittedShare<'a> {
    member: MemberId,
    signer: &'a Signer,
    share: RawShare,
    verifying_share: &'a VerifyingShare,
}

impl SubmittedShare<'_> {
    /// Whether z is canonical and ρE + λcP − zB + D is the identity. Runs in variable time, because
    /// all inputs are public.
    fn is_valid(&self) -> bool {
        let Some(z) = self.share.decode() else {
            return false;
        };

        let Signer { commitment, binding_factor, weight } = self.signer;
        let scalars = [*binding_factor, *weight, -z];
        let points =
            [*commitment.binding(), *self.verifying_share.point(), ED25519_BASEPOINT_POINT];
        let rest = EdwardsPoint::vartime_multiscalar_mul(scalars, points);
        (rest + commitment.hiding()).is_identity()
    }
}

impl RawShare {
    /// The scalar, if it is below the group order (RFC 9591 §3.1, `DeserializeScalar`).
    fn decode(&self) -> Option<Scalar> {
        Scalar::from_canonical_bytes(self.0).into()
    }
}
