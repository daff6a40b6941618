//! Stops a key in a cluster recovery, and keeps every command but `begin` from activating it.

use super::{KeyEvent, LiftedLimits, Refusal, Transition};
use crate::types::{Round, UnixMillis};
use crate::watermark::ledger::SurvivingState;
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

/// The first record of a chain's new ID. `old` is that of its previous ID.
///
/// The backups may predate the same rename, and the key may then have signed for the new ID. So a
/// recovery stop passes to the new ID (I2). If it is already lifted, height 0 stays unavailable until
/// a signature shows that the previous ID is still in use.
pub fn renamed_key(old: Option<&Record>, now: UnixMillis) -> Record {
    if let Some(stop) = old.and_then(Record::recovery_stop) {
        let surviving =
            SurvivingState { is_stopped: stop.was_stopped, ..SurvivingState::default() };
        return recover_key(surviving, stop.base_id(), 0, now).record;
    }

    let is_idle_since_recovery = |old: &Record| {
        old.ledger().recovery.is_some() && old.hrs().is_none_or(|hrs| hrs.round == Round::MAX)
    };
    if old.is_some_and(is_idle_since_recovery) {
        Record::staged(now)
    } else {
        Record::staged_at_genesis(now)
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
