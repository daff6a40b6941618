//! The messages between cosigners, as validated values. Their protobuf forms stay in `peer`.

use std::collections::BTreeSet;

use cosigner_core::frost::RawCommitment;
use cosigner_core::privval::{Extension, ExtensionSignature, Fields};
use cosigner_core::protocol::{
    Answer, ApprovalRequest, CarriedExtension, RawAnswer, RawShareRequest, ShareRequest,
};
use cosigner_core::types::{
    ChainId, Edition, Incarnation, KeyId, MemberId, SetupHash, Signature, Timestamp, UnixMillis,
};
use cosigner_core::watermark::Denial;

use super::placement::PlacementReport;
use super::signed_incarnation::SignedIncarnation;

/// Identifies a forwarded request to the cosigner that forwarded it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RequestId(pub u64);

/// The first message in both directions of a stream.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Hello {
    pub protocol: u32,
    /// `CARGO_PKG_VERSION`.
    pub software: String,
    /// The version of the sender's member list.
    pub serial: u64,
    /// The IDs in that list.
    pub member_ids: BTreeSet<MemberId>,
    pub members_hash: SetupHash,
    /// The sender's incarnation. It is not signed, so the receiver does not record it as the
    /// sender's latest incarnation (I8).
    pub incarnation: Incarnation,
}

impl Hello {
    /// A summary of the sender's member list.
    pub fn edition(&self) -> Edition {
        Edition { serial: self.serial, members: self.member_ids.clone() }
    }
}

/// Any message on a link after the [`Hello`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Message {
    /// From the coordinator: requests signature shares over these fields.
    ShareRequest(ShareRequest),
    /// From the coordinator: requests approval to use a whole key for these fields.
    ApprovalRequest(ApprovalRequest),
    /// To the coordinator: shares, an approval, or the reason for a refusal.
    Answer(Answer),
    /// From the coordinator: requests signature shares over these raw bytes.
    RawShareRequest(RawShareRequest),
    /// To the coordinator: shares over raw bytes, or the reason for a refusal.
    RawAnswer(RawAnswer),
    /// The sender's new nonce commitments, which the receiver uses when it coordinates.
    Commitments(Vec<RawCommitment>),
    /// Asks for this many further nonce commitments.
    NeedCommitments(u32),
    /// Asks the receiver to coordinate a request from a node that is connected to the sender.
    Forward(Forward),
    /// The answer to [`Self::Forward`].
    Forwarded(Forwarded),
    /// Asks for the watermark of this key. Cosigners ask every second, and a new leader asks
    /// immediately.
    AskWatermark {
        chain: ChainId,
        key: KeyId,
    },
    /// The answer to [`Self::AskWatermark`]. A follower also sends it unsolicited after signing. It
    /// is a hint and never causes a denial.
    Watermark(Report),
    /// Starts state recovery: announces an incarnation of the sender, which the receiver must
    /// record, and asks for the receiver's watermarks and known incarnations (I8).
    AskRecovery(SignedIncarnation),
    RecoveryAnswer(RecoveryAnswer),
    /// The sender's current incarnation, and whether its disk is proven to be current.
    Standing(Standing),
    /// A cosigner has started this incarnation. Sent before an answer that refuses an earlier
    /// incarnation (I8).
    Superseded(SignedIncarnation),
    /// Measures the round-trip time.
    Ping(u64),
    /// Answers a ping immediately, with the same number.
    Pong(u64),
    Placement(PlacementReport),
    /// The sender's records of the keys that it serves, when a link comes up and when they change.
    KeyStates(Vec<super::KnownWatermark>),
}

/// A node's request, forwarded to a coordinator.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Forward {
    /// The ID that the answer repeats.
    pub id: RequestId,
    pub chain: ChainId,
    pub fields: Fields,
    /// Vote extension to be signed with a precommit.
    pub extension: Option<Extension>,
    /// Milliseconds until the sender stops waiting for the answer.
    pub deadline_ms: u32,
    /// Whether the receiver should coordinate the request even if it is not the leader.
    pub deputy: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Forwarded {
    pub id: RequestId,
    pub outcome: Outcome,
}

/// The result of asking a cosigner to coordinate a request.
pub type Outcome = Result<SignVerdict, Declined>;

/// A coordinator's decision on a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SignVerdict {
    Signed(Signed),
    /// The same vote or proposal was signed for an earlier request, whose signature is returned.
    Repeated(Signed),
    Denied(Denial),
    /// Signing has failed for this reason, and the node should retry. Reported as `failed`.
    NotNow(String),
    /// Reported as `failed`. The request has failed for so long that the node should continue
    /// without this signature.
    GivenUp(String),
}

impl SignVerdict {
    /// The name used in logs and status.
    pub const fn name(&self) -> &'static str {
        match self {
            Self::Signed(_) => "signed",
            Self::Repeated(_) => "repeated",
            Self::Denied(_) => "denied",
            Self::NotNow(_) | Self::GivenUp(_) => "failed",
        }
    }
}

/// Why a cosigner does not coordinate a request. Another cosigner may still coordinate it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Declined {
    /// The cosigner is not the leader. The value is the leader that it knows, if any.
    NotLeader(Option<MemberId>),
    /// The cosigner cannot sign with the chain's key at the moment, for this reason.
    KeyUnavailable(String),
}

/// The signatures, and the timestamp that they cover.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Signed {
    /// The signature over the sign bytes of the fields with this timestamp.
    pub signature: Signature,
    /// The signed timestamp: the request's own, or that of an earlier request for the same vote.
    pub timestamp: Timestamp,
    /// The signature of the vote extension. It is present exactly if one was requested.
    pub extension_signature: Option<ExtensionSignature>,
}

/// A cosigner's watermark for one key. Coordinators use it only as a hint.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Report {
    pub chain: ChainId,
    pub key: KeyId,
    /// The fields that the sender last agreed to sign, if known.
    pub fields: Option<Fields>,
    /// The signature over those fields, if known.
    pub signature: Option<Signature>,
    /// Whether the sender serves the chain and believes that its share or whole key is usable.
    pub key_ready: bool,
    /// What one of the sender's nodes requests that the sender's settings do not allow.
    pub mismatch: Option<String>,
    /// The share generations that the sender signs with. Empty for a whole key.
    pub setups: Vec<SetupHash>,
    /// Why the sender cannot take part in a signature.
    pub unable: Option<String>,
    /// Whether the sender does not serve the chain.
    pub unserved: bool,
    /// Whether the sender's key is neither handed over nor staged.
    pub is_activated: bool,
    /// The sender's clock.
    pub now: UnixMillis,
}

impl Report {
    /// The report of a cosigner that can sign and knows of no signature.
    pub const fn new(chain: ChainId, key: KeyId) -> Self {
        Self {
            chain,
            key,
            fields: None,
            signature: None,
            key_ready: true,
            mismatch: None,
            setups: Vec::new(),
            unable: None,
            unserved: false,
            is_activated: false,
            now: UnixMillis(0),
        }
    }
}

/// The answer to a cosigner whose disk may have been rolled back (I8).
pub type RecoveryAnswer = cosigner_core::protocol::RecoveryAnswer<SignedIncarnation>;

/// The content of an answer to a state recovery.
pub type RecoveryBody = cosigner_core::protocol::RecoveryBody<SignedIncarnation>;

/// A cosigner's status, sent when a link comes up and whenever the status changes. It is a hint:
/// relying on a wrong one costs at most a round trip.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Standing {
    pub incarnation: Incarnation,
    /// Whether the sender's disk is proven to be current, so that it releases shares and approvals
    /// (I8).
    pub state_current: bool,
    pub raft_generation: u64,
    /// The incarnations that the sender has recorded for its peers, and its own if its disk is
    /// current. Each is signed by the cosigner that it belongs to. They are sent when a link comes
    /// up, and when a state recovery restarts or completes.
    pub recorded: Vec<SignedIncarnation>,
}

impl Message {
    /// The maximum number of keys in one [`Self::KeyStates`].
    pub const MAX_KEY_STATES: usize = 256;

    const fn carried(&self) -> Option<&CarriedExtension> {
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
            (_, Some(CarriedExtension::Whole(extension))) => Some(extension),
            _ => None,
        }
    }

    /// Whether the message refers to an extension by its digest. Such a message must not overtake
    /// the message that carries the extension's bytes.
    pub const fn names_extension(&self) -> bool {
        matches!(self.carried(), Some(CarriedExtension::Named(_)))
    }
}
