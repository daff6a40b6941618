//! The requests that a coordinator sends to a cosigner, and the cosigner's answers, as validated
//! values.
//!
//! A coordinator asks for signature shares, or for approvals if the key is whole. A cosigner whose
//! disk may be stale asks its peers what was signed, and gets a [`RecoveryAnswer`] from each.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;

use crate::bls::SignatureShare;
use crate::frost::{RawCommitment, RawShare};
use crate::privval::{Extension, Fields, RawMessage};
use crate::recovery::IncarnationLogs;
use crate::types::{
    CertificatePin, ChainId, Height, Incarnation, KeyId, MemberId, SetupHash, UnixMillis,
};
use crate::watermark::ledger::Ledger;
use crate::watermark::{Denial, Epochs, InactiveReason, Mark, PeerReport, Record};

/// Identifies a *link*: one connection between two cosigners. A process never uses a number twice.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct LinkId(pub u64);

impl fmt::Display for LinkId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// Identifies a *session*: one attempt of a coordinator to collect shares or approvals. Random.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SessionId(pub [u8; 16]);

/// A request for shares over raw bytes. It contains the node's original request, so that each
/// cosigner can build the bytes itself and check them against its own settings.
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
    /// The signing sets. Empty for a BLS key.
    pub sets: Vec<SigningSet>,
}

/// A cosigner's answer to one [`RawShareRequest`].
pub type RawAnswer = Answer<RawAnswerBody>;

/// The shares over raw bytes, or why there are none.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RawAnswerBody {
    /// One share for each set.
    Shares(Vec<SetShare>),
    /// The share of a BLS signature.
    BlsShare(SignatureShare),
    /// The cosigner's settings forbid these bytes, or they could be a vote.
    Refused(String),
    /// The cosigner could not sign.
    Failed(Failure),
}

/// A request for shares: the fields to sign, and every open signing set that includes the receiver.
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
    /// The vote extension of a precommit.
    pub extension: Option<CarriedExtension>,
    /// The signing sets, each for one part. There is no set for the vote if only a new extension is
    /// signed.
    pub sets: Vec<SigningSet>,
}

/// What one signature covers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Part {
    /// The vote or proposal, or the bytes of a raw-bytes request.
    Vote,
    /// The extension, with height, round and chain.
    Extension,
    /// The extension's bytes without replay protection.
    NonRp,
}

impl Part {
    /// All parts, in the order of the lists on the wire.
    pub const ALL: [Self; 3] = [Self::Vote, Self::Extension, Self::NonRp];
}

/// An extension in a message. Its bytes are sent once, and later messages to the same peer refer to
/// it by its digest.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CarriedExtension {
    /// The bytes.
    Whole(Extension),
    /// [`Extension::digest`] of bytes that this link has carried before, in either direction.
    Named([u8; 32]),
}

/// A request to all cosigners at once: for an approval to use a whole key (I7), or for shares of a
/// BLS signature.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ApprovalRequest {
    /// The session in which approvals are collected. Each session has its own ID.
    pub session: SessionId,
    /// The chain.
    pub chain: ChainId,
    /// The key.
    pub key: KeyId,
    /// Hash of the members and of this chain's key.
    pub setup: SetupHash,
    /// The content to sign.
    pub fields: Fields,
    /// The vote extension of a precommit.
    pub extension: Option<CarriedExtension>,
    /// The cosigners that are asked in this session, each with its incarnation (I8).
    pub asked: BTreeMap<MemberId, Incarnation>,
}

/// The t cosigners whose FROST shares are aggregated into one signature, each with its nonce
/// commitment.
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
    /// The incarnation of the cosigner that is asked (I8).
    pub incarnation: Incarnation,
    /// The commitment to the nonces that it must use.
    pub commitment: RawCommitment,
}

/// A cosigner's answer to one request for shares or an approval.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Answer<B = AnswerBody> {
    /// The signing session.
    pub session: SessionId,
    /// The signing sets that this answers. Empty for a request for an approval.
    pub sets: Vec<u32>,
    /// The shares or the approval, or the reason why there is none.
    pub body: B,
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
    /// The double-sign rule denied the request.
    Denied(Denial),
    /// The cosigner could not sign.
    Failed(Failure),
}

impl AnswerBody {
    /// The reason code for a denial or failure. Empty for shares or an approval.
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

/// A cosigner's statement that its rule has agreed to these bytes, and that its watermark is on
/// disk (I7). It takes the place of a signature share if the key is whole.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Approval {
    /// The cosigner that asked, identified by the certificate of the link.
    pub coordinator: MemberId,
    /// Hash of the key, the sign bytes and the extension.
    pub content: [u8; 32],
    /// The incarnation of the cosigner that approves (I8).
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

/// Why a cosigner could not sign, although the rule did not deny the request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Failure {
    /// The request names a nonce that this link does not know: it is used, foreign, or from an
    /// earlier link.
    UnknownNonce,
    /// The request does not name this cosigner's current incarnation (I8).
    OtherIncarnation,
    /// The request names an incarnation of another signer below the one recorded here (I8).
    SupersededSigner,
    /// This cosigner does not have the chain or key of the request.
    UnknownKey,
    /// The cosigners disagree about the member list or this key.
    OtherSetup,
    /// The request is invalid.
    Malformed,
    /// The watermark could not be written, or raw bytes were requested of a key that is not active.
    State,
    /// Too many requests are open.
    Busy,
    /// The request refers to an extension by its digest, but this link has not recently carried its
    /// bytes.
    UnknownExtension,
    /// This cosigner's disk is not yet proven current (I8), or its chain check is withholding
    /// signatures.
    Fenced,
    /// This cosigner's settings or the bytes themselves forbid an extension without replay
    /// protection.
    RefusedExtension,
}

/// The answer to a cosigner whose disk may be rolled back (I8). `I` represents a member's
/// incarnation. On a link, it also carries that member's signature.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RecoveryAnswer<I = (MemberId, Incarnation)> {
    /// The incarnation that asked.
    pub asked: Incarnation,
    /// The answer.
    pub body: RecoveryBody<I>,
}

/// The content of an answer to a state recovery.
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(clippy::large_enum_variant, reason = "almost every answer is the large variant")]
pub enum RecoveryBody<I = (MemberId, Incarnation)> {
    /// The sender has recorded a later incarnation of the recovering cosigner, which must start a
    /// new one above it.
    Refused(I),
    /// The sender has durably recorded the incarnation that asks, and reports what else it knows.
    Given(PeerKnowledge<I>),
}

/// What a peer tells a recovering cosigner.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerKnowledge<I = (MemberId, Incarnation)> {
    /// The sender's own current incarnation.
    pub incarnation: Incarnation,
    /// Every watermark that the sender has, whether or not it serves the chain.
    pub watermarks: Vec<KnownWatermark>,
    /// The highest incarnation that the sender has recorded of each member.
    pub incarnations: Vec<I>,
    /// The members that may have signed, as far as the sender knows.
    pub signers: KnownSigners,
    /// The members whose machines were replaced. Their recorded incarnations are signed under a
    /// certificate that the receiver does not know as theirs.
    pub replaced: BTreeMap<MemberId, CertificatePin>,
    /// `None` if the sender cannot tell, or is an older release.
    pub predecessor: Option<Predecessor>,
    /// Includes the sender's log of itself. Empty if that is an older release.
    pub logs: IncarnationLogs,
}

/// The incarnation that a peer had recorded for a cosigner directly before the one that is asking.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Predecessor {
    /// That earlier incarnation.
    pub incarnation: Incarnation,
    /// Whether the peer's current process was connected to it.
    pub was_seen_running: bool,
}

impl<I> RecoveryAnswer<I> {
    /// Converts the incarnations in the answer to another representation.
    pub fn map<J>(self, mut convert: impl FnMut(I) -> J) -> RecoveryAnswer<J> {
        let body = match self.body {
            RecoveryBody::Refused(later) => RecoveryBody::Refused(convert(later)),
            RecoveryBody::Given(given) => RecoveryBody::Given(PeerKnowledge {
                incarnation: given.incarnation,
                watermarks: given.watermarks,
                incarnations: given.incarnations.into_iter().map(convert).collect(),
                signers: given.signers,
                replaced: given.replaced,
                predecessor: given.predecessor,
                logs: given.logs,
            }),
        };
        RecoveryAnswer { asked: self.asked, body }
    }
}

/// The members that may have signed, as far as the sender of an answer knows.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KnownSigners {
    /// The members with a share of a key. Empty if the sender is an older release that cannot
    /// change the holders, in which case the recovering cosigner's own list applies. Also empty,
    /// with `is_changing` set, if the sender's shares are retired.
    pub members: BTreeSet<MemberId>,
    /// Whether the holders are currently changing.
    pub is_changing: bool,
    /// The members with a share of the active generation, or else all members. Empty if the sender
    /// is an older release that does not report them.
    pub present: BTreeSet<MemberId>,
}

impl KnownSigners {
    /// Combines the signers of several keys. All keys have the same holders, except during a
    /// change.
    pub fn from_keys(keys: impl Iterator<Item = Self>) -> Self {
        let keys: Vec<Self> = keys.collect();
        let members: BTreeSet<MemberId> =
            keys.iter().flat_map(|key| key.members.iter().copied()).collect();
        let is_changing = keys.iter().any(|key| key.is_changing || key.members != members);
        let present = keys.iter().flat_map(|key| key.present.iter().copied()).collect();
        Self { members, is_changing, present }
    }
}

/// One watermark file of a cosigner: what was signed, and what limits the next signature.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KnownWatermark {
    /// The chain.
    pub chain: ChainId,
    /// The key.
    pub key: KeyId,
    /// The highest height, round and step agreed to, with its content. `None` if the key has never
    /// signed.
    pub mark: Option<Mark>,
    /// The ceiling that the operator has set. The cosigner signs nothing above this height.
    pub ceiling: Option<Height>,
    /// Why the key is inactive, if it is. Another signer may then have signed since.
    pub elsewhere: Option<InactiveReason>,
    /// The height of another signer's vote that has suspended the key, if there is one.
    pub suspended_at: Option<Height>,
    /// An operator has lifted every suspension at or below this height.
    pub resumed_through: Option<Height>,
    /// When `ceiling` and `elsewhere` last changed.
    pub epochs: Epochs,
    /// The ledger, if the record stores one.
    pub ledger: Option<Arc<Ledger>>,
    /// The lowest generation of shares that the cosigner still signs with.
    pub min_generation: u32,
    /// Whether the cosigner is not signing for the chain.
    pub is_idle: bool,
}

impl KnownWatermark {
    /// Describes the record of a file. Generations below `active_generation` are also reported as
    /// retired.
    pub fn from_record(
        chain: ChainId,
        key: KeyId,
        record: &Record,
        active_generation: u32,
    ) -> Self {
        let min_generation = record.min_generation().max(active_generation);
        let mark = record.mark().cloned();
        let ceiling = record.configured_ceiling();
        let elsewhere = record.inactive_reason();
        let epochs = record.epochs();
        let suspended_at = record.suspended_at();
        Self {
            chain,
            key,
            mark,
            ceiling,
            elsewhere,
            suspended_at,
            resumed_through: record.resumed_through(),
            epochs,
            min_generation,
            ledger: record.stored_ledger().cloned(),
            is_idle: false,
        }
    }

    /// Converts the watermark into a report for [`crate::watermark::merge_records`].
    pub fn to_report(&self, now: UnixMillis) -> PeerReport {
        let Self { ceiling, elsewhere, epochs, min_generation, .. } = *self;
        let record = Record::from_report(
            self.mark.clone(),
            ceiling,
            elsewhere,
            epochs,
            self.ledger.clone(),
            min_generation,
            now,
        );
        // Of the reported heights, only the watermark is checked for an implausible jump. The
        // heights of the suspension and the resumption are therefore capped at it.
        let signed = record.hrs().map(|hrs| hrs.height);
        let record = record.with_resumed_through(self.resumed_through.min(signed));
        PeerReport {
            record: record.suspended_if_left_out(self.suspended_at.min(signed)),
            is_served: !self.is_idle,
        }
    }
}

impl ShareRequest {
    /// Every signer in the signing sets, with its incarnation. Some may occur more than once.
    pub fn signer_incarnations(&self) -> impl Iterator<Item = (MemberId, Incarnation)> + '_ {
        self.sets.iter().flat_map(SigningSet::signer_incarnations)
    }

    /// Whether a set signs this part.
    pub fn wants(&self, part: Part) -> bool {
        self.sets.iter().any(|set| set.part == part)
    }
}

impl SigningSet {
    /// Every signer with its incarnation.
    pub fn signer_incarnations(&self) -> impl Iterator<Item = (MemberId, Incarnation)> + '_ {
        self.signers.iter().map(|(&member, signer)| (member, signer.incarnation))
    }
}
