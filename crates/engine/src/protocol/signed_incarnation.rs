//! Signed incarnations, which peers can relay but cannot forge (I8).
//!
//! A cosigner signs each of its incarnations with its identity key, and attaches the certificate.
//! The receiver checks that the certificate is or was that member's, and verifies the signature.
//! This proves who created an incarnation, but not that it is the latest one.

use std::fmt;

use cosigner_core::types::{CertificatePin, Incarnation, MemberId};
use rustls::pki_types::CertificateDer;

use super::certificates::MemberCertificates;
use super::identity::{Identity, pin_of};

/// The domain separator of the signed message. No message that TLS signs starts with it.
const CONTEXT: &[u8] = b"cosigner: an incarnation of a member\0";

pub const MAX_CERTIFICATE_BYTES: usize = 1024;

/// An incarnation with the signature of its member. It can be created only by signing with an
/// identity key, or by [`UncheckedIncarnation::check`], so no peer can invent an incarnation for
/// another member.
#[derive(Clone, PartialEq, Eq)]
pub struct SignedIncarnation(UncheckedIncarnation);

/// An incarnation from a disk or a message, before it is verified.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UncheckedIncarnation {
    pub member: MemberId,
    pub incarnation: Incarnation,
    /// The member's certificate, at most [`MAX_CERTIFICATE_BYTES`].
    pub certificate: Vec<u8>,
    /// Ed25519 signature by the key of the certificate.
    pub signature: Vec<u8>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SignedIncarnationError {
    #[error(
        "the incarnation of cosigner {member} is signed with the unknown certificate {found} \
         (expected {expected}). If its machine was replaced, get the fingerprint of cosigner \
         {member} from another cosigner, then run `cosigner certificate accept {member} \
         CERTIFICATE`. See docs/operation.md#rotate-a-certificate"
    )]
    OtherCertificate {
        member: MemberId,
        /// The fingerprint of the member's current certificate.
        expected: CertificatePin,
        found: CertificatePin,
    },
    #[error("the incarnation of cosigner {member} is not signed by that cosigner")]
    NotSigned { member: MemberId },
}

impl SignedIncarnation {
    /// Signs an incarnation with the identity of its member.
    pub fn sign(
        identity: &Identity,
        member: MemberId,
        incarnation: Incarnation,
    ) -> Result<Self, rustls::Error> {
        let signature = identity.sign(&sign_bytes(member, incarnation))?;
        let certificate = identity.certificate().to_vec();
        Ok(Self(UncheckedIncarnation { member, incarnation, certificate, signature }))
    }

    pub const fn member(&self) -> MemberId {
        self.0.member
    }

    pub const fn incarnation(&self) -> Incarnation {
        self.0.incarnation
    }

    /// Converts to the form that is stored or sent.
    pub fn to_unchecked(&self) -> UncheckedIncarnation {
        self.0.clone()
    }

    #[cfg(test)]
    pub(crate) const fn unsigned(member: MemberId, incarnation: Incarnation) -> Self {
        Self(UncheckedIncarnation {
            member,
            incarnation,
            certificate: Vec::new(),
            signature: Vec::new(),
        })
    }
}

impl UncheckedIncarnation {
    /// Accepts the incarnation if its certificate is or was the member's, and the signature is
    /// valid. Previous certificates count because a cosigner always signs with its machine's first
    /// certificate.
    pub fn check(
        self,
        known: &MemberCertificates,
    ) -> Result<SignedIncarnation, SignedIncarnationError> {
        let member = self.member;
        let der = CertificateDer::from(self.certificate.as_slice());
        let found = pin_of(&der);
        if !known.has_had(found) {
            let expected = known.current;
            return Err(SignedIncarnationError::OtherCertificate { member, expected, found });
        }

        let signed = webpki::EndEntityCert::try_from(&der).and_then(|certificate| {
            let message = sign_bytes(member, self.incarnation);
            certificate.verify_signature(webpki::ring::ED25519, &message, &self.signature)
        });
        signed.map_err(|_| SignedIncarnationError::NotSigned { member })?;

        Ok(SignedIncarnation(self))
    }
}

fn sign_bytes(member: MemberId, incarnation: Incarnation) -> Vec<u8> {
    let Incarnation { number, id } = incarnation;
    [CONTEXT, &member.get().to_be_bytes(), &number.to_be_bytes(), &id].concat()
}

impl fmt::Debug for SignedIncarnation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "SignedIncarnation({} {})", self.member(), self.incarnation())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn certificates_of(identity: &Identity) -> MemberCertificates {
        MemberCertificates::new(identity.pin())
    }

    #[test]
    fn incarnation_must_be_signed_by_the_members_own_key() {
        let one = Identity::generate().unwrap();
        let two = Identity::generate().unwrap();
        let [first, second] = [1, 2].map(|id| MemberId::new(id).unwrap());
        let incarnation = Incarnation { number: 7, id: [9; 16] };

        let signed_incarnation = SignedIncarnation::sign(&one, first, incarnation).unwrap();
        let unchecked = signed_incarnation.to_unchecked();
        assert!(unchecked.certificate.len() <= MAX_CERTIFICATE_BYTES);
        assert_eq!(unchecked.clone().check(&certificates_of(&one)), Ok(signed_incarnation));

        let refused = unchecked.clone().check(&certificates_of(&two));
        assert!(matches!(refused, Err(SignedIncarnationError::OtherCertificate { .. })));

        let forged = |change: fn(&mut UncheckedIncarnation)| {
            let mut forged = unchecked.clone();
            change(&mut forged);
            forged
        };
        let other = |signed_incarnation: &mut UncheckedIncarnation| {
            signed_incarnation.member = MemberId::new(2).unwrap()
        };
        for wrong in [
            forged(other),
            forged(|signed_incarnation| signed_incarnation.incarnation.number += 1),
            forged(|signed_incarnation| signed_incarnation.incarnation.id[0] ^= 1),
            forged(|signed_incarnation| signed_incarnation.signature[0] ^= 1),
            forged(|signed_incarnation| signed_incarnation.signature.clear()),
        ] {
            let member = wrong.member;
            assert_eq!(
                wrong.check(&certificates_of(&one)),
                Err(SignedIncarnationError::NotSigned { member })
            );
        }

        // Another member signs the same incarnation, and attaches the first member's certificate.
        let mut forged = SignedIncarnation::sign(&two, first, incarnation).unwrap().to_unchecked();
        forged.certificate = unchecked.certificate.clone();
        assert_eq!(
            forged.check(&certificates_of(&one)),
            Err(SignedIncarnationError::NotSigned { member: first })
        );

        let theirs = SignedIncarnation::sign(&two, second, incarnation).unwrap().to_unchecked();
        assert!(theirs.check(&certificates_of(&one)).is_err());
    }
}
