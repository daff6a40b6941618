//! Why two members that run have no link.

use super::{CertificatePin, MemberId};

/// Which of this node and another member refuses the other one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// This other member answers at its address.
    OtherMember(MemberId),
    /// It shows this certificate, which no member has here.
    UnknownHere(CertificatePin),
    /// It shows the former certificate of this member.
    FormerHere(MemberId),
    /// It knows no member with the certificate of this node, which is this one.
    UnknownThere(CertificatePin),
    /// It takes the certificate of this node for a former one.
    FormerThere,
    /// It has another member list, or speaks another protocol.
    OtherList,
}
