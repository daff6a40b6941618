//! What this cosigner reports to its peers about the key of a chain that it does not serve.
//!
//! Such a key is in `cluster.toml`, but this process has not loaded its chain. A cosigner that
//! recovers its state must still know who may have signed with it. That includes the holders from
//! before a membership change, whose signatures are not all known here yet.

use std::collections::BTreeSet;

use cosigner_core::types::{ChainId, Cluster, ClusterKey, MemberId, Threshold};
use cosigner_engine::protocol::KnownSigners;
use cosigner_engine::signing::UnservedKey;
use cosigner_home::load::KnownShares;

/// Describes the key, including the members that may have signed with it according to the shares on
/// this disk. Returns `None` if the member list has no key for the chain.
pub(crate) fn unserved_key(
    me: MemberId,
    cluster: &Cluster,
    chain: &ChainId,
    shares: &KnownShares,
) -> Option<UnservedKey> {
    let cluster_key = cluster.keys().get(chain)?;
    let (signers, threshold) = match cluster_key.threshold {
        // The key is not split, so a majority of all members approves each signature.
        None => {
            let members: BTreeSet<MemberId> = cluster.members().keys().copied().collect();
            let threshold = u16::try_from(members.len()).ok().map(Threshold::majority)?.ok()?;
            (KnownSigners { present: members.clone(), members, is_changing: false }, threshold)
        }
        Some(threshold) => (signers_from_shares(me, cluster_key, shares), threshold),
    };

    let chain = chain.clone();
    let key = cluster_key.public_key.id();
    // The list also names a cosigner that has replaced a holder but has no share yet.
    let has_share = cluster_key.verifying_shares.contains_key(&me) && !shares.held.is_empty();
    Some(UnservedKey {
        chain,
        key,
        signers,
        threshold,
        generation: cluster_key.generation,
        has_share,
    })
}

fn signers_from_shares(
    me: MemberId,
    cluster_key: &ClusterKey,
    shares: &KnownShares,
) -> KnownSigners {
    // A cosigner that has never had a share does not know who holds one now.
    if !cluster_key.verifying_shares.contains_key(&me) && shares.held.is_empty() {
        return KnownSigners::default();
    }

    let holders = |key: &ClusterKey| key.verifying_shares.keys().copied().collect();
    let previous = shares.unsettled.iter().cloned();
    let all = shares.held.values().chain([cluster_key]).map(holders).chain(previous);
    let is_changing = shares.unsettled.is_some();
    let present: BTreeSet<MemberId> = cluster_key.verifying_shares.keys().copied().collect();
    let known = |members| KnownSigners { members, is_changing, present: present.clone() };
    KnownSigners::from_keys(all.map(known))
}
