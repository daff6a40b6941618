//! Assigns an [epoch], a timestamp that serves as a version, to each change of a ceiling or a
//! handover. Peers compare epochs to distinguish a new limit from one that was lifted.
//!
//! A decision on this cosigner gets a new epoch. A limit that is adopted from peers keeps the epoch
//! that they report, so that a stale limit does not become new by spreading.
//!
//! [epoch]: crate::watermark::Epoch

use super::KeyEvent;
use crate::types::UnixMillis;
use crate::watermark::epoch::Epochs;
use crate::watermark::rule::{InactiveReason, Record};

/// The epochs for `next`, the record that `event` has produced from `own`.
pub(super) fn after_event(
    own: Option<&Record>,
    next: &Record,
    event: KeyEvent<'_>,
    now: UnixMillis,
) -> Epochs {
    let mut epochs = own.map_or(Epochs::NONE, Record::epochs);
    let peers = peer_records(event);

    // A command counts even if it repeats the current state, because it is a new decision.
    if matches!(event, KeyEvent::SetCeiling(_)) {
        epochs.ceiling = epochs.ceiling.next(now);
    } else if next.configured_ceiling() != own.and_then(Record::configured_ceiling) {
        let holders =
            peers.iter().filter(|peer| peer.configured_ceiling() == next.configured_ceiling());
        epochs.ceiling = epochs.ceiling.adopting(holders.map(|peer| peer.epochs().ceiling), now);
    }

    let is_activated = own
        .is_some_and(|own| !own.state().is_active() && !may_be_repeat(own, event))
        && next.state().is_active();
    if matches!(event, KeyEvent::HandOver) || is_activated {
        epochs.handover = epochs.handover.next(now);
    } else if is_handed_over(next) && !own.is_some_and(is_handed_over) {
        let holders = peers.iter().filter(|peer| is_handed_over(peer));
        epochs.handover = epochs.handover.adopting(holders.map(|peer| peer.epochs().handover), now);
    }
    epochs
}

/// Whether `event` ends a suspension with a state that the watermark already covers. It may be a
/// repetition of an earlier `begin`, so it gets no new epoch, which would override a later handover
/// on a peer.
fn may_be_repeat(own: &Record, event: KeyEvent<'_>) -> bool {
    own.suspended_at().is_some()
        && matches!(event, KeyEvent::Activate { last, .. } if own.hrs() >= Some(last.hrs()))
}

fn is_handed_over(record: &Record) -> bool {
    record.inactive_reason() == Some(InactiveReason::HandedOver)
}

/// The records from which an event can adopt a limit.
pub(super) fn peer_records(event: KeyEvent<'_>) -> Vec<&Record> {
    match event {
        KeyEvent::Recover(reports)
        | KeyEvent::RecoverUnserved(reports)
        | KeyEvent::Follow(reports) => {
            reports.peer_reports.iter().map(|peer| &peer.record).collect()
        }
        KeyEvent::StoreUnserved { learnt, .. } => vec![learnt.record()],
        KeyEvent::JoinHolders { records, .. } => records.iter().collect(),
        _ => Vec::new(),
    }
}
