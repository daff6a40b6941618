//! The messages between cosigners, as checked values. Their protobuf forms stay in `peer`.

use std::collections::BTreeSet;

use super::signed_incarnation::SignedIncarnation;
use crate::frost::RawCommitment;
use crate::privval::{Extension, ExtensionSignature, Fields};
use crate::types::{
    ChainId, Edition, Incarnation, KeyId, MemberId, SetupHash, Signature, Timestamp, UnixMillis,
};
use crate::watermark::Denial;
use cosigner_core::protocol::{
    Answer, ApprovalRequest, Carried, RawAnswer, RawShareRequest, ShareRequest,
};

/// Identifies a forwarded request to the member that forwarded it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RequestId(pub u64);

/// The first message in both directions of a stream.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Hello {
    pub protocol: u32,
    /// `CARGO_PKG_VERSION`.
    pub software: String,
    /// Edition of the member list.
    pub serial: u64,
    /// The members in it; empty if the sender's release does not say.
    pub present: BTreeSet<MemberId>,
    pub members: SetupHash,
    /// The sender's incarnation. Nothing is recorded from it (I8).
    pub incarnation: Incarnation,
}

impl Hello {
    /// The sender's member list, in short.
    pub fn edition(&self) -> Edition {
        Edition { serial: self.serial, members: self.present.clone() }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Message {
    /// Coordinator to member: give shares of a signature over these fields.
    ShareRequest(ShareRequest),
    /// Coordinator to member: approve the use of a whole key for these fields.
    ApprovalRequest(ApprovalRequest),
    /// Member to coordinator: shares or an approval, or why not.
    Answer(Answer),
    /// Coordinator to member: give shares of a signature over these raw bytes.
    RawShareRequest(RawShareRequest),
    /// Member to coordinator: shares over raw bytes, or why not.
    RawAnswer(RawAnswer),
    /// New nonce commitments of the sender, for the coordinator of the receiver.
    Commitments(Vec<RawCommitment>),
    /// Asks for this many further nonce commitments.
    NeedCommitments(u32),
    /// Asks the receiver to coordinate a request of a validator that is connected to the sender.
    Forward(Forward),
    Forwarded(Forwarded),
    /// Asks for the watermark of this key. Members ask every second, and a new leader at once.
    AskWatermark {
        chain: ChainId,
        key: KeyId,
    },
    /// The answer to [`Self::AskWatermark`]. A member that does not lead also sends it unasked
    /// after signing. It is a hint and never causes a denial.
    Watermark(Report),
    /// Announces an incarnation of the sender, which the receiver must record. Asks what the
    /// receiver knows (I8).
    AskRecovery(SignedIncarnation),
    RecoveryAnswer(RecoveryAnswer),
    /// The sender's present incarnation, and whether its disk is proven to be current.
    Standing(Standing),
    /// A member has begun this incarnation. Sent before an answer that refuses an earlier one (I8).
    Superseded(SignedIncarnation),
    /// Measures the round-trip time.
    Ping(u64),
    /// Answers a ping at once, with the same number.
    Pong(u64),
}

/// A validator's request on its way to the leader.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Forward {
    /// The id that the answer repeats.
    pub id: RequestId,
    pub chain: ChainId,
    pub fields: Fields,
    /// Vote extension to be signed with a precommit.
    pub extension: Option<Extension>,
    /// Milliseconds until the sender stops waiting for the answer.
    pub deadline_ms: u32,
    /// The receiver coordinates this even if it does not lead.
    pub deputy: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Forwarded {
    pub id: RequestId,
    pub outcome: Outcome,
}

/// What a coordinator makes of a request.
pub type Outcome = Result<Verdict, Declined>;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verdict {
    Signed(Signed),
    Repeated(Signed),
    Denied(Denial),
    /// `failed`: the validator should ask again.
    NotNow(String),
    /// `failed` for so long that the validator should go on without this signature.
    GivenUp(String),
}

impl Verdict {
    /// The word used in logs and status.
    pub const fn word(&self) -> &'static str {
        match self {
            Self::Signed(_) => "signed",
            Self::Repeated(_) => "repeated",
            Self::Denied(_) => "denied",
            Self::NotNow(_) | Self::GivenUp(_) => "failed",
        }
    }
}

/// Why a member does not coordinate a request. Another one may.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Declined {
    /// It does not lead. This is the leader that it knows, if any.
    NotLeader(Option<MemberId>),
    KeyUnavailable(String),
}

/// The signatures, and the timestamp that they cover.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Signed {
    /// Over the fields' sign bytes with this timestamp.
    pub signature: Signature,
    /// The timestamp signed: the request's, or an earlier one of the same vote.
    pub timestamp: Timestamp,
    /// Of the extension, exactly if one was asked for.
    pub extension_signature: Option<ExtensionSignature>,
}

/// A member's watermark for one key: a hint for coordinators.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Report {
    pub chain: ChainId,
    pub key: KeyId,
    /// The fields that it last agreed to sign, if known.
    pub fields: Option<Fields>,
    /// The signature over those fields, if known.
    pub signature: Option<Signature>,
    /// Whether it could sign with a whole key now, as far as it knows. True for a split key.
    pub key_ready: bool,
    /// What one of its validators requests that the settings of this signer rule out.
    pub misfit: Option<String>,
    /// The generations of shares that it gives; none for a whole key, and from members of 0.2.0 and before.
    pub setups: Vec<SetupHash>,
    /// Why it cannot take part in a signature; `None` also from members of 0.2.0 and before.
    pub unable: Option<String>,
    /// Whether it does not serve the chain; `false` from members of 0.2.0 and before.
    pub unserved: bool,
    /// The chain is neither handed over there, nor waits for its old signer; `false` from members of 0.2.0 and before.
    pub has_begun: bool,
    /// Its clock; 0 from members of 0.2.0 and before.
    pub now: UnixMillis,
}

#[cfg(test)]
impl Report {
    /// Of a member that can sign, knows of no signature, and says no more than 0.2.0 did.
    pub const fn of(chain: ChainId, key: KeyId) -> Self {
        Self {
            chain,
            key,
            fields: None,
            signature: None,
            key_ready: true,
            misfit: None,
            setups: Vec::new(),
            unable: None,
            unserved: false,
            has_begun: false,
            now: UnixMillis(0),
        }
    }
}

/// The answer to a member whose disk may have gone back in time (I8).
pub type RecoveryAnswer = cosigner_core::protocol::RecoveryAnswer<SignedIncarnation>;

/// The content of an answer to a state recovery.
pub type RecoveryBody = cosigner_core::protocol::RecoveryBody<SignedIncarnation>;

/// The state of a member, sent when a link is up and whenever it changes. It is a hint: relying on
/// a wrong one costs a round trip at most.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Standing {
    pub incarnation: Incarnation,
    /// Whether it gives shares and approvals (I8).
    pub state_current: bool,
    pub raft_generation: u64,
    /// Its own incarnation, if its disk is current, and those of others that it has recorded, each signed by its member. Only when
    /// a link is up.
    pub recorded: Vec<SignedIncarnation>,
}

impl Message {
    const fn carried(&self) -> Option<&Carried> {
        match self {
            Self::ShareRequest(request) => request.extension.as_ref(),
            Self::ApprovalRequest(request) => request.extension.as_ref(),
            _ => None,
        }
    }

    /// The extension whose bytes the message contains, if any.
    pub const fn extension(&self) -> Option<&Extension> {
        match (self, self.carried()) {
            (Self::Forward(forward), _) => forward.extension.as_ref(),
            (_, Some(Carried::Whole(extension))) => Some(extension),
            _ => None,
        }
    }

    /// Whether the message names an extension by its digest. It must not overtake the message with
    /// the bytes.
    pub const fn names_extension(&self) -> bool {
        matches!(self.carried(), Some(Carried::Named(_)))
    }
}
