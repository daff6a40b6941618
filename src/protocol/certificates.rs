//! The certificates with which members show each other who they are.
//!
//! A member begins with the one in the member list, and can get another one. The list does not
//! change by that: its first certificate stays the member's name in all hashes and seals, and signs
//! its incarnations. So a renewal changes who may connect, and nothing that proves what was signed.

use std::collections::{BTreeMap, BTreeSet};

use crate::types::{CertificatePin, Cluster, MemberId};

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberCertificates {
    /// Accepted.
    pub present: CertificatePin,
    /// Accepted too, until the member uses it.
    pub next: Option<CertificatePin>,
    /// Refused from now on. In no order of time: members learn them in different ones, and a machine that joins compares what they tell.
    pub former: BTreeSet<CertificatePin>,
}

/// The certificates of all members, as one of them knows them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Certificates {
    members: BTreeMap<MemberId, MemberCertificates>,
    /// Those of members that have left. They are nobody's for ever: somebody may still have their keys.
    left: BTreeMap<CertificatePin, MemberId>,
}

/// Why a certificate is not accepted as a member's.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CertificateError {
    #[error("cosigner {0} is not in the member list")]
    NoSuchMember(MemberId),
    /// One certificate for two members: one of them could speak for the other.
    #[error(
        "{certificate} is or was the certificate of cosigner {owner}. If it was accepted for \
         cosigner {owner} by mistake, run `cosigner certificate cancel {owner}`"
    )]
    OfAnother { certificate: CertificatePin, owner: MemberId },
    /// The member had it before: somebody else may have its key.
    #[error(
        "{certificate} is a previous certificate of cosigner {member}. A replaced certificate \
         cannot be accepted again"
    )]
    Former { member: MemberId, certificate: CertificatePin },
    #[error(
        "{certificate} belonged to cosigner {member}, which has left the cluster, and cannot be \
         accepted again. To rejoin, the machine needs a new identity in an empty home directory. \
         See docs/membership.md"
    )]
    HasLeft { certificate: CertificatePin, member: MemberId },
    /// A renewal that is not finished.
    #[error(
        "cosigner {member} has an unfinished certificate rotation to {next}. Finish the rotation, \
         or run `cosigner certificate cancel {member}` first"
    )]
    Unfinished {
        member: MemberId,
        /// What is accepted besides its present certificate.
        next: CertificatePin,
    },
    #[error("cosigner {0} never had the certificate that cluster.toml lists for it")]
    OtherCluster(MemberId),
}

impl MemberCertificates {
    pub const fn first(certificate: CertificatePin) -> Self {
        Self { present: certificate, next: None, former: BTreeSet::new() }
    }

    fn accepts(&self, certificate: CertificatePin) -> bool {
        self.present == certificate || self.next == Some(certificate)
    }

    /// Whether this is a certificate of the member, or was one. Its key signs for the member.
    pub fn has_had(&self, certificate: CertificatePin) -> bool {
        self.all().any(|known| known == certificate)
    }

    /// All that it has, or had.
    pub fn all(&self) -> impl Iterator<Item = CertificatePin> {
        self.former.iter().copied().chain([self.present]).chain(self.next)
    }
}

impl Certificates {
    /// Those of the member list.
    pub fn first(cluster: &Cluster) -> Self {
        let members = cluster.members().values();
        let first = members.map(|it| (it.id, MemberCertificates::first(it.certificate)));
        Self { members: first.collect(), left: BTreeMap::new() }
    }

    /// The same for another edition of the list.
    /// Fails if a member joins with a certificate that another one has, or had.
    pub fn for_list(&self, cluster: &Cluster) -> Result<Self, CertificateError> {
        let mut next = Self { left: self.left.clone(), ..Self::first(cluster) };
        for (member, known) in self.iter() {
            // Another one may have its number.
            let stays = next.present(member).is_some_and(|first| known.has_had(first));
            if stays {
                next.restore(member, known.clone())?;
            } else {
                next.left.extend(known.all().map(|certificate| (certificate, member)));
            }
        }
        next.iter()
            .try_for_each(|(member, known)| next.check_owner(Some(member), known.present))?;
        Ok(next)
    }

    /// Refuses the certificate of a machine that joins if any member has it, or had it.
    pub fn check_new(&self, certificate: CertificatePin) -> Result<(), CertificateError> {
        self.check_owner(None, certificate)
    }

    fn check_left(&self, certificate: CertificatePin) -> Result<(), CertificateError> {
        match self.left.get(&certificate) {
            Some(&member) => Err(CertificateError::HasLeft { certificate, member }),
            None => Ok(()),
        }
    }

    pub fn left(&self) -> impl Iterator<Item = (MemberId, CertificatePin)> + '_ {
        self.left.iter().map(|(certificate, member)| (*member, *certificate))
    }

    /// Takes over what was stored about a member that has left. What is noted before the list changes counts from then on.
    pub fn restore_left(&mut self, member: MemberId, certificate: CertificatePin) {
        if !self.iter().any(|(_, it)| it.has_had(certificate)) {
            self.left.insert(certificate, member);
        }
    }

    /// The certificates of this member itself: the one that it shows, and all that it had.
    /// Fails if another member has one of them, or had it.
    pub fn set_own(
        &mut self,
        me: MemberId,
        shown: CertificatePin,
        had: impl IntoIterator<Item = CertificatePin>,
    ) -> Result<(), CertificateError> {
        let known = self.members.get(&me).ok_or(CertificateError::NoSuchMember(me))?;
        let former = known.all().chain(had).filter(|certificate| *certificate != shown).collect();
        let own = MemberCertificates { present: shown, next: None, former };
        own.all().try_for_each(|certificate| self.check_owner(Some(me), certificate))?;
        self.members.insert(me, own);
        Ok(())
    }

    pub fn iter(&self) -> impl Iterator<Item = (MemberId, &MemberCertificates)> {
        self.members.iter().map(|(member, certificates)| (*member, certificates))
    }

    pub fn of(&self, member: MemberId) -> Option<&MemberCertificates> {
        self.members.get(&member)
    }

    pub fn present(&self, member: MemberId) -> Option<CertificatePin> {
        self.of(member).map(|it| it.present)
    }

    pub fn accepts(&self, member: MemberId, certificate: CertificatePin) -> bool {
        self.of(member).is_some_and(|it| it.accepts(certificate))
    }

    pub fn member_by_pin(&self, certificate: CertificatePin) -> Option<MemberId> {
        self.iter().find(|(_, it)| it.accepts(certificate)).map(|(member, _)| member)
    }

    /// The member that had this certificate, and has another one now, or has left.
    pub fn former_member(&self, certificate: CertificatePin) -> Option<MemberId> {
        let renewed = self.iter().find(|(_, it)| it.former.contains(&certificate));
        renewed.map(|(member, _)| member).or_else(|| self.left.get(&certificate).copied())
    }

    /// Takes over what was stored about a renewed member.
    pub fn restore(
        &mut self,
        member: MemberId,
        stored: MemberCertificates,
    ) -> Result<(), CertificateError> {
        let first = self.present(member).ok_or(CertificateError::NoSuchMember(member))?;
        if !stored.has_had(first) {
            return Err(CertificateError::OtherCluster(member));
        }
        stored.all().try_for_each(|certificate| self.check_owner(Some(member), certificate))?;
        self.members.insert(member, stored);
        Ok(())
    }

    /// Accepts one more certificate of a member. Returns whether anything has changed.
    pub fn accept(
        &mut self,
        member: MemberId,
        certificate: CertificatePin,
    ) -> Result<bool, CertificateError> {
        self.check_owner(Some(member), certificate)?;
        let known = self.members.get_mut(&member).ok_or(CertificateError::NoSuchMember(member))?;
        if known.former.contains(&certificate) {
            return Err(CertificateError::Former { member, certificate });
        }
        if known.accepts(certificate) {
            return Ok(false);
        }
        if let Some(next) = known.next {
            return Err(CertificateError::Unfinished { member, next });
        }
        known.next = Some(certificate);
        Ok(true)
    }

    /// Accepts a member's next certificate no more, if it has not used it. Returns whether there was one.
    pub fn cancel(&mut self, member: MemberId) -> Result<bool, CertificateError> {
        let known = self.members.get_mut(&member).ok_or(CertificateError::NoSuchMember(member))?;
        Ok(known.next.take().is_some())
    }

    /// A member uses this certificate. If it is its next one, the one before is refused from now on.
    /// Returns whether that is so.
    pub fn used(&mut self, member: MemberId, certificate: CertificatePin) -> bool {
        let Some(known) = self.members.get_mut(&member) else { return false };
        if known.next != Some(certificate) {
            return false;
        }
        known.former.insert(known.present);
        (known.present, known.next) = (certificate, None);
        true
    }

    fn check_owner(
        &self,
        member: Option<MemberId>,
        certificate: CertificatePin,
    ) -> Result<(), CertificateError> {
        let mut others = self.iter().filter(|(other, _)| Some(*other) != member);
        match others.find(|(_, it)| it.has_had(certificate)) {
            Some((owner, _)) => Err(CertificateError::OfAnother { certificate, owner }),
            None => self.check_left(certificate),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::Member;

    const OLD: CertificatePin = CertificatePin([2; 32]);
    const NEW: CertificatePin = CertificatePin([22; 32]);

    fn id(number: u8) -> MemberId {
        MemberId::new(number.into()).unwrap()
    }

    fn three() -> Certificates {
        let member = |number: u8| Member {
            id: id(number),
            address: format!("10.0.0.{number}:2222"),
            certificate: CertificatePin([number; 32]),
        };
        Certificates::first(&Cluster::new(1, (1..=3).map(member).collect(), vec![]).unwrap())
    }

    #[test]
    fn both_certificates_of_a_renewal_are_one_member_until_the_new_one_is_used() {
        let mut certificates = three();
        assert_eq!(certificates.member_by_pin(NEW), None);
        assert!(certificates.accept(id(2), NEW).unwrap());
        assert!(!certificates.accept(id(2), NEW).unwrap(), "once more changes nothing");
        for certificate in [OLD, NEW] {
            assert_eq!(certificates.member_by_pin(certificate), Some(id(2)));
            assert!(certificates.accepts(id(2), certificate));
            assert!(!certificates.accepts(id(3), certificate));
        }
        assert!(!certificates.used(id(2), OLD) && !certificates.used(id(3), NEW));
        assert!(certificates.accepts(id(2), OLD), "the member has not changed yet");

        assert!(certificates.used(id(2), NEW));
        assert!(!certificates.accepts(id(2), OLD));
        assert_eq!(certificates.member_by_pin(OLD), None);
        assert_eq!(certificates.former_member(OLD), Some(id(2)));
        assert_eq!(certificates.present(id(2)), Some(NEW));
        assert!(!certificates.used(id(2), NEW), "once");
    }

    #[test]
    fn a_renewal_is_taken_back_until_the_new_certificate_is_used() {
        let mut certificates = three();
        certificates.accept(id(2), NEW).unwrap();
        let another = certificates.accept(id(2), CertificatePin([21; 32]));
        assert_eq!(another, Err(CertificateError::Unfinished { member: id(2), next: NEW }));
        assert!(certificates.cancel(id(2)).unwrap() && !certificates.cancel(id(2)).unwrap());
        assert_eq!(certificates, three());
        certificates.accept(id(2), NEW).unwrap();
        certificates.used(id(2), NEW);
        assert!(!certificates.cancel(id(2)).unwrap());
        assert!(certificates.accepts(id(2), NEW));
    }

    #[test]
    fn a_replaced_certificate_never_comes_back() {
        let mut certificates = three();
        certificates.accept(id(2), NEW).unwrap();
        certificates.used(id(2), NEW);
        let refused = CertificateError::Former { member: id(2), certificate: OLD };
        assert_eq!(certificates.accept(id(2), OLD), Err(refused));
    }

    #[test]
    fn no_certificate_speaks_for_two_members() {
        let mut certificates = three();
        let taken = |certificate| Err(CertificateError::OfAnother { certificate, owner: id(2) });
        assert_eq!(certificates.accept(id(3), OLD), taken(OLD));
        certificates.accept(id(2), NEW).unwrap();
        assert_eq!(certificates.accept(id(3), NEW), taken(NEW));
        certificates.used(id(2), NEW);
        assert_eq!(certificates.accept(id(3), OLD), taken(OLD), "nor one that was replaced");
        let stored = MemberCertificates {
            next: Some(NEW),
            ..MemberCertificates::first(CertificatePin([3; 32]))
        };
        assert_eq!(certificates.restore(id(3), stored).err(), taken(NEW).err());
        let nobody = CertificateError::NoSuchMember(id(4));
        assert_eq!(certificates.accept(id(4), CertificatePin([4; 32])), Err(nobody));
    }

    #[test]
    fn what_is_stored_is_of_this_cluster() {
        let mut certificates = three();
        let renewed = MemberCertificates { present: NEW, next: None, former: [OLD].into() };
        certificates.restore(id(2), renewed.clone()).unwrap();
        assert_eq!(certificates.present(id(2)), Some(NEW));
        let other = MemberCertificates { former: BTreeSet::new(), ..renewed };
        assert_eq!(three().restore(id(2), other), Err(CertificateError::OtherCluster(id(2))));
    }
}
