//! Exchanges the state of each key with the peers, so that the cluster converges on it.
//!
//! A cosigner sends its records when a link comes up, and again when one has changed and is on
//! disk. An idle cluster therefore sends nothing. Each link's latest records are kept for as long
//! as it lasts, because adopting a stop or a lifting can take several peers' reports.

use std::collections::BTreeSet;

use cosigner_core::types::{ChainId, MemberId};
use cosigner_core::watermark::{PeerReport, Record};

use super::context::Peer;
use super::{Context, Effect};
use crate::log::warn;
use crate::protocol::{KnownWatermark, Message};

#[derive(Default)]
pub(super) struct KeyStates {
    /// The chains whose current record the peers do not have yet.
    unsent: BTreeSet<ChainId>,
    /// The chains with a report that does not count yet, because it is beyond the height limit.
    deferred: BTreeSet<ChainId>,
}

/// The records of a key on the connected share holders whose disks are proven (I8).
fn reported<'c>(cx: &'c Context, chain: &'c ChainId) -> impl Iterator<Item = &'c KnownWatermark> {
    let counts = move |(member, peer): &(&MemberId, &Peer)| {
        let latest = cx.incarnations.get(member).map(|signed| signed.incarnation());
        let is_holder = cx.keys.get(chain).is_some_and(|key| key.members.contains(member));
        is_holder && peer.status.state_current && peer.status.incarnation >= latest
    };
    cx.peers.iter().filter(counts).filter_map(|(_, peer)| peer.key_states.get(chain))
}

fn is_removed(known: &KnownWatermark) -> bool {
    known.ledger.as_ref().is_some_and(|ledger| ledger.is_removed() && !ledger.handovers.is_legacy)
}

fn send_to_all(cx: &mut Context, keys: &[KnownWatermark]) {
    for peer in cx.peers.values() {
        for chunk in keys.chunks(Message::MAX_KEY_STATES) {
            let message = Message::KeyStates(chunk.to_vec());
            cx.effects.push(Effect::Send { link: peer.link, message });
        }
    }
}

pub(super) fn peer_reports(cx: &Context, chain: &ChainId) -> Vec<PeerReport> {
    reported(cx, chain).filter_map(|known| cx.participant.check_report(known, cx.wall)).collect()
}

impl KeyStates {
    /// Sends all records, after a link has come up or this disk was proven. Of the `unserved`
    /// chains, peers need only those whose removal they may have missed.
    pub(super) fn announce_all(
        &mut self,
        cx: &mut Context,
        unserved: impl Iterator<Item = KnownWatermark>,
    ) {
        if cx.participant.is_state_current() {
            send_to_all(cx, &Vec::from_iter(unserved.filter(is_removed)));
        }
        self.converge_all(cx);
        self.unsent.extend(cx.keys.keys().cloned());
        self.send_durable(cx);
    }

    /// Sends a chain's record once its write has completed.
    pub(super) fn announce_later(&mut self, chain: &ChainId) {
        self.unsent.insert(chain.clone());
    }

    pub(super) fn send_durable(&mut self, cx: &mut Context) {
        let keys: Vec<_> = self
            .unsent
            .iter()
            .filter_map(|chain| cx.participant.durable_key_state(chain))
            .collect();
        if keys.is_empty() {
            return;
        }

        keys.iter().for_each(|known| drop(self.unsent.take(&known.chain)));
        send_to_all(cx, &keys);
    }

    pub(super) fn on_report(
        &mut self,
        cx: &mut Context,
        from: MemberId,
        mut keys: Vec<KnownWatermark>,
    ) {
        // Keep only keys that are served here, because a peer could name any number of others.
        keys.retain(|known| {
            (!known.is_idle || is_removed(known))
                && cx.keys.get(&known.chain).is_some_and(|key| key.id == known.key)
        });
        let chains: BTreeSet<ChainId> = keys.iter().map(|known| known.chain.clone()).collect();

        let Some(peer) = cx.peers.get_mut(&from) else { return };
        for known in keys {
            if known.elsewhere.is_none() {
                peer.status.active_chains.insert(known.chain.clone());
            } else {
                peer.status.active_chains.remove(&known.chain);
            }
            peer.key_states.insert(known.chain.clone(), known);
        }
        chains.iter().for_each(|chain| self.converge(cx, chain));
    }

    pub(super) fn converge_all(&mut self, cx: &mut Context) {
        let chains: Vec<ChainId> = cx.keys.keys().cloned().collect();
        chains.iter().for_each(|chain| self.converge(cx, chain));
    }

    /// The height limit rises with time, so a deferred report may count now.
    pub(super) fn retry_deferred(&mut self, cx: &mut Context) {
        std::mem::take(&mut self.deferred).iter().for_each(|chain| self.converge(cx, chain));
    }

    pub(super) fn converge(&mut self, cx: &mut Context, chain: &ChainId) {
        let peers = peer_reports(cx, chain);
        if peers.len() < reported(cx, chain).count() {
            self.deferred.insert(chain.clone());
        }
        if peers.is_empty() {
            return;
        }

        let before = cx.participant.record(chain).map(Record::state);
        let Some(transition) = cx.participant.converge(chain, &peers, cx.wall) else { return };
        let state = transition.record().state();
        if before != Some(state) {
            warn!(%chain, %state, "adopted the state of the key from the other cosigners");
        }

        cx.effects.push(Effect::Write { chain: chain.clone(), transition });
        self.announce_later(chain);
    }
}
