//! The errors of signing, dealing and distributed key generation.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use super::RawCommitment;
use crate::types::{Algorithm, MemberId, MemberIdError, PublicKey, Threshold};

/// Why a step of FROST failed. No variant carries anything secret.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FrostError {
    /// The random number generator failed. There is no fallback source for nonces.
    #[error("cannot generate nonces, because the system's random number generator failed: {0}")]
    Randomness(String),
    /// The bytes of a signing share are not a scalar below the group order.
    #[error(
        "the signing share is not a scalar below the group order. Check that this is the right file"
    )]
    ShareNotCanonical,
    /// The signing share is zero.
    #[error("the signing share is zero. Check that this is the right file")]
    ShareIsZero,
    /// The key's type differs from that of the shares, or cannot be split.
    #[error("the key type {0} does not match the type of the shares")]
    NotEd25519(Algorithm),
    /// A point is unsafe to compute with (RFC 9591 §3.1, `DeserializeElement`).
    #[error("the {kind} {fault}")]
    Point {
        /// The role of the point.
        kind: PointKind,
        /// What is wrong with it.
        fault: PointFault,
    },
    /// A signing package needs signers.
    #[error("the signing package has no signers")]
    NoSigners,
    /// The nonce commitments cancel out, so they were not chosen at random.
    #[error("the group commitment is the identity, so the commitments were not generated randomly")]
    GroupCommitmentIsIdentity,
    /// The cosigner is not a signer of the package.
    #[error("cosigner {member} is not one of the signers {signers:?}")]
    NotASigner {
        /// The cosigner that was looked up.
        member: MemberId,
        /// The signers of the package.
        signers: Vec<MemberId>,
    },
    /// The package's commitment for this cosigner does not match the nonces.
    #[error(
        "the signing package has commitment {} for cosigner {member}, but the nonces have {}",
        hex::encode(named.0),
        hex::encode(own.0)
    )]
    OtherCommitment {
        /// The cosigner that tried to sign.
        member: MemberId,
        /// The commitment in the package.
        named: Box<RawCommitment>,
        /// The commitment that belongs to the nonces.
        own: Box<RawCommitment>,
    },
    /// The shares are not exactly those of the package's signers.
    #[error(
        "the signature shares do not match the signers: missing {missing:?}, unexpected {foreign:?}"
    )]
    WrongSigners {
        /// Signers without a share.
        missing: BTreeSet<MemberId>,
        /// Cosigners that sent a share but are not signers.
        foreign: BTreeSet<MemberId>,
    },
    /// These signers have no verifying share, so their signature shares cannot be checked.
    #[error("the member list is incomplete: it has no verifying share for {0:?}")]
    NoVerifyingShare(BTreeSet<MemberId>),
    /// These cosigners sent invalid shares. The shares of all other signers are valid.
    #[error("invalid signature shares from {culprits:?}")]
    InvalidShares {
        /// The cosigners that sent them.
        culprits: BTreeSet<MemberId>,
    },
    /// Every share is valid, but their sum is not. Either the verifying shares do not belong to the
    /// key, or there are fewer signers than its threshold.
    #[error(
        "every share is valid, but the signature is not. Either there are fewer signers than the \
         threshold, or the member list belongs to another key"
    )]
    InvalidAggregate,
    /// The signature does not verify.
    #[error("the signature is not valid for this message and key")]
    InvalidSignature,
}

/// The role of a point that was rejected.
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

/// Why a point was rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PointFault {
    /// No point of the curve has this encoding.
    NotOnCurve,
    /// The encoding is not the point's canonical one.
    NotCanonical,
    /// The neutral element.
    Identity,
    /// Its order is not the prime order of the group.
    Torsion,
}

static NO_CULPRITS: BTreeSet<MemberId> = BTreeSet::new();

impl FrostError {
    /// The cosigners that this error proves to have misbehaved. Empty for most errors.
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
            | Self::InvalidSignature => &NO_CULPRITS,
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

/// Why a key was not split. The caller must not write any shares after this error.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DealError {
    /// One share would be the whole key.
    #[error("a 1-of-1 key cannot be split. Use it as a key file")]
    WholeKey,
    /// The random number generator failed.
    #[error("the key was not split, because the system's random number generator failed: {0}")]
    Randomness(String),
    /// There are more members than valid member IDs.
    #[error(transparent)]
    Member(#[from] MemberIdError),
    /// The secret is invalid, or `vsss-rs` failed or returned inconsistent output.
    #[error("the key could not be split: {0}")]
    Sharing(vsss_rs::Error),
    /// The number of commitments is wrong, or they commit to another secret.
    #[error("the commitments of the split do not match public key {public_key:?}")]
    Commitments {
        /// The key that was to be split.
        public_key: PublicKey,
    },
    /// The polynomial's coefficients are not random, so each share might be the whole key.
    #[error(
        "the system's random number generator returned repeated values or zeros. Do not use this \
         machine for keys"
    )]
    NotRandom,
    /// A share is missing, or does not match the commitments or the member's public share.
    #[error(
        "the share of cosigner {0} does not match its commitments. Nothing was written. Try again"
    )]
    Share(MemberId),
    /// A set of t members failed to sign the test message.
    #[error(
        "cosigners {signers:?} could not sign together: {error}. Nothing was written. Try again"
    )]
    Subset {
        /// The members of the set.
        signers: Vec<MemberId>,
        /// Why signing failed.
        error: FrostError,
    },
}

/// Why a DKG or reshare produced no new shares. Nothing has changed in that case.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DkgError {
    /// The random number generator failed.
    #[error("no shares were generated, because the system's random number generator failed: {0}")]
    Randomness(String),
    /// Coefficients repeat, or secrets cancel out.
    #[error("the random numbers repeat or cancel out. Do not use this machine for keys")]
    NotRandom,
    /// The number of receivers differs from the threshold's n, or is less than two.
    #[error(
        "a {t}-of-{n} threshold is not valid for cosigners {receivers:?}",
        t = threshold.t(), n = threshold.n()
    )]
    Receivers {
        /// The threshold of the plan.
        threshold: Threshold,
        /// The receivers of the plan.
        receivers: BTreeSet<MemberId>,
    },
    /// The dealers are fewer than the key's threshold, or hold shares of another key.
    #[error("the shares of cosigners {0:?} do not reconstruct the key")]
    NotTheKey(BTreeSet<MemberId>),
    /// The cosigner is not a dealer in the plan, or its share does not match the plan.
    #[error("cosigner {0} has no share to contribute to this operation")]
    NotADealer(MemberId),
    /// The senders are not exactly the dealers of the plan.
    #[error(
        "contributions are missing from cosigners {missing:?}, and were not expected from \
         cosigners {foreign:?}"
    )]
    WrongDealers {
        /// Dealers that have sent nothing.
        missing: BTreeSet<MemberId>,
        /// Senders that are not dealers.
        foreign: BTreeSet<MemberId>,
    },
    /// These dealers are malicious or faulty.
    #[error("{}", culprits.iter().map(|(member, fault)| format!("cosigner {member} {fault}")).collect::<Vec<_>>().join("; "))]
    Invalid {
        /// The fault of each dealer.
        culprits: BTreeMap<MemberId, DkgFault>,
    },
}

/// What is wrong with a dealer's contribution.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DkgFault {
    /// The number of commitments does not match the threshold.
    #[error("sent a contribution for a different threshold")]
    Threshold,
    /// A commitment is unsafe to compute with.
    #[error("sent an invalid commitment: {0}")]
    Point(FrostError),
    /// The constant term is not the dealer's weighted share.
    #[error("contributed something other than its own share of the key")]
    NotItsShare,
    /// The proof of knowledge is invalid.
    #[error("did not prove that it knows the secret behind its contribution")]
    Proof,
    /// A secret part does not match the dealer's commitments.
    #[error("sent a contribution that does not match its commitments")]
    Part,
}
