//! What this node tells others of a key whose chain it does not serve.

use std::collections::BTreeSet;

use crate::home::KnownShares;
use crate::protocol::KnownSigners;
use crate::signing::UnservedKey;
use crate::types::{ChainId, Cluster, ClusterKey, MemberId, Threshold};

/// The members that can have signed with it, as its shares on this disk say; `None` if the member list has no such key.
pub(super) fn unserved_key(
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
        Some(threshold) => (of_shares(me, listed, shares), threshold),
    };
    let (chain, key) = (chain.clone(), listed.public_key.id());
    // The list also names a machine that has replaced a holder, and has nothing yet.
    let has_share = listed.verifying_shares.contains_key(&me) && !shares.held.is_empty();
    Some(UnservedKey { chain, key, signers, threshold, generation: listed.generation, has_share })
}

fn of_shares(me: MemberId, listed: &ClusterKey, shares: &KnownShares) -> KnownSigners {
    // Who has never had a share does not know who has one now.
    if !listed.verifying_shares.contains_key(&me) && shares.held.is_empty() {
        return KnownSigners::default();
    }
    let holders = |key: &ClusterKey| key.verifying_shares.keys().copied().collect();
    let former = shares.unsettled.iter().cloned();
    let all = shares.held.values().chain([listed]).map(holders).chain(former);
    let is_changing = shares.unsettled.is_some();
    let present: BTreeSet<MemberId> = listed.verifying_shares.keys().copied().collect();
    let known = |members| KnownSigners { members, is_changing, present: present.clone() };
    KnownSigners::of_all(all.map(known))
}
