//! The messages between cosigners: requests for shares and approvals, their answers, and the
//! identity of the sender. This module uses no sockets.

mod certificates;
mod identity;
mod message;
mod misbehaviour;
mod placement;
mod settled;
mod signed_incarnation;

pub use certificates::{CertificateError, Certificates, MemberCertificates};
pub use cosigner_core::protocol::*;
pub use identity::pin_of;
pub use identity::{Identity, IdentityError};
pub use message::{
    Declined, Forward, Forwarded, Hello, Message, Outcome, RecoveryAnswer, RecoveryBody, Report,
    RequestId, SignVerdict, Signed, Standing,
};
pub use misbehaviour::Misbehaviour;
pub use placement::{
    ChainReport, ConnectionReport, Delays, LinkTimes, NodeId, NodeReport, PlacementReport,
};
pub use settled::{
    MAX_SIGN_BYTES, MAX_SIGNATURE_BYTES, SettledError, SettledSignature, SettledWire,
};
pub use signed_incarnation::{
    MAX_CERTIFICATE_BYTES, SignedIncarnation, SignedIncarnationError, UncheckedIncarnation,
};

/// The version of the peer protocol. Cosigners with different versions do not connect.
pub const PROTOCOL: u32 = 4;

/// Every failure, for tests that encode and decode them all.
pub const ALL_FAILURES: [Failure; 11] = [
    Failure::UnknownNonce,
    Failure::OtherIncarnation,
    Failure::SupersededSigner,
    Failure::UnknownKey,
    Failure::OtherSetup,
    Failure::Malformed,
    Failure::State,
    Failure::Busy,
    Failure::UnknownExtension,
    Failure::Fenced,
    Failure::RefusedExtension,
];
