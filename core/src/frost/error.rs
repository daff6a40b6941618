//! Why something was refused.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use super::RawCommitment;
use crate::types::{Algorithm, MemberId, MemberIdError, PublicKey, Threshold};

/// Why a step of FROST failed. No variant carries anything secret.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FrostError {
    /// No randomness, so no nonces. There is no fallback.
    #[error("cannot generate nonces, because the system's random number generator failed: {0}")]
    Randomness(String),
    /// The bytes are no signing share: not below the group order.
    #[error(
        "the signing share is not a scalar below the group order. Check that this is the right file"
    )]
    ShareNotCanonical,
    /// The signing share is zero.
    #[error("the signing share is zero. Check that this is the right file")]
    ShareIsZero,
    /// The key is of another kind than the shares, or of one that cannot be split.
    #[error("the key type {0} does not match the type of the shares")]
    NotEd25519(Algorithm),
    /// A point that must not be calculated with (RFC 9591 §3.1, `DeserializeElement`).
    #[error("the {kind} {fault}")]
    Point {
        /// Which one.
        kind: PointKind,
        /// What is wrong with it.
        fault: PointFault,
    },
    /// A signing package needs signers.
    #[error("the signing package has no signers")]
    NoSigners,
    /// The commitments cancel out. They were chosen so.
    #[error("the group commitment is the identity, so the commitments were not generated randomly")]
    GroupCommitmentIsIdentity,
    /// The package is about others.
    #[error("cosigner {member} is not one of the signers {signers:?}")]
    NotASigner {
        /// Who was looked for.
        member: MemberId,
        /// Who signs.
        signers: Vec<MemberId>,
    },
    /// The package holds another commitment for this member than the nonces have.
    #[error(
        "the signing package has commitment {} for cosigner {member}, but the nonces have {}",
        hex::encode(named.0),
        hex::encode(own.0)
    )]
    OtherCommitment {
        /// Whose.
        member: MemberId,
        /// In the package.
        named: Box<RawCommitment>,
        /// Of the nonces.
        own: Box<RawCommitment>,
    },
    /// The shares are not exactly those of the package's signers.
    #[error(
        "the signature shares do not match the signers: missing {missing:?}, unexpected {foreign:?}"
    )]
    WrongSigners {
        /// Signers without a share.
        missing: BTreeSet<MemberId>,
        /// Shares without a signer.
        foreign: BTreeSet<MemberId>,
    },
    /// A signer whose share cannot be checked.
    #[error("the member list is incomplete: it has no verifying share for {0:?}")]
    NoVerifyingShare(BTreeSet<MemberId>),
    /// These members sent shares that do not verify, and all others sent shares that do.
    #[error("invalid signature shares from {culprits:?}")]
    InvalidShares {
        /// Who sent them.
        culprits: BTreeSet<MemberId>,
    },
    /// Every share verifies, their sum does not: the verifying shares do not belong to the key, or
    /// the signers are fewer than its threshold.
    #[error(
        "every share is valid, but the signature is not. Either there are fewer signers than the \
         threshold, or the member list belongs to another key"
    )]
    InvalidAggregate,
    /// The signature does not verify.
    #[error("the signature is not valid for this message and key")]
    InvalidSignature,
}

/// Which point was refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PointKind {
    /// The validator's public key.
    PublicKey,
    /// A member's public share.
    VerifyingShare,
    /// First half of a nonce commitment.
    HidingCommitment,
    /// Second half of a nonce commitment.
    BindingCommitment,
    /// Commitment to a coefficient of a dealt polynomial.
    DealtCommitment,
}

/// Why a point was refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PointFault {
    /// No point of the curve has this encoding.
    NotOnCurve,
    /// The point has another, canonical encoding.
    NotCanonical,
    /// The neutral element.
    Identity,
    /// Its order is not the prime order of the group.
    Torsion,
}

static NOBODY: BTreeSet<MemberId> = BTreeSet::new();

impl FrostError {
    /// The members that this error proves to have misbehaved; mostly none.
    pub fn culprits(&self) -> &BTreeSet<MemberId> {
        match self {
            Self::InvalidShares { culprits } => culprits,
            Self::Randomness(_)
            | Self::ShareNotCanonical
            | Self::ShareIsZero
            | Self::NotEd25519(_)
            | Self::Point { .. }
            | Self::NoSigners
            | Self::GroupCommitmentIsIdentity
            | Self::NotASigner { .. }
            | Self::OtherCommitment { .. }
            | Self::WrongSigners { .. }
            | Self::NoVerifyingShare(_)
            | Self::InvalidAggregate
            | Self::InvalidSignature => &NOBODY,
        }
    }
}

impl fmt::Display for PointKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::PublicKey => "public key",
            Self::VerifyingShare => "verifying share",
            Self::HidingCommitment => "hiding nonce commitment",
            Self::BindingCommitment => "binding nonce commitment",
            Self::DealtCommitment => "DKG commitment",
        })
    }
}

impl fmt::Display for PointFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::NotOnCurve => "is not a point on the curve",
            Self::NotCanonical => "is not encoded canonically",
            Self::Identity => "is the identity",
            Self::Torsion => "is not of prime order",
        })
    }
}

/// Why a key was not split. Nothing may be written then.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DealError {
    /// One share would be the whole key.
    #[error("a 1-of-1 key cannot be split. Use it as a key file")]
    WholeKey,
    /// No randomness.
    #[error("the key was not split, because the system's random number generator failed: {0}")]
    Randomness(String),
    /// More members than ids.
    #[error(transparent)]
    Member(#[from] MemberIdError),
    /// The sharing library refused.
    #[error("the key could not be split: {0}")]
    Sharing(vsss_rs::Error),
    /// Commitments of the wrong number, to another base point, or to another secret.
    #[error("the commitments of the split do not match public key {public_key:?}")]
    Commitments {
        /// The key that was to be split.
        public_key: PublicKey,
    },
    /// The polynomial's coefficients are not random: each share might be the whole key.
    #[error(
        "the system's random number generator returned repeated values or zeros. Do not use this \
         machine for keys"
    )]
    NotRandom,
    /// A share is not where the commitments say, missing, or not the member's public share.
    #[error(
        "the share of cosigner {0} does not match its commitments. Nothing was written. Try again"
    )]
    Share(MemberId),
    /// These members, who are enough, cannot sign.
    #[error(
        "cosigners {signers:?} could not sign together: {error}. Nothing was written. Try again"
    )]
    Subset {
        /// Who.
        signers: Vec<MemberId>,
        /// Why not.
        error: FrostError,
    },
}

/// Why there are no new shares. Nothing has changed then.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DkgError {
    /// No randomness.
    #[error("no shares were generated, because the system's random number generator failed: {0}")]
    Randomness(String),
    /// Coefficients that repeat, or secrets that cancel out.
    #[error("the random numbers repeat or cancel out. Do not use this machine for keys")]
    NotRandom,
    /// Not as many receivers as the threshold says, or only one.
    #[error(
        "a {t}-of-{n} threshold is not valid for cosigners {receivers:?}",
        t = threshold.t(), n = threshold.n()
    )]
    Receivers {
        /// The threshold.
        threshold: Threshold,
        /// The members.
        receivers: BTreeSet<MemberId>,
    },
    /// Too few holders of the key, or of another one.
    #[error("the shares of cosigners {0:?} do not reconstruct the key")]
    NotTheKey(BTreeSet<MemberId>),
    /// The plan has no such dealer, or it has another share.
    #[error("cosigner {0} has no share to contribute to this operation")]
    NotADealer(MemberId),
    /// Not exactly the dealers of the plan.
    #[error(
        "contributions are missing from cosigners {missing:?}, and were not expected from \
         cosigners {foreign:?}"
    )]
    WrongDealers {
        /// Dealers from which nothing has come.
        missing: BTreeSet<MemberId>,
        /// Others.
        foreign: BTreeSet<MemberId>,
    },
    /// These dealers cheat, or their machines do.
    #[error("{}", culprits.iter().map(|(member, fault)| format!("cosigner {member} {fault}")).collect::<Vec<_>>().join("; "))]
    Invalid {
        /// What each has done.
        culprits: BTreeMap<MemberId, DkgFault>,
    },
}

/// What is wrong with what a member has dealt.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DkgFault {
    /// Commitments of another number.
    #[error("sent a contribution for a different threshold")]
    Threshold,
    /// A commitment that must not be calculated with.
    #[error("sent an invalid commitment: {0}")]
    Point(FrostError),
    /// The constant term is not its weighted share.
    #[error("contributed something other than its own share of the key")]
    NotItsShare,
    /// Its proof does not hold.
    #[error("did not prove that it knows the secret behind its contribution")]
    Proof,
    /// A secret part that its commitments contradict.
    #[error("sent a contribution that does not match its commitments")]
    Part,
}
