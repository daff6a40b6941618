//! A membership change, which one operator proposes and every operator approves on their own
//! machine. This module does no I/O.
//!
//! A change describes the target state, not the steps. An approval counts only on the cosigner
//! where it was given. There it becomes the [`ReshareRequest`] without which that cosigner neither
//! deals nor stores shares for different holders. Approvals are never proved to peers, so none can
//! be forged or replayed.

use std::collections::{BTreeMap, BTreeSet};

use cosigner_core::types::{
    CertificatePin, ChainId, Cluster, HostPort, Member, MemberId, SetupHash, ValueError,
    VerificationCode,
};
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

use super::error::CustodyError;
use super::holders::{Holders, ReshareRequest};

/// The members of a cluster, with the certificates that they currently present.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Roster {
    /// The cluster's identifier, which is the same in all versions of the member list.
    pub name: SetupHash,
    pub members: BTreeMap<MemberId, CertificatePin>,
}

/// A proposal to add, replace or remove members, or to rotate a certificate. It needs no ID,
/// because two identical proposals are the same change.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Change {
    /// The members before the change.
    pub before: Roster,
    /// The new certificates. Joining machines are listed in the order in which they get their
    /// member IDs.
    pub machines: Vec<Machine>,
    pub leaving: BTreeSet<MemberId>,
    /// The threshold of each split key after the change.
    pub thresholds: BTreeMap<ChainId, u16>,
}

/// A new certificate with an address. Its [`Role`] says how it enters the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Machine {
    pub member: MemberId,
    pub role: Role,
    pub address: String,
    pub certificate: CertificatePin,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Role {
    /// The machine is an additional member.
    Joins,
    /// The machine replaces a member's lost machine.
    Replaces,
    /// The member keeps its machine and rotates its certificate.
    Renews,
}

/// Why a change cannot be approved.
#[derive(Debug, thiserror::Error)]
pub enum ChangeError {
    #[error("the change was proposed for different members or keys than this cosigner has now")]
    ListMismatch,
    #[error("cosigner {0} is not in the member list")]
    NoSuchMember(MemberId),
    #[error("the change names cosigner {0} twice")]
    DuplicateMember(MemberId),
    #[error("a certificate rotation cannot be combined with other changes")]
    RotationNotAlone,
    #[error(
        "cannot replace and remove cosigners in one change, because a replacement needs all other \
         cosigners online. Either replace all lost cosigners, or remove them all first"
    )]
    ReplacesAndLeaves,
    #[error(
        "no cosigner with a share would remain. Add the new cosigners first, then remove the old \
         ones in a second change"
    )]
    NobodyStays,
    #[error(
        "too few cosigners with a share for chain {0} would remain to create a share for the new \
         machine. If the old cosigner is still running, add the new one first, then remove the old \
         one. If it is lost, restore it from its backup"
    )]
    TooFewStay(ChainId),
    #[error(transparent)]
    Address(#[from] ValueError),
    #[error(transparent)]
    Shares(#[from] CustodyError),
}

impl Roster {
    /// The verification code that a new machine displays and each operator types. It also covers
    /// the members that the machine was given, so a forged invitation yields a code that no member
    /// accepts.
    pub fn verification_code(
        &self,
        address: &str,
        certificate: CertificatePin,
    ) -> Result<VerificationCode, ValueError> {
        let mut hash =
            Sha256::new_with_prefix(b"cosigner new machine v1").chain_update(self.name.0);
        hash.update((self.members.len() as u64).to_be_bytes());
        for (member, certificate) in &self.members {
            hash.update(member.get().to_be_bytes());
            hash.update(certificate.0);
        }

        VerificationCode::from_hash(
            &hash.chain_update(certificate.0).chain_update(address).finalize().into(),
        )
    }
}

impl Change {
    /// Builds a change, and works out the new threshold of each split key. Without a `threshold`, a
    /// key keeps its threshold if its holders stay the same, and a bare majority stays a bare
    /// majority.
    pub fn new(
        list: &Cluster,
        before: Roster,
        machines: Vec<Machine>,
        leaving: BTreeSet<MemberId>,
        threshold: Option<u16>,
    ) -> Result<Self, ChangeError> {
        let mut change = Self { before, machines, leaving, thresholds: BTreeMap::new() };
        change.check_members()?;

        let extended_list = change.with_joining(list)?;
        let request = change.request_with_threshold(threshold);
        for (chain, current) in split_keys(list) {
            let keeps_machine = |member: &&MemberId| !change.is_new(**member);
            if current.members.iter().filter(keeps_machine).count() < current.threshold.t().into() {
                return Err(ChangeError::TooFewStay(chain.clone()));
            }
            change
                .thresholds
                .insert(chain.clone(), current.wanted(&extended_list, &request)?.threshold.t());
        }

        Ok(change)
    }

    /// Checks that the change can be applied to this member list. `now` holds the current members.
    pub fn check(&self, list: &Cluster, now: &Roster) -> Result<(), ChangeError> {
        if !self.starts_from(list, now) {
            return Err(ChangeError::ListMismatch);
        }
        self.check_members()?;
        self.leader(list).ok_or(ChangeError::NobodyStays)?;

        let extended_list = self.with_joining(list)?;
        for (chain, current) in split_keys(list) {
            let wanted = current.wanted(&extended_list, &self.reshare_request(chain))?;
            let leaving = current.members.difference(&wanted.members).copied().collect();
            // A safe sequence of reshares must exist, with the leaving members online or offline.
            if !current.can_reach(&wanted, &BTreeSet::new())
                && !current.can_reach(&wanted, &leaving)
            {
                return Err(CustodyError::NoSafePath.into());
            }
        }

        Ok(())
    }

    /// Whether the members and keys are the ones for which the change was proposed, apart from the
    /// effects of the change itself.
    pub fn starts_from(&self, list: &Cluster, now: &Roster) -> bool {
        let is_known = |(member, certificate): (&MemberId, &CertificatePin)| {
            self.before.members.get(member) == Some(certificate)
                || self.machine(*member).is_some_and(|machine| machine.certificate == *certificate)
        };
        let is_listed_or_leaving =
            |member| now.members.contains_key(member) || self.leaving.contains(member);

        now.name == self.before.name
            && now.members.iter().all(is_known)
            && self.before.members.keys().all(is_listed_or_leaving)
            && split_keys(list).map(|(chain, _)| chain).eq(self.thresholds.keys())
    }

    fn check_members(&self) -> Result<(), ChangeError> {
        let mut affected_members = self.leaving.clone();
        for Machine { member, role, address, .. } in &self.machines {
            address.parse::<HostPort>()?;
            let is_listed = self.before.members.contains_key(member);
            if !affected_members.insert(*member) || (is_listed && *role == Role::Joins) {
                return Err(ChangeError::DuplicateMember(*member));
            }
        }

        let is_unknown =
            |id: &&MemberId| !self.before.members.contains_key(id) && !self.joining().contains(id);
        if let Some(unknown) = affected_members.iter().find(is_unknown) {
            return Err(ChangeError::NoSuchMember(*unknown));
        }

        if !self.leaving.is_empty()
            && self.machines.iter().any(|machine| machine.role == Role::Replaces)
        {
            return Err(ChangeError::ReplacesAndLeaves);
        }
        if self.is_rotation() && affected_members.len() > 1 {
            Err(ChangeError::RotationNotAlone)
        } else {
            Ok(())
        }
    }

    /// The member list with the joining machines added.
    fn with_joining(&self, list: &Cluster) -> Result<Cluster, CustodyError> {
        if self.joining().is_empty() && self.leaving.is_empty() {
            return Ok(list.clone());
        }

        let new =
            self.machines.iter().filter(|machine| !list.members().contains_key(&machine.member));
        let new = new.map(|machine| Member {
            id: machine.member,
            address: machine.address.clone(),
            certificate: machine.certificate,
        });
        Ok(list.with_members(list.members().values().cloned().chain(new).collect())?)
    }

    pub fn machine(&self, member: MemberId) -> Option<&Machine> {
        self.machines.iter().find(|machine| machine.member == member)
    }

    /// Whether the change gives this member a machine that is not in the cluster yet.
    pub fn is_new(&self, member: MemberId) -> bool {
        self.machine(member).is_some_and(|machine| machine.role != Role::Renews)
    }

    /// Whether the change rotates a certificate, which changes no shares.
    pub fn is_rotation(&self) -> bool {
        self.machines.iter().any(|machine| machine.role == Role::Renews)
    }

    fn joining(&self) -> BTreeSet<MemberId> {
        self.machines
            .iter()
            .filter(|machine| machine.role == Role::Joins)
            .map(|machine| machine.member)
            .collect()
    }

    /// The members after the change.
    pub fn staying(&self) -> BTreeSet<MemberId> {
        let all = self.before.members.keys().copied().chain(self.joining());
        all.filter(|member| !self.leaving.contains(member)).collect()
    }

    /// The reshare of a chain's key that an operator approves with this change.
    pub fn reshare_request(&self, chain: &ChainId) -> ReshareRequest {
        self.request_with_threshold(self.thresholds.get(chain).copied())
    }

    fn request_with_threshold(&self, threshold: Option<u16>) -> ReshareRequest {
        ReshareRequest { threshold, add: self.joining(), remove: self.leaving.clone() }
    }

    /// The members that must approve: all that stay, and those that leave but get a share in an
    /// intermediate step. The `offline` members leave first.
    pub fn approvers(&self, list: &Cluster, offline: &BTreeSet<MemberId>) -> BTreeSet<MemberId> {
        let mut all = self.staying();
        let Ok(extended_list) = self.with_joining(list) else { return all };
        for (chain, current) in split_keys(list) {
            let Ok(wanted) = current.wanted(&extended_list, &self.reshare_request(chain)) else {
                continue;
            };
            all.extend(current.steps_to(&wanted, offline).skip(1).flat_map(|step| step.members));
        }
        all
    }

    /// The member that leads the reshare: the lowest ID that has a share and keeps it.
    pub fn leader(&self, list: &Cluster) -> Option<MemberId> {
        let keeps = |member: &MemberId| !self.leaving.contains(member) && !self.is_new(*member);
        list.signers().into_iter().find(keeps)
    }

    /// Whether all machines of the change are members with their new certificates.
    pub fn has_its_machines(&self, now: &Roster) -> bool {
        self.machines
            .iter()
            .all(|machine| now.members.get(&machine.member) == Some(&machine.certificate))
    }

    /// Whether every key has reached its target holders and threshold.
    pub fn has_its_holders(&self, list: &Cluster) -> bool {
        let is_reached = |(chain, current): (&ChainId, Holders)| {
            current.wanted(list, &self.reshare_request(chain)).is_ok_and(|wanted| wanted == current)
        };
        split_keys(list).all(is_reached)
    }
}

fn split_keys(list: &Cluster) -> impl Iterator<Item = (&ChainId, Holders)> {
    list.keys().iter().filter_map(|(chain, key)| Some((chain, Holders::from_key(key)?)))
}

#[cfg(test)]
mod tests {
    use cosigner_core::types::{ClusterKey, PublicKey, Threshold};

    use super::*;

    fn id(number: u8) -> MemberId {
        MemberId::new(number.into()).unwrap()
    }

    fn ids(numbers: &[u8]) -> BTreeSet<MemberId> {
        numbers.iter().copied().map(id).collect()
    }

    fn machine(number: u8, role: Role) -> Machine {
        let certificate = CertificatePin([100 + number; 32]);
        Machine { member: id(number), role, address: format!("10.0.1.{number}:2222"), certificate }
    }

    /// A t-of-n cluster with one key.
    fn cluster(t: u16, n: u8) -> (Cluster, Roster) {
        let member = |number: u8| Member {
            id: id(number),
            address: format!("10.0.0.{number}:2222"),
            certificate: CertificatePin([number; 32]),
        };
        let key = ClusterKey {
            chain: ChainId::new("a").unwrap(),
            public_key: PublicKey::ed25519([9; 32]),
            threshold: Threshold::new(t, n.into()).ok(),
            generation: 1,
            verifying_shares: (1..=n).map(|number| (id(number), vec![1; 32])).collect(),
        };

        let list = Cluster::new(1, (1..=n).map(member).collect(), vec![key]).unwrap();
        let members =
            list.members().values().map(|listed| (listed.id, listed.certificate)).collect();
        let roster = Roster { name: list.members_hash(), members };
        (list, roster)
    }

    fn change(
        (t, n): (u16, u8),
        machines: Vec<Machine>,
        leaving: &[u8],
    ) -> Result<Change, ChangeError> {
        let (list, roster) = cluster(t, n);
        let change = Change::new(&list, roster.clone(), machines, ids(leaving), None)?;
        change.check(&list, &roster).map(|()| change)
    }

    #[test]
    fn change_selects_a_majority_threshold_and_the_required_approvers() {
        let grow =
            change((2, 3), vec![machine(4, Role::Joins), machine(5, Role::Joins)], &[]).unwrap();
        assert_eq!(grow.thresholds.values().collect::<Vec<_>>(), [&3]);
        assert_eq!(grow.approvers(&cluster(2, 3).0, &ids(&[])), ids(&[1, 2, 3, 4, 5]));

        let shrink = change((3, 5), Vec::new(), &[1, 5]).unwrap();
        let list = cluster(3, 5).0;
        assert_eq!(shrink.thresholds.values().collect::<Vec<_>>(), [&2]);
        assert_eq!(shrink.approvers(&list, &ids(&[])), ids(&[2, 3, 4, 5]));
        assert_eq!(shrink.approvers(&list, &ids(&[1, 5])), ids(&[2, 3, 4]));
        assert_eq!(shrink.leader(&list), Some(id(2)));
    }

    #[test]
    fn invalid_membership_changes_are_refused() {
        let refused =
            |machines, leaving: &[u8]| change((2, 3), machines, leaving).unwrap_err().to_string();

        assert_eq!(refused(Vec::new(), &[4]), "cosigner 4 is not in the member list");
        assert_eq!(
            refused(vec![machine(4, Role::Replaces)], &[]),
            "cosigner 4 is not in the member list"
        );
        assert_eq!(
            refused(vec![machine(3, Role::Joins)], &[]),
            "the change names cosigner 3 twice"
        );
        assert_eq!(
            refused(vec![machine(3, Role::Replaces)], &[3]),
            "the change names cosigner 3 twice"
        );
        assert!(refused(vec![machine(2, Role::Renews)], &[3]).contains("cannot be combined"));
        assert!(change((2, 3), Vec::new(), &[2, 3]).is_err());
        assert!(
            refused(vec![machine(2, Role::Replaces)], &[3]).contains("replace all lost cosigners")
        );

        let all_new = [4, 5, 6].map(|number| machine(number, Role::Joins)).to_vec();
        assert!(refused(all_new, &[1, 2, 3]).contains("no cosigner with a share would remain"));

        let invalid_address =
            Machine { address: "\u{1b}[2J".to_owned(), ..machine(4, Role::Joins) };
        assert!(matches!(change((2, 3), vec![invalid_address], &[]), Err(ChangeError::Address(_))));
    }

    #[test]
    fn change_is_invalid_after_an_unrelated_member_or_key_change() {
        let (list, roster) = cluster(2, 3);
        let grow = change((2, 3), vec![machine(4, Role::Joins)], &[]).unwrap();
        let with = |member, certificate| {
            let mut now = roster.clone();
            now.members.insert(id(member), certificate);
            now
        };

        assert!(grow.starts_from(&list, &with(4, grow.machines[0].certificate)));
        for other in
            [with(4, CertificatePin([7; 32])), with(2, CertificatePin([7; 32])), cluster(2, 2).1]
        {
            assert!(matches!(grow.check(&list, &other), Err(ChangeError::ListMismatch)));
        }
        assert!(!grow.starts_from(&list.without_key(&ChainId::new("a").unwrap()), &roster));
    }

    #[test]
    fn verification_code_covers_the_join_request_and_the_roster() {
        let roster = cluster(2, 3).1;
        let pin = CertificatePin([7; 32]);
        let mut forged = roster.clone();
        forged.members.insert(id(2), pin);

        let number = roster.verification_code("a:1", pin).unwrap();
        for other in [
            roster.verification_code("a:2", pin),
            roster.verification_code("a:1", CertificatePin([8; 32])),
            forged.verification_code("a:1", pin),
        ] {
            assert_ne!(other.unwrap(), number);
        }
    }
}
