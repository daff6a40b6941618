//! Dates each change of a ceiling or a handover, so that a disk of version 0.3.0 can be compared.

use crate::types::UnixMillis;
use crate::watermark::ledger::stops::reached_by;
use crate::watermark::{KeyEvent, Record};

/// When a ceiling or a handover was last set or lifted, in milliseconds since 1970.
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
    /// The limit has never changed, or a release before 0.3.0 stored it.
    pub const NONE: Self = Self(0);

    /// The epoch of a local change. It increases even if the clock does not.
    fn next(self, now: UnixMillis) -> Self {
        Self(self.0.saturating_add(1).max(now.0))
    }

    /// The epoch of a limit that is adopted from peers. The limit keeps its age, so that a stale
    /// limit does not become new by spreading. An epoch that is missing or in the future counts as
    /// that of a local change.
    fn adopting(self, reported: impl Iterator<Item = Self>, now: UnixMillis) -> Self {
        let next = self.next(now);
        let capped = reported.map(|epoch| if epoch == Self::NONE { next } else { epoch.min(next) });
        capped.max().map_or(next, |epoch| epoch.max(self))
    }
}

impl Epochs {
    /// Neither limit has a version.
    pub const NONE: Self = Self { ceiling: Epoch::NONE, handover: Epoch::NONE };

    pub(in crate::watermark) fn latest(self, other: Self) -> Self {
        Self {
            ceiling: self.ceiling.max(other.ceiling),
            handover: self.handover.max(other.handover),
        }
    }
}

/// The epochs of `next`, which `event` has produced from `own` and the records of `peers`.
pub(in crate::watermark) fn epochs_after(
    own: Option<&Record>,
    next: &Record,
    event: KeyEvent<'_>,
    peers: &[&Record],
    now: UnixMillis,
) -> Epochs {
    let mut epochs = own.map_or(Epochs::NONE, Record::epochs);
    let ceiling = next.configured_ceiling();

    // A command counts even if it repeats the current state, because it is a new decision.
    if matches!(event, KeyEvent::SetCeiling(set) if set == ceiling) {
        epochs.ceiling = epochs.ceiling.next(now);
    } else if ceiling != own.and_then(Record::configured_ceiling) {
        let holders =
            peers.iter().filter(|peer| ceiling.is_some() && peer.configured_ceiling() == ceiling);
        epochs.ceiling = epochs.ceiling.adopting(holders.map(|peer| peer.epochs().ceiling), now);
    }

    let is_activated = own
        .is_some_and(|own| !own.state().is_active() && !may_be_repeat(own, event))
        && next.state().is_active();
    if matches!(event, KeyEvent::HandOver) || is_activated {
        epochs.handover = epochs.handover.next(now);
    } else if is_handed_over(next) && !next.is_staged() && !own.is_some_and(is_handed_over) {
        let holders = peers.iter().filter(|peer| is_handed_over(peer));
        epochs.handover = epochs.handover.adopting(holders.map(|peer| peer.epochs().handover), now);
    }

    // A cosigner that never had a stop must still be able to show that a leftover of it is lifted.
    let (before, after) = (own.map(Record::ledger).unwrap_or_default(), next.ledger());
    let dates = || peers.iter().map(|peer| peer.epochs());
    if after.pauses.lifted > before.pauses.lifted && ceiling.is_none() {
        epochs.ceiling = epochs.ceiling.adopting(dates().map(|peer| peer.ceiling), now);
    }
    if after.handovers.lifted > before.handovers.lifted && !is_handed_over(next) {
        epochs.handover = epochs.handover.adopting(dates().map(|peer| peer.handover), now);
    }

    // A lifting under version 0.3.0 has left only dates, which a lost disk must regain.
    if let (None, KeyEvent::Recover(reports) | KeyEvent::RecoverUnserved(reports)) = (own, event) {
        let t = reports.threshold.t().into();
        let unpaused = peers.iter().filter(|peer| ceiling.or(peer.configured_ceiling()).is_none());
        let active = peers.iter().filter(|peer| peer.state().is_active() && !is_handed_over(next));
        epochs = epochs.latest(Epochs {
            ceiling: reached_by(t, unpaused.map(|it| it.epochs().ceiling)).unwrap_or_default(),
            handover: reached_by(t, active.map(|it| it.epochs().handover)).unwrap_or_default(),
        });
    }
    epochs
}

/// Whether `event` ends a suspension with a state that the watermark already covers. It may be a
/// repetition of an earlier `begin`, so it must not look later than a handover on a peer.
fn may_be_repeat(own: &Record, event: KeyEvent<'_>) -> bool {
    own.suspended_at().is_some()
        && matches!(event, KeyEvent::Activate { last, .. } if own.hrs() >= Some(last.hrs()))
}

fn is_handed_over(record: &Record) -> bool {
    !record.ledger().handovers.held.is_empty()
}
