//! The generations of shares that a home holds, without their secrets.

use std::collections::{BTreeMap, BTreeSet};

use crate::custody::Generation;
use crate::keystore::{HeldGeneration, KeysCipher, Keystore, KeystoreError};
use crate::types::{ChainId, Cluster, ClusterKey, MemberId};

/// What a node keeps of its open `keys/`.
#[derive(Debug, Default)]
pub struct StoredShares {
    /// All generations of shares of a key, where there are several: it is being renewed.
    pub generations: BTreeMap<ChainId, Vec<HeldGeneration>>,
    /// Keys of which this member may not know all that was signed before a change, with those that had shares of them.
    pub unsettled: BTreeMap<ChainId, BTreeSet<MemberId>>,
    /// The keys of the member list whose chains are not in the settings.
    pub unserved: BTreeMap<ChainId, KnownShares>,
    pub cipher: KeysCipher,
}

/// What is held of a key, without its secrets.
#[derive(Clone, Debug, Default)]
pub struct KnownShares {
    pub held: BTreeMap<Generation, ClusterKey>,
    /// Who had shares before a change of which this member does not know yet all that was signed.
    pub unsettled: Option<BTreeSet<MemberId>>,
}

pub fn generation_of(cluster: &Cluster, chain: &ChainId) -> Option<Generation> {
    let key = cluster.keys().get(chain).filter(|key| key.threshold.is_some())?;
    Some(Generation { number: key.generation, setup: cluster.key_hash(chain)? })
}

/// I1: a key that is split for other members than at first may have been whole here, for those before. That is over, also if older
/// settings come back: a whole key has the generation 0.
pub fn lowest_of_first_share(list: &Cluster, key: &ClusterKey) -> u32 {
    u32::from(list.name().is_some() && key.threshold.is_some())
}

pub fn known_shares(
    keystore: &Keystore,
    cluster: &Cluster,
    chain: &ChainId,
) -> Result<KnownShares, KeystoreError> {
    let unsettled = keystore.unsettled(chain)?;
    let named =
        |it: HeldGeneration| (Generation { number: it.key.generation, setup: it.setup }, it.key);
    let all = keystore.generations(cluster, chain)?;
    let mut held: BTreeMap<Generation, ClusterKey> = all.into_iter().map(named).collect();
    let listed = cluster.keys().get(chain);
    let listed = listed.filter(|key| key.verifying_shares.contains_key(&keystore.me()));
    match keystore.keys(cluster, [chain]) {
        Ok(_) => held.extend(generation_of(cluster, chain).zip(listed.cloned())),
        // A share that is lost, or from before.
        Err(KeystoreError::Unfit(_)) => {}
        Err(why) => return Err(why),
    }
    Ok(KnownShares { held, unsettled })
}
