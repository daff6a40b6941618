//! The transitions of a running cosigner, which knows the records of its connected peers. Their
//! disks must be proven to be current (I8).

use super::{
    KeyEvent, LiftedLimits, Refusal, Reports, Transition, transition, without_implied_ledger,
};
use crate::types::UnixMillis;
use crate::watermark::Record;
use crate::watermark::ledger::{Binding, Form, Round, Source, legacy};

/// Adopts the stops, liftings and first uses of the peers. `None` if nothing changes.
pub fn converge(own: &Record, reports: Reports<'_>, now: UnixMillis) -> Option<Transition> {
    let next = merged(own, own, KeyEvent::Follow(reports), reports, now);
    (!next.record.has_key_state_of(own)).then_some(next)
}

/// Applies a command that a threshold of operators have approved. A lifting drops the stop here,
/// but peers that hold it bring it back until a threshold has stored the approval.
///
/// # Errors
/// [`Refusal`] as for [`transition`].
pub fn execute(
    own: &Record,
    event: KeyEvent<'_>,
    reports: Reports<'_>,
    now: UnixMillis,
) -> Result<Transition, Refusal> {
    let next = transition(Some(own), event, now)?.record;

    let mut ledger = next.ledger();
    match event {
        KeyEvent::SetCeiling(Some(ceiling)) => {
            let peers = reports.peer_reports.iter().map(|peer| peer.record.ledger().pauses);
            ledger.pauses.align_number(ceiling.get(), &Vec::from_iter(peers));
            ledger.approve_pause(ceiling.get());
        }
        KeyEvent::SetCeiling(None) => ledger.pauses.remove_through(ledger.pauses.approved),
        KeyEvent::Activate { .. } => ledger.handovers.remove_through(ledger.handovers.approved),
        KeyEvent::LeaveOut => ledger.remove_chain(own),
        _ => {}
    }
    Ok(merged(own, &ledger.applied_to(next), event, reports, now))
}

/// Records the use of a command that names no state, unless it has been used before.
pub fn bind(own: &Record, form: Form, binding: Binding) -> Transition {
    let mut ledger = own.ledger();
    ledger.bind(form, binding);
    let record = own.clone().with_ledger(Some(ledger.into()));
    Transition { record, lifts: LiftedLimits::Nothing, revision: 0 }
}

/// Merges the reports into `next`, which `event` has produced from `own`.
fn merged(
    own: &Record,
    next: &Record,
    event: KeyEvent<'_>,
    reports: Reports<'_>,
    now: UnixMillis,
) -> Transition {
    let next = Round::new(reports, Source::Connection).merge(Some(next), now);
    let peers: Vec<&Record> = reports.peer_reports.iter().map(|peer| &peer.record).collect();
    let epochs = legacy::epochs_after(Some(own), &next, event, &peers, now);

    let record = without_implied_ledger(Some(own), next.with_epochs(epochs));
    Transition { record, lifts: LiftedLimits::Ceiling, revision: 0 }
}
