//! Records who has asked for each pause. Every pause stops signing, but only one that t operators
//! have approved may silence the alerts.
//!
//! A ceiling spreads from a single cosigner, and a restored disk can bring a lifted one back. The
//! number of its holders therefore says nothing about its approval. An origin never affects what is
//! signed, so one peer's report is enough.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{Ledger, Round, Stop, Stops, legacy};
use crate::types::Round as VoteRound;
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

    /// Sets a ceiling on the local operator's command. Repeating an approved pause changes nothing.
    pub(in crate::watermark) fn impose_pause(&mut self, ceiling: i64, before: &Self) {
        self.pauses.impose(ceiling);

        let is_repeat = self.pause_at(ceiling) == before.pause_at(ceiling);
        if !is_repeat || self.origin(ceiling) != Some(PauseOrigin::Threshold) {
            self.pause_origins.insert(ceiling, PauseOrigin::Operator);
        }
        self.prune_pause_origins();
    }

    /// Notes that a threshold of operators have approved the pause at this ceiling.
    pub(in crate::watermark) fn approve_pause(&mut self, ceiling: i64) {
        self.pause_origins.insert(ceiling, PauseOrigin::Threshold);
        self.prune_pause_origins();
    }

    /// Forgets the origins of pauses that have ended.
    pub(super) fn prune_pause_origins(&mut self) {
        let held = &self.pauses.held;
        self.pause_origins.retain(|ceiling, _| held.iter().any(|stop| stop.level == *ceiling));
    }

    /// Whether the lowest ceiling is not known to come from a threshold of operators.
    pub fn is_pause_unapproved(&self, threshold: u16) -> bool {
        self.pauses.strictest().is_some_and(|ceiling| match self.origin(ceiling) {
            Some(PauseOrigin::Threshold) => false,
            Some(PauseOrigin::Operator) | None => threshold > 1,
            Some(PauseOrigin::Other) => true,
        })
    }
}

impl Record {
    /// Whether a threshold of operators want the key to stop at its ceiling. They cannot have meant
    /// that if it has signed far beyond, or if a command has raised its watermark further.
    #[doc(hidden)]
    pub fn is_pause_approved(&self, threshold: u16) -> bool {
        let Some(ceiling) = self.configured_ceiling() else { return false };

        let is_overrun = self.hrs().is_some_and(|hrs| {
            let allowed = if hrs.round == VoteRound::MAX { 0 } else { MAX_PAUSE_DELAY };
            hrs.height.get().saturating_sub(ceiling.get()) > allowed
        });
        !is_overrun && !self.ledger().is_pause_unapproved(threshold)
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

    let origin = |stop: &Stop<i64>| {
        let is_lifted = peers.iter().any(|peer| peer.pauses.lifted >= stop.number);
        if is_legacy_lifted || (is_lifted && !merged.is_provisional) {
            return Some(PauseOrigin::Other);
        }

        let holders = peers.iter().filter(|peer| holds(peer, stop.level));
        let reported: Vec<_> = holders.map(|peer| peer.origin(stop.level)).collect();
        let own = holds(&before, stop.level).then(|| before.origin(stop.level));
        combine(own.unwrap_or(Some(PauseOrigin::Other)), &reported, round.quorums.approvals)
    };
    merged.held.iter().filter_map(|stop| Some((stop.level, origin(stop)?))).collect()
}

/// A pause without an origin predates the upgrade, and counts as approved if t cosigners had it.
/// It confirms no later command, because a peer with an earlier version may only have adopted that.
fn combine(
    own: Option<PauseOrigin>,
    peers: &[Option<PauseOrigin>],
    threshold: usize,
) -> Option<PauseOrigin> {
    let alike = peers.iter().filter(|peer| **peer == own).count() + 1;
    let is_approved = own != Some(PauseOrigin::Other) && alike >= threshold;
    if is_approved || peers.contains(&Some(PauseOrigin::Threshold)) {
        Some(PauseOrigin::Threshold)
    } else {
        own
    }
}
