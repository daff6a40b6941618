//! Merges peers' records into the local one, so that a rolled-back disk regains its watermark (I8).
//! Only [`activate_from_peers`] activates a key.
//!
//! State recovery also covers chains that this cosigner does not [serve], because it may serve them
//! again.
//!
//! `own` is the local record, or `None` if none can be read.
//!
//! [serve]: crate::recovery::UnservedChains

use super::{Refusal, Reports, suspension};
use crate::types::UnixMillis;
use crate::watermark::merge::{merge, merge_records};
use crate::watermark::rule::{InactiveReason, Record};

/// The local record, with the highest watermark and the limits that enough peers report.
pub(super) fn merged(own: Option<&Record>, reports: Reports<'_>, now: UnixMillis) -> Record {
    let changed = merge_records(own, reports.peer_reports, reports.threshold, now);
    let record = changed.or_else(|| own.cloned()).unwrap_or_else(|| Record::never_signed(now));
    record.with_min_generation(reports.min_generation)
}

/// Merges the reports for a chain that this cosigner serves.
pub(super) fn merge_served(own: Option<&Record>, reports: Reports<'_>, now: UnixMillis) -> Record {
    let record = merged(own, reports, now);

    // Never activate the key here: a report may be outdated, or come from a rolled-back disk.
    let inactive_reason = record.inactive_reason().or(own.and_then(Record::inactive_reason));

    // A left-out key can be reactivated without an operator. So if the peers report a foreign vote,
    // suspend the key instead, which only an operator can undo.
    record
        .with_inactive_reason(inactive_reason)
        .suspended_if_left_out(suspension::reported_height(own, reports))
}

/// Merges the reports for an unserved chain. The local reason for being inactive takes precedence.
pub(super) fn merge_unserved(
    own: Option<&Record>,
    reports: Reports<'_>,
    now: UnixMillis,
) -> Record {
    let record = merged(own, reports, now);

    // Without a local record, assume that the chain was removed from the settings, because a
    // rollback may have erased the record that said so.
    let unknown = own.is_none().then_some(InactiveReason::LeftOut);
    let inactive_reason =
        own.and_then(Record::inactive_reason).or(record.inactive_reason()).or(unknown);
    record.with_inactive_reason(inactive_reason)
}

/// Combines `recovered`, the result of [`merge_unserved`], with what the file holds now. If the
/// file `is_damaged`, `own` is its readable part, and the key becomes inactive.
pub(super) fn store_unserved(own: Option<&Record>, recovered: &Record, is_damaged: bool) -> Record {
    if !is_damaged {
        // A reshare may have raised the stored watermark since the recovery read it, and it must
        // never go down (I2).
        let newer = own.filter(|own| recovered.hrs() < own.hrs());
        return newer.unwrap_or(recovered).clone().keeping_limits_of(recovered);
    }

    // The recovery has not seen the readable part of this file, so never go below that (I2).
    let raised = merge(own, [recovered.mark()], recovered.at());
    let record = raised.or_else(|| own.cloned()).unwrap_or_else(|| recovered.clone());

    // The unreadable copy of the record may have said that the chain was removed from the settings.
    let known = own.and_then(Record::inactive_reason).or(recovered.inactive_reason());
    record
        .keeping_limits_of(recovered)
        .with_inactive_reason(known.or(Some(InactiveReason::LeftOut)))
}

/// Activates an inactive key if enough peers report that they sign with it.
pub(super) fn activate_from_peers(
    own: &Record,
    reports: Reports<'_>,
    now: UnixMillis,
) -> Result<Record, Refusal> {
    if own.state().is_active() {
        return Err(Refusal::AlreadyActive);
    }
    // Peers that are still active may be about to suspend the key, too.
    if own.suspended_at().is_some() {
        return Err(Refusal::Inactive);
    }

    let record = merged(Some(own), reports, now);
    if record.state().is_active() { Ok(record) } else { Err(Refusal::TooFewActive) }
}
