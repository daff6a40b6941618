//! Epochs: the versions of a key's ceiling and handover. Pure functions.
//!
//! A [limit] spreads between cosigners in state recovery, so that a restored disk cannot forget it.
//! But a cosigner that missed the lifting of a limit must not bring it back. Each change of a
//! ceiling or a handover therefore gets a new epoch. A peer's limit is *superseded*, and ignored,
//! if a threshold of cosigners have lifted it in later epochs. A cosigner that may start with too
//! few answers, because its operator trusts the disk, ignores any limit that it has itself lifted
//! later.
//!
//! Commands run on stopped cosigners, which cannot agree on a counter, so epochs come from the wall
//! clock. A limit that all cosigners hold does not depend on any clock: while disks are restored
//! one at a time, fewer than a threshold are without it. With wrong clocks, a limit that only some
//! hold can be kept too long, or be ignored by a threshold that does not hold it.
//!
//! A suspension needs no epoch: it is lifted if an operator has resumed the key through its height
//! ([`Record::resumed_through`]). One cosigner's report of that is enough, because one operator can
//! resume the key anyway.
//!
//! [limit]: crate::watermark::Record#limits

use super::peer_report::PeerReport;
use super::rule::{InactiveReason, Record};
use crate::types::UnixMillis;

/// The version of a ceiling or a handover: when it was last set or lifted, in milliseconds since
/// 1970. Cosigners compare epochs to tell a new limit from one that they have already lifted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Epoch(pub u64);

/// The versions of the ceiling and the handover of a key.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Epochs {
    /// The last change of the ceiling.
    pub ceiling: Epoch,
    /// The last handover or activation.
    pub handover: Epoch,
}

impl Epoch {
    /// The limit has never changed, or an older release wrote or reported it.
    pub const NONE: Self = Self(0);

    /// The epoch of a local change. It increases even if the clock does not.
    pub(super) fn next(self, now: UnixMillis) -> Self {
        Self(self.0.saturating_add(1).max(now.0))
    }

    /// The epoch of a limit that is adopted from peers. The limit keeps its age, so that a stale
    /// limit does not become new by spreading. An epoch that is missing or in the future counts as
    /// that of a local change.
    pub(super) fn adopting(self, reported: impl Iterator<Item = Self>, now: UnixMillis) -> Self {
        let next = self.next(now);
        let capped = reported.map(|epoch| if epoch == Self::NONE { next } else { epoch.min(next) });
        capped.max().map_or(next, |epoch| epoch.max(self))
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

/// The reports without the limits that `needed` active cosigners, including the local one, have
/// lifted later. A limit without an epoch may be new, so it is kept.
pub(super) fn without_superseded_limits(
    own: Option<&Record>,
    reports: &[PeerReport],
    needed: usize,
) -> Vec<PeerReport> {
    let reports = without_lifted_suspensions(own, reports);
    let serving = reports.iter().filter(|peer| peer.is_served).map(|peer| &peer.record);
    let active: Vec<&Record> =
        own.into_iter().chain(serving).filter(|record| record.state().is_active()).collect();

    let current = |peer: &PeerReport| PeerReport {
        record: without_lifted(&peer.record, &active, needed),
        is_served: peer.is_served,
    };
    reports.iter().map(current).collect()
}

/// The reports without the suspensions that any of these cosigners has seen lifted. A peer that
/// missed the lifting counts as active, as it was before, but not as signing.
pub(super) fn without_lifted_suspensions(
    own: Option<&Record>,
    reports: &[PeerReport],
) -> Vec<PeerReport> {
    let records = reports.iter().map(|peer| &peer.record).chain(own);
    let resumed_through = records.filter_map(Record::resumed_through).max();

    let current = |peer: &PeerReport| {
        if peer.record.suspended_at().is_none_or(|height| Some(height) > resumed_through) {
            return peer.clone();
        }
        // A suspension hides whether the chain was also removed from the settings.
        let reason = (!peer.is_served).then_some(InactiveReason::LeftOut);
        // Activating the record first drops the height of its suspension.
        let record = peer.record.clone().with_inactive_reason(None).with_inactive_reason(reason);
        PeerReport { record, is_served: false }
    };
    reports.iter().map(current).collect()
}

/// The reports without the limits that this cosigner has lifted later. Only for a start that may
/// sign without any answer, and so cannot wait until a threshold shows a limit to be superseded.
pub(crate) fn without_limits_lifted_here(own: &Record, reports: &[PeerReport]) -> Vec<PeerReport> {
    let active = Vec::from_iter(own.state().is_active().then_some(own));

    let current = |peer: &PeerReport| {
        let record = without_lifted(&peer.record, &active, 1);
        if record.inactive_reason() == peer.record.inactive_reason() {
            return PeerReport { record, is_served: peer.is_served };
        }
        // Do not leave the peer as "left out": if no other peer has answered, that would stop the
        // key, too.
        PeerReport { record: record.with_inactive_reason(None), is_served: false }
    };
    reports.iter().map(current).collect()
}

/// A peer's record without the limits that `needed` of the `active` records have lifted later.
fn without_lifted(peer: &Record, active: &[&Record], needed: usize) -> Record {
    let mut record = peer.clone();
    let epochs = peer.epochs();
    let is_superseded = |epoch: Epoch, lifted_in: &dyn Fn(&Record) -> Epoch| {
        let later = active.iter().filter(|other| lifted_in(other) > epoch);
        epoch != Epoch::NONE && later.count() >= needed
    };

    // The handover is superseded, but the peer still does not sign, so it counts as left out.
    if record.inactive_reason() == Some(InactiveReason::HandedOver)
        && is_superseded(epochs.handover, &|other| other.epochs().handover)
    {
        record = record.with_inactive_reason(Some(InactiveReason::LeftOut));
    }

    if let Some(ceiling) = record.configured_ceiling() {
        // A cosigner whose own ceiling is at least as strict has not lifted this ceiling.
        let lifted_in = |other: &Record| match other.configured_ceiling() {
            Some(own) if own <= ceiling => Epoch::NONE,
            _ => other.epochs().ceiling,
        };
        if is_superseded(epochs.ceiling, &lifted_in) {
            record = record.with_ceiling(None);
        }
    }
    record
}
