//! Records who has asked for each pause. Every pause stops signing, but only one that t operators
//! have approved may silence the alerts.
//!
//! A ceiling spreads from a single cosigner, and a restored disk can bring a lifted one back. The
//! number of its holders therefore says nothing about its approval. An origin never affects what is
//! signed, so one peer's report is enough.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{Ledger, Round, Stop, Stops, legacy};
use crate::types::Height;
use crate::watermark::Record;

/// How many heights a pause may have taken to reach all cosigners.
const MAX_PAUSE_DELAY: i64 = 1000;

/// Why a cosigner holds a pause. It is stored as a number, because a ledger has little space left.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(from = "u32", into = "u32")]
pub enum PauseOrigin {
    /// Its own operator has set the ceiling.
    Operator = 1,
    /// A threshold of operators have.
    Threshold = 2,
    /// It has adopted the ceiling, or the pause may have been lifted since.
    Other = 0,
}

impl From<u32> for PauseOrigin {
    fn from(number: u32) -> Self {
        match number {
            1 => Self::Operator,
            2 => Self::Threshold,
            _ => Self::Other,
        }
    }
}

impl From<PauseOrigin> for u32 {
    fn from(origin: PauseOrigin) -> Self {
        origin as Self
    }
}

/// The origins of a ledger's pauses, by ceiling. Version 0.4.0 and earlier record none.
pub type PauseOrigins = BTreeMap<i64, PauseOrigin>;

impl Ledger {
    fn pause_at(&self, ceiling: i64) -> Option<&Stop<i64>> {
        self.pauses.held.iter().find(|stop| stop.level == ceiling)
    }

    fn origin(&self, ceiling: i64) -> Option<PauseOrigin> {
        self.pause_origins.get(&ceiling).copied()
    }

    /// Sets a ceiling on the local operator's command. A repeat withdraws no approval.
    pub(in crate::watermark) fn impose_pause(&mut self, ceiling: i64, before: &Self) {
        self.pauses.impose(ceiling);

        let is_repeat = self.pause_at(ceiling) == before.pause_at(ceiling);
        if !is_repeat || self.origin(ceiling) == Some(PauseOrigin::Other) {
            self.pause_origins.insert(ceiling, PauseOrigin::Operator);
        }
        self.prune_pause_origins();
    }

    /// Notes that a threshold of operators have approved the pause at this ceiling.
    pub(in crate::watermark) fn approve_pause(&mut self, ceiling: i64) {
        self.pause_origins.insert(ceiling, PauseOrigin::Threshold);
        self.prune_pause_origins();
    }

    /// Notes that the pauses come from a disk that may have missed their lifting.
    pub(in crate::watermark) fn doubt_pauses(&mut self) {
        let ceilings = self.pauses.held.iter().map(|stop| stop.level);
        self.pause_origins = ceilings.map(|ceiling| (ceiling, PauseOrigin::Other)).collect();
    }

    /// Forgets the origins of pauses that have ended.
    pub(super) fn prune_pause_origins(&mut self) {
        let held = &self.pauses.held;
        self.pause_origins.retain(|ceiling, _| held.iter().any(|stop| stop.level == *ceiling));
    }
}

impl Record {
    /// Whether the key has a ceiling that a threshold of operators are known to want.
    #[doc(hidden)]
    pub fn is_pause_approved(&self, threshold: u16) -> bool {
        let Some(ceiling) = self.configured_ceiling().map(Height::get) else { return false };
        match self.ledger().origin(ceiling) {
            Some(PauseOrigin::Threshold) => true,
            Some(PauseOrigin::Operator) | None => threshold == 1 && !self.has_overrun(ceiling),
            Some(PauseOrigin::Other) => false,
        }
    }

    /// Whether the watermark is so far above a ceiling that this was probably mistyped.
    fn has_overrun(&self, ceiling: i64) -> bool {
        self.hrs().is_some_and(|hrs| hrs.height.get().saturating_sub(ceiling) > MAX_PAUSE_DELAY)
    }
}

/// The origins of the `merged` pauses, given the cosigner's `own` record before the merge.
pub(super) fn merge(
    own: &Record,
    peers: &[Ledger],
    merged: &Stops<i64>,
    round: Round<'_>,
) -> PauseOrigins {
    let before = own.ledger();
    let is_legacy_lifted = legacy::PAUSES.is_lifted_on_a_peer(own, round);

    // A lifted pause says nothing about a later one with the same ceiling.
    let holds = |ledger: &Ledger, ceiling| {
        let has_final_number = !ledger.pauses.is_legacy && !ledger.pauses.is_provisional;
        let stop = ledger.pause_at(ceiling);
        stop.is_some_and(|stop| stop.number > merged.lifted || !has_final_number)
    };

    let origin = |&Stop { number, level: ceiling }: &Stop<i64>| {
        // In 2-of-2, a peer that has lost its disk since the lifting regains only `contested`.
        let has_lifted =
            |peer: &Ledger| peer.pauses.contested >= number && peer.pause_at(ceiling).is_none();
        if is_legacy_lifted || (peers.iter().any(has_lifted) && !merged.is_provisional) {
            return Some(PauseOrigin::Other);
        }

        let holders = peers.iter().filter(|peer| holds(peer, ceiling));
        let reported: Vec<_> = holders.map(|peer| peer.origin(ceiling)).collect();
        let known =
            if holds(&before, ceiling) { before.origin(ceiling) } else { Some(PauseOrigin::Other) };

        let is_overrun = round.records().chain([own]).any(|record| record.has_overrun(ceiling));
        let is_approved = reported.contains(&Some(PauseOrigin::Threshold))
            || (!is_overrun && approvals(known, &reported) >= round.quorums.approvals);
        if is_approved { Some(PauseOrigin::Threshold) } else { known }
    };
    merged.held.iter().filter_map(|stop| Some((stop.level, origin(stop)?))).collect()
}

/// How many operators have set a ceiling, judging by the origins of its holders. A holder without
/// one may only have adopted it, so it counts only if the pause predates the upgrade on all.
fn approvals(own: Option<PauseOrigin>, peers: &[Option<PauseOrigin>]) -> usize {
    let holders = || peers.iter().chain([&own]);
    if holders().all(Option::is_none) {
        return holders().count();
    }
    holders().filter(|origin| **origin == Some(PauseOrigin::Operator)).count()
}
