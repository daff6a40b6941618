//! Gives each change of a limit its epoch, whichever event has caused it.

use super::Event;
use crate::types::UnixMillis;
use crate::watermark::epoch::Epochs;
use crate::watermark::rule::{Elsewhere, Record};

/// The epochs of `next`, which an event has made of `own`.
pub(super) fn after(
    own: Option<&Record>,
    next: &Record,
    event: Event<'_>,
    now: UnixMillis,
) -> Epochs {
    let mut epochs = own.map_or(Epochs::NONE, Record::epochs);
    let peers = peer_records(event);

    // A command counts even if it repeats the present state, because it is a new decision.
    if matches!(event, Event::SetCeiling(_)) {
        epochs.ceiling = epochs.ceiling.next(now);
    } else if next.set_ceiling() != own.and_then(Record::set_ceiling) {
        let holders = peers.iter().filter(|peer| peer.set_ceiling() == next.set_ceiling());
        epochs.ceiling = epochs.ceiling.adopting(holders.map(|peer| peer.epochs().ceiling), now);
    }

    let is_activated = own.is_some_and(|own| !own.state().is_active()) && next.state().is_active();
    if matches!(event, Event::HandOver) || is_activated {
        epochs.handover = epochs.handover.next(now);
    } else if is_handed_over(next) && !own.is_some_and(is_handed_over) {
        let holders = peers.iter().filter(|peer| is_handed_over(peer));
        epochs.handover = epochs.handover.adopting(holders.map(|peer| peer.epochs().handover), now);
    }
    epochs
}

fn is_handed_over(record: &Record) -> bool {
    record.elsewhere() == Some(Elsewhere::HandedOver)
}

/// The records from which an event can adopt a limit.
fn peer_records(event: Event<'_>) -> Vec<&Record> {
    match event {
        Event::Learn(reports) | Event::LearnUnserved(reports) | Event::Follow(reports) => {
            reports.told.iter().map(|peer| &peer.record).collect()
        }
        Event::StoreUnserved { learnt, .. } => vec![learnt.record()],
        Event::JoinHolders { records, .. } => records.iter().collect(),
        _ => Vec::new(),
    }
}
