//! Finds the renames in which a peer is further along than this cosigner.

use std::collections::BTreeSet;

use cosigner_core::types::ChainId;
use cosigner_engine::custody::Rename;
use cosigner_monitor::{Status, View};

pub(super) fn missed_renames(view: &View) -> Vec<Rename> {
    let Some(Ok(own)) = view.members.get(&view.me) else { return Vec::new() };
    let missed: BTreeSet<_> =
        view.statuses().filter_map(|peer| missed_by(own, peer)).flatten().collect();

    let rename =
        |(from, to)| Some(Rename { from: ChainId::new(from).ok()?, to: ChainId::new(to).ok()? });
    missed.into_iter().filter_map(rename).collect()
}

/// The old and new IDs for which the peer has added the new one, or has removed the old one.
fn missed_by<'s>(own: &'s Status, peer: &'s Status) -> Option<Vec<(&'s str, &'s str)>> {
    let (own_keys, peer_keys) = (&own.inventory.as_ref()?.keys, &peer.inventory.as_ref()?.keys);
    let serves = |status: &Status, chain: &str| status.chain(chain).is_some();

    let mut missed = Vec::new();
    for (from, key) in own_keys {
        let same_chain = peer_keys
            .iter()
            .filter(|(_, other)| other.key_id == key.key_id && other.first_id == key.first_id);
        for (to, _) in same_chain.filter(|(to, _)| *to != from) {
            // An ID that is listed here but not served was left out on purpose.
            let is_behind = !own_keys.contains_key(to) || (serves(own, to) && !serves(peer, from));
            if is_behind && serves(own, from) && serves(peer, to) {
                missed.push((from.as_str(), to.as_str()));
            }
        }
    }
    Some(missed)
}
