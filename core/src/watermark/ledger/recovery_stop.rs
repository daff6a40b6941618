//! The stop that a cluster recovery puts on every key.
//!
//! A backup has no watermark and no handover, so a recovered record may lack both signatures and
//! stops. It therefore gets a handover whose number, the *recovery ID*, no earlier command can
//! know. Only an [`Occasion`] that is built from that ID names the handover (I2).

use serde::{Deserialize, Serialize};

use super::{Binding, Ledger, Occasion, Stop, Stops, Unchecked};
use crate::types::{Height, Hrs, UnixMillis};
use crate::watermark::{InactiveReason, Record};

/// Marks one handover as that of a cluster recovery.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct RecoveryStop {
    /// The number of the handover.
    pub id: u64,
    /// The key was already inactive, so another signer may have it.
    pub was_stopped: bool,
}

impl RecoveryStop {
    /// The ID of the whole recovery, from which [`SurvivingState::stop`] has derived this one.
    pub(crate) fn base_id(self) -> u64 {
        self.id.saturating_sub(self.was_stopped.into())
    }
}

/// What the surviving records of a key show. The default is that of a backup.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SurvivingState {
    /// The highest watermark.
    pub watermark: Option<Hrs>,
    /// The lowest ceiling.
    pub ceiling: Option<i64>,
    /// Whether any record is inactive, other than through an earlier cluster recovery.
    pub is_stopped: bool,
    /// The highest number of any stop or approval.
    pub last_number: u64,
}

impl SurvivingState {
    /// What one record shows.
    pub fn from_record(record: &Record) -> Self {
        let ledger = record.ledger();
        let recovery = ledger.recovery.filter(|stop| ledger.inactive_since() == Some(stop.id));
        let last_number = ledger.pauses.next_number().max(ledger.handovers.next_number());
        Self {
            watermark: record.hrs(),
            ceiling: record.configured_ceiling().map(Height::get),
            is_stopped: recovery.map_or(!record.state().is_active(), |stop| stop.was_stopped),
            last_number: last_number.max(ledger.left_out.unwrap_or(0)),
        }
    }

    /// Keeps every stop, even one that the other state shows as lifted. The two may date from
    /// different recoveries, and their numbers then say nothing about their order.
    #[must_use]
    pub fn merge(self, other: Self) -> Self {
        Self {
            watermark: self.watermark.max(other.watermark),
            ceiling: self.ceiling.into_iter().chain(other.ceiling).min(),
            is_stopped: self.is_stopped || other.is_stopped,
            last_number: self.last_number.max(other.last_number),
        }
    }

    /// The stop for the recovery `id`. A key that was already stopped gets another ID, so that a
    /// loop over all chains does not take it from its signer.
    pub fn stop(self, id: u64) -> RecoveryStop {
        let id = id.max(self.last_number.saturating_add(1));
        RecoveryStop { id: id.saturating_add(self.is_stopped.into()), was_stopped: self.is_stopped }
    }

    pub(in crate::watermark) fn ledger(self, id: u64) -> Ledger {
        let stop = self.stop(id);
        Ledger {
            pauses: self.stops(stop.id, self.ceiling.map(|height| height.max(1))),
            pause_approval: None,
            handovers: self.stops(stop.id, Some(InactiveReason::HandedOver)),
            left_out: None,
            is_dropped: false,
            // Any command may have been used before.
            first_uses: [Some(Binding { occasion: Occasion::default(), at_unix_ms: 0 }); 3],
            recovery: Some(stop),
            new_since: None,
            in_use_since: None,
            unchecked: None,
        }
    }

    fn stops<L>(self, number: u64, level: Option<L>) -> Stops<L> {
        let held = level.map(|level| Stop { number, level }).into_iter().collect();
        Stops { held, contested: self.last_number, ..Stops::default() }
    }
}

impl Record {
    /// The same record with another [`Ledger::new_since`] and [`Ledger::unchecked`].
    pub(crate) fn with_admission(
        self,
        new_since: Option<u64>,
        unchecked: Option<Unchecked>,
    ) -> Self {
        let ledger = self.ledger();
        if (ledger.new_since, ledger.unchecked) == (new_since, unchecked) {
            return self;
        }
        self.with_ledger(Some(Ledger { new_since, unchecked, ..ledger }.into()))
    }

    /// An active record with the same watermark and minimum generation.
    pub(crate) fn without_stops(&self, now: UnixMillis) -> Self {
        let mark = self.mark().cloned();
        let record = mark.map_or(Self::never_signed(now), |mark| Self::at_mark(mark, now));
        record.with_min_generation(self.min_generation())
    }

    /// The stop of a cluster recovery, until this cosigner has approved or adopted its lifting.
    /// The watermark then says nothing about what the key has signed.
    #[doc(hidden)]
    pub fn recovery_stop(&self) -> Option<RecoveryStop> {
        let ledger = self.stored_ledger().filter(|_| self.inactive_reason().is_some())?;
        ledger.recovery.filter(|stop| stop.id > ledger.handovers.approved)
    }
}

impl Occasion {
    /// The stops that a `begin` with this recovery ID may lift. `None` for any ID but that of the
    /// record's latest recovery.
    pub fn from_recovery_id(record: &Record, id: u64) -> Option<Self> {
        let ledger = record.ledger();
        ledger.recovery.filter(|stop| stop.id == id)?;

        // Once it is spent, the ID names no later stop.
        let unspent = record.recovery_stop().and(ledger.inactive_since());
        Some(Self { handover: unspent.unwrap_or(id), ..Self::default() })
    }
}
