//! Reads the shares and watermarks that a home directory still has, and selects among the shares.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use cosigner_core::fs::replace;
use cosigner_core::types::{ChainId, Cluster, ClusterKey, KeyId, Threshold, Verifier};
use cosigner_core::watermark::{
    Fault, FileError, Mark, Opened, Record, WatermarkFile, list, merge,
};
use cosigner_engine::custody::Generation;
use cosigner_engine::custody::cluster_recovery::{
    KeyOffer, KeyPlan, OfferedShares, Plan, ShareState,
};
use cosigner_home::Home;
use cosigner_home::addition::highest_recovery_id;
use cosigner_home::config::{
    ChainSettings, Settings, parse_cluster, render_cluster, without_chain,
};
use cosigner_home::keystore::{Keystore, KeystoreError};
use cosigner_home::load::{LoadError, generation_of, known_shares};
use cosigner_home::rollback::{PersistError, RollbackError};
use cosigner_home::store::Store;

use super::RecoveryError;
use crate::raft::read_settled_signatures;

pub(super) struct HomeKeys {
    list: Cluster,
    keystore: Keystore,
    /// For each split key, the generations of which this cosigner has a share.
    held: BTreeMap<ChainId, BTreeMap<Generation, ClusterKey>>,
}

impl HomeKeys {
    pub(super) fn read(home: &Home, keystore: Keystore) -> Result<Self, LoadError> {
        let list = home.cluster()?;
        // I6: an edited member list must not lower a threshold or hide a member.
        keystore.keys(&list, [])?;

        let mut held = BTreeMap::new();
        for key in list.keys().values().filter(|key| key.threshold.is_some()) {
            held.insert(key.chain.clone(), known_shares(&keystore, &list, &key.chain)?.held);
        }
        Ok(Self { list, keystore, held })
    }

    /// One offer for each key that has a watermark here, or is in the member list.
    pub(super) fn offers(
        &self,
        home: &Home,
        settings: &Settings,
        state: &Store,
    ) -> Result<Vec<KeyOffer>, RecoveryError> {
        let earlier = highest_recovery_id(home);
        let files = list(&home.watermarks()).map_err(RollbackError::from)?.into_iter().flatten();
        let mut all: BTreeSet<_> = files.map(|file| (file.chain, file.key)).collect();
        all.extend(self.list.keys().values().map(|key| (key.chain.clone(), key.public_key.id())));

        let offer = |(chain, key): (ChainId, KeyId)| {
            let listed = self.listed(&chain, key);
            let record = read_record(home, &chain, &key).map_err(RollbackError::from)?;
            let replicated = listed.and_then(|listed| last_replicated(state, listed));
            let record = merge(record.as_ref(), [replicated.as_ref()], home.now()).or(record);

            let own = settings.chains.iter().find(|served| served.id == chain);
            let may_be_new_id = own.is_none_or(ChainSettings::may_be_new_id);
            let shares = OfferedShares {
                copied_from: listed
                    .filter(|_| may_be_new_id)
                    .map(|key| self.copies(key))
                    .unwrap_or_default(),
                stored: self.stored(&chain, key).map_err(LoadError::from)?,
                ..listed.and_then(|listed| self.shares(listed)).unwrap_or_default()
            };
            Ok(KeyOffer::new(chain, key, record.as_ref(), shares, own.is_some()).after(earlier))
        };
        all.into_iter().map(offer).collect()
    }

    fn stored(&self, chain: &ChainId, key: KeyId) -> Result<BTreeSet<Generation>, KeystoreError> {
        let mut known = known_shares(&self.keystore, &self.list, chain)?.held;
        known.retain(|_, held| held.public_key.id() == key);

        let last_active =
            self.keystore.current_share(chain)?.filter(|it| it.public_key.id() == key);
        let last_active =
            last_active.map(|it| Generation { number: it.generation, setup: it.key_hash });
        Ok(known.into_keys().chain(last_active).collect())
    }

    fn listed_generation(&self, key: &ClusterKey) -> Option<Generation> {
        Some(Generation { number: key.generation, setup: self.list.key_hash(&key.chain)? })
    }

    /// The listed generations that have the same shares as `key`.
    fn copies(&self, key: &ClusterKey) -> BTreeSet<Generation> {
        let is_copy = |other: &&ClusterKey| {
            other.public_key == key.public_key && other.verifying_shares == key.verifying_shares
        };
        self.list
            .keys()
            .values()
            .filter(is_copy)
            .filter_map(|other| self.listed_generation(other))
            .collect()
    }

    fn shares(&self, key: &ClusterKey) -> Option<OfferedShares> {
        let listed = self.listed_generation(key)?;
        let held = match self.held.get(&key.chain) {
            Some(held) => {
                held.iter().filter_map(|(it, key)| Some((*it, key.threshold?.t()))).collect()
            }
            None => {
                let members = self.list.members().len().try_into().ok()?;
                BTreeSet::from([(listed, Threshold::majority(members).ok()?.t())])
            }
        };
        Some(OfferedShares { listed: Some(listed), held, ..OfferedShares::default() })
    }

    /// Gives this cosigner the same keys as the other participants, so that they can reshare.
    pub(super) fn keep_planned_shares(
        mut self,
        home: &Home,
        plan: &Plan,
    ) -> Result<(), PersistError> {
        let lists = plan.member_lists().map(|text| parse_cluster(text, Path::new("cluster.toml")));
        let lists: Vec<Cluster> = lists.collect::<Result<_, _>>()?;
        let me = self.keystore.me();

        // Drop first, because a chain may continue with another key.
        for key in &plan.keys {
            if matches!(key.share_of(me), ShareState::Unmatched | ShareState::Missing) {
                self.unlist(home, key)?;
                // Without a generation, a backup that is found later may still need the share.
                if key.generation.is_some() {
                    self.keystore.forget_key(&key.chain, key.key)?;
                }
            }
        }
        for key in plan.keys.iter().filter(|key| key.share_of(me) != ShareState::Stale) {
            let Some(next) = self.list_with(key, &lists) else { continue };
            self.write_list(home, next)?;

            // An interrupted reshare would wait for the destroyed members, and block their replacement.
            let is_split = generation_of(&self.list, &key.chain).is_some();
            if is_split && key.share_of(me) == ShareState::Current {
                self.keystore.end_reshare(&self.list, &key.chain)?;
            }
        }
        Ok(())
    }

    /// Takes a key out of the settings and then out of the member list, so that the home directory
    /// still opens after a crash.
    fn unlist(
        &mut self,
        home: &Home,
        KeyPlan { chain, key, .. }: &KeyPlan,
    ) -> Result<(), PersistError> {
        if self.listed(chain, *key).is_none() {
            return Ok(());
        }

        let current = home.settings_text()?;
        let next = without_chain(&current, chain)
            .ok_or_else(|| format!("remove the tables of chain {chain} from cosigner.toml"))?;
        if next != current {
            replace(&home.cosigner_toml(), next.as_bytes())?;
        }
        self.write_list(home, self.list.clone().without_key(chain))
    }

    /// The member list with the planned generation. `None` if there is none, or if this list
    /// predates its holders or has another key for the chain.
    fn list_with(&self, key: &KeyPlan, lists: &[Cluster]) -> Option<Cluster> {
        let (chain, generation) = (&key.chain, key.generation?);
        if self.list.keys().contains_key(chain) && self.listed(chain, key.key).is_none() {
            return None;
        }

        let own = self.held.get(chain).into_iter().flat_map(BTreeMap::values);
        let entries = own.chain(lists.iter().filter_map(|list| list.keys().get(chain)));
        let mut candidates = entries.filter_map(|entry| self.list.with_key(entry.clone()).ok());
        candidates.find(|next| next.key_hash(chain) == Some(generation.setup))
    }

    fn listed(&self, chain: &ChainId, key: KeyId) -> Option<&ClusterKey> {
        self.list.keys().get(chain).filter(|listed| listed.public_key.id() == key)
    }

    /// Keeps the serial, so that a list with outdated members does not look like the newest.
    fn write_list(&mut self, home: &Home, next: Cluster) -> Result<(), PersistError> {
        let next = next.as_edition(self.list.serial());
        if next != self.list {
            replace(&home.cluster_toml(), render_cluster(&next).as_bytes())?;
            self.list = next;
        }
        Ok(())
    }
}

/// Whatever can still be read of a watermark.
fn read_record(home: &Home, chain: &ChainId, key: &KeyId) -> Result<Option<Record>, FileError> {
    match WatermarkFile::open_for_recovery(&home.watermarks(), chain, key) {
        Ok(Opened::Whole(file)) => Ok(Some(file.record().clone())),
        Ok(Opened::Damaged { best, .. }) => Ok(best),
        Err(FileError { fault: Fault::Missing, .. }) => Ok(None),
        Err(error) => Err(error),
    }
}

/// Raft may have replicated a signature in which this cosigner took no part.
fn last_replicated(state: &Store, key: &ClusterKey) -> Option<Mark> {
    let verifier = Verifier::new(&key.public_key).ok()?;
    let all = read_settled_signatures(state, &key.chain, &key.public_key.id()).ok()?;
    let last = all.into_iter().max_by_key(|settled| settled.hrs().ok());
    let valid = last.filter(|last| verifier.accepts(&last.sign_bytes, &last.signature))?;
    valid.hrs().ok().map(Mark::bytes_unknown)
}
