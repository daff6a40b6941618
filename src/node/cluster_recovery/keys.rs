//! Reads the shares and watermarks that a home directory still has, and selects among the shares.

use std::collections::{BTreeMap, BTreeSet};

use super::RecoveryError;
use crate::config::{Settings, render_cluster};
use crate::custody::Generation;
use crate::custody::cluster_recovery::{KeyOffer, OfferedShares, Plan};
use crate::fs::replace;
use crate::home::{Home, LoadError, known_shares};
use crate::keystore::Keystore;
use crate::node::clock::wall;
use crate::raft::read_settled_signatures;
use crate::rollback::{PersistError, RollbackError};
use crate::store::Store;
use crate::types::{ChainId, Cluster, ClusterKey, KeyId, Threshold, Verifier};
use crate::watermark::{Fault, FileError, Mark, Opened, Record, WatermarkFile, list, merge};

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
        let files = list(&home.watermarks()).map_err(RollbackError::from)?.into_iter().flatten();
        let mut all: BTreeSet<_> = files.map(|file| (file.chain, file.key)).collect();
        all.extend(self.list.keys().values().map(|key| (key.chain.clone(), key.public_key.id())));

        let offer = |(chain, key): (ChainId, KeyId)| {
            let listed = self.list.keys().get(&chain).filter(|it| it.public_key.id() == key);
            let record = read_record(home, &chain, &key).map_err(RollbackError::from)?;
            let replicated = listed.and_then(|listed| last_replicated(state, listed));
            let record = merge(record.as_ref(), [replicated.as_ref()], wall()).or(record);

            let shares = listed.and_then(|listed| self.shares(listed)).unwrap_or_default();
            let is_configured = settings.chains.iter().any(|served| served.id == chain);
            Ok(KeyOffer::new(chain, key, record.as_ref(), shares, is_configured))
        };
        all.into_iter().map(offer).collect()
    }

    fn shares(&self, key: &ClusterKey) -> Option<OfferedShares> {
        let listed = Generation { number: key.generation, setup: self.list.key_hash(&key.chain)? };
        let held = match self.held.get(&key.chain) {
            Some(held) => {
                held.iter().filter_map(|(it, key)| Some((*it, key.threshold?.t()))).collect()
            }
            None => {
                let members = self.list.members().len().try_into().ok()?;
                BTreeSet::from([(listed, Threshold::majority(members).ok()?.t())])
            }
        };
        Some(OfferedShares { listed: Some(listed), held })
    }

    /// Activates the planned generations, and deletes the others. An interrupted reshare would wait
    /// for the destroyed members, and so block their replacement.
    pub(super) fn keep_planned_shares(self, home: &Home, plan: &Plan) -> Result<(), PersistError> {
        let Self { mut list, keystore, held } = self;
        for key in plan.keys.iter().filter_map(|it| held.get(&it.chain)?.get(&it.generation?)) {
            if list.keys().get(&key.chain) != Some(key) {
                list = list.with_key(key.clone())?;
                replace(&home.cluster_toml(), render_cluster(&list).as_bytes())?;
            }
            keystore.end_reshare(&list, &key.chain)?;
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
