//! Changes the member list when members join, leave or move.

use std::path::PathBuf;

use cosigner_core::fs::{replace, shell_quote};
use cosigner_core::types::{
    CertificatePin, ChainId, Cluster, ClusterKey, Member, MemberId, name_members,
};
use cosigner_core::watermark::{Fault, peek};
use cosigner_engine::protocol::Certificates;
use serde::{Deserialize, Serialize};

use crate::config::{CosignerSettings, Overrides, render_cluster};
use crate::directory::{Home, HomeLock};
use crate::identities::write_certificates;
use crate::incarnation_store::forget_incarnations;
use crate::keystore::Keystore;
use crate::load::{LoadError, apply_address_overrides, load_certificates, open_keys};
use crate::store::Store;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum MemberChange {
    /// Adds members. The order must be the same on all cosigners, because it determines the new
    /// IDs.
    Add(Vec<NewMember>),
    /// Removes members, which must no longer hold a share.
    Remove(Vec<MemberId>),
    /// Changes a member's address. The list keeps its serial, because addresses are not hashed.
    Move(MemberId, String),
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct NewMember {
    /// The `host:port` at which peers reach the member.
    pub address: String,
    pub certificate: CertificatePin,
}

impl MemberChange {
    /// Returns the next version of the list for member `me`, or `None` if the list already reflects
    /// the change. `known` holds the current and previous certificates of the members.
    pub fn apply(
        &self,
        list: &Cluster,
        known: &Certificates,
        me: MemberId,
    ) -> Result<Option<Cluster>, String> {
        let mut members: Vec<Member> = list.members().values().cloned().collect();
        match self {
            Self::Move(member, address) => {
                let next = list.moved(&[(*member, address.clone())].into()).map_err(text)?;
                return Ok((next != *list).then_some(next));
            }
            Self::Add(joining) => {
                for &NewMember { ref address, certificate } in joining {
                    if list.member_by_pin(certificate).is_none() {
                        known.check_new(certificate).map_err(text)?;
                        let id = free_id(&members)?;
                        let address = address.clone();
                        members.push(Member { id, address, certificate });
                    }
                }
            }
            Self::Remove(leaving) => {
                if leaving.contains(&me) {
                    return Err(format!(
                        "cosigner {me} cannot remove itself. Run this command on \
                        the remaining cosigners"
                    ));
                }

                let holds = |id: &&MemberId| {
                    list.keys().values().any(|key| key.verifying_shares.contains_key(id))
                };
                let holders: Vec<MemberId> = leaving.iter().filter(holds).copied().collect();
                if !holders.is_empty() {
                    return Err(format!(
                        "a share is still held by {}. Run `cosigner reshare --remove ID` first. If \
                         the reshare skips a chain, see `cosigner member drop-key --help`",
                        name_members(&holders)
                    ));
                }

                members.retain(|member| !leaving.contains(&member.id));
            }
        }

        let next = list.with_members(members).map_err(text)?;
        Ok((next.members() != list.members()).then_some(next))
    }

    /// Writes the next version of the list in a home whose cosigner is running. Returns the list
    /// with the addresses that this cosigner uses.
    pub fn write(&self, home: &Home, keystore: &Keystore) -> Result<Cluster, String> {
        let cluster = home.cluster().map_err(text)?;
        let settings = home.settings(&Overrides::default()).map_err(text)?;
        let node = settings.node.as_ref().ok_or("a standalone signer has no member list")?;
        let next = self.next_list(home, &cluster, node)?;
        write_member_list(home, keystore, &cluster, &next).map_err(text)?;
        Ok(next.used)
    }

    fn next_list(
        &self,
        home: &Home,
        list: &Cluster,
        node: &CosignerSettings,
    ) -> Result<NextList, String> {
        let (_, known) = load_certificates(home, list, node.id).map_err(text)?;
        let next = match self {
            Self::Move(member, _) if node.addresses.contains_key(member) => {
                let file = home.cosigner_toml();
                return Err(format!(
                    "[node] addresses in {} has an entry for cosigner {member}. Change the address \
                     there, then run `cosigner reload`",
                    file.display()
                ));
            }
            Self::Move(..) => self.apply(list, &known, node.id)?,
            _ => self.apply(&without_ended_whole_keys(home, list), &known, node.id)?,
        };

        let next = next.unwrap_or_else(|| list.clone());
        if let Some(id) = node.addresses.keys().find(|id| !next.members().contains_key(id)) {
            return Err(format!(
                "[node] addresses in {} has an entry for cosigner {id}, which is being removed. \
                 Delete that entry first",
                home.cosigner_toml().display()
            ));
        }

        let used = apply_address_overrides(next.clone(), node, home).map_err(text)?;
        let certificates = known.for_cluster(&next).map_err(text)?;
        Ok(NextList { list: next, used, certificates })
    }
}

struct NextList {
    list: Cluster,
    /// The list with the address overrides applied, as the next start would use it.
    used: Cluster,
    certificates: Certificates,
}

/// Whether this cosigner has stopped signing with a key: its chain is not configured, and its
/// watermark is inactive or missing.
fn has_ended(home: &Home, key: &ClusterKey) -> bool {
    let settings = home.settings(&Overrides::default());
    let is_unconfigured =
        settings.is_ok_and(|settings| settings.chains.iter().all(|chain| chain.id != key.chain));
    is_unconfigured
        && match peek(&home.watermarks(), &key.chain, &key.public_key.id()) {
            Ok(stored) => !stored.record.state().is_active(),
            Err(error) => matches!(error.fault, Fault::Missing),
        }
}

/// Drops the whole keys of chains that have ended. Members cannot join or leave while the list has
/// a whole key, so these keys are dropped with the membership change.
pub fn without_ended_whole_keys(home: &Home, list: &Cluster) -> Cluster {
    let ended = list.keys().values().filter(|key| key.threshold.is_none() && has_ended(home, key));
    ended.fold(list.clone(), |list, key| list.without_key(&key.chain))
}

/// Returns the next version of the list, without the key of a chain that has ended.
pub fn list_without_key(home: &Home, list: Cluster, chain: &ChainId) -> Result<Cluster, String> {
    let key = list
        .keys()
        .get(chain)
        .ok_or_else(|| format!("the member list has no key for chain {chain}"))?;
    if !has_ended(home, key) {
        return Err(format!(
            "chain {chain} has not been removed from this cosigner. Run `cosigner chain remove \
             --chain-id {quoted_chain}` first, with all cosigners online. Alternatively, remove \
             the chain from cosigner.toml and start this cosigner once without it",
            quoted_chain = shell_quote(&chain)
        ));
    }

    let serial = list.serial().saturating_add(1);
    Ok(list.without_key(chain).as_edition(serial))
}

/// Returns the ID above the highest one, so that IDs are not reused soon. If that is out of range,
/// returns the lowest free ID.
fn free_id(members: &[Member]) -> Result<MemberId, String> {
    let highest = members.iter().map(|member| u64::from(member.id.get())).max().unwrap_or(0);
    let mut ids =
        (highest + 1..=highest + 15).chain(1..=15).filter_map(|id| MemberId::new(id).ok());
    let is_free = |id: &MemberId| members.iter().all(|member| member.id != *id);
    ids.find(is_free).ok_or_else(|| "a cluster can have at most 15 cosigners".to_owned())
}

fn text(error: impl std::fmt::Display) -> String {
    error.to_string()
}

/// Writes the next version of the list, and seals `keys/` to it. The two still match if the process
/// dies at any point.
fn write_member_list(
    home: &Home,
    keystore: &Keystore,
    current: &Cluster,
    NextList { list: next, certificates, .. }: &NextList,
) -> Result<(), LoadError> {
    // A member that peers are still waiting for must stay in the list.
    keystore.check_finished(next)?;
    keystore.accept_next(current, next)?;

    let refused = |path: PathBuf| {
        move |error| LoadError::Refused(format!("cannot write {}: {error}", path.display()))
    };
    // Write the certificates before the list, so that a leaving member's certificates stay known.
    write_certificates(home, next, certificates).map_err(refused(home.certificates_toml()))?;
    let path = home.cluster_toml();
    replace(&path, render_cluster(next).as_bytes()).map_err(refused(path))?;
    Ok(keystore.seal_to(next)?)
}

/// Changes the member list of a stopped cosigner. Also deletes the incarnations of members that
/// have left, because their IDs may be reused.
pub fn change_member_list(
    home: &Home,
    _lock: &HomeLock,
    change: &MemberChange,
) -> Result<(), LoadError> {
    let list = home.cluster()?;
    let settings = home.settings(&Overrides::default())?;
    let Some(node) = &settings.node else {
        return Err(LoadError::Refused("a standalone signer has no member list".to_owned()));
    };

    let next = change.next_list(home, &list, node).map_err(LoadError::Refused)?;
    write_member_list(home, &open_keys(home, node)?, &list, &next)?;

    let path = home.state_db();
    let failed = |source| LoadError::State { path: path.clone(), source };
    let state = Store::open(&path).map_err(failed)?;
    forget_incarnations(&state, &next.certificates).map_err(failed)
}

#[cfg(test)]
mod tests {
    use cosigner_core::types::{ChainId, ClusterKey, PublicKey, Threshold};

    use super::*;
    use crate::identities::read_certificates;

    fn id(number: u64) -> MemberId {
        MemberId::new(number).unwrap()
    }

    fn new(number: u8) -> NewMember {
        let certificate = CertificatePin([number; 32]);
        NewMember { address: format!("10.0.0.{number}:2222"), certificate }
    }

    /// A cluster of three members that all hold a share.
    fn three() -> Cluster {
        let member = |number: u8| Member {
            id: id(number.into()),
            address: new(number).address,
            certificate: CertificatePin([number; 32]),
        };
        let key = ClusterKey {
            chain: ChainId::new("a").unwrap(),
            public_key: PublicKey::ed25519([9; 32]),
            threshold: Threshold::new(2, 3).ok(),
            generation: 1,
            verifying_shares: (1..=3).map(|number| (id(number), vec![1; 32])).collect(),
        };
        Cluster::new(1, (1..=3).map(member).collect(), vec![key]).unwrap()
    }

    fn ids(list: &Cluster) -> Vec<u16> {
        list.members().keys().map(|id| id.get()).collect()
    }

    #[test]
    fn members_join_with_the_next_ids_and_can_leave_if_they_hold_no_share() {
        let list = three();
        let me = id(1);
        let add = MemberChange::Add(vec![new(9), new(8)]);
        let grown = add.apply(&list, &Certificates::from_cluster(&list), me).unwrap().unwrap();
        assert_eq!((ids(&grown), grown.serial()), (vec![1, 2, 3, 4, 5], 2));
        assert_eq!(grown.members()[&id(4)].address, new(9).address, "in the order of the request");
        assert_eq!(
            add.apply(&grown, &Certificates::from_cluster(&grown), me),
            Ok(None),
            "once more"
        );

        let left = MemberChange::Remove(vec![MemberId::new(4).unwrap()])
            .apply(&grown, &Certificates::from_cluster(&grown), me)
            .unwrap()
            .unwrap();
        assert_eq!(ids(&left), [1, 2, 3, 5]);
        assert_eq!(
            MemberChange::Remove(vec![MemberId::new(4).unwrap()]).apply(
                &left,
                &Certificates::from_cluster(&left),
                me
            ),
            Ok(None),
            "once more"
        );

        for (leaving, says) in
            [(1, "cosigner 1 cannot remove itself"), (2, "still held by cosigner 2")]
        {
            let refused = MemberChange::Remove(vec![MemberId::new(leaving).unwrap()])
                .apply(&grown, &Certificates::from_cluster(&grown), me)
                .unwrap_err();
            assert!(refused.contains(says), "{refused}");
        }

        let mut known = Certificates::from_cluster(&list);
        let renewed = id(2);
        let next = CertificatePin([22; 32]);
        known.accept(renewed, next).unwrap();
        known.record_use(renewed, next);
        known.restore_departed(id(5), CertificatePin([5; 32]));
        for (certificate, says) in [(22, "of cosigner 2"), (5, "to cosigner 5, which has left")] {
            let refused = MemberChange::Add(vec![new(certificate)]).apply(&list, &known, me);
            assert!(refused.as_ref().unwrap_err().contains(says), "{refused:?}");
        }

        let too_many = MemberChange::Add((20..33).map(new).collect())
            .apply(&list, &Certificates::from_cluster(&list), me)
            .unwrap_err();
        assert!(too_many.contains("at most 15"), "{too_many}");
    }

    /// An event that can affect the certificates known to member 1.
    #[derive(Clone, Copy, Debug)]
    enum Step {
        Renewal,
        Joining,
        Leaving,
        Replacement,
        Restart,
        RestoredList,
    }

    struct Fixture {
        home: Home,
        first: Cluster,
        list: Cluster,
        certificates: Certificates,
        previous: Vec<CertificatePin>,
        newest: u8,
    }

    impl Fixture {
        fn next(&mut self) -> CertificatePin {
            self.newest += 1;
            CertificatePin([self.newest; 32])
        }

        /// Rotates a member's certificate. To its peers, replacing its machine looks the same.
        fn renew(&mut self, member: u64) {
            let member = id(member);
            let next = self.next();
            self.previous.extend(self.certificates.current(member));
            self.certificates.accept(member, next).unwrap();
            assert!(self.certificates.record_use(member, next));
        }

        fn change(&mut self, change: &MemberChange) {
            let next = change.apply(&self.list, &self.certificates, id(1)).unwrap();
            let Some(next) = next else { return };
            self.certificates = self.certificates.for_cluster(&next).unwrap();
            write_certificates(&self.home, &next, &self.certificates).unwrap();
            self.list = next;
        }

        fn apply(&mut self, step: Step) {
            match step {
                Step::Renewal => self.renew(2),
                Step::Replacement => self.renew(3),
                Step::Joining => {
                    let joins = new(self.next().0[0]);
                    self.change(&MemberChange::Add(vec![joins]));
                }
                Step::Leaving => {
                    let joins = self.next();
                    self.change(&MemberChange::Add(vec![new(joins.0[0])]));
                    let leaves = self.list.member_by_pin(joins).unwrap();
                    self.renew(leaves.get().into());
                    self.previous.extend(self.certificates.current(leaves));
                    self.change(&MemberChange::Remove(vec![leaves]));
                }
                Step::Restart => {}
                Step::RestoredList => self.list = self.first.clone(),
            }
            // Each step ends with a restart, so only what is on the disk is remembered.
            write_certificates(&self.home, &self.list, &self.certificates).unwrap();
            self.certificates = read_certificates(&self.home, &self.list, id(1)).unwrap();
        }
    }

    #[test]
    fn previous_certificate_is_refused_after_any_two_changes() {
        use Step::{Joining, Leaving, Renewal, Replacement, Restart, RestoredList};
        let all = [Renewal, Joining, Leaving, Replacement, Restart, RestoredList];
        for steps in all.iter().flat_map(|one| all.map(|two| [*one, two])) {
            let dir = tempfile::tempdir().unwrap();
            let home = Home::new(dir.path());
            let first = three();
            let certificates = Certificates::from_cluster(&first);
            let list = first.clone();
            let previous = Vec::new();
            let mut known = Fixture { home, first, list, certificates, previous, newest: 10 };

            known.renew(2);
            for step in steps {
                known.apply(step);
                for pin in &known.previous {
                    let accepted = known.certificates.member_by_pin(*pin);
                    assert_eq!(accepted, None, "{steps:?}: {pin}");
                    let joins = NewMember { certificate: *pin, ..new(60) };
                    let joined = MemberChange::Add(vec![joins]).apply(
                        &known.list,
                        &known.certificates,
                        id(1),
                    );
                    let is_listed = known.list.member_by_pin(*pin).is_some();
                    assert!(
                        joined.is_err() || is_listed && joined == Ok(None),
                        "{steps:?}: {joined:?}"
                    );
                }
            }
        }
    }
}
