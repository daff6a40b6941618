//! Records who has asked for each pause. Every pause stops signing, but only one that t operators
//! have approved may silence the alerts.
//!
//! A ceiling spreads from a single cosigner, and a restored disk can bring a lifted one back. The
//! number of its holders therefore says nothing about its approval. An origin never affects what is
//! signed, so one peer's report is enough. A pause without an origin is trusted unchecked: see
//! [`PauseOrigins`].

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{Ledger, Round, Stop, Stops, legacy};
use crate::watermark::Record;

/// How many heights a pause may have taken to reach all cosigners.
const MAX_PAUSE_DELAY: i64 = 1000;

/// Why a cosigner holds a pause. It is stored as a number, because a ledger has little space left.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(from = "u32", into = "u32")]
pub enum PauseOrigin {
    /// Its own operator has set the ceiling.
    Operator = 1,
    /// A threshold of operators have set or approved it.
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

/// The origins of a ledger's pauses, by ceiling. A pause of version 0.4.0 or earlier has none. It
/// counts as approved, as it did there, unless it is far below a watermark, or a cosigner whose
/// pause is uncontested has recorded an origin for it.
pub type PauseOrigins = BTreeMap<i64, PauseOrigin>;

impl Ledger {
    fn pause_at(&self, ceiling: i64) -> Option<&Stop<i64>> {
        self.pauses.held.iter().find(|stop| stop.level == ceiling)
    }

    /// Whether the pause at this ceiling is later than the stop `number`. A provisional number that
    /// is too low does not count, because it looks the same as a lifted pause.
    fn holds_pause_after(&self, number: u64, ceiling: i64) -> bool {
        self.pause_at(ceiling).is_some_and(|stop| stop.number > number || self.pauses.is_legacy)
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
    /// Whether the key has a ceiling that counts as approved by a threshold of operators.
    #[doc(hidden)]
    pub fn is_pause_approved(&self, threshold: u16) -> bool {
        let ledger = self.ledger();
        let Some(stop) = self.configured_ceiling().and_then(|it| ledger.pause_at(it.get())) else {
            return false;
        };

        // Unlike `lifted`, `contested` spreads from a single peer, so a restored cosigner has it too.
        if stop.number <= ledger.pauses.contested {
            return false;
        }
        match ledger.origin(stop.level) {
            Some(PauseOrigin::Threshold) => true,
            Some(PauseOrigin::Operator) => threshold == 1 && !self.has_overrun(stop.level),
            Some(PauseOrigin::Other) => false,
            None => !self.has_overrun(stop.level),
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
    let lifted = peers.iter().map(|peer| peer.pauses.lifted).fold(merged.lifted, u64::max);

    let origin = |&Stop { number, level: ceiling }: &Stop<i64>| {
        if legacy::PAUSES.is_lifted_on_any(ceiling, own, round) {
            return Some(PauseOrigin::Other);
        }

        // A pause whose lifting has begun says nothing about a later one with the same ceiling.
        let holders = peers.iter().chain([&before]);
        let holders = holders.filter(|ledger| ledger.holds_pause_after(merged.contested, ceiling));
        let origins: Vec<_> = holders.map(|ledger| ledger.origin(ceiling)).collect();
        let is_overrun = round.records().chain([own]).any(|it| it.has_overrun(ceiling));

        // Raising a ceiling on one cosigner after another contests the earlier commands. An operator
        // therefore counts until the pause is lifted, or until that operator agrees to lift it.
        let has_set = |ledger: &&Ledger| {
            ledger.origin(ceiling) == Some(PauseOrigin::Operator)
                && ledger.holds_pause_after(ledger.pauses.approved.max(lifted), ceiling)
        };
        let operators = peers.iter().chain([&before]).filter(has_set).count();
        let is_approved = origins.contains(&Some(PauseOrigin::Threshold))
            || (!is_overrun && operators >= round.quorums.approvals);

        if is_approved && number > merged.contested {
            Some(PauseOrigin::Threshold)
        } else if !is_overrun && !origins.is_empty() && origins.iter().all(Option::is_none) {
            None
        } else {
            Some(if has_set(&&before) { PauseOrigin::Operator } else { PauseOrigin::Other })
        }
    };
    merged.held.iter().filter_map(|stop| Some((stop.level, origin(stop)?))).collect()
}
