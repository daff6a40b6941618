//! The events in which a record changes because of the peers' records. `ledger` has the rules.

use super::{Refusal, Reports};
use crate::types::UnixMillis;
use crate::watermark::merge::{merge, merge_records};
use crate::watermark::rule::{InactiveReason, Record};

/// Combines `recovered`, the result of a state recovery for an unserved chain, with what the file
/// holds now. If the file `is_damaged`, `own` is its readable part, and the key becomes inactive.
pub(super) fn store_unserved(own: Option<&Record>, recovered: &Record, is_damaged: bool) -> Record {
    if !is_damaged {
        // A reshare may have raised the stored watermark since the recovery read it, and it must
        // never go down (I2).
        let newer = own.filter(|own| recovered.hrs() < own.hrs());
        return newer.unwrap_or(recovered).clone().with_min_generation(recovered.min_generation());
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

/// Merges the reports, and refuses the result unless it activates the key.
pub(super) fn activate_from_peers(
    own: &Record,
    reports: Reports<'_>,
    now: UnixMillis,
) -> Result<Record, Refusal> {
    if own.state().is_active() {
        return Err(Refusal::AlreadyActive);
    }

    let merged = merge_records(Some(own), reports.peer_reports, reports.threshold, now);
    match merged.filter(|record| record.state().is_active()) {
        Some(record) => Ok(record.with_min_generation(reports.min_generation)),
        None if own.suspended_at().is_some() => Err(Refusal::Inactive),
        None => Err(Refusal::TooFewActive),
    }
}
