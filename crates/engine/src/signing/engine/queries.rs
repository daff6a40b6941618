//! Answers to frequent questions, for which a snapshot of all chains would cost too much.

use cosigner_core::types::{ChainId, Incarnation, MemberId};
use cosigner_core::watermark::Record;

use super::Engine;
use crate::signing::placement::route::RouteReport;

impl<R> Engine<R> {
    pub fn own_incarnation(&self) -> Incarnation {
        self.cx.participant.incarnation()
    }

    /// The latest incarnation that is recorded for a peer.
    pub fn peer_incarnation(&self, peer: MemberId) -> Option<Incarnation> {
        Some(self.cx.incarnations.get(&peer)?.incarnation())
    }

    /// A served chain's record. `None` until the disk is proven to be current (I8).
    pub fn proven_record(&self, chain: &ChainId) -> Option<&Record> {
        let cx = &self.cx;
        let is_proven = self.recovery.snapshot(cx).is_none();
        cx.participant.record(chain).filter(|_| is_proven && cx.keys.contains_key(chain))
    }

    /// Whether nothing keeps this cosigner from taking part in a chain's signatures.
    pub fn can_take_part(&self, chain: &ChainId) -> bool {
        self.cx.inability(chain, self.cx.me).is_none()
    }

    /// What to tell a relay of this chain. `None` if this cosigner is not one of its signers.
    pub fn route_report(&self, chain: &ChainId) -> Option<RouteReport> {
        let cx = &self.cx;
        let key = cx.keys.get(chain).filter(|key| key.members.contains(&cx.me))?;
        let route = cx.routes.get(chain);
        let best_cost = route.and_then(|route| route.costs.values().min().copied());
        let coordinator = cx.assigned(chain).or(cx.last_leader);
        let distance = route.and_then(|route| route.distances.get(&coordinator?).copied());
        Some(RouteReport {
            member: cx.me,
            best_cost,
            distance: distance.or(best_cost),
            final_denials: key.threshold.intersecting(),
        })
    }
}
