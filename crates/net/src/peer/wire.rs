//! Converts validated values to protobuf and back. A message that is refused here never reaches
//! another module.
//!
//! Both directions apply the same limits, so an honest cosigner cannot send what its peer would
//! refuse. Blocks, heights and rounds get no further validation here. Everything that
//! [`cosigner_core::privval`] accepts must be transmittable, or one unusual request from a node
//! would end a link.

mod codec;
mod decode;
mod encode;
mod extension;
mod fields;
mod ledger;
mod placement;
mod raw;
mod recovery;
mod sets;
mod verdict;

#[cfg(fuzzing)]
use cosigner_core::types::Cluster;
use cosigner_core::types::{ChainIdError, HrsError, MemberId, MemberIdError, TimestampError};
use cosigner_engine::protocol::{Certificates, Hello, Message, SignedIncarnationError};
use prost::Message as _;

pub use codec::count_fields;
pub(super) use pb::peer_client::PeerClient;
pub(super) use pb::peer_server::{Peer, PeerServer};
pub(super) use pb::{Envelope, RaftCall, RaftReply};

/// Generated from `proto/peer.proto`; its documentation is there.
#[allow(missing_docs, unreachable_pub, unused_qualifications, clippy::all, clippy::pedantic)]
mod pb {
    include!("../../proto/peer.rs");
}

/// The maximum size of an encoded message. It fits two vote extensions of the maximum length, and
/// leaves ample room for the rest of a share request.
pub const MAX_MESSAGE_BYTES: usize = 4 << 20;
/// The maximum number of signing sets of one kind in one share request.
pub const MAX_SETS: usize = 16;
pub const MAX_COMMITMENTS: usize = 256;
/// The maximum number of signers in one set, which is the maximum size of a cluster.
const MAX_SIGNERS: usize = 15;
/// The maximum number of watermarks in one state recovery answer. A cosigner reports every chain
/// and key that it has ever had.
pub const MAX_KNOWN_WATERMARKS: usize = 4096;
/// Incarnations are signed with Ed25519.
const MAX_INCARNATION_SIGNATURE_BYTES: usize = 64;
/// The longest signature that a node accepts is far shorter.
const MAX_SIGNATURE_BYTES: usize = 4096;
const MAX_SOFTWARE_BYTES: usize = 64;
const MAX_REASON_BYTES: usize = 1024;

/// Why a message was not sent, or why a received one was refused and its link closed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum WireError {
    #[error("{0} is missing")]
    Missing(&'static str),
    #[error("{field} has {found} bytes, expected {expected}")]
    Length {
        field: &'static str,
        /// The length that it must have, in bytes.
        expected: usize,
        found: usize,
    },
    /// A list or text is longer than any that an honest peer sends.
    #[error("{field} has {found} entries or bytes, but the limit is {limit}")]
    TooMany { field: &'static str, limit: usize, found: usize },
    #[error("{0} is empty")]
    Empty(&'static str),
    #[error("{field} contains {id} twice")]
    Duplicate { field: &'static str, id: u32 },
    #[error("{field} has the unknown value {value}")]
    UnknownValue { field: &'static str, value: i32 },
    /// A text with control characters would garble logs.
    #[error("{0} contains a control character")]
    ControlCharacter(&'static str),
    /// The first message is not a hello, or a later message is.
    #[error("the handshake must be sent exactly once, as the first message of a stream")]
    Hello,
    #[error("the message is not valid protobuf")]
    NotProtobuf,
    #[error("the message has {found} bytes, but the limit is {MAX_MESSAGE_BYTES}")]
    TooLong {
        /// Encoded length in bytes.
        found: usize,
    },
    #[error(transparent)]
    Chain(#[from] ChainIdError),
    #[error(transparent)]
    Hrs(#[from] HrsError),
    #[error(transparent)]
    Member(#[from] MemberIdError),
    #[error("the incarnation belongs to cosigner {0}, which is not in the member list")]
    UnknownPeer(MemberId),
    #[error(transparent)]
    SignedIncarnation(#[from] SignedIncarnationError),
    #[error("cosigner {peer} requested state recovery for cosigner {found} instead of itself")]
    OtherMember {
        /// The requesting peer, as identified by its certificate.
        peer: MemberId,
        found: MemberId,
    },
    #[error(transparent)]
    Timestamp(#[from] TimestampError),
}

impl From<pb::envelope::Body> for Envelope {
    fn from(body: pb::envelope::Body) -> Self {
        Self { body: Some(body), placement: None, key_states: None }
    }
}

/// Encodes a message, and returns it with its encoded length.
pub(super) fn encode(message: Message) -> Result<(Envelope, usize), WireError> {
    let envelope = encode::envelope(message)?;
    let found = envelope.encoded_len();
    if found > MAX_MESSAGE_BYTES {
        return Err(WireError::TooLong { found });
    }
    Ok((envelope, found))
}

pub(super) fn encode_hello(hello: &Hello) -> Envelope {
    Envelope::from(pb::envelope::Body::Hello(encode::hello(hello)))
}

/// Decodes a message from `peer`, other than the hello. A peer may request state recovery only for
/// itself (I8).
pub(super) fn decode(
    envelope: Envelope,
    certificates: &Certificates,
    peer: MemberId,
) -> Result<Message, WireError> {
    if let Some(report) = envelope.placement {
        return placement::decode(report).map(Message::Placement);
    }
    if let Some(states) = envelope.key_states {
        return recovery::decode_key_states(states).map(Message::KeyStates);
    }

    let message = decode::message(envelope.body.ok_or(WireError::Missing("body"))?, certificates)?;
    match &message {
        Message::AskRecovery(signed_incarnation) if signed_incarnation.member() != peer => {
            Err(WireError::OtherMember { peer, found: signed_incarnation.member() })
        }
        _ => Ok(message),
    }
}

/// What a cosigner with these certificates receives if `peer` sends this. For the simulation.
pub fn received(sent: Message, known: &Certificates, peer: MemberId) -> Result<Message, WireError> {
    decode(encode(sent)?.0, known, peer)
}

/// The protocol version of a stream's first message. Read it before anything else: another version
/// may have other fields.
pub(super) fn hello_protocol(envelope: &Envelope) -> Result<u32, WireError> {
    match &envelope.body {
        Some(pb::envelope::Body::Hello(hello)) => Ok(hello.protocol),
        _ => Err(WireError::Hello),
    }
}

/// Decodes the first message of a stream, once its protocol version is known to be ours.
pub(super) fn decode_hello(envelope: Envelope) -> Result<Hello, WireError> {
    match envelope.body {
        Some(pb::envelope::Body::Hello(hello)) => decode::hello(hello),
        _ => Err(WireError::Hello),
    }
}

fn check_limit(field: &'static str, limit: usize, found: usize) -> Result<(), WireError> {
    if found > limit { Err(WireError::TooMany { field, limit, found }) } else { Ok(()) }
}

fn array<const N: usize>(field: &'static str, bytes: &[u8]) -> Result<[u8; N], WireError> {
    bytes.try_into().map_err(|_| WireError::Length { field, expected: N, found: bytes.len() })
}

/// An oversized commitments message, which no honest peer sends.
#[cfg(test)]
pub(super) fn commitments_of(bytes: usize) -> Envelope {
    let pairs = vec![0; bytes];
    Envelope::from(pb::envelope::Body::Commitments(pb::Commitments { pairs }))
}

/// A share request with many empty signers, which no honest peer sends.
#[cfg(test)]
pub(super) fn empty_signers(count: usize) -> Envelope {
    let set = pb::SigningSet { id: 0, signers: vec![pb::Signer::default(); count] };
    let request = pb::ShareRequest { sets: vec![set], ..pb::ShareRequest::default() };
    Envelope::from(pb::envelope::Body::ShareRequest(request))
}

/// For tests/fuzz: decodes a message from `peer` as a link does.
#[cfg(fuzzing)]
pub fn fuzz_decode(bytes: &[u8], members: &Cluster, peer: MemberId) -> Option<Message> {
    <Envelope as codec::Outlined>::check(bytes).ok()?;
    decode(Envelope::decode(bytes).ok()?, &Certificates::from_cluster(members), peer).ok()
}

/// For tests/fuzz: encodes a message as a link does.
#[cfg(fuzzing)]
pub fn fuzz_encode(message: Message) -> Option<Vec<u8>> {
    Some(encode(message).ok()?.0.encode_to_vec())
}

/// For tests/fuzz: checks that every accepted message survives a round trip.
#[cfg(fuzzing)]
#[allow(clippy::unwrap_used)]
pub fn fuzz_wire(bytes: &[u8]) {
    use cosigner_core::types::{CertificatePin, Member};

    if <Envelope as codec::Outlined>::check(bytes).is_err() {
        return;
    }
    let Ok(envelope) = Envelope::decode(bytes) else { return };

    // No certificate has these fingerprints, so every incarnation is refused or ignored.
    let member = |number| Member {
        id: MemberId::new(number).unwrap(),
        address: format!("{number}:1"),
        certificate: CertificatePin([u8::try_from(number).unwrap(); 32]),
    };
    let members = Cluster::new(1, (1..=15).map(member).collect(), vec![]).unwrap();
    let members = Certificates::from_cluster(&members);
    let peer = MemberId::new(1).unwrap();

    if let Ok(hello) = decode_hello(envelope.clone()) {
        assert_eq!(decode_hello(encode_hello(&hello)), Ok(hello));
    }

    if let Ok(message) = decode(envelope, &members, peer) {
        let (again, length) = encode(message.clone()).unwrap();
        assert!(length <= MAX_MESSAGE_BYTES);
        assert_eq!(<Envelope as codec::Outlined>::check(&again.encode_to_vec()), Ok(()));
        let read = decode(again.clone(), &members, peer).unwrap();
        assert_eq!(format!("{read:?}"), format!("{message:?}"));
        // Debug does not show everything.
        assert_eq!(encode(read).unwrap(), (again, length));
    }
}

#[cfg(test)]
mod tests;
