//! Stops a key in a cluster recovery, and keeps every command but `begin` from activating it.

use super::{KeyEvent, LiftedLimits, Refusal, Transition};
use crate::types::UnixMillis;
use crate::watermark::ledger::{Ledger, SurvivingState, Unchecked};
use crate::watermark::{Epoch, Epochs, Mark, Record};

/// The record that all participants of the recovery `id` write. `surviving` must include the
/// record that it replaces.
///
/// This is the only transition that can lower the minimum generation. The machines with newer
/// shares are gone, and the `begin` that follows covers whatever they have signed.
pub fn recover_key(
    surviving: SurvivingState,
    id: u64,
    min_generation: u32,
    now: UnixMillis,
) -> Transition {
    // An inactive key is stored with a ceiling of 1, so its watermark must cover that height.
    let staged = Record::staged(now);
    let watermark = surviving.watermark.filter(|hrs| Some(*hrs) > staged.hrs());
    let record = watermark.map_or(staged, |hrs| Record::at_mark(Mark::bytes_unknown(hrs), now));

    let epochs = Epochs { ceiling: Epoch(now.0), handover: Epoch(now.0) };
    let record = record.with_min_generation(min_generation).with_epochs(epochs);
    let record = surviving.ledger(id).applied_to(record);
    Transition { record, lifts: LiftedLimits::Generation, revision: 0 }
}

impl Transition {
    /// Sets [`Ledger::in_use_since`].
    pub(crate) fn of_use(own: &Record, id: u64) -> Self {
        let ledger = Ledger { in_use_since: Some(id), ..own.ledger() };
        let record = own.clone().with_ledger(Some(ledger.into()));
        Self { record, lifts: LiftedLimits::Nothing, revision: 0 }
    }

    pub(crate) fn with_unchecked(self, unchecked: Option<Unchecked>) -> Self {
        Self { record: self.record.with_admission(None, unchecked), ..self }
    }
}

/// Checks `next`, the result of a local event, against the recovery stop of `own`.
pub(super) fn keep_stop(
    own: &Record,
    next: Record,
    event: KeyEvent<'_>,
) -> Result<Record, Refusal> {
    if own.recovery_stop().is_none() {
        return Ok(next);
    }

    match event {
        // Its caller has checked the recovery ID.
        KeyEvent::Activate { .. } => Ok(next),
        // A share may be what the recovery has lacked.
        KeyEvent::AddChain { .. } => Ok(next.with_inactive_reason(own.inactive_reason())),
        // The next signer would start below the signatures of the lost disks.
        KeyEvent::HandOver => Err(Refusal::Inactive),
        _ if next.inactive_reason() != own.inactive_reason() => Err(Refusal::Inactive),
        _ => Ok(next),
    }
}
