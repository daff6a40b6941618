//! Epochs: the versions of a key's ceiling and handover. Pure functions.
//!
//! A limit spreads in state recovery, so that a restored disk cannot forget it. But a cosigner that
//! missed the lifting of a limit must not bring it back. Each change of a limit therefore gets a new
//! epoch, and a peer's limit is ignored if a threshold of cosigners have lifted it in later epochs.
//! If a start on a trusted disk gets too few answers, its own later lifting is enough.
//!
//! Commands run on stopped cosigners, which cannot agree on a counter, so epochs come from the wall
//! clock. A limit that all cosigners hold does not depend on any clock: while disks are restored one
//! at a time, fewer than a threshold are without it. With wrong clocks, a limit that only some hold
//! can be kept too long, or be ignored by a threshold that does not hold it.

use super::merge::Told;
use super::rule::{Elsewhere, Record};
use crate::types::UnixMillis;

/// The version of a limit: when it was last set or lifted, in milliseconds since 1970.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Epoch(pub u64);

/// The versions of both limits of a key.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Epochs {
    /// The last change of the ceiling.
    pub ceiling: Epoch,
    /// The last handover or activation.
    pub handover: Epoch,
}

impl Epoch {
    /// The limit never changed, or an earlier release has written or reported it.
    pub const NONE: Self = Self(0);

    /// The epoch of a change that is made here. It rises even if the clock does not.
    pub(super) fn next(self, now: UnixMillis) -> Self {
        Self(self.0.saturating_add(1).max(now.0))
    }

    /// The epoch of a limit that is adopted from peers. It keeps its age, so that a stale limit does
    /// not become new by spreading. No peer can date a limit in the future.
    pub(super) fn adopting(self, reported: impl Iterator<Item = Self>, now: UnixMillis) -> Self {
        let next = self.next(now);
        let dated = reported.map(|epoch| if epoch == Self::NONE { next } else { epoch.min(next) });
        dated.max().map_or(next, |epoch| epoch.max(self))
    }
}

impl Epochs {
    /// Neither limit has a version.
    pub const NONE: Self = Self { ceiling: Epoch::NONE, handover: Epoch::NONE };

    pub(super) fn latest(self, other: Self) -> Self {
        Self {
            ceiling: self.ceiling.max(other.ceiling),
            handover: self.handover.max(other.handover),
        }
    }
}

/// The reports without the limits that `needed` active cosigners have lifted later, counting this
/// one. A limit without an epoch may be new, so it stays.
pub(super) fn without_superseded_limits(
    own: Option<&Record>,
    told: &[Told],
    needed: usize,
) -> Vec<Told> {
    let serving = told.iter().filter(|peer| peer.is_served).map(|peer| &peer.record);
    let active: Vec<&Record> =
        own.into_iter().chain(serving).filter(|record| record.state().is_active()).collect();

    let current = |peer: &Told| Told {
        record: without_lifted(&peer.record, &active, needed),
        is_served: peer.is_served,
    };
    told.iter().map(current).collect()
}

/// The reports without the limits that this cosigner has lifted later. Only for a start that may
/// sign without any answer, and so cannot wait until a threshold shows a limit to be superseded.
pub(crate) fn without_limits_lifted_here(own: &Record, told: &[Told]) -> Vec<Told> {
    let active = Vec::from_iter(own.state().is_active().then_some(own));

    let current = |peer: &Told| {
        let record = without_lifted(&peer.record, &active, 1);
        if record.elsewhere() == peer.record.elsewhere() {
            return Told { record, is_served: peer.is_served };
        }
        // "Left out" from the only peer that has answered would stop the key, too.
        Told { record: record.with_elsewhere(None), is_served: false }
    };
    told.iter().map(current).collect()
}

/// A peer's record without the limits that `needed` of the `active` records have lifted later.
fn without_lifted(peer: &Record, active: &[&Record], needed: usize) -> Record {
    let (mut record, epochs) = (peer.clone(), peer.epochs());
    let is_superseded = |epoch: Epoch, lifted_in: &dyn Fn(&Record) -> Epoch| {
        let later = active.iter().filter(|other| lifted_in(other) > epoch);
        epoch != Epoch::NONE && later.count() >= needed
    };

    // That peer still does not sign, which is all that "left out" says.
    if record.elsewhere() == Some(Elsewhere::HandedOver)
        && is_superseded(epochs.handover, &|other| other.epochs().handover)
    {
        record = record.with_elsewhere(Some(Elsewhere::LeftOut));
    }

    if let Some(ceiling) = record.set_ceiling() {
        let lifted_in = |other: &Record| match other.set_ceiling() {
            Some(own) if own <= ceiling => Epoch::NONE,
            _ => other.epochs().ceiling,
        };
        if is_superseded(epochs.ceiling, &lifted_in) {
            record = record.with_ceiling(None);
        }
    }
    record
}
