//! One chain's key as this member holds it.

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
    Algorithm, ChainId, ClusterKey, KeyId, MemberId, PublicKey, SetupHash, Signature, Threshold,
    UnfitKey, Verifier,
};

/// The key of a chain: its public part, and this member's share if the key is split.
pub struct ChainKey {
    public: PublicPart,
    /// Most bytes that the backend of a whole key signs. `None` without a limit.
    message_limit: Option<usize>,
    held: Held,
}

/// What this member has of the private key.
enum Held {
    /// Nothing that is ever in this module.
    Whole,
    Frost(Box<Split>),
    Bls(bls::Shares),
}

/// It can be read, and not changed: receipts are judged by it.
impl Deref for ChainKey {
    type Target = PublicPart;

    fn deref(&self) -> &PublicPart {
        &self.public
    }
}

/// What all members know of a [`ChainKey`].
pub struct PublicPart {
    /// The chain it signs for.
    pub chain: ChainId,
    /// The id that identifies the key in records and messages.
    pub id: KeyId,
    /// The validator's public key.
    pub public_key: PublicKey,
    /// The same, decoded.
    pub verifier: Verifier,
    /// t of n: how many shares a signature needs, or how many approvals a whole key.
    pub threshold: Threshold,
    /// Hash of members and key, included in every request to a member.
    pub setup: SetupHash,
    /// The generation of the shares; 0 for a whole key.
    pub generation: u32,
    /// All members that give shares or approvals.
    pub members: BTreeSet<MemberId>,
    /// How the validators of this chain speak, and what the settings let them request.
    pub dialect: Dialect,
    /// How this cosigner builds the sign bytes of a vote.
    pub vote_encoding: VoteEncoding,
}

/// The shares of an Ed25519 key.
pub(crate) struct Split {
    /// The public key, decoded for FROST.
    verifying_key: VerifyingKey,
    /// Every member's public share.
    verifying_shares: BTreeMap<MemberId, VerifyingShare>,
    /// This member's secret share.
    pub(crate) share: SigningShare,
}

/// The public data of a whole key.
#[derive(Clone, Debug)]
pub struct WholeKeyInfo {
    /// The chain it signs for.
    pub chain: ChainId,
    /// The validator's public key.
    pub public_key: PublicKey,
    /// Approvals that it needs: ⌊n/2⌋+1 of n, or 1 of 1 for a node alone (I7).
    pub approvals: Threshold,
    /// Hash of members and key.
    pub setup: SetupHash,
    /// All members that give approvals.
    pub members: BTreeSet<MemberId>,
    /// Most bytes that its backend signs. `None` without a limit.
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
        /// Approvals of members.
        approvals: Threshold,
        /// Members.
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
    Unfit {
        /// The chain.
        chain: ChainId,
        /// What is wrong.
        source: UnfitKey,
    },
    /// The share is not this member's.
    #[error(
        "the share for chain {chain} does not belong to cosigner {me}. The files in keys/ are from \
         another cosigner or another cluster"
    )]
    ForeignShare {
        /// The chain.
        chain: ChainId,
        /// This member.
        me: MemberId,
    },
}

impl ChainKey {
    /// Combines the entry in the member list with this member's share.
    /// Fails if the list's encodings are bad or the share is another member's.
    pub fn new(
        me: MemberId,
        listed: &ClusterKey,
        setup: SetupHash,
        share: impl Into<KeyShare>,
    ) -> Result<Self, ChainKeyError> {
        let chain = listed.chain.clone();
        let threshold = listed.threshold.ok_or_else(|| ChainKeyError::Whole(chain.clone()))?;
        let encoding = |source| ChainKeyError::Encoding { chain: listed.chain.clone(), source };
        let share = share.into();
        let held = match listed.public_key.algorithm() {
            Algorithm::Bls12381 => {
                share.of().and_then(|own| bls::Shares::new(listed, &own)).map(Held::Bls)
            }
            _ => Split::new(listed, &share).map(Box::new).map(Held::Frost),
        };
        let held = held.map_err(encoding)?;
        let verifier = Verifier::new(&listed.public_key)
            .map_err(|source| ChainKeyError::Unfit { chain: chain.clone(), source })?;
        if listed.verifying_shares.get(&me) != Some(share.public()) {
            return Err(ChainKeyError::ForeignShare { chain, me });
        }
        let public = PublicPart {
            chain,
            id: listed.public_key.id(),
            public_key: listed.public_key.clone(),
            verifier,
            threshold,
            setup,
            generation: listed.generation,
            members: listed.verifying_shares.keys().copied().collect(),
            dialect: Dialect::default(),
            vote_encoding: VoteEncoding::default(),
        };
        Ok(Self { public, message_limit: None, held })
    }

    /// A whole key. Its backend signs only with the receipt of a complete set of approvals.
    /// Fails if the public key does not decode, or if fewer than a majority of all members would be enough (I7).
    pub fn whole(info: WholeKeyInfo) -> Result<Self, ChainKeyError> {
        let WholeKeyInfo { chain, public_key, approvals, setup, members, message_limit } = info;
        if usize::from(approvals.n()) != members.len() {
            let (chain, members) = (chain.clone(), members.len());
            return Err(ChainKeyError::Majority { chain, approvals, members });
        }
        let verifier = Verifier::new(&public_key)
            .map_err(|source| ChainKeyError::Unfit { chain: chain.clone(), source })?;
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
        Ok(Self { public, message_limit, held: Held::Whole })
    }

    /// Sets how the validators of this chain speak.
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

    /// The receipt for the raw bytes of an extension, if it has any and the settings of this member
    /// allow them.
    pub fn non_rp_allowed(
        &self,
        extension: Option<&Extension>,
    ) -> Result<Option<RawAllowed>, RawRefused> {
        let raw = extension.and_then(Extension::non_rp);
        raw.map(|raw| RawAllowed::non_rp_extension(&self.dialect, raw)).transpose()
    }

    /// Most bytes that the backend of a whole key signs. `None` without a limit.
    pub const fn message_limit(&self) -> Option<usize> {
        self.message_limit
    }

    /// The package of a signing set over a message.
    /// Fails with [`FrostError`] as for [`SigningPackage::new`], and for a whole key.
    pub fn package(
        &self,
        commitments: &BTreeMap<MemberId, NonceCommitment>,
        message: &[u8],
    ) -> Result<SigningPackage, FrostError> {
        SigningPackage::new(&self.split()?.verifying_key, commitments, message)
    }

    /// I5: adds shares up to a signature that has verified over the message of the package.
    /// Fails with [`FrostError`] as for [`SigningPackage::aggregate`], and for a whole key.
    pub fn aggregate(
        &self,
        package: &SigningPackage,
        shares: &BTreeMap<MemberId, RawShare>,
    ) -> Result<Signature, FrostError> {
        let aggregate = package.aggregate(shares, &self.split()?.verifying_shares)?;
        Ok(Signature::new(Algorithm::Ed25519, aggregate))
    }

    /// Whether this is a member's share of the BLS signature of a message.
    pub fn accepts_share(&self, member: MemberId, message: &[u8], share: &SignatureShare) -> bool {
        self.bls().is_some_and(|shares| shares.accepts(member, message, share))
    }

    pub(crate) fn split(&self) -> Result<&Split, FrostError> {
        match &self.held {
            Held::Frost(split) => Ok(split),
            Held::Whole | Held::Bls(_) => Err(FrostError::NoSigners),
        }
    }

    pub(crate) const fn bls(&self) -> Option<&bls::Shares> {
        match &self.held {
            Held::Bls(shares) => Some(shares),
            Held::Whole | Held::Frost(_) => None,
        }
    }

    /// Whether the key is whole, so that it needs approvals instead of shares.
    pub const fn is_whole(&self) -> bool {
        matches!(self.held, Held::Whole)
    }

    /// Whether it is split for FROST, which signs in sets with nonces. Otherwise all members are asked at once.
    pub const fn has_nonces(&self) -> bool {
        matches!(self.held, Held::Frost(_))
    }

    /// Whether it is a BLS key that is split.
    pub const fn is_split_bls(&self) -> bool {
        self.bls().is_some()
    }

    /// Whether signing and verifying take a millisecond, for which no other chain should wait.
    pub fn is_slow(&self) -> bool {
        self.public_key.algorithm() == Algorithm::Bls12381
    }
}

impl Split {
    fn new(listed: &ClusterKey, share: &KeyShare) -> Result<Self, FrostError> {
        let verifying_key = VerifyingKey::from_public_key(&listed.public_key)?;
        let decode = |(member, bytes): (&MemberId, &Vec<u8>)| {
            Ok((*member, VerifyingShare::from_slice(bytes)?))
        };
        let verifying_shares =
            listed.verifying_shares.iter().map(decode).collect::<Result<_, FrostError>>()?;
        Ok(Self { verifying_key, verifying_shares, share: share.of()? })
    }
}
