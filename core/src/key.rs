//! One chain's key, as this cosigner holds it.
//!
//! A key is either split into shares, or whole. A whole key stays in its backend, and is used only
//! after a majority of the cosigners have approved.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Deref;

use crate::bls::{self, SignatureShare};
use crate::frost::{
    FrostError, NonceCommitment, RawShare, SigningPackage, SigningShare, VerifyingKey,
    VerifyingShare,
};
use crate::key_share::KeyShare;
use crate::privval::{Dialect, Extension, Fields, RawAllowed, RawRefused, VoteEncoding};
use crate::types::{
    Algorithm, ChainId, ClusterKey, InvalidKey, KeyId, MemberId, PublicKey, SetupHash, Signature,
    Threshold, Verifier,
};
use crate::wipe::with_wiped_stack;

/// The key of a chain: its public part, and this cosigner's share if the key is split.
pub struct ChainKey {
    public: PublicPart,
    /// The maximum message length that the backend of a whole key signs. `None` if unlimited.
    message_limit: Option<usize>,
    private: PrivatePart,
}

/// What this cosigner holds of the private key.
enum PrivatePart {
    /// A whole key stays in its backend, and never enters this module.
    Whole,
    Frost(Box<FrostShares>),
    Bls(bls::Shares),
}

/// The public part is read-only, because receipts are checked against it.
impl Deref for ChainKey {
    type Target = PublicPart;

    fn deref(&self) -> &PublicPart {
        &self.public
    }
}

/// The public part of a [`ChainKey`], which all cosigners know.
#[derive(Clone)]
pub struct PublicPart {
    /// The chain it signs for.
    pub chain: ChainId,
    /// The ID that identifies the key in records and messages.
    pub id: KeyId,
    /// The validator's public key.
    pub public_key: PublicKey,
    /// The public key, decoded for verification.
    pub verifier: Verifier,
    /// How many of the n cosigners must give a share, or an approval for a whole key.
    pub threshold: Threshold,
    /// The hash of the members and the key. Every request to a peer includes it.
    pub setup: SetupHash,
    /// The generation of the shares; 0 for a whole key.
    pub generation: u32,
    /// All members that give shares or approvals.
    pub members: BTreeSet<MemberId>,
    /// The privval dialect of this chain's nodes, and what the settings let them request.
    pub dialect: Dialect,
    /// How this cosigner builds the sign bytes of a vote.
    pub vote_encoding: VoteEncoding,
}

/// The shares of an Ed25519 key.
pub(crate) struct FrostShares {
    /// The public key, decoded for FROST.
    verifying_key: VerifyingKey,
    /// Every member's public share.
    verifying_shares: BTreeMap<MemberId, VerifyingShare>,
    /// This cosigner's secret share.
    /// `None` if this cosigner is no longer a holder.
    pub(crate) share: Option<SigningShare>,
}

/// The public data of a whole key.
#[derive(Clone, Debug)]
pub struct WholeKeyInfo {
    /// The chain it signs for.
    pub chain: ChainId,
    /// The validator's public key.
    pub public_key: PublicKey,
    /// The approvals that the key needs: ⌊n/2⌋+1 of n, or 1 of 1 for a standalone signer (I7).
    pub approvals: Threshold,
    /// The hash of the members and the key.
    pub setup: SetupHash,
    /// All members that give approvals.
    pub members: BTreeSet<MemberId>,
    /// The maximum message length that its backend signs. `None` if unlimited.
    pub message_limit: Option<usize>,
}

/// Why a share and a member list do not form a key.
#[derive(Debug, thiserror::Error)]
pub enum ChainKeyError {
    /// The member list contains no shares for the key.
    #[error("the key of chain {0} is not split into shares")]
    Whole(ChainId),
    /// The threshold of the approvals does not match the number of members (I7).
    #[error(
        "the key of chain {chain} requires {approvals} approvals, but the cluster has {members} \
         cosigners"
    )]
    Majority {
        /// The chain.
        chain: ChainId,
        /// The approval threshold.
        approvals: Threshold,
        /// The number of members.
        members: usize,
    },
    /// A public key or public share does not decode.
    #[error("the member list has an invalid key for chain {chain}: {source}")]
    Encoding {
        /// The chain.
        chain: ChainId,
        /// What is wrong.
        source: FrostError,
    },
    /// No private key can exist for the public key.
    #[error("the key of chain {chain} is invalid: {source}")]
    Unusable {
        /// The chain.
        chain: ChainId,
        /// What is wrong.
        source: InvalidKey,
    },
    /// The share belongs to another cosigner.
    #[error(
        "the share for chain {chain} does not belong to cosigner {me}. The files in keys/ are from \
         another cosigner or another cluster"
    )]
    ForeignShare {
        /// The chain.
        chain: ChainId,
        /// This cosigner.
        me: MemberId,
    },
}

impl ChainKey {
    /// Combines the key's entry in the member list with this cosigner's share.
    ///
    /// # Errors
    /// [`ChainKeyError`] if the entry is not a valid split key, or the share belongs to another
    /// cosigner.
    #[expect(clippy::disallowed_methods, reason = "secret exit: the key keeps its share private")]
    pub fn new(
        me: MemberId,
        cluster_key: &ClusterKey,
        setup: SetupHash,
        share: impl Into<KeyShare>,
    ) -> Result<Self, ChainKeyError> {
        let chain = cluster_key.chain.clone();
        let threshold = cluster_key.threshold.ok_or_else(|| ChainKeyError::Whole(chain.clone()))?;
        let encoding_error =
            |source| ChainKeyError::Encoding { chain: cluster_key.chain.clone(), source };

        let share = share.into();
        let private = with_wiped_stack(|| match cluster_key.public_key.algorithm() {
            Algorithm::Bls12381 => share
                .to_curve_share()
                .and_then(|own| bls::Shares::new(cluster_key, &own))
                .map(PrivatePart::Bls),
            _ => FrostShares::new(cluster_key, &share).map(Box::new).map(PrivatePart::Frost),
        });
        let private = private.map_err(encoding_error)?;

        let verifier = Verifier::new(&cluster_key.public_key)
            .map_err(|source| ChainKeyError::Unusable { chain: chain.clone(), source })?;
        if cluster_key.verifying_shares.get(&me) != Some(share.public()) {
            return Err(ChainKeyError::ForeignShare { chain, me });
        }

        let public = PublicPart {
            chain,
            id: cluster_key.public_key.id(),
            public_key: cluster_key.public_key.clone(),
            verifier,
            threshold,
            setup,
            generation: cluster_key.generation,
            members: cluster_key.verifying_shares.keys().copied().collect(),
            dialect: Dialect::default(),
            vote_encoding: VoteEncoding::default(),
        };
        Ok(Self { public, message_limit: None, private })
    }

    /// Creates a whole key. Its backend signs only with the receipt for a complete set of
    /// approvals.
    ///
    /// # Errors
    /// [`ChainKeyError`] if the public key is invalid, or if the approval threshold is not for this
    /// number of members, so that fewer than a majority could be enough (I7).
    pub fn whole(info: WholeKeyInfo) -> Result<Self, ChainKeyError> {
        let WholeKeyInfo { chain, public_key, approvals, setup, members, message_limit } = info;
        if usize::from(approvals.n()) != members.len() {
            let chain = chain.clone();
            let members = members.len();
            return Err(ChainKeyError::Majority { chain, approvals, members });
        }

        let verifier = Verifier::new(&public_key)
            .map_err(|source| ChainKeyError::Unusable { chain: chain.clone(), source })?;
        let public = PublicPart {
            chain,
            id: public_key.id(),
            public_key,
            verifier,
            threshold: approvals,
            setup,
            generation: 0,
            members,
            dialect: Dialect::default(),
            vote_encoding: VoteEncoding::default(),
        };
        Ok(Self { public, message_limit, private: PrivatePart::Whole })
    }

    /// The same key without this cosigner's share, for a cosigner that is no longer a holder.
    #[must_use]
    pub fn without_share(&self) -> Self {
        let private = match &self.private {
            PrivatePart::Whole => PrivatePart::Whole,
            PrivatePart::Bls(shares) => PrivatePart::Bls(shares.without_secret()),
            PrivatePart::Frost(shares) => PrivatePart::Frost(Box::new(FrostShares {
                verifying_key: shares.verifying_key,
                verifying_shares: shares.verifying_shares.clone(),
                share: None,
            })),
        };
        Self { public: self.public.clone(), message_limit: self.message_limit, private }
    }

    /// Sets the privval dialect of this chain's nodes.
    pub fn with_dialect(mut self, dialect: Dialect) -> Self {
        self.public.dialect = dialect;
        self
    }

    /// Sets how the sign bytes of a vote are built.
    pub fn with_vote_encoding(mut self, vote_encoding: VoteEncoding) -> Self {
        self.public.vote_encoding = vote_encoding;
        self
    }

    /// The bytes that this key signs for a vote or proposal.
    pub fn sign_bytes(&self, fields: &Fields) -> Vec<u8> {
        self.vote_encoding.sign_bytes(&self.chain, fields)
    }

    /// The receipt for an extension's bytes without replay protection, if it has any.
    ///
    /// # Errors
    /// [`RawRefused`] if this cosigner's settings or the bytes themselves forbid signing them.
    pub fn non_rp_allowed(
        &self,
        extension: Option<&Extension>,
    ) -> Result<Option<RawAllowed>, RawRefused> {
        let raw = extension.and_then(Extension::non_rp);
        raw.map(|raw| RawAllowed::non_rp_extension(&self.dialect, raw)).transpose()
    }

    /// The maximum message length that the backend of a whole key signs. `None` if unlimited.
    pub const fn message_limit(&self) -> Option<usize> {
        self.message_limit
    }

    /// Builds the signing package of a signing set for a message.
    ///
    /// # Errors
    /// As for [`SigningPackage::new`], and if the key is not split for FROST.
    pub fn package(
        &self,
        commitments: &BTreeMap<MemberId, NonceCommitment>,
        message: &[u8],
    ) -> Result<SigningPackage, FrostError> {
        SigningPackage::new(&self.split()?.verifying_key, commitments, message)
    }

    /// Aggregates shares into a signature, and verifies it over the package's message (I5).
    ///
    /// # Errors
    /// As for [`SigningPackage::aggregate`], and if the key is not split for FROST.
    pub fn aggregate(
        &self,
        package: &SigningPackage,
        shares: &BTreeMap<MemberId, RawShare>,
    ) -> Result<Signature, FrostError> {
        let aggregate = package.aggregate(shares, &self.split()?.verifying_shares)?;
        Ok(Signature::new(Algorithm::Ed25519, aggregate))
    }

    /// Whether `share` is this member's valid share of the BLS signature of `message`.
    pub fn accepts_share(&self, member: MemberId, message: &[u8], share: &SignatureShare) -> bool {
        self.bls().is_some_and(|shares| shares.accepts(member, message, share))
    }

    /// The FROST shares. For a whole key or a BLS key, the error is `NoSigners`.
    pub(crate) fn split(&self) -> Result<&FrostShares, FrostError> {
        match &self.private {
            PrivatePart::Frost(split) => Ok(split),
            PrivatePart::Whole | PrivatePart::Bls(_) => Err(FrostError::NoSigners),
        }
    }

    pub(crate) const fn bls(&self) -> Option<&bls::Shares> {
        match &self.private {
            PrivatePart::Bls(shares) => Some(shares),
            PrivatePart::Whole | PrivatePart::Frost(_) => None,
        }
    }

    /// Whether the key is whole, so that it needs approvals instead of shares.
    pub const fn is_whole(&self) -> bool {
        matches!(self.private, PrivatePart::Whole)
    }

    /// Whether the key is split for FROST, which signs in sets with nonces. For any other key, all
    /// cosigners are asked at once.
    pub const fn has_nonces(&self) -> bool {
        matches!(self.private, PrivatePart::Frost(_))
    }

    /// Whether this is a split BLS key.
    pub const fn is_split_bls(&self) -> bool {
        self.bls().is_some()
    }

    /// Whether signing and verifying take about a millisecond, which should not delay other chains.
    pub fn is_slow(&self) -> bool {
        self.public_key.algorithm() == Algorithm::Bls12381
    }
}

impl FrostShares {
    #[expect(clippy::disallowed_methods, reason = "secret exit: the key keeps its share private")]
    fn new(cluster_key: &ClusterKey, share: &KeyShare) -> Result<Self, FrostError> {
        let verifying_key = VerifyingKey::from_public_key(&cluster_key.public_key)?;
        let decode = |(member, bytes): (&MemberId, &Vec<u8>)| {
            Ok((*member, VerifyingShare::from_slice(bytes)?))
        };
        let verifying_shares =
            cluster_key.verifying_shares.iter().map(decode).collect::<Result<_, FrostError>>()?;
        Ok(Self { verifying_key, verifying_shares, share: Some(share.to_curve_share()?) })
    }
}
