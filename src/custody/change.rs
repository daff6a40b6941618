//! A change of members, as one operator proposes it and each approves it on his own machine. Pure rules.
//!
//! It says what shall be, not what to do. An approval counts only on the member where it was given: there it is the [`Wish`] without
//! which that member deals and stores nothing for other holders. Nobody proves one to others, so there is none to forge or replay.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

use super::error::CustodyError;
use super::holders::{Holders, Wish};
use crate::types::{
    CertificatePin, ChainId, CheckNumber, Cluster, HostPort, Member, MemberId, SetupHash,
    ValueError,
};

/// The members of a cluster, by the certificates that they show now.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Roster {
    /// What all editions of the member list go by.
    pub name: SetupHash,
    pub members: BTreeMap<MemberId, CertificatePin>,
}

/// Two operators who propose the same have made the same change, so it needs no id.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Change {
    /// What it starts from.
    pub before: Roster,
    /// Certificates that are new. Those that join stand in the order in which they get their numbers.
    pub machines: Vec<Machine>,
    pub leaving: BTreeSet<MemberId>,
    /// How many sign with each split key afterwards.
    pub thresholds: BTreeMap<ChainId, u16>,
}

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
    /// One more member.
    Joins,
    /// It takes the place of a member's lost machine.
    Replaces,
    /// The member's own machine, with its next certificate.
    Renews,
}

/// Why a change cannot be approved.
#[derive(Debug, thiserror::Error)]
pub enum ChangeError {
    #[error("the change was proposed for different members or keys than this cosigner has now")]
    OtherList,
    #[error("cosigner {0} is not in the member list")]
    NoSuchMember(MemberId),
    #[error("the change names cosigner {0} twice")]
    Twice(MemberId),
    #[error("a certificate rotation cannot be combined with other changes")]
    NotAlone,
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
    /// What a machine shows on its own screen, and each operator types. It covers the members that the machine was told of, too: a
    /// forged invitation gives a number that no member accepts.
    pub fn number_of(
        &self,
        address: &str,
        certificate: CertificatePin,
    ) -> Result<CheckNumber, ValueError> {
        let mut hash =
            Sha256::new_with_prefix(b"cosigner new machine v1").chain_update(self.name.0);
        hash.update((self.members.len() as u64).to_be_bytes());
        for (member, certificate) in &self.members {
            hash.update(member.get().to_be_bytes());
            hash.update(certificate.0);
        }
        CheckNumber::of(&hash.chain_update(certificate.0).chain_update(address).finalize().into())
    }
}

impl Change {
    /// Without a `threshold`, each key keeps its own, or a bare majority signs.
    pub fn new(
        list: &Cluster,
        before: Roster,
        machines: Vec<Machine>,
        leaving: BTreeSet<MemberId>,
        threshold: Option<u16>,
    ) -> Result<Self, ChangeError> {
        let mut change = Self { before, machines, leaving, thresholds: BTreeMap::new() };
        change.check_members()?;
        let (grown, wish) = (change.grown(list)?, change.wish_of(threshold));
        for (chain, present) in split_keys(list) {
            let is_kept = |member: &&MemberId| !change.is_new(**member);
            if present.members.iter().filter(is_kept).count() < present.threshold.t().into() {
                return Err(ChangeError::TooFewStay(chain.clone()));
            }
            change.thresholds.insert(chain.clone(), present.wanted(&grown, &wish)?.threshold.t());
        }
        Ok(change)
    }

    /// Refuses what cannot be carried out from this list on.
    pub fn check(&self, list: &Cluster, now: &Roster) -> Result<(), ChangeError> {
        if !self.starts_from(list, now) {
            return Err(ChangeError::OtherList);
        }
        self.check_members()?;
        self.leader(list).ok_or(ChangeError::NobodyStays)?;
        let grown = self.grown(list)?;
        for (chain, present) in split_keys(list) {
            let wanted = present.wanted(&grown, &self.wish(chain))?;
            let gone = present.members.difference(&wanted.members).copied().collect();
            if !present.has_way(&wanted, &BTreeSet::new()) && !present.has_way(&wanted, &gone) {
                return Err(CustodyError::NoWay.into());
            }
        }
        Ok(())
    }

    /// Whether the members and keys are those that it was proposed for, or differ only by what it changes itself.
    pub fn starts_from(&self, list: &Cluster, now: &Roster) -> bool {
        let is_known = |(member, certificate): (&MemberId, &CertificatePin)| {
            self.before.members.get(member) == Some(certificate)
                || self.machine(*member).is_some_and(|it| it.certificate == *certificate)
        };
        let is_there = |member| now.members.contains_key(member) || self.leaving.contains(member);
        now.name == self.before.name
            && now.members.iter().all(is_known)
            && self.before.members.keys().all(is_there)
            && split_keys(list).map(|(chain, _)| chain).eq(self.thresholds.keys())
    }

    fn check_members(&self) -> Result<(), ChangeError> {
        let mut named = self.leaving.clone();
        for Machine { member, role, address, .. } in &self.machines {
            address.parse::<HostPort>()?;
            let is_listed = self.before.members.contains_key(member);
            if !named.insert(*member) || (is_listed && *role == Role::Joins) {
                return Err(ChangeError::Twice(*member));
            }
        }
        let is_unknown =
            |it: &&MemberId| !self.before.members.contains_key(it) && !self.joining().contains(it);
        if let Some(unknown) = named.iter().find(is_unknown) {
            return Err(ChangeError::NoSuchMember(*unknown));
        }
        if !self.leaving.is_empty() && self.machines.iter().any(|it| it.role == Role::Replaces) {
            return Err(ChangeError::ReplacesAndLeaves);
        }
        if self.is_renewal() && named.len() > 1 { Err(ChangeError::NotAlone) } else { Ok(()) }
    }

    /// The list with those that join.
    fn grown(&self, list: &Cluster) -> Result<Cluster, CustodyError> {
        if self.joining().is_empty() && self.leaving.is_empty() {
            return Ok(list.clone());
        }
        let new = self.machines.iter().filter(|it| !list.members().contains_key(&it.member));
        let new = new.map(|it| Member {
            id: it.member,
            address: it.address.clone(),
            certificate: it.certificate,
        });
        Ok(list.with_members(list.members().values().cloned().chain(new).collect())?)
    }

    pub fn machine(&self, member: MemberId) -> Option<&Machine> {
        self.machines.iter().find(|it| it.member == member)
    }

    /// Whether a member's machine is one that is not in the cluster yet.
    pub fn is_new(&self, member: MemberId) -> bool {
        self.machine(member).is_some_and(|it| it.role != Role::Renews)
    }

    /// Whether it gives a member its next certificate, and so changes no shares.
    pub fn is_renewal(&self) -> bool {
        self.machines.iter().any(|it| it.role == Role::Renews)
    }

    fn joining(&self) -> BTreeSet<MemberId> {
        self.machines.iter().filter(|it| it.role == Role::Joins).map(|it| it.member).collect()
    }

    /// The members afterwards.
    pub fn staying(&self) -> BTreeSet<MemberId> {
        let all = self.before.members.keys().copied().chain(self.joining());
        all.filter(|member| !self.leaving.contains(member)).collect()
    }

    /// What an operator who approves it wants of a chain's key.
    pub fn wish(&self, chain: &ChainId) -> Wish {
        self.wish_of(self.thresholds.get(chain).copied())
    }

    fn wish_of(&self, threshold: Option<u16>) -> Wish {
        Wish { threshold, with: self.joining(), without: self.leaving.clone() }
    }

    /// Who must approve: all that stay, and those that leave but get a share on the way. `away` do not answer, and leave first.
    pub fn approvers(&self, list: &Cluster, away: &BTreeSet<MemberId>) -> BTreeSet<MemberId> {
        let mut all = self.staying();
        let Ok(grown) = self.grown(list) else { return all };
        for (chain, present) in split_keys(list) {
            let Ok(wanted) = present.wanted(&grown, &self.wish(chain)) else { continue };
            all.extend(present.way_to(&wanted, away).skip(1).flat_map(|step| step.members));
        }
        all
    }

    /// The member that leads the others through new shares: the lowest that has one, and keeps it.
    pub fn leader(&self, list: &Cluster) -> Option<MemberId> {
        let keeps = |member: &MemberId| !self.leaving.contains(member) && !self.is_new(*member);
        list.signers().into_iter().find(keeps)
    }

    /// Whether all its machines show their certificates.
    pub fn has_its_machines(&self, now: &Roster) -> bool {
        self.machines.iter().all(|it| now.members.get(&it.member) == Some(&it.certificate))
    }

    /// Whether every key has its holders and its threshold.
    pub fn has_its_holders(&self, list: &Cluster) -> bool {
        let is_reached = |(chain, present): (&ChainId, Holders)| {
            present.wanted(list, &self.wish(chain)).is_ok_and(|wanted| wanted == present)
        };
        split_keys(list).all(is_reached)
    }
}

fn split_keys(list: &Cluster) -> impl Iterator<Item = (&ChainId, Holders)> {
    list.keys().iter().filter_map(|(chain, key)| Some((chain, Holders::of(key)?)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::{ClusterKey, PublicKey, Threshold};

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

    /// t of n, with one key.
    fn cluster(t: u16, n: u8) -> (Cluster, Roster) {
        let member = |it: u8| Member {
            id: id(it),
            address: format!("10.0.0.{it}:2222"),
            certificate: CertificatePin([it; 32]),
        };
        let key = ClusterKey {
            chain: ChainId::new("a").unwrap(),
            public_key: PublicKey::ed25519([9; 32]),
            threshold: Threshold::new(t, n.into()).ok(),
            generation: 1,
            verifying_shares: (1..=n).map(|it| (id(it), vec![1; 32])).collect(),
        };
        let list = Cluster::new(1, (1..=n).map(member).collect(), vec![key]).unwrap();
        let members = list.members().values().map(|it| (it.id, it.certificate)).collect();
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
    fn a_bare_majority_signs_afterwards_and_whoever_gets_a_share_on_the_way_approves() {
        let grow =
            change((2, 3), vec![machine(4, Role::Joins), machine(5, Role::Joins)], &[]).unwrap();
        assert_eq!(grow.thresholds.values().collect::<Vec<_>>(), [&3]);
        assert_eq!(grow.approvers(&cluster(2, 3).0, &ids(&[])), ids(&[1, 2, 3, 4, 5]));
        let (shrink, list) = (change((3, 5), Vec::new(), &[1, 5]).unwrap(), cluster(3, 5).0);
        assert_eq!(shrink.thresholds.values().collect::<Vec<_>>(), [&2]);
        assert_eq!(shrink.approvers(&list, &ids(&[])), ids(&[2, 3, 4, 5]));
        assert_eq!(shrink.approvers(&list, &ids(&[1, 5])), ids(&[2, 3, 4]));
        assert_eq!(shrink.leader(&list), Some(id(2)));
    }

    #[test]
    fn what_cannot_be_carried_out_is_refused() {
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
        let all_new = [4, 5, 6].map(|it| machine(it, Role::Joins)).to_vec();
        assert!(refused(all_new, &[1, 2, 3]).contains("no cosigner with a share would remain"));
        let unreadable = Machine { address: "\u{1b}[2J".to_owned(), ..machine(4, Role::Joins) };
        assert!(matches!(change((2, 3), vec![unreadable], &[]), Err(ChangeError::Address(_))));
    }

    #[test]
    fn a_change_is_void_when_members_or_keys_have_changed_in_another_way() {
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
            assert!(matches!(grow.check(&list, &other), Err(ChangeError::OtherList)));
        }
        assert!(!grow.starts_from(&list.without_key(&ChainId::new("a").unwrap()), &roster));
    }

    #[test]
    fn the_number_of_a_machine_covers_its_line_and_the_members_that_it_was_told_of() {
        let (roster, pin) = (cluster(2, 3).1, CertificatePin([7; 32]));
        let mut forged = roster.clone();
        forged.members.insert(id(2), pin);
        let number = roster.number_of("a:1", pin).unwrap();
        for other in [
            roster.number_of("a:2", pin),
            roster.number_of("a:1", CertificatePin([8; 32])),
            forged.number_of("a:1", pin),
        ] {
            assert_ne!(other.unwrap(), number);
        }
    }
}
