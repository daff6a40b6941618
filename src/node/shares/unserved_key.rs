//! What this cosigner reports to its peers about the key of a chain that it does not serve.

use std::collections::BTreeSet;

use crate::home::KnownShares;
use crate::protocol::KnownSigners;
use crate::signing::UnservedKey;
use crate::types::{ChainId, Cluster, ClusterKey, MemberId, Threshold};

/// Describes the key, including the members that may have signed with it according to the shares on
/// this disk. Returns `None` if the member list has no key for the chain.
pub(in crate::node) fn unserved_key(
    me: MemberId,
    cluster: &Cluster,
    chain: &ChainId,
    shares: &KnownShares,
) -> Option<UnservedKey> {
    let listed = cluster.keys().get(chain)?;
    let (signers, threshold) = match listed.threshold {
        None => {
            let members: BTreeSet<MemberId> = cluster.members().keys().copied().collect();
            let threshold = u16::try_from(members.len()).ok().map(Threshold::majority)?.ok()?;
            (KnownSigners { present: members.clone(), members, is_changing: false }, threshold)
        }
        Some(threshold) => (signers_from_shares(me, listed, shares), threshold),
    };

    let chain = chain.clone();
    let key = listed.public_key.id();
    // The list also names a cosigner that has replaced a holder but has no share yet.
    let has_share = listed.verifying_shares.contains_key(&me) && !shares.held.is_empty();
    Some(UnservedKey { chain, key, signers, threshold, generation: listed.generation, has_share })
}

fn signers_from_shares(me: MemberId, listed: &ClusterKey, shares: &KnownShares) -> KnownSigners {
    // A cosigner that has never had a share does not know who holds one now.
    if !listed.verifying_shares.contains_key(&me) && shares.held.is_empty() {
        return KnownSigners::default();
    }

    let holders = |key: &ClusterKey| key.verifying_shares.keys().copied().collect();
    let previous = shares.unsettled.iter().cloned();
    let all = shares.held.values().chain([listed]).map(holders).chain(previous);
    let is_changing = shares.unsettled.is_some();
    let present: BTreeSet<MemberId> = listed.verifying_shares.keys().copied().collect();
    let known = |members| KnownSigners { members, is_changing, present: present.clone() };
    KnownSigners::from_keys(all.map(known))
}
