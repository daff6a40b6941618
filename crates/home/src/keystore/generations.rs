//! Stores several generations of a key's shares during a reshare.
//!
//! The member list alone determines which generation is active. One file therefore decides, and a
//! crash leaves either the old or the new generation active.

use std::collections::{BTreeMap, BTreeSet};

use cosigner_core::key_share::KeyShare;
use cosigner_core::types::{ChainId, Cluster, ClusterKey, KeyId, MemberId, Reader, SetupHash};
use zeroize::Zeroizing;

use super::record;
use super::{
    HeldShare, Keystore, KeystoreError, SHARES, cluster_key, not_in_cluster, previous_key_name,
};
use crate::store::Batch;

/// The namespace of the generations, by chain and setup hash.
const GENERATIONS: &str = "generation";

/// The namespace of the chains for which this cosigner may not yet know everything that the
/// previous holders' shares have signed. Each value lists those holders' member IDs (2 bytes each,
/// big-endian).
pub(super) const UNSETTLED: &str = "unsettled";

/// A share, with the public data of its generation.
pub struct HeldGeneration {
    /// The key's entry for the member list.
    pub key: ClusterKey,
    pub setup: SetupHash,
    pub share: KeyShare,
}

impl Keystore {
    /// Stores a share of the generation in `next`, alongside the active generation in `cluster`.
    ///
    /// Fails if the share does not belong to this cosigner, or on a disk error.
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
            return Err(KeystoreError::Invalid(format!(
                "chain {chain} has a different key, and a reshare cannot change the key"
            )));
        }

        let mut batch = self.put(Batch::new(), next, chain, share)?;
        // Also store the current generation, because the next version of the member list drops its
        // public data. A cosigner that is getting its first share has none.
        if let Ok(current) = self.checked_share(cluster, chain) {
            batch = self.put(batch, cluster, chain, &current.share)?;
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
        let sealed = super::seal_checked(self.me(), cluster, chain, share)?;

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
        self.records.put(batch, GENERATIONS, &generation_name(chain, setup), &value)
    }

    /// The stored generations of the key that `cluster` lists for the chain, or of any key if it
    /// lists none. Empty if no reshare is in progress.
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

    /// The stored generations of all keys that the chain has had.
    pub(super) fn all_generations(
        &self,
        chain: &ChainId,
    ) -> Result<Vec<HeldGeneration>, KeystoreError> {
        let prefix = [chain.as_str().as_bytes(), &[0]].concat();
        let values = self.records.scan(GENERATIONS, &prefix)?;
        let damaged = || super::corruption_error(&self.path, "a share", "damaged");
        let decode = |value: &Zeroizing<Vec<u8>>| decode(chain, value).ok_or_else(damaged);
        values.iter().map(decode).collect()
    }

    /// The holders before an unsettled change, or `None` if this cosigner knows everything that
    /// their shares have signed. An older release stored only that a change is unsettled, which
    /// gives an empty set.
    pub fn unsettled(&self, chain: &ChainId) -> Result<Option<BTreeSet<MemberId>>, KeystoreError> {
        let stored = self.records.get(UNSETTLED, chain.as_str().as_bytes())?;
        let members = |bytes: Zeroizing<Vec<u8>>| {
            let (ids, rest) = bytes.as_chunks();
            if !rest.is_empty() {
                return None;
            }
            let members = ids.iter().map(|id| MemberId::new(u16::from_be_bytes(*id).into()).ok());
            members.collect::<Option<_>>()
        };

        let damaged =
            || super::corruption_error(&self.path, "the list of previous share holders", "damaged");
        stored.map(|bytes| members(bytes).ok_or_else(damaged)).transpose()
    }

    /// Stores the holders before a change that is not settled yet. `None` marks the change as
    /// settled.
    pub fn set_unsettled(
        &self,
        chain: &ChainId,
        members: Option<&BTreeSet<MemberId>>,
    ) -> Result<(), KeystoreError> {
        let name = chain.as_str().as_bytes();
        self.records.commit(match members {
            None => Batch::new().delete(UNSETTLED, name),
            Some(members) => {
                let ids: Vec<u8> =
                    members.iter().flat_map(|member| member.get().to_be_bytes()).collect();
                self.records.put(Batch::new(), UNSETTLED, name, &ids)?
            }
        })
    }

    /// Checks that no key of this list has an unfinished reshare or change of holders. The error
    /// names the chain.
    pub fn check_finished(&self, cluster: &Cluster) -> Result<(), KeystoreError> {
        for chain in cluster.keys().keys() {
            if self.unsettled(chain)?.is_some() || !self.all_generations(chain)?.is_empty() {
                return Err(KeystoreError::Invalid(format!(
                    "the reshare of chain {chain} has not finished. Start this cosigner, repeat \
                     the same `cosigner reshare` command, and then try again"
                )));
            }
        }
        Ok(())
    }

    /// Removes this cosigner's shares of the chain's key, once only other members hold the key.
    pub fn forget_all(&self, chain: &ChainId) -> Result<(), KeystoreError> {
        let name = chain.as_str().as_bytes();
        let mut batch = Batch::new().delete(SHARES, name).delete(UNSETTLED, name);
        for held in self.all_generations(chain)? {
            batch = batch.delete(GENERATIONS, &generation_name(chain, held.setup));
        }
        self.commit_deletion(batch)
    }

    /// Like [`Self::forget_all`], unless the chain has a share of another key.
    pub fn forget_key(&self, chain: &ChainId, key: KeyId) -> Result<(), KeystoreError> {
        match self.current_share(chain)? {
            Some(share) if share.public_key.id() != key => Ok(()),
            _ => self.forget_all(chain),
        }
    }

    /// The share of the generation in `cluster`, if a reshare has stored it.
    pub(super) fn generation_share(
        &self,
        cluster: &Cluster,
        chain: &ChainId,
    ) -> Result<Option<HeldShare>, KeystoreError> {
        let Some(setup) = cluster.key_hash(chain) else { return Ok(None) };
        let Some(value) = self.records.get(GENERATIONS, &generation_name(chain, setup))? else {
            return Ok(None);
        };
        let sealed = value.get(..record::share_record_len(&value)).unwrap_or(&value);
        self.decode_share(sealed).map(Some)
    }

    /// Keeps only the share of the generation in `cluster`, and later generations of the same key.
    pub fn forget_earlier(&self, cluster: &Cluster, chain: &ChainId) -> Result<(), KeystoreError> {
        let current = self.checked_share(cluster, chain)?;
        let mut batch = self.put_current(cluster, chain, &current.share)?;

        for held in self.all_generations(chain)? {
            let is_superseded =
                (held.key.generation, held.setup) <= (current.generation, current.key_hash);
            if is_superseded || held.key.public_key != current.public_key {
                batch = batch.delete(GENERATIONS, &generation_name(chain, held.setup));
            }
        }

        // Also delete a share of this key that was archived while the chain had another key.
        batch = batch.delete(super::PREVIOUS_KEYS, &previous_key_name(chain, &current.public_key));
        self.commit_deletion(batch)
    }

    /// Ends an interrupted reshare with the generation in `cluster`. Only a cluster recovery may do
    /// that, because its stop covers whatever the other generations have signed.
    pub fn end_reshare(&self, cluster: &Cluster, chain: &ChainId) -> Result<(), KeystoreError> {
        let current = self.checked_share(cluster, chain)?;
        let mut batch = self.put_current(cluster, chain, &current.share)?;
        for held in self.all_generations(chain)? {
            batch = batch.delete(GENERATIONS, &generation_name(chain, held.setup));
        }
        self.commit_deletion(batch.delete(UNSETTLED, chain.as_str().as_bytes()))
    }
}

impl std::fmt::Debug for HeldGeneration {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("HeldGeneration").field("key", &self.key).finish_non_exhaustive()
    }
}

/// The zero byte is an unambiguous separator, because no chain ID contains one.
fn generation_name(chain: &ChainId, setup: SetupHash) -> Vec<u8> {
    [chain.as_str().as_bytes(), &[0], &setup.0].concat()
}

/// Decodes a share record, followed by each member's ID (2 bytes, big-endian) and verifying share.
fn decode(chain: &ChainId, value: &[u8]) -> Option<HeldGeneration> {
    let (sealed, public) = value.split_at_checked(record::share_record_len(value))?;
    let HeldShare { share, threshold, generation, public_key, key_hash } =
        HeldShare::decode(sealed)?;

    let mut verifying_shares = BTreeMap::new();
    for entry in public.chunks(2 + share.public().len()) {
        let mut rest = Reader(entry);
        let member = rest.member()?;
        if rest.0.len() != share.public().len() {
            return None;
        }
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

/// For tests/fuzz: decodes a value as each kind of record in `keys/`. Accepted members must
/// round-trip, and an accepted share must be exactly the bytes that are stored.
#[cfg(fuzzing)]
pub fn fuzz_key_record(chain: &ChainId, value: &[u8]) {
    if let Some(members) = record::SealedMembers::decode(value) {
        assert_eq!(record::SealedMembers::decode(&members.encode()), Some(members));
    }
    if let Some(held) = HeldShare::decode(value) {
        assert_eq!(value.len(), record::share_record_len(value));
        assert!(value.ends_with(held.share.to_bytes().as_slice()));
    }
    if let Some(HeldGeneration { key, share, .. }) = decode(chain, value) {
        assert!(key.verifying_shares.values().all(|other| other.len() == share.public().len()));
    }
}
