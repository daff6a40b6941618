//! Whether a key may be added to a cluster that has been through a cluster recovery.
//!
//! The backups may predate a chain. The cluster then has no trace of what it signed there, and an
//! old playbook would add the key again with its original state (I2). Only the operator can tell
//! such a key from a new one. The answer names the recovery, so no earlier command contains it.

use crate::types::UnixMillis;
use crate::watermark::ledger::{RecoveryStop, SurvivingState};
use crate::watermark::{Record, recover_key};

/// What the operator says about a key that the cluster does not know. Each has a recovery ID.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum KeyOrigin {
    /// The cluster may have had the key before that recovery.
    LostIn(u64),
    /// It never had the key.
    NewSince(u64),
}

/// Why a key's origin is not accepted.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum OriginError {
    /// The command does not name the latest recovery, which has this ID.
    #[error(
        "this cluster was recovered from backups, which may be older than the chain. If the \
         cluster may have had the key before, pass `--recovery {0}`. Only if it never had the key, \
         pass `--new-since-recovery {0}`"
    )]
    Unknown(u64),
    /// The command names a recovery, but no record shows one.
    #[error(
        "this cosigner knows of no cluster recovery. If it has been restored since, start it and \
         wait until it is ready"
    )]
    NoRecovery,
}

/// The ID of the latest cluster recovery that any of a cosigner's records shows.
pub fn latest_recovery<'r>(records: impl Iterator<Item = &'r Record>) -> Option<u64> {
    records.filter_map(|record| record.ledger().recovery).map(RecoveryStop::base_id).max()
}

/// The first record of a key that was lost in the recovery `id`.
pub fn lost_key(id: u64, now: UnixMillis) -> Record {
    recover_key(SurvivingState::default(), id, 0, now).record().clone()
}

/// Returns the record that replaces the operator's state, if any. `is_known` means that a watermark
/// already protects the key.
///
/// # Errors
/// [`OriginError`] if the key is unknown, and `origin` does not name the latest recovery.
pub fn check_origin(
    origin: Option<KeyOrigin>,
    latest_recovery: Option<u64>,
    is_known: bool,
    now: UnixMillis,
) -> Result<Option<Record>, OriginError> {
    match (origin, latest_recovery) {
        (Some(KeyOrigin::LostIn(id)), Some(latest)) if id == latest => Ok(Some(lost_key(id, now))),
        (Some(KeyOrigin::NewSince(id)), Some(latest)) if id == latest => Ok(None),
        (None, None) => Ok(None),
        _ if is_known => Ok(None),
        (_, Some(latest)) => Err(OriginError::Unknown(latest)),
        (Some(_), None) => Err(OriginError::NoRecovery),
    }
}

#[cfg(test)]
mod tests {
    use super::KeyOrigin::{LostIn, NewSince};
    use super::*;

    const NOW: UnixMillis = UnixMillis(1);

    #[test]
    fn unknown_key_needs_an_origin_that_names_the_latest_recovery() {
        let stop = |origin, latest, is_known| {
            let record = check_origin(origin, latest, is_known, NOW)?;
            Ok(record.map(|record| record.recovery_stop().unwrap().id))
        };

        for earlier in [None, Some(NewSince(10)), Some(LostIn(10))] {
            assert_eq!(stop(earlier, Some(20), false), Err(OriginError::Unknown(20)));
            assert_eq!(stop(earlier, Some(20), true), Ok(None));
        }
        assert_eq!(stop(Some(LostIn(20)), Some(20), false), Ok(Some(20)));
        assert_eq!(stop(Some(NewSince(20)), Some(20), false), Ok(None));
        assert_eq!(stop(Some(LostIn(20)), None, false), Err(OriginError::NoRecovery));
        assert_eq!(stop(None, None, false), Ok(None));
    }

    #[test]
    fn latest_recovery_is_the_id_that_was_printed_for_all_chains() {
        let stopped = SurvivingState { is_stopped: true, ..SurvivingState::default() };
        let stopped = recover_key(stopped, 20, 0, NOW).record().clone();
        let records = [Record::staged(NOW), stopped, lost_key(10, NOW)];

        assert_eq!(latest_recovery(records.iter()), Some(20));
        assert_eq!(latest_recovery(records.iter().take(1)), None);
    }
}
