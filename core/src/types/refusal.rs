//! Reasons why two running cosigners cannot connect to each other.

use super::{CertificatePin, MemberId};

/// Why this cosigner rejects a peer, or the peer rejects this cosigner.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// A different member, with this ID, answers at the peer's address.
    OtherMember(MemberId),
    /// The peer presents this certificate, which is not in the local member list.
    UnknownHere(CertificatePin),
    /// The peer presents a certificate that this member used before a rotation.
    FormerHere(MemberId),
    /// The peer does not recognise the local certificate, which has this fingerprint.
    UnknownThere(CertificatePin),
    /// The peer considers the local certificate to be from before a rotation.
    FormerThere,
    /// The peer has a different member list, or speaks a different protocol.
    OtherList,
}
