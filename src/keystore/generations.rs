//! Shares of several generations of one key, side by side while it is renewed.
//!
//! The member list says which of them is in force: so one file decides, and a crash leaves the old
//! generation or the new one.

use std::collections::{BTreeMap, BTreeSet};

use zeroize::Zeroizing;

use super::record;
use super::{HeldShare, Keystore, KeystoreError, SHARES, cluster_key, former_name, not_in_cluster};
use crate::key_share::KeyShare;
use crate::store::Batch;
use crate::types::{ChainId, Cluster, ClusterKey, MemberId, Reader, SetupHash};

/// By chain and hash of the setup.
const GENERATIONS: &str = "generation";

/// Chains of which this member may not know all that was signed with shares that other members had, with the numbers of those
/// members (2 bytes each, big-endian).
pub(super) const UNSETTLED: &str = "unsettled";

/// A share, and what all members know of its generation.
pub struct HeldGeneration {
    /// The key as a member list has it.
    pub key: ClusterKey,
    pub setup: SetupHash,
    pub share: KeyShare,
}

impl Keystore {
    /// Stores a share of the generation in `next` beside that in force, which is the one in `cluster`.
    /// Fails if the share is not this member's, or the disk refuses.
    pub fn hold(
        &self,
        cluster: &Cluster,
        next: &Cluster,
        chain: &ChainId,
        share: &KeyShare,
    ) -> Result<(), KeystoreError> {
        self.compare_members(next)?;
        let key_in = |list: &Cluster| list.keys().get(chain).map(|key| key.public_key.clone());
        if key_in(cluster).is_some_and(|listed| Some(listed) != key_in(next)) {
            return Err(KeystoreError::Unfit(format!(
                "chain {chain} has a different key, and a reshare cannot change the key"
            )));
        }
        let mut batch = self.put(Batch::new(), next, chain, share)?;
        // Of the present one, too: its public part leaves the member list with the next edition.
        // A member that has none gets its first one now.
        if let Ok(present) = self.held(cluster, chain) {
            batch = self.put(batch, cluster, chain, &present.share)?;
        }
        self.records.commit(batch)
    }

    fn put(
        &self,
        batch: Batch,
        cluster: &Cluster,
        chain: &ChainId,
        share: &KeyShare,
    ) -> Result<Batch, KeystoreError> {
        let key = cluster_key(cluster, chain)?;
        let setup = cluster.key_hash(chain).ok_or_else(|| not_in_cluster(chain))?;
        let sealed = super::sealed(self.me(), cluster, chain, share)?;
        let mut value = Zeroizing::new(Vec::with_capacity(
            sealed
                .len()
                .saturating_add(key.verifying_shares.values().map(|share| 2 + share.len()).sum()),
        ));
        value.extend(sealed.iter());
        for (member, share) in &key.verifying_shares {
            value.extend(member.get().to_be_bytes());
            value.extend(share);
        }
        self.records.put(batch, GENERATIONS, &name(chain, setup), &value)
    }

    /// All generations of the chain's key in this list that were stored beside others; of any key if the list has none.
    /// Empty if it was never renewed, or if that is finished.
    pub fn generations(
        &self,
        cluster: &Cluster,
        chain: &ChainId,
    ) -> Result<Vec<HeldGeneration>, KeystoreError> {
        let listed = cluster.keys().get(chain).map(|key| &key.public_key);
        let mut all = self.all_generations(chain)?;
        all.retain(|held| listed.is_none_or(|listed| *listed == held.key.public_key));
        Ok(all)
    }

    /// The same, of all keys that the chain has had.
    pub(super) fn all_generations(
        &self,
        chain: &ChainId,
    ) -> Result<Vec<HeldGeneration>, KeystoreError> {
        let prefix = [chain.as_str().as_bytes(), &[0]].concat();
        let values = self.records.scan(GENERATIONS, &prefix)?;
        let damaged = || super::lost(&self.path, "a share", "damaged");
        let decode = |value: &Zeroizing<Vec<u8>>| decode(chain, value).ok_or_else(damaged);
        values.iter().map(decode).collect()
    }

    /// The members that had shares before a change of which this one does not know yet all that was signed; `None` if it
    /// knows. A release before has stored that there are some, not who.
    pub fn unsettled(&self, chain: &ChainId) -> Result<Option<BTreeSet<MemberId>>, KeystoreError> {
        let stored = self.records.get(UNSETTLED, chain.as_str().as_bytes())?;
        let members = |bytes: Zeroizing<Vec<u8>>| {
            let (numbers, rest) = bytes.as_chunks();
            let members =
                numbers.iter().map(|it| MemberId::new(u16::from_be_bytes(*it).into()).ok());
            members.collect::<Option<_>>().filter(|_| rest.is_empty())
        };
        let damaged = || super::lost(&self.path, "the list of previous share holders", "damaged");
        stored.map(|bytes| members(bytes).ok_or_else(damaged)).transpose()
    }

    pub fn set_unsettled(
        &self,
        chain: &ChainId,
        members: Option<&BTreeSet<MemberId>>,
    ) -> Result<(), KeystoreError> {
        let name = chain.as_str().as_bytes();
        self.records.commit(match members {
            None => Batch::new().delete(UNSETTLED, name),
            Some(members) => {
                let numbers: Vec<u8> =
                    members.iter().flat_map(|it| it.get().to_be_bytes()).collect();
                self.records.put(Batch::new(), UNSETTLED, name, &numbers)?
            }
        })
    }

    /// Checks that no key of this list is being renewed, and that no change of its holders is open.
    /// The error names the chain where it is.
    pub fn check_finished(&self, cluster: &Cluster) -> Result<(), KeystoreError> {
        for chain in cluster.keys().keys() {
            if self.unsettled(chain)?.is_some() || !self.all_generations(chain)?.is_empty() {
                return Err(KeystoreError::Unfit(format!(
                    "the reshare of chain {chain} has not finished. Start this cosigner, repeat \
                     the same `cosigner reshare` command, and then try again"
                )));
            }
        }
        Ok(())
    }

    /// Only members without this one have the key now: removes all shares of it.
    pub fn forget_all(&self, chain: &ChainId) -> Result<(), KeystoreError> {
        let name_of_chain = chain.as_str().as_bytes();
        let mut batch = Batch::new().delete(SHARES, name_of_chain).delete(UNSETTLED, name_of_chain);
        for held in self.all_generations(chain)? {
            batch = batch.delete(GENERATIONS, &name(chain, held.setup));
        }
        self.records.commit(batch)
    }

    /// The share of the generation in `cluster`, if it was stored beside others.
    pub(super) fn of_generation(
        &self,
        cluster: &Cluster,
        chain: &ChainId,
    ) -> Result<Option<HeldShare>, KeystoreError> {
        let Some(setup) = cluster.key_hash(chain) else { return Ok(None) };
        let Some(value) = self.records.get(GENERATIONS, &name(chain, setup))? else {
            return Ok(None);
        };
        let sealed = value.get(..record::key_bytes(&value)).unwrap_or(&value);
        self.decoded(sealed).map(Some)
    }

    /// Only the share of the generation in `cluster` remains, and later ones of the same key.
    pub fn forget_earlier(&self, cluster: &Cluster, chain: &ChainId) -> Result<(), KeystoreError> {
        let present = self.held(cluster, chain)?;
        let mut batch = self.put_present(cluster, chain, &present.share)?;
        for held in self.all_generations(chain)? {
            let is_former =
                (held.key.generation, held.setup) <= (present.generation, present.key_hash);
            if is_former || held.key.public_key != present.public_key {
                batch = batch.delete(GENERATIONS, &name(chain, held.setup));
            }
        }
        // A share of this key that was put away when the chain had another one.
        batch = batch.delete(super::FORMER, &former_name(chain, &present.public_key));
        self.records.commit(batch)
    }
}

impl std::fmt::Debug for HeldGeneration {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("HeldGeneration").field("key", &self.key).finish_non_exhaustive()
    }
}

/// No chain id has a zero byte.
fn name(chain: &ChainId, setup: SetupHash) -> Vec<u8> {
    [chain.as_str().as_bytes(), &[0], &setup.0].concat()
}

/// The record of a share, then each member's public share: its number (2 bytes, big-endian) and the point.
fn decode(chain: &ChainId, value: &[u8]) -> Option<HeldGeneration> {
    let (sealed, public) = value.split_at_checked(record::key_bytes(value))?;
    let HeldShare { share, threshold, generation, public_key, key_hash } =
        HeldShare::decode(sealed)?;
    let mut verifying_shares = BTreeMap::new();
    for entry in public.chunks(2 + share.public().len()) {
        let mut rest = Reader(entry);
        let member = rest.member().filter(|_| rest.0.len() == share.public().len())?;
        verifying_shares.insert(member, rest.0.to_vec());
    }
    let key = ClusterKey {
        chain: chain.clone(),
        public_key,
        threshold: Some(threshold),
        generation,
        verifying_shares,
    };
    Some(HeldGeneration { key, setup: key_hash, share })
}
