//! The *ledger* of a key: its stops and their liftings, in a form on which all cosigners converge.
//!
//! A *stop* is a pause, a handover or a suspension. The stops of each kind are numbered, and a
//! lifting names a number. Both only grow, so cosigners can merge their ledgers in any order, and
//! one number per kind stands for all past liftings.
//!
//! - `stops` has the rules for one kind of stop.
//! - `converge` merges the peers' records into this cosigner's.
//! - `left_out` has the rules for a key that is inactive on single cosigners.
//! - `first_use` binds a scripted command to the stops of its first use.
//! - `pause_approval` records whether t operators have asked for a pause.
//! - `recovery_stop` stops every key after a cluster recovery.
//! - `legacy` translates for version 0.3.0, which has no ledger.
//!
//! The ceiling and the [`KeyState`](super::KeyState) of a [`Record`] show its strictest stops, and
//! only they decide what is signed. A suspension's number is the height of its foreign vote, which
//! the record already holds.

mod converge;
mod first_use;
mod left_out;
pub(super) mod legacy;
mod pause_approval;
mod recovery_stop;
mod stops;
#[cfg(test)]
mod tests;

use serde::{Deserialize, Serialize};

use super::{InactiveReason, Record};
use crate::types::Height;
pub(super) use converge::{Round, Source};
pub use first_use::{Binding, Form, Occasion};
pub use legacy::HandoverPosition;
pub use pause_approval::PauseApproval;
pub use recovery_stop::{RecoveryStop, SurvivingState};
pub use stops::{Stop, Stops};

/// What one cosigner knows about the stops of one key.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Ledger {
    /// The pauses, each with its ceiling.
    pub pauses: Stops<i64>,
    /// Who has asked for one of them.
    #[serde(default, rename = "by", skip_serializing_if = "Option::is_none")]
    pub pause_approval: Option<PauseApproval>,
    /// The handovers. Staging a key is the first, and removing its chain everywhere is one too.
    pub handovers: Stops<InactiveReason>,
    /// This cosigner alone is inactive, for example because its settings lacked the chain. If too
    /// many are, that becomes the handover with this number.
    pub left_out: Option<u64>,
    /// This cosigner has run without the chain, and cannot tell yet whether a lifting that it hears
    /// of came before or after that. No lifting brings the key back while this is set.
    #[serde(default, rename = "drop", skip_serializing_if = "std::ops::Not::not")]
    pub is_dropped: bool,
    /// The first use of each [`Form`].
    pub first_uses: [Option<Binding>; 3],
    /// The latest cluster recovery.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub recovery: Option<RecoveryStop>,
    /// The key was admitted here as new after the cluster recovery with this ID.
    #[serde(default, rename = "new", skip_serializing_if = "Option::is_none")]
    pub new_since: Option<u64>,
    /// This cosigner has seen t cosigners serve the key as new after the recovery with this ID.
    #[serde(default, rename = "in_use", skip_serializing_if = "Option::is_none")]
    pub in_use_since: Option<u64>,
    /// Set if a stopped cosigner has created this record, until a state recovery has
    /// [confirmed](crate::added_key::confirm) it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unchecked: Option<Unchecked>,
}

/// Why a stopped cosigner has created a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Unchecked {
    /// The key was added.
    Addition,
    /// The cosigner already had the key, but its watermark was lost.
    Repair,
}

impl Ledger {
    /// The space for a stored ledger. The largest one fits only with the short field names.
    pub(super) const MAX_BYTES: usize = 1500;

    /// Decodes a stored ledger. `None` if it is invalid.
    pub(super) fn from_bytes(bytes: &[u8]) -> Option<Self> {
        serde_json::from_slice(bytes).ok().filter(Self::is_valid)
    }

    /// Whether the ceilings are heights, and the number of stops is within its bound.
    pub fn is_valid(&self) -> bool {
        let has_valid_ceilings = self.pauses.held.iter().all(|stop| stop.level > 0);
        has_valid_ceilings && self.pauses.is_bounded() && self.handovers.is_bounded()
    }

    /// Whether this cosigner has approved a lifting that too few peers are known to have joined.
    pub const fn is_undecided(&self) -> bool {
        self.pauses.is_undecided() || self.handovers.is_undecided()
    }

    /// Whether the key is inactive only until peers confirm a lifting.
    pub fn is_awaiting_activation(&self) -> bool {
        !self.is_dropped && self.inactive_since().is_some_and(|it| it <= self.handovers.approved)
    }

    /// Whether the key is active, or would become so without another approval on this cosigner.
    /// A suspension does not count, because one peer's operator can lift it.
    pub fn needs_no_approval(&self) -> bool {
        self.left_out.is_none() && self.handovers.latest() <= Some(self.handovers.approved)
    }

    /// Whether the latest handover has removed the chain from the cluster, and not just from this
    /// cosigner. A staged key may look the same: see [`Record::is_removed`].
    pub fn is_removed(&self) -> bool {
        let latest = self.handovers.held.last().filter(|it| it.number > self.handovers.approved);
        latest.is_some_and(|stop| stop.level == InactiveReason::LeftOut)
    }

    /// Records the removal of the chain as a handover of its own, whatever the state of `own` is.
    /// Its level is the laxest, so every other stop still shows.
    pub(super) fn remove_chain(&mut self, own: &Record) {
        self.left_out = None;
        if !own.is_removed() {
            // Staging takes a number even before it is held.
            let staging = if own.is_staged() { self.handovers.next_number() } else { 0 };
            self.handovers.impose_above(staging, InactiveReason::LeftOut);
        }
    }

    /// The number of the latest handover that keeps the key inactive.
    pub fn inactive_since(&self) -> Option<u64> {
        self.handovers.latest().max(self.left_out)
    }

    fn inactive_reason(&self, handover: Option<InactiveReason>) -> Option<InactiveReason> {
        handover.or(self.left_out.map(|_| InactiveReason::LeftOut))
    }

    /// Records what the local operator has changed in `record`. A stricter state is a new stop, and
    /// a laxer one approves the lifting of the stops that this cosigner holds.
    pub(super) fn follow(&mut self, record: &Record) {
        self.pauses.follow(record.configured_ceiling().map(Height::get));
        self.prune_pause_approval();

        // A suspension hides whether the key is also left out.
        let levels = [self.handovers.strictest(), self.handovers.strictest_unapproved()];
        let is_explained =
            levels.map(|level| self.inactive_reason(level)).contains(&record.inactive_reason());
        if record.suspended_at().is_some() || is_explained {
            return;
        }
        match record.inactive_reason() {
            Some(InactiveReason::HandedOver) => self.handovers.impose(InactiveReason::HandedOver),
            laxer => {
                self.handovers.approve(self.inactive_since().unwrap_or(0));
                self.take_back();
                if laxer.is_some() {
                    self.leave_out();
                }
            }
        }
    }

    pub(super) fn leave_out(&mut self) {
        self.left_out.get_or_insert(self.handovers.next_number());
    }

    /// Records that the chain is missing from this cosigner's settings.
    pub(super) fn drop_chain(&mut self) {
        // One operator can lift a suspension, and must not bring the chain back with that.
        if self.needs_no_approval() {
            self.leave_out();
        }
        self.is_dropped = true;
    }

    /// Ends what keeps the key inactive on this cosigner alone.
    const fn take_back(&mut self) {
        (self.left_out, self.is_dropped) = (None, false);
    }

    /// Returns `record` with this ledger, and with the state that follows from it.
    pub(super) fn applied_to(self, record: Record) -> Record {
        let ceiling = self.pauses.strictest().and_then(|height| Height::new(height).ok());
        let suspended = record.suspended_at().map(|_| InactiveReason::LeftOut);
        let reason = self.inactive_reason(self.handovers.strictest()).or(suspended);
        record.with_ceiling(ceiling).with_inactive_reason(reason).with_ledger(Some(self.into()))
    }
}

impl Record {
    /// The ledger of this record.
    #[doc(hidden)]
    pub fn ledger(&self) -> Ledger {
        let Some(stored) = self.stored_ledger() else { return legacy::ledger_of(self) };

        // The two differ after a torn write, or after a library user has called a setter.
        let mut ledger = Ledger::clone(stored);
        ledger.follow(self);
        ledger
    }

    /// Whether the cluster has removed the key's chain, and no activation has been approved since.
    #[doc(hidden)]
    pub fn is_removed(&self) -> bool {
        let ledger = self.ledger();
        let is_after_staging =
            ledger.handovers.latest() > ledger.handovers.contested.checked_add(1);
        ledger.is_removed() && (is_after_staging || !self.is_staged())
    }

    /// The record of a stale disk, without the approvals that have not led to a lifting.
    /// The cosigner may have run without them since, and reported a stop as final. If an approval
    /// has ended a stop that was only local, the merge restores it as it does for any active image.
    pub(crate) fn without_undecided_approvals(self) -> Self {
        let mut ledger = self.ledger();
        if !ledger.is_undecided() {
            return self;
        }

        ledger.pauses.approved = ledger.pauses.lifted;
        ledger.handovers.approved = ledger.handovers.lifted;
        ledger.applied_to(self)
    }

    /// Whether both records have the same stops, liftings and first uses.
    pub(crate) fn has_key_state_of(&self, other: &Self) -> bool {
        let state = |record: &Self| (record.ledger(), record.state(), record.resumed_through());
        state(self) == state(other)
    }
}
