//! Tracks which certificates authenticate which member.
//!
//! A member starts with the certificate in the member list, and can rotate it. A rotation does not
//! change the list: the first certificate still identifies the member in all hashes and seals, and
//! its key still signs the member's incarnations. A rotation therefore changes who may connect, but
//! nothing that proves what was signed.
//!
//! No certificate belongs to two members, and a replaced certificate is never accepted again. Each
//! cosigner keeps its own record, so it refuses a replaced certificate only once it has learned of
//! the rotation.

use std::collections::{BTreeMap, BTreeSet};

use cosigner_core::types::{CertificatePin, Cluster, MemberId};

/// The certificate fingerprints of one member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberCertificates {
    /// The certificate that the member is using.
    pub current: CertificatePin,
    /// The new certificate of an unfinished rotation. It is accepted too, and becomes `current`
    /// when the member uses it.
    pub next: Option<CertificatePin>,
    /// Replaced certificates, which are refused. The set ignores their order in time, because
    /// cosigners learn of them in different orders and a joining cosigner compares their reports.
    pub previous: BTreeSet<CertificatePin>,
}

/// The certificates of all members, as one cosigner knows them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Certificates {
    members: BTreeMap<MemberId, MemberCertificates>,
    /// The certificates of members that have left. They are refused permanently, because their
    /// private keys may still exist.
    departed: BTreeMap<CertificatePin, MemberId>,
    /// See [`Self::for_cluster_recovery`].
    accepts_previous: bool,
    /// See [`Self::with_visitors`].
    visitor_id: Option<MemberId>,
}

/// Why a certificate is not accepted as a member's.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CertificateError {
    #[error("cosigner {0} is not in the member list")]
    NoSuchMember(MemberId),
    /// Two members with one certificate could impersonate each other.
    #[error(
        "{certificate} is or was the certificate of cosigner {owner}. If it was accepted for \
         cosigner {owner} by mistake, run `cosigner certificate cancel {owner}`"
    )]
    OwnedByOther { certificate: CertificatePin, owner: MemberId },
    /// The member has replaced this certificate, whose private key may be compromised.
    #[error(
        "{certificate} is a previous certificate of cosigner {member}. A replaced certificate \
         cannot be accepted again"
    )]
    Replaced { member: MemberId, certificate: CertificatePin },
    #[error(
        "{certificate} belonged to cosigner {member}, which has left the cluster, and cannot be \
         accepted again. To rejoin, the machine needs a new identity in an empty home directory. \
         See docs/membership.md"
    )]
    HasLeft { certificate: CertificatePin, member: MemberId },
    /// The member has an unfinished rotation.
    #[error(
        "cosigner {member} has an unfinished certificate rotation to {next}. Finish the rotation, \
         or run `cosigner certificate cancel {member}` first"
    )]
    Unfinished {
        member: MemberId,
        /// The certificate that is accepted in addition to the current one.
        next: CertificatePin,
    },
    #[error("cosigner {0} never had the certificate that cluster.toml lists for it")]
    OtherCluster(MemberId),
}

impl MemberCertificates {
    /// The certificates of a member that has never rotated its certificate.
    pub const fn new(certificate: CertificatePin) -> Self {
        Self { current: certificate, next: None, previous: BTreeSet::new() }
    }

    fn accepts(&self, certificate: CertificatePin) -> bool {
        self.current == certificate || self.next == Some(certificate)
    }

    /// Whether this is the member's current, next or a previous certificate. The key of any of them
    /// may sign the member's incarnations.
    pub fn has_had(&self, certificate: CertificatePin) -> bool {
        self.all().any(|known| known == certificate)
    }

    /// The previous, current and next certificates.
    pub fn all(&self) -> impl Iterator<Item = CertificatePin> {
        self.previous.iter().copied().chain([self.current]).chain(self.next)
    }
}

impl Certificates {
    /// The certificates in the member list, without any rotation.
    pub fn from_cluster(cluster: &Cluster) -> Self {
        let members = cluster.members().values();
        let first = members.map(|member| (member.id, MemberCertificates::new(member.certificate)));
        let members = first.collect();
        Self { members, departed: BTreeMap::new(), accepts_previous: false, visitor_id: None }
    }

    /// Also accepts each member's previous certificates, because a backup may predate a rotation
    /// or an earlier cluster recovery. Nothing is signed or dealt on such a connection.
    #[must_use]
    pub fn for_cluster_recovery(self) -> Self {
        Self { accepts_previous: true, ..self }
    }

    /// Also accepts any certificate that is no peer's, under this cosigner's own ID. This is only
    /// for the listener of a cluster recovery, which trusts none of its callers.
    #[must_use]
    pub fn with_visitors(self, me: MemberId) -> Self {
        Self { visitor_id: Some(me), departed: BTreeMap::new(), ..self }
    }

    pub const fn accepts_visitors(&self) -> bool {
        self.visitor_id.is_some()
    }

    /// Accepts only `current` for a member from now on. `previous` are further certificates that
    /// peers know it to have had.
    pub fn replace_all(
        &mut self,
        member: MemberId,
        current: CertificatePin,
        previous: impl Iterator<Item = CertificatePin>,
    ) -> Result<(), CertificateError> {
        self.check_new(current)?;
        // In a peer's member list, the ID may belong to a different member.
        let is_own = |pin: &CertificatePin| self.check_owner(Some(member), *pin).is_ok();
        self.set_own(member, current, Vec::from_iter(previous.filter(is_own)))
    }

    /// Carries the known certificates over to another edition of the member list. Fails if a member
    /// joins with a certificate that another member has or had.
    pub fn for_cluster(&self, cluster: &Cluster) -> Result<Self, CertificateError> {
        let mut next = Self { departed: self.departed.clone(), ..Self::from_cluster(cluster) };

        for (member, known) in self.iter() {
            // The ID may now belong to a different member, so compare the certificates too.
            let stays = next.current(member).is_some_and(|first| known.has_had(first));
            if stays {
                next.restore(member, known.clone())?;
            } else {
                next.departed.extend(known.all().map(|certificate| (certificate, member)));
            }
        }

        next.iter()
            .try_for_each(|(member, known)| next.check_owner(Some(member), known.current))?;
        Ok(next)
    }

    /// Refuses the certificate of a joining cosigner if any member has or had it.
    pub fn check_new(&self, certificate: CertificatePin) -> Result<(), CertificateError> {
        self.check_owner(None, certificate)
    }

    fn check_not_departed(&self, certificate: CertificatePin) -> Result<(), CertificateError> {
        match self.departed.get(&certificate) {
            Some(&member) => Err(CertificateError::HasLeft { certificate, member }),
            None => Ok(()),
        }
    }

    /// The certificates of members that have left, with the IDs that those members had.
    pub fn departed(&self) -> impl Iterator<Item = (MemberId, CertificatePin)> + '_ {
        self.departed.iter().map(|(certificate, member)| (*member, *certificate))
    }

    /// Restores a stored certificate of a member that has left. A departure can be stored before
    /// the member list changes, so the entry is ignored while a listed member has or had the
    /// certificate.
    pub fn restore_departed(&mut self, member: MemberId, certificate: CertificatePin) {
        if !self.iter().any(|(_, known)| known.has_had(certificate)) {
            self.departed.insert(certificate, member);
        }
    }

    /// Sets this cosigner's own certificates: the one that it presents, and all that it has had.
    /// Fails if another member has or had one of them.
    pub fn set_own(
        &mut self,
        me: MemberId,
        presented: CertificatePin,
        had: impl IntoIterator<Item = CertificatePin>,
    ) -> Result<(), CertificateError> {
        let known = self.members.get(&me).ok_or(CertificateError::NoSuchMember(me))?;
        let previous =
            known.all().chain(had).filter(|certificate| *certificate != presented).collect();
        let own = MemberCertificates { current: presented, next: None, previous };

        own.all().try_for_each(|certificate| self.check_owner(Some(me), certificate))?;
        self.members.insert(me, own);
        Ok(())
    }

    pub fn iter(&self) -> impl Iterator<Item = (MemberId, &MemberCertificates)> {
        self.members.iter().map(|(member, certificates)| (*member, certificates))
    }

    pub fn get(&self, member: MemberId) -> Option<&MemberCertificates> {
        self.members.get(&member)
    }

    pub fn current(&self, member: MemberId) -> Option<CertificatePin> {
        self.get(member).map(|known| known.current)
    }

    pub fn accepts(&self, member: MemberId, certificate: CertificatePin) -> bool {
        let is_own = |known: &MemberCertificates| {
            known.accepts(certificate) || (self.accepts_previous && known.has_had(certificate))
        };
        self.get(member).is_some_and(is_own) || self.visitor_id == Some(member)
    }

    /// The member for which this certificate is currently accepted.
    pub fn member_by_pin(&self, certificate: CertificatePin) -> Option<MemberId> {
        let mut members = self.members.keys().copied().filter(|it| self.visitor_id != Some(*it));
        members.find(|member| self.accepts(*member, certificate)).or(self.visitor_id)
    }

    /// The member that had this certificate before it rotated it or left the cluster.
    pub fn previous_owner(&self, certificate: CertificatePin) -> Option<MemberId> {
        let rotated = self.iter().find(|(_, pins)| pins.previous.contains(&certificate));
        let rotated = rotated.filter(|_| !self.accepts_previous);
        rotated.map(|(member, _)| member).or_else(|| self.departed.get(&certificate).copied())
    }

    /// Restores the stored certificates of a member after a rotation.
    pub fn restore(
        &mut self,
        member: MemberId,
        stored: MemberCertificates,
    ) -> Result<(), CertificateError> {
        let first = self.current(member).ok_or(CertificateError::NoSuchMember(member))?;
        if !stored.has_had(first) {
            return Err(CertificateError::OtherCluster(member));
        }
        stored.all().try_for_each(|certificate| self.check_owner(Some(member), certificate))?;

        self.members.insert(member, stored);
        Ok(())
    }

    /// Starts a rotation by accepting the member's next certificate. Returns whether anything
    /// changed.
    pub fn accept(
        &mut self,
        member: MemberId,
        certificate: CertificatePin,
    ) -> Result<bool, CertificateError> {
        self.check_owner(Some(member), certificate)?;

        let known = self.members.get_mut(&member).ok_or(CertificateError::NoSuchMember(member))?;
        if known.previous.contains(&certificate) {
            return Err(CertificateError::Replaced { member, certificate });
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

    /// Cancels a rotation whose new certificate the member has not used yet. Returns whether there
    /// was such a rotation.
    pub fn cancel(&mut self, member: MemberId) -> Result<bool, CertificateError> {
        let known = self.members.get_mut(&member).ok_or(CertificateError::NoSuchMember(member))?;
        Ok(known.next.take().is_some())
    }

    /// Records that a member is using this certificate. If it is the member's next certificate,
    /// this completes the rotation, and the old one is refused from now on. Returns whether a
    /// rotation was completed.
    pub fn record_use(&mut self, member: MemberId, certificate: CertificatePin) -> bool {
        let Some(known) = self.members.get_mut(&member) else { return false };
        if known.next != Some(certificate) {
            return false;
        }

        known.previous.insert(known.current);
        (known.current, known.next) = (certificate, None);
        true
    }

    /// Refuses a certificate that a member other than `member` has or had, or whose member has
    /// left.
    fn check_owner(
        &self,
        member: Option<MemberId>,
        certificate: CertificatePin,
    ) -> Result<(), CertificateError> {
        let mut others = self.iter().filter(|(other, _)| Some(*other) != member);
        match others.find(|(_, known)| known.has_had(certificate)) {
            Some((owner, _)) => Err(CertificateError::OwnedByOther { certificate, owner }),
            None => self.check_not_departed(certificate),
        }
    }
}

#[cfg(test)]
mod tests {
    use cosigner_core::types::Member;

    use super::*;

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
        Certificates::from_cluster(&Cluster::new(1, (1..=3).map(member).collect(), vec![]).unwrap())
    }

    #[test]
    fn rotation_accepts_both_certificates_until_the_new_one_is_used() {
        let mut certificates = three();
        assert_eq!(certificates.member_by_pin(NEW), None);

        assert!(certificates.accept(id(2), NEW).unwrap());
        assert!(!certificates.accept(id(2), NEW).unwrap(), "once more changes nothing");
        for certificate in [OLD, NEW] {
            assert_eq!(certificates.member_by_pin(certificate), Some(id(2)));
            assert!(certificates.accepts(id(2), certificate));
            assert!(!certificates.accepts(id(3), certificate));
        }

        assert!(!certificates.record_use(id(2), OLD) && !certificates.record_use(id(3), NEW));
        assert!(certificates.accepts(id(2), OLD), "the member has not changed yet");

        assert!(certificates.record_use(id(2), NEW));
        assert!(!certificates.accepts(id(2), OLD));
        assert_eq!(certificates.member_by_pin(OLD), None);
        assert_eq!(certificates.previous_owner(OLD), Some(id(2)));
        assert_eq!(certificates.current(id(2)), Some(NEW));
        assert!(!certificates.record_use(id(2), NEW), "once");
    }

    #[test]
    fn visitor_of_a_cluster_recovery_is_never_taken_for_a_peer() {
        let dialling = three().for_cluster_recovery();
        assert_eq!(dialling.member_by_pin(NEW), None);

        let listening = dialling.with_visitors(id(1));
        assert_eq!([OLD, NEW].map(|pin| listening.member_by_pin(pin)), [Some(id(2)), Some(id(1))]);
        assert!(!listening.accepts(id(2), NEW));
    }

    #[test]
    fn rotation_can_be_cancelled_until_the_new_certificate_is_used() {
        let mut certificates = three();
        certificates.accept(id(2), NEW).unwrap();
        let another = certificates.accept(id(2), CertificatePin([21; 32]));
        assert_eq!(another, Err(CertificateError::Unfinished { member: id(2), next: NEW }));

        assert!(certificates.cancel(id(2)).unwrap() && !certificates.cancel(id(2)).unwrap());
        assert_eq!(certificates, three());

        certificates.accept(id(2), NEW).unwrap();
        certificates.record_use(id(2), NEW);
        assert!(!certificates.cancel(id(2)).unwrap());
        assert!(certificates.accepts(id(2), NEW));
    }

    #[test]
    fn replaced_certificate_cannot_be_accepted_again() {
        let mut certificates = three();
        certificates.accept(id(2), NEW).unwrap();
        certificates.record_use(id(2), NEW);
        let refused = CertificateError::Replaced { member: id(2), certificate: OLD };
        assert_eq!(certificates.accept(id(2), OLD), Err(refused));
    }

    #[test]
    fn certificate_cannot_belong_to_two_members() {
        let mut certificates = three();
        let taken = |certificate| Err(CertificateError::OwnedByOther { certificate, owner: id(2) });
        assert_eq!(certificates.accept(id(3), OLD), taken(OLD));
        certificates.accept(id(2), NEW).unwrap();
        assert_eq!(certificates.accept(id(3), NEW), taken(NEW));
        certificates.record_use(id(2), NEW);
        assert_eq!(certificates.accept(id(3), OLD), taken(OLD), "nor one that was replaced");

        let stored = MemberCertificates {
            next: Some(NEW),
            ..MemberCertificates::new(CertificatePin([3; 32]))
        };
        assert_eq!(certificates.restore(id(3), stored).err(), taken(NEW).err());

        let unknown_member = CertificateError::NoSuchMember(id(4));
        assert_eq!(certificates.accept(id(4), CertificatePin([4; 32])), Err(unknown_member));
    }

    #[test]
    fn stored_certificates_of_another_cluster_are_rejected() {
        let mut certificates = three();
        let rotated = MemberCertificates { current: NEW, next: None, previous: [OLD].into() };
        certificates.restore(id(2), rotated.clone()).unwrap();
        assert_eq!(certificates.current(id(2)), Some(NEW));

        let other = MemberCertificates { previous: BTreeSet::new(), ..rotated };
        assert_eq!(three().restore(id(2), other), Err(CertificateError::OtherCluster(id(2))));
    }
}
