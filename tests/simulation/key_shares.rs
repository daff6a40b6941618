//! A model of a cosigner's `keys/` directory and member list, as `cosigner_daemon::shares::storage`
//! changes them. Each reshare adds a generation of shares. The member list determines which
//! generation is active, and is written last.
//!
//! In this file, a holder is a member that has a share. "Mirrors `KeyShares::…`" refers to the
//! product's type of the same name.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;

use cosigner::key_share::KeyShare;
use cosigner::types::{Cluster, ClusterKey, MemberId, quorums_intersect};
use cosigner_engine::custody::Generation;
use cosigner_engine::protocol::KnownSigners;
use cosigner_engine::signing::{ChainKey, Input, UnservedKey};

use super::keys::{InitialKey, chain, dialect};

/// A cosigner's shares and member list.
#[derive(Clone)]
pub struct KeyShares {
    pub me: MemberId,
    /// `cluster.toml`.
    pub cluster: Cluster,
    /// The public key data and the secret share of every generation that this cosigner holds.
    held: BTreeMap<Generation, (ClusterKey, [u8; 32])>,
    /// The previous holders, until this cosigner has learned everything that they signed.
    pub unsettled: Option<BTreeSet<MemberId>>,
    /// Whether `cosigner.toml` lists the chain, so that the next start serves it.
    pub is_chain_configured: bool,
    /// Whether `chain rename` has added a second chain ID. No engine signs for it.
    pub has_new_id: bool,
}

impl KeyShares {
    /// The initial state. A member that is not a holder gets only the member list.
    pub fn new(me: MemberId, initial_key: &InitialKey) -> Self {
        let cluster = initial_key.cluster.clone();
        let cluster_key = cluster.keys().get(chain()).cloned();
        let share = initial_key.shares.get(&me).copied();
        let held = generation_of(&cluster).zip(cluster_key.zip(share)).into_iter().collect();
        let is_chain_configured = initial_key.is_whole() || share.is_some();
        Self { me, cluster, held, unsettled: None, is_chain_configured, has_new_id: false }
    }

    /// The state of a new machine, which has only the member list.
    pub fn without_shares(me: MemberId, cluster: Cluster) -> Self {
        Self {
            me,
            cluster,
            held: BTreeMap::new(),
            unsettled: None,
            is_chain_configured: false,
            has_new_id: false,
        }
    }

    /// The active generation, according to the member list.
    pub fn active_generation(&self) -> Option<Generation> {
        generation_of(&self.cluster)
    }

    /// Mirrors `KeyShares::known`.
    pub fn known(&self) -> BTreeMap<Generation, ClusterKey> {
        self.held.iter().map(|(generation, (key, _))| (*generation, key.clone())).collect()
    }

    /// Whether the member list says that this member has a share.
    pub fn is_holder(&self) -> bool {
        self.has_holder(self.me)
    }

    /// Whether the member list says that `member` has a share.
    pub fn has_holder(&self, member: MemberId) -> bool {
        let key = self.cluster.keys().get(chain());
        key.is_some_and(|key| key.verifying_shares.contains_key(&member))
    }

    fn holds(&self, key: &ClusterKey) -> bool {
        key.verifying_shares.contains_key(&self.me)
    }

    /// Mirrors `KeyShares::share`.
    pub fn share(&self, public: &[u8]) -> Option<KeyShare> {
        let all = self.held.values().map(|(key, share)| share_of(key, share));
        let mut all = all.filter(|share| share.public() == public);
        all.next().filter(|_| self.is_holder())
    }

    /// Stores a new share, unless its quorums could be disjoint from those of a known generation.
    /// Mirrors `KeyShares::hold`.
    pub fn hold(&mut self, key: ClusterKey, share: &KeyShare) -> Result<Generation, String> {
        let signers = |key: &ClusterKey| (holders(key), key.threshold.unwrap());
        let cluster_key = self.cluster.keys().get(chain()).filter(|key| self.holds(key));
        let mut known = self.held.values().map(|(key, _)| key).chain(cluster_key).map(signers);
        let next = signers(&key);
        if !known.all(|other| quorums_intersect((&next.0, next.1), (&other.0, other.1))) {
            return Err("has shares of an unfinished change".to_owned());
        }

        let next = self.cluster.with_key(key.clone()).unwrap();
        let generation = generation_of(&next).unwrap();
        self.held.insert(generation, (key, *share.to_bytes()));
        Ok(generation)
    }

    /// Makes a generation active in member list version `serial`. Mirrors `KeyShares::activate`.
    pub fn activate(
        &mut self,
        key: ClusterKey,
        generation: Generation,
        serial: u64,
    ) -> Result<(), String> {
        if self.active_generation() > Some(generation) {
            return Err("later shares are in force by now".to_owned());
        }

        let previous = self.cluster.keys().get(chain()).map(holders);
        let previous = previous.filter(|previous| *previous != holders(&key));
        let next = self.cluster.with_key(key.clone()).unwrap();
        let has_share = self.holds(&key);
        if generation_of(&next) != Some(generation)
            || (has_share && !self.has_generation(generation))
        {
            return Err("there is no such share".to_owned());
        }

        if previous.is_some() && has_share {
            self.unsettled = previous;
        }
        self.cluster = next.as_edition(serial);
        self.is_chain_configured |= has_share;
        Ok(())
    }

    pub fn has_share(&self) -> bool {
        !self.held.is_empty()
    }

    /// What peers learn about the key while the chain is unserved. Mirrors
    /// `cosigner_daemon::shares::unserved_key`.
    pub fn unserved(&self) -> Option<UnservedKey> {
        let cluster_key = self.cluster.keys().get(chain())?;
        let all = self.held.values().map(|(key, _)| key).chain([cluster_key]).map(holders);
        let is_changing = self.unsettled.is_some();
        let all = all.chain(self.unsettled.clone());

        let signers = if self.is_holder() || self.has_share() {
            let present = holders(cluster_key);
            let known = |members| KnownSigners { members, is_changing, present: present.clone() };
            KnownSigners::from_keys(all.map(known))
        } else {
            KnownSigners::default()
        };

        let key = cluster_key.public_key.id();
        let threshold = cluster_key.threshold?;
        let generation = cluster_key.generation;
        let has_share = self.is_holder() && self.has_share();
        Some(UnservedKey { chain: chain().clone(), key, signers, threshold, generation, has_share })
    }

    fn has_generation(&self, generation: Generation) -> bool {
        self.held.contains_key(&generation)
    }

    /// Wipes older shares, or all shares of a removed holder. Mirrors `KeyShares::forget_previous`.
    pub fn forget_previous(&mut self, generation: Generation) -> Result<(), String> {
        if self.active_generation() != Some(generation) {
            return Err("later shares are in force by now".to_owned());
        }

        if self.is_holder() {
            self.held.retain(|held, _| *held >= generation)
        } else {
            (self.held, self.unsettled) = (BTreeMap::new(), None)
        }
        Ok(())
    }

    /// The input that passes the shares to the engine, or `None` if this member is not a holder.
    /// Mirrors `cosigner_daemon::shares::maker::generations_input`.
    pub fn engine_input(&self) -> Option<Input> {
        let present = self.active_generation().filter(|_| self.is_holder())?;
        let key = |(generation, (cluster_key, share)): (&Generation, &(ClusterKey, [u8; 32]))| {
            let share = share_of(cluster_key, share);
            let key = ChainKey::new(self.me, cluster_key, generation.setup, share).unwrap();
            Arc::new(key.with_dialect(dialect()))
        };

        let active = key(self.held.get_key_value(&present)?);
        let others = self.held.iter().filter(|(held, _)| **held != present).map(key).collect();
        Some(Input::Generations { key: active, others, unsettled: self.unsettled.clone() })
    }
}

impl fmt::Debug for KeyShares {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let numbers = |generations: &mut dyn Iterator<Item = &Generation>| -> Vec<u32> {
            generations.map(|generation| generation.number).collect()
        };
        let key = self.cluster.keys().get(chain());
        let holders = key.map(|key| key.verifying_shares.keys().map(|id| id.get()).collect());
        let holders: Vec<u16> = holders.unwrap_or_default();
        let held = numbers(&mut self.held.keys());
        let active = numbers(&mut self.active_generation().iter());
        let settled = if self.unsettled.is_none() { "settled" } else { "unsettled" };

        write!(f, "shares {held:?}, in force {active:?} of {holders:?}, {settled}")
    }
}

fn share_of(key: &ClusterKey, bytes: &[u8; 32]) -> KeyShare {
    KeyShare::from_bytes(key.public_key.algorithm(), bytes).unwrap()
}

fn holders(key: &ClusterKey) -> BTreeSet<MemberId> {
    key.verifying_shares.keys().copied().collect()
}

fn generation_of(cluster: &Cluster) -> Option<Generation> {
    let key = cluster.keys().get(chain()).filter(|key| key.threshold.is_some())?;
    Some(Generation { number: key.generation, setup: cluster.key_hash(chain())? })
}
