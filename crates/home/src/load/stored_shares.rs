//! The generations of shares that a home holds, without their secrets.

use std::collections::{BTreeMap, BTreeSet};

use cosigner_core::types::{ChainId, Cluster, ClusterKey, MemberId};
use cosigner_engine::custody::Generation;

use crate::keystore::{HeldGeneration, KeysCipher, Keystore, KeystoreError};

/// What a cosigner remembers from `keys/` after opening it.
#[derive(Debug, Default)]
pub struct StoredShares {
    /// All generations of a key's shares, if there are several because a reshare is in progress.
    pub generations: BTreeMap<ChainId, Vec<HeldGeneration>>,
    /// The keys for which this cosigner may not know everything that was signed before a change of
    /// holders, each with its previous holders.
    pub unsettled: BTreeMap<ChainId, BTreeSet<MemberId>>,
    /// The keys of the member list whose chains are not in the settings.
    pub unserved: BTreeMap<ChainId, KnownShares>,
    pub cipher: KeysCipher,
    /// See [`Keystore::is_purge_due`].
    pub is_purge_due: bool,
}

/// The shares that a cosigner holds for one key, without their secrets.
#[derive(Clone, Debug, Default)]
pub struct KnownShares {
    pub held: BTreeMap<Generation, ClusterKey>,
    /// The previous holders, if this cosigner does not yet know everything that was signed before a
    /// change of holders.
    pub unsettled: Option<BTreeSet<MemberId>>,
}

/// The generation that the member list names for a chain. `None` unless the chain has a split key.
pub fn generation_of(cluster: &Cluster, chain: &ChainId) -> Option<Generation> {
    let key = cluster.keys().get(chain).filter(|key| key.threshold.is_some())?;
    Some(Generation { number: key.generation, setup: cluster.key_hash(chain)? })
}

/// Reads which generations of a chain's shares `keys/` holds: those of an unfinished reshare, and
/// the one in the member list if its share is valid.
pub fn known_shares(
    keystore: &Keystore,
    cluster: &Cluster,
    chain: &ChainId,
) -> Result<KnownShares, KeystoreError> {
    let unsettled = keystore.unsettled(chain)?;
    let by_generation = |stored: HeldGeneration| {
        (Generation { number: stored.key.generation, setup: stored.setup }, stored.key)
    };
    let generations = keystore.generations(cluster, chain)?;
    let mut held: BTreeMap<Generation, ClusterKey> =
        generations.into_iter().map(by_generation).collect();

    let listed = cluster.keys().get(chain);
    let listed = listed.filter(|key| key.verifying_shares.contains_key(&keystore.me()));
    match keystore.keys(cluster, [chain]) {
        Ok(_) => held.extend(generation_of(cluster, chain).zip(listed.cloned())),
        // The share is lost or outdated.
        Err(KeystoreError::Invalid(_)) => {}
        Err(error) => return Err(error),
    }

    Ok(KnownShares { held, unsettled })
}
