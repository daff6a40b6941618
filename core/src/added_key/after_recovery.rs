//! Applies a cluster recovery to every key that is added after it.
//!
//! The backups may predate a chain. The cluster then has no trace of what it signed there, and an
//! old playbook would add the key again with its original state (I2). Only the operator can tell
//! such a key from a new one. The answer names the recovery, so no earlier command contains it.
//!
//! [`admit`] is the only source of a [`FirstRecord`], from which a watermark is created. A stopped
//! cosigner may have been restored, and then knows less than its peers. Its new watermarks are
//! therefore *unchecked* until [`confirm`] has seen the answers of its next state recovery.
//!
//! An operator who declares a lost key to be new can still cause a double sign.

mod confirmation;
#[cfg(test)]
mod tests;

use serde::{Deserialize, Serialize};

use crate::types::UnixMillis;
use crate::watermark::ledger::{RecoveryStop, SurvivingState, Unchecked};
use crate::watermark::{KeyState, Record, Transition, recover_key};
pub use confirmation::{confirm, is_undecided, note_use, without_undecided_stop};

/// What the operator says about a key that the cluster does not know. Each has a recovery ID.
/// The greater one is the safer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum KeyOrigin {
    /// The cluster never had the key for this chain before that recovery.
    NewSince(u64),
    /// It may have had it.
    LostIn(u64),
}

/// Where the first state of a key comes from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AddedBy {
    /// A DKG has just created the key, so it cannot have signed.
    Dkg,
    /// The share holders, whose records have the key's stops.
    Peers,
    /// An import or a rename.
    Operator(Option<KeyOrigin>),
    /// A `state` command that replaces a lost watermark. It can name no recovery.
    Repair,
}

/// What a disk shows about cluster recoveries.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum KnownRecovery {
    /// Its watermarks show none.
    Never,
    /// The ID of the latest one.
    Latest(u64),
    /// It has no watermarks, or only unchecked ones, as after a restore.
    NoRecords,
    /// A file that may record one cannot be read, for this reason.
    Unreadable(String),
}

/// A key that is being added for one chain.
#[derive(Clone, Copy, Debug)]
pub struct NewKey<'a> {
    /// Who adds it.
    pub by: AddedBy,
    /// Its watermark on this disk.
    pub own: Option<&'a Record>,
    /// In a rename, the watermark of the previous chain ID.
    pub renamed: Option<&'a Record>,
    /// Whether the member list already has the key for this chain.
    pub is_listed: bool,
    /// Whether the disk is proven to be current (I8), or belongs to a standalone signer.
    pub is_proven: bool,
}

/// Why a key is not admitted.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum OriginError {
    /// The command does not name the latest recovery, which has this ID.
    #[error(
        "this cluster was recovered from backups, which may be older than the chain. If the \
         cluster may have had the key for this chain before, pass `--recovery {0}`. Only if it \
         never had, pass `--new-since-recovery {0}`"
    )]
    Unknown(u64),
    /// The command names a recovery, but no record shows one.
    #[error(
        "this cosigner knows of no cluster recovery. If it has been restored since, start it and \
         wait until it is ready"
    )]
    NoRecovery,
    /// See [`KnownRecovery::Unreadable`].
    #[error(
        "a file that may record a cluster recovery cannot be read ({0}). Start or restart this \
         cosigner, so that it repairs the file from its peers. If the file is still unreadable \
         then, move it out of the home directory"
    )]
    Unreadable(String),
}

/// The permission to add a key, and its conditions.
#[derive(Clone, Copy, Debug)]
pub struct Admission {
    /// The stop that replaces the operator's state.
    stop: Option<RecoveryStop>,
    origin: Option<KeyOrigin>,
    /// Whether the existing watermark covers everything that the cluster has signed.
    is_known: bool,
    new_since: Option<u64>,
    unchecked: Option<Unchecked>,
}

/// The content of a new watermark file.
#[derive(Clone, Debug)]
pub struct FirstRecord(Record);

/// Decides whether a key may be added, and whether it gets the stop of the latest recovery.
///
/// # Errors
/// [`OriginError`] if the cluster may have lost the key, and the operator has not named the latest
/// recovery.
pub fn admit(key: NewKey<'_>, recovery: &KnownRecovery) -> Result<Admission, OriginError> {
    let NewKey { by, own, renamed, is_listed, is_proven } = key;
    let origin = if let AddedBy::Operator(origin) = by { origin } else { None };

    // The watermark of an unlisted key may come from an old playbook's import on a restored peer.
    let latest = recovery.id();
    let is_known =
        own.is_some_and(|own| is_listed || latest.is_some_and(|id| is_recovered(own, id)));
    let is_stopped = own.and_then(Record::recovery_stop).is_some();
    let unchecked = if by == AddedBy::Repair { Unchecked::Repair } else { Unchecked::Addition };
    let passes = |new_since| Admission {
        stop: None,
        origin: latest.map(if is_stopped { KeyOrigin::LostIn } else { KeyOrigin::NewSince }),
        is_known,
        new_since,
        unchecked: (!is_proven).then_some(unchecked),
    };
    let lost = latest.map(KeyOrigin::LostIn);
    let stops = |stop| Admission { stop: Some(stop), origin: lost, ..passes(None) };

    match (origin, recovery) {
        (Some(KeyOrigin::LostIn(id)), _) if latest == Some(id) => {
            Ok(stops(RecoveryStop { id, was_stopped: false }))
        }
        (Some(KeyOrigin::NewSince(id)), _) if latest == Some(id) => Ok(passes(latest)),
        _ if by == AddedBy::Dkg => Ok(passes(latest)),
        _ if is_known || !matches!(by, AddedBy::Operator(_)) => Ok(passes(None)),
        (_, KnownRecovery::Unreadable(reason)) => Err(OriginError::Unreadable(reason.clone())),
        // The backups may predate the same rename, so a stop in force passes to the new ID.
        (_, KnownRecovery::Latest(id)) => {
            renamed.and_then(Record::recovery_stop).map(stops).ok_or(OriginError::Unknown(*id))
        }
        (Some(_), _) if is_proven || *recovery == KnownRecovery::Never => {
            Err(OriginError::NoRecovery)
        }
        (Some(KeyOrigin::NewSince(id)), _) => Ok(passes(Some(id))),
        _ => Ok(passes(None)),
    }
}

/// The ID of the latest recovery that at least `count` of these records show.
pub fn latest_recovery<'r>(records: impl Iterator<Item = &'r Record>, count: usize) -> Option<u64> {
    let mut ids = Vec::from_iter(records.filter_map(|record| record.stored_ledger()?.recovery));
    ids.sort_unstable();
    ids.into_iter().nth_back(count.saturating_sub(1)).map(RecoveryStop::base_id)
}

/// The first record of a key that was lost in the recovery `id`.
pub fn lost_key(id: u64, now: UnixMillis) -> Record {
    stopped_key(id, false, now)
}

fn stopped_key(id: u64, was_stopped: bool, now: UnixMillis) -> Record {
    let surviving = SurvivingState { is_stopped: was_stopped, ..SurvivingState::default() };
    recover_key(surviving, id, 0, now).record().clone()
}

fn is_recovered(record: &Record, id: u64) -> bool {
    record.ledger().recovery.is_some_and(|stop| stop.base_id() >= id)
}

fn stop_existing(own: &Record, id: u64, min_generation: u32, now: UnixMillis) -> Transition {
    let is_stopped = own.state() == KeyState::HandedOver;
    let surviving = SurvivingState { is_stopped, ..SurvivingState::from_record(own) };
    recover_key(surviving, id, own.min_generation().max(min_generation), now)
}

impl KnownRecovery {
    /// What a disk's readable watermarks show. Without a recovery in them, `stored` applies. The
    /// watermarks come first, because version 0.4.0 records a recovery only there.
    pub fn from_records<'r>(
        records: impl Iterator<Item = &'r Record> + Clone,
        stored: Option<u64>,
    ) -> Self {
        match latest_recovery(records.clone(), 1).or(stored) {
            Some(id) => Self::Latest(id),
            None if records.into_iter().all(|own| own.ledger().unchecked.is_some()) => {
                Self::NoRecords
            }
            None => Self::Never,
        }
    }

    /// The ID of the latest recovery.
    pub const fn id(&self) -> Option<u64> {
        if let Self::Latest(id) = self { Some(*id) } else { None }
    }
}

impl Admission {
    /// The origin with which a peer gets the same result. `None` if no recovery is known.
    pub const fn origin(self) -> Option<KeyOrigin> {
        self.origin
    }

    /// The record that replaces the operator's state, if the key may have been lost.
    pub fn lost_record(self, now: UnixMillis) -> Option<Record> {
        self.stop.map(|stop| stopped_key(stop.base_id(), stop.was_stopped, now))
    }

    /// The record for a key that has no watermark yet. `wanted` is the state that came with it.
    pub fn first_record(self, wanted: Record, now: UnixMillis) -> FirstRecord {
        let record = self.lost_record(now).unwrap_or(wanted);
        let new_since = self.new_since.or(record.ledger().new_since);
        FirstRecord(record.with_admission(new_since, self.unchecked))
    }

    /// The content of a watermark file that replaces an unreadable one.
    pub fn replacement(self, wanted: Transition) -> Transition {
        wanted.with_unchecked(self.unchecked)
    }

    /// Stops a lost key whose existing watermark has not been through the recovery.
    pub fn stop(self, own: &Record, min_generation: u32, now: UnixMillis) -> Option<Transition> {
        let stop = self.stop.filter(|_| !self.is_known)?;
        Some(stop_existing(own, stop.base_id(), min_generation, now).with_unchecked(self.unchecked))
    }
}

impl FirstRecord {
    /// The record to write.
    pub const fn record(&self) -> &Record {
        &self.0
    }
}
