//! `keys/` and the member list of a home, as `home::key_shares` changes them: the list says which shares are in force, and
//! is written last.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;

use cosigner::custody::Generation;
use cosigner::key_share::KeyShare;
use cosigner::protocol::KnownSigners;
use cosigner::signing::{ChainKey, Input, UnservedKey};
use cosigner::types::{Cluster, ClusterKey, MemberId, always_meet};

use super::keys::{Dealt, chain, dialect};

/// What a home has of the key.
#[derive(Clone)]
pub struct KeyShares {
    pub me: MemberId,
    /// `cluster.toml`.
    pub cluster: Cluster,
    /// All generations of which there is a share, with what all members know of them.
    held: BTreeMap<Generation, (ClusterKey, [u8; 32])>,
    /// Who had shares before a change of which this member does not know yet all that was signed.
    pub unsettled: Option<BTreeSet<MemberId>>,
    /// `cosigner.toml` has the chain: the next start signs for it.
    pub is_served: bool,
}

impl KeyShares {
    /// As the key was dealt at first; a member that is only in the list has nothing.
    pub fn new(me: MemberId, dealt: &Dealt) -> Self {
        let cluster = dealt.cluster.clone();
        let listed = cluster.keys().get(chain()).cloned();
        let share = dealt.shares.get(&me).copied();
        let held = generation_of(&cluster).zip(listed.zip(share)).into_iter().collect();
        let is_served = dealt.is_whole() || share.is_some();
        Self { me, cluster, held, unsettled: None, is_served }
    }

    /// Of a machine that has only got the list.
    pub fn none(me: MemberId, cluster: Cluster) -> Self {
        Self { me, cluster, held: BTreeMap::new(), unsettled: None, is_served: false }
    }

    /// As `generation_of`.
    pub fn in_force(&self) -> Option<Generation> {
        generation_of(&self.cluster)
    }

    /// As `KeyShares::known`.
    pub fn known(&self) -> BTreeMap<Generation, ClusterKey> {
        self.held.iter().map(|(generation, (key, _))| (*generation, key.clone())).collect()
    }

    /// Whether the member list says that this member has a share.
    pub fn is_holder(&self) -> bool {
        self.has_holder(self.me)
    }

    /// Whether its list says that a member has a share.
    pub fn has_holder(&self, member: MemberId) -> bool {
        let key = self.cluster.keys().get(chain());
        key.is_some_and(|key| key.verifying_shares.contains_key(&member))
    }

    fn holds(&self, key: &ClusterKey) -> bool {
        key.verifying_shares.contains_key(&self.me)
    }

    /// As `KeyShares::share`.
    pub fn share(&self, public: &[u8]) -> Option<KeyShare> {
        let all = self.held.values().map(|(key, share)| share_of(key, share));
        let mut all = all.filter(|share| share.public() == public);
        all.next().filter(|_| self.is_holder())
    }

    /// As `KeyShares::hold`.
    pub fn hold(&mut self, key: ClusterKey, share: &KeyShare) -> Result<Generation, String> {
        let signers = |key: &ClusterKey| (holders(key), key.threshold.unwrap());
        let listed = self.cluster.keys().get(chain()).filter(|key| self.holds(key));
        let mut known = self.held.values().map(|(key, _)| key).chain(listed).map(signers);
        let next = signers(&key);
        if !known.all(|other| always_meet((&next.0, next.1), (&other.0, other.1))) {
            return Err("has shares of an unfinished change".to_owned());
        }
        let next = self.cluster.with_key(key.clone()).unwrap();
        let generation = generation_of(&next).unwrap();
        self.held.insert(generation, (key, *share.to_bytes()));
        Ok(generation)
    }

    /// As `KeyShares::put_in_force`.
    pub fn put_in_force(
        &mut self,
        key: ClusterKey,
        generation: Generation,
        serial: u64,
    ) -> Result<(), String> {
        if self.in_force() > Some(generation) {
            return Err("later shares are in force by now".to_owned());
        }
        let former = self.cluster.keys().get(chain()).map(holders);
        let former = former.filter(|former| *former != holders(&key));
        let (next, has_share) = (self.cluster.with_key(key.clone()).unwrap(), self.holds(&key));
        if generation_of(&next) != Some(generation) || (has_share && !self.has(generation)) {
            return Err("there is no such share".to_owned());
        }
        if former.is_some() && has_share {
            self.unsettled = former;
        }
        self.cluster = next.as_edition(serial);
        self.is_served |= has_share;
        Ok(())
    }

    pub fn has_share(&self) -> bool {
        !self.held.is_empty()
    }

    /// What others are told of the key where no process serves the chain, as `node::unserved_key`.
    pub fn unserved(&self) -> Option<UnservedKey> {
        let listed = self.cluster.keys().get(chain())?;
        let all = self.held.values().map(|(key, _)| key).chain([listed]).map(holders);
        let is_changing = self.unsettled.is_some();
        let all = all.chain(self.unsettled.clone());
        let signers = match self.is_holder() || self.has_share() {
            true => {
                let present = holders(listed);
                let known =
                    |members| KnownSigners { members, is_changing, present: present.clone() };
                KnownSigners::of_all(all.map(known))
            }
            false => KnownSigners::default(),
        };
        let (key, threshold) = (listed.public_key.id(), listed.threshold?);
        let (generation, has_share) = (listed.generation, self.is_holder() && self.has_share());
        Some(UnservedKey { chain: chain().clone(), key, signers, threshold, generation, has_share })
    }

    fn has(&self, generation: Generation) -> bool {
        self.held.contains_key(&generation)
    }

    /// As `KeyShares::forget_former`.
    pub fn forget_former(&mut self, generation: Generation) -> Result<(), String> {
        if self.in_force() != Some(generation) {
            return Err("later shares are in force by now".to_owned());
        }
        match self.is_holder() {
            true => self.held.retain(|held, _| *held >= generation),
            false => (self.held, self.unsettled) = (BTreeMap::new(), None),
        }
        Ok(())
    }

    /// What the engine has to know, as `share_maker::given`; `None` if other members have the key.
    pub fn given(&self) -> Option<Input> {
        let present = self.in_force().filter(|_| self.is_holder())?;
        let key = |(generation, (listed, share)): (&Generation, &(ClusterKey, [u8; 32]))| {
            let share = share_of(listed, share);
            let key = ChainKey::new(self.me, listed, generation.setup, share).unwrap();
            Arc::new(key.with_dialect(dialect()))
        };
        let in_force = key(self.held.get_key_value(&present)?);
        let others = self.held.iter().filter(|(held, _)| **held != present).map(key).collect();
        Some(Input::Generations { key: in_force, others, unsettled: self.unsettled.clone() })
    }
}

impl fmt::Debug for KeyShares {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let numbers = |it: &mut dyn Iterator<Item = &Generation>| -> Vec<u32> {
            it.map(|generation| generation.number).collect()
        };
        let key = self.cluster.keys().get(chain());
        let holders = key.map(|key| key.verifying_shares.keys().map(|it| it.get()).collect());
        let holders: Vec<u16> = holders.unwrap_or_default();
        let (held, in_force) =
            (numbers(&mut self.held.keys()), numbers(&mut self.in_force().iter()));
        let settled = if self.unsettled.is_none() { "settled" } else { "unsettled" };
        write!(f, "shares {held:?}, in force {in_force:?} of {holders:?}, {settled}")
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
