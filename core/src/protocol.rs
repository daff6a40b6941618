//! What a coordinator asks of a member, and what the member answers, as checked values.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use crate::bls::SignatureShare;
use crate::frost::{RawCommitment, RawShare};
use crate::privval::{Extension, Fields, RawMessage};
use crate::types::{
    CertificatePin, ChainId, Height, Incarnation, KeyId, MemberId, SetupHash, UnixMillis,
};
use crate::watermark::{Denial, Elsewhere, Epochs, Mark, Record, Told};

/// Identifies a link. A process never uses a number twice.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct LinkId(pub u64);

impl fmt::Display for LinkId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// Identifies a signing session of a coordinator. Random.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SessionId(pub [u8; 16]);

/// A request for shares over raw bytes. It contains the request as the validator made it: each
/// member builds the bytes itself and checks them against its own settings.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RawShareRequest {
    /// The signing session.
    pub session: SessionId,
    /// The chain.
    pub chain: ChainId,
    /// The key.
    pub key: KeyId,
    /// Hash of the members and of this chain's key.
    pub setup: SetupHash,
    /// The content to sign.
    pub message: RawMessage,
    /// Who signs together; none for a BLS key.
    pub sets: Vec<SigningSet>,
}

/// A member's answer to one [`RawShareRequest`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RawAnswer {
    /// The signing session.
    pub session: SessionId,
    /// The signing sets that this answers.
    pub sets: Vec<u32>,
    /// Shares, or why not.
    pub body: RawAnswerBody,
}

/// The shares over raw bytes, or why there are none.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RawAnswerBody {
    /// One share for each set.
    Shares(Vec<SetShare>),
    /// The share of a BLS signature.
    BlsShare(SignatureShare),
    /// The settings of the member forbid these bytes, or they could be a vote.
    Refused(String),
    /// It could not.
    Failed(Failure),
}

/// A request for shares: the fields to sign, and every open signing set that includes the member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ShareRequest {
    /// The signing session.
    pub session: SessionId,
    /// The chain.
    pub chain: ChainId,
    /// The key.
    pub key: KeyId,
    /// Hash of the members and of this chain's key.
    pub setup: SetupHash,
    /// The content to sign.
    pub fields: Fields,
    /// The extension that travels with a precommit.
    pub extension: Option<Carried>,
    /// Who signs which part together. None is for the vote if only a new extension is signed.
    pub sets: Vec<SigningSet>,
}

/// What one signature covers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Part {
    /// The vote or proposal, or the raw bytes of a request for those.
    Vote,
    /// The extension, with height, round and chain.
    Extension,
    /// The extension's bytes without replay protection.
    NonRp,
}

impl Part {
    /// In the order of the lists on the wire.
    pub const ALL: [Self; 3] = [Self::Vote, Self::Extension, Self::NonRp];
}

/// An extension in a message. Its bytes are sent once; later messages to the same member name it by
/// its digest.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Carried {
    /// The bytes.
    Whole(Extension),
    /// [`Extension::digest`] of bytes that this link has carried before, in either direction.
    Named([u8; 32]),
}

/// A request to all members at once: for an approval of the use of a whole key (I7), or for shares of a BLS signature.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ApprovalRequest {
    /// The session in which approvals are collected. Each one has its own id.
    pub session: SessionId,
    /// The chain.
    pub chain: ChainId,
    /// The key.
    pub key: KeyId,
    /// Hash of the members and of this chain's key.
    pub setup: SetupHash,
    /// The content to sign.
    pub fields: Fields,
    /// The extension that travels with a precommit.
    pub extension: Option<Carried>,
    /// The members asked in this session, each with its incarnation (I8).
    pub asked: BTreeMap<MemberId, Incarnation>,
}

/// The members that sign together, each with its nonce commitment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SigningSet {
    /// Number of the set within its session.
    pub id: u32,
    /// What it signs.
    pub part: Part,
    /// Exactly t signers.
    pub signers: BTreeMap<MemberId, Signer>,
}

/// One signer of a set.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Signer {
    /// The incarnation of the member that is asked (I8).
    pub incarnation: Incarnation,
    /// The commitment to the nonces that it must use.
    pub commitment: RawCommitment,
}

/// A member's answer to one request for shares or an approval.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Answer {
    /// The signing session.
    pub session: SessionId,
    /// The signing sets that this answers. Empty for a request for an approval.
    pub sets: Vec<u32>,
    /// Shares, or why not.
    pub body: AnswerBody,
}

/// The shares or the approval, or why there is none.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AnswerBody {
    /// One share for each set.
    Shares(Vec<SetShare>),
    /// Shares of BLS signatures, one for each [`Part`] that the request has.
    BlsShares(Vec<SignatureShare>),
    /// A whole key may be used.
    Approval(Approval),
    /// The rule said no.
    Denied(Denial),
    /// It could not.
    Failed(Failure),
}

impl AnswerBody {
    /// Why there is no share or approval, in a word; empty if there is one.
    pub const fn refusal(&self) -> &'static str {
        match self {
            Self::Shares(_) | Self::BlsShares(_) | Self::Approval(_) => "",
            Self::Denied(denial) => denial.reason(),
            Self::Failed(Failure::Busy) => "busy",
            Self::Failed(Failure::State) => "disk",
            Self::Failed(Failure::Fenced) => "state_fenced",
            Self::Failed(Failure::UnknownKey) => "unknown_key",
            Self::Failed(_) => "failed",
        }
    }
}

/// A member's statement that its rule has agreed to these bytes and that its watermark is on disk
/// (I7).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Approval {
    /// The member that asked, identified by the certificate of the link.
    pub coordinator: MemberId,
    /// Hash of the key, the sign bytes and the extension.
    pub content: [u8; 32],
    /// The incarnation of the member that approves (I8).
    pub incarnation: Incarnation,
}

/// A share and the set that it is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SetShare {
    /// Number of the set.
    pub set: u32,
    /// What that set signs.
    pub part: Part,
    /// The share.
    pub share: RawShare,
}

/// Why a member could not sign although the rule did not deny it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Failure {
    /// The request names a nonce that this link does not know: it is used, foreign, or from an
    /// earlier link.
    UnknownNonce,
    /// The request names another incarnation of this member than the present one (I8).
    OtherIncarnation,
    /// The request names an incarnation of another signer below the one recorded here (I8).
    SupersededSigner,
    /// This member does not hold the chain or key of the request.
    UnknownKey,
    /// The members disagree about the member list or this key.
    OtherSetup,
    /// The request is invalid.
    Malformed,
    /// The watermark could not be written, or raw bytes were requested of a key that is not active.
    State,
    /// Too many requests are open.
    Busy,
    /// The request names an extension by its digest, but this link has not carried its bytes
    /// lately.
    UnknownExtension,
    /// This member's disk is not proven to be current yet (I8).
    Fenced,
    /// This member's settings or the bytes themselves forbid an extension without replay protection.
    RefusedExtension,
}

/// The answer to a member whose disk may have gone back in time (I8). `I` is an incarnation of a member: on
/// a link it has that member's signature.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RecoveryAnswer<I = (MemberId, Incarnation)> {
    /// The incarnation that asked.
    pub asked: Incarnation,
    /// The answer.
    pub body: RecoveryBody<I>,
}

/// The content of an answer to a state recovery.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RecoveryBody<I = (MemberId, Incarnation)> {
    /// The sender has recorded a later incarnation of the member that asks, which must begin a new
    /// one above it.
    Refused(I),
    /// The sender has durably recorded the incarnation that asks, and reports what else it knows.
    Given {
        /// The sender's own present incarnation.
        incarnation: Incarnation,
        /// Every watermark that the sender has, of configured chains and of others.
        watermarks: Vec<KnownWatermark>,
        /// The highest incarnation that it has recorded of each member.
        incarnations: Vec<I>,
        /// The members that can have signed, as far as it knows.
        signers: KnownSigners,
        /// Members whose recorded incarnation is under a certificate that was never theirs, as far as the receiver knows:
        /// another machine has taken their place.
        replaced: BTreeMap<MemberId, CertificatePin>,
    },
}

impl<I> RecoveryAnswer<I> {
    /// The same with its incarnations in another form.
    pub fn map<J>(self, mut form: impl FnMut(I) -> J) -> RecoveryAnswer<J> {
        let body = match self.body {
            RecoveryBody::Refused(later) => RecoveryBody::Refused(form(later)),
            RecoveryBody::Given { incarnation, watermarks, incarnations, signers, replaced } => {
                let incarnations = incarnations.into_iter().map(form).collect();
                RecoveryBody::Given { incarnation, watermarks, incarnations, signers, replaced }
            }
        };
        RecoveryAnswer { asked: self.asked, body }
    }
}

/// The members that can have signed, as far as the sender of an answer knows.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KnownSigners {
    /// Those with a share of a key. Empty if the sender's release cannot change them: then they are those that the member
    /// that asks knows of.
    pub members: BTreeSet<MemberId>,
    /// Members get shares or lose them now.
    pub is_changing: bool,
    /// Those with a share of the generation in force, or else all members; empty if the sender's release does not say.
    pub present: BTreeSet<MemberId>,
}

impl KnownSigners {
    /// Those of several keys. All keys have the same holders, but for the time of a change.
    pub fn of_all(keys: impl Iterator<Item = Self>) -> Self {
        let keys: Vec<Self> = keys.collect();
        let members: BTreeSet<MemberId> =
            keys.iter().flat_map(|key| key.members.iter().copied()).collect();
        let is_changing = keys.iter().any(|key| key.is_changing || key.members != members);
        let present = keys.iter().flat_map(|key| key.present.iter().copied()).collect();
        Self { members, is_changing, present }
    }
}

/// One watermark file of a member: what was signed, and what limits the next signature.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KnownWatermark {
    /// The chain.
    pub chain: ChainId,
    /// The key.
    pub key: KeyId,
    /// The highest H/R/S agreed to, with its content. `None` if the key has never signed.
    pub mark: Option<Mark>,
    /// The member signs nothing above this height, as its operator has set it.
    pub ceiling: Option<Height>,
    /// Whether another signer may have signed since.
    pub elsewhere: Option<Elsewhere>,
    /// If it is left out because it is suspended, the height of the foreign vote.
    pub suspended_at: Option<Height>,
    /// The versions of these two limits.
    pub epochs: Epochs,
    /// It gives no shares of generations before this one.
    pub lowest: u32,
    /// The member does not sign for the chain.
    pub is_idle: bool,
}

impl KnownWatermark {
    /// The record of a file. Shares from before `in_force` are over, too.
    pub fn of(chain: ChainId, key: KeyId, record: &Record, in_force: u32) -> Self {
        let lowest = record.lowest().max(in_force);
        let (mark, ceiling) = (record.mark().cloned(), record.set_ceiling());
        let (elsewhere, epochs) = (record.elsewhere(), record.epochs());
        let suspended_at = record.suspended_at();
        Self { chain, key, mark, ceiling, elsewhere, suspended_at, epochs, lowest, is_idle: false }
    }

    /// The same for [`crate::watermark::merge_records`].
    pub fn told(&self, now: UnixMillis) -> Told {
        let Self { ceiling, elsewhere, epochs, lowest, .. } = *self;
        let record = Record::reported(self.mark.clone(), ceiling, elsewhere, epochs, lowest, now);
        Told { record: record.noting_suspension(self.suspended_at), is_served: !self.is_idle }
    }
}

impl ShareRequest {
    /// Every signer in the signing sets, with its incarnation. Some may occur more than once.
    pub fn named(&self) -> impl Iterator<Item = (MemberId, Incarnation)> + '_ {
        self.sets.iter().flat_map(SigningSet::named)
    }

    /// Whether a set signs this part.
    pub fn wants(&self, part: Part) -> bool {
        self.sets.iter().any(|set| set.part == part)
    }
}

impl SigningSet {
    /// Every signer with its incarnation.
    pub fn named(&self) -> impl Iterator<Item = (MemberId, Incarnation)> + '_ {
        self.signers.iter().map(|(&member, signer)| (member, signer.incarnation))
    }
}
