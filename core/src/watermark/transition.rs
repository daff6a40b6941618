//! The state machine of a key: the one function that changes a [`KeyState`].
//!
//! Start-up, state recovery, resharing and every command describe what has happened as a
//! [`KeyEvent`]. [`transition`] turns it into a [`Refusal`], or into a [`Transition`] that the
//! caller writes to the watermark file. The function is pure, so the model and the simulation run
//! it, too.
//!
//! Besides the key state, an event can change the record's watermark and its [limits].
//!
//! The function judges only the values that it is given. The caller must ensure that its disk was
//! not rolled back (I8), that enough peers have answered, and that the operator has confirmed a
//! command.
//!
//! [limits]: crate::watermark::Record#limits

mod cluster_recovery;
mod commands;
mod connected;
mod peers;
mod provision;
mod suspension;
#[cfg(test)]
mod tests;

use super::key_state::KeyState;
use super::ledger::{Ledger, Round, Source, legacy};
use super::merge::merge;
use super::peer_report::PeerReport;
use super::rule::{InactiveReason, Mark, Record};
use crate::privval::Fields;
use crate::types::{Height, Hrs, Threshold, UnixMillis};
pub use cluster_recovery::recover_key;
pub use connected::{bind, converge, execute};

/// Something that can change the state of a key on one cosigner.
#[derive(Clone, Copy, Debug)]
pub enum KeyEvent<'a> {
    /// `state ceiling`, `chain pause` and `resume` set or remove the ceiling.
    SetCeiling(Option<Height>),
    /// `chain export`, `state export` and `share export` give the key to another signer.
    HandOver,
    /// `state raise`: the operator says that no signer has signed above this height.
    Raise(Height, FileCondition),
    /// `state import`: the operator gives the last signature of another signer, if it has one.
    Import(Option<&'a Mark>),
    /// `state reset` forgets all signatures, for a test network that restarts.
    Reset,
    /// Enough operators have approved the last signature of the previous signer (`begin`).
    Activate {
        /// That signature.
        last: &'a Mark,
        /// The records of the peers that are already active.
        active: &'a [PeerReport],
    },
    /// The chain has a foreign vote: one by this key that the cosigners did not sign.
    Suspend(&'a Fields),
    /// `resume`: the other signer has stopped, and has signed nothing above this height.
    Resume(Height),
    /// The cosigner starts or reloads without the chain in its settings.
    LeaveOut,
    /// Peers report their records of a chain that this cosigner serves, in a state recovery or a
    /// reshare.
    Recover(Reports<'a>),
    /// Peers report their records in a state recovery, for a chain that this cosigner does not
    /// serve.
    RecoverUnserved(Reports<'a>),
    /// Stores the result of [`Self::RecoverUnserved`] in a file that may have changed since.
    StoreUnserved {
        /// That result.
        learnt: &'a Transition,
        /// Whether the file is damaged.
        is_damaged: bool,
    },
    /// Peers with a current disk report that they are active, and this cosigner is not.
    Follow(Reports<'a>),
    /// A chain is added to a stopped home that already has a watermark for its key.
    AddChain {
        /// The initial record that the operator asks for, if any.
        first: Option<&'a Record>,
        /// The lowest generation of shares that may still be used.
        min_generation: u32,
    },
    /// A running cosigner gets a key that is not in its member list, but has a watermark for it.
    AddKey {
        /// The initial record that the operators have approved.
        first: &'a Record,
        /// Whether these are the first shares of the key.
        is_first_generation: bool,
        /// The lowest generation of shares that may still be used.
        min_generation: u32,
    },
    /// A reshare delivers the share holders' records of a chain that this cosigner does not serve.
    JoinHolders {
        /// Their records.
        records: &'a [Record],
        /// The threshold of the key.
        threshold: Threshold,
        /// The lowest generation of shares that may still be used.
        min_generation: u32,
        /// Whether this cosigner had a share before.
        has_share: bool,
    },
}

/// What peers report about one key.
#[derive(Clone, Copy, Debug)]
pub struct Reports<'a> {
    /// One record from each peer.
    pub peer_reports: &'a [PeerReport],
    /// The threshold of the key, which says how many peers must agree on a limit.
    pub threshold: Threshold,
    /// The lowest generation of shares that may still be used, regardless of the reports.
    pub min_generation: u32,
}

/// What is known about a watermark file before `state raise` replaces it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FileCondition {
    /// It is current, or a state recovery will check it at the next start.
    Current,
    /// Nothing has checked it since the machine booted.
    Unverified,
    /// It has been rolled back.
    RolledBack,
    /// It cannot be read completely.
    Damaged,
}

/// Why an event does not apply to a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    /// The event needs a record, and none can be read.
    #[error("the watermark is missing or cannot be read")]
    NoRecord,
    /// The key is staged, so its last signature is unknown here.
    #[error("the key is staged")]
    Staged,
    /// The key is staged, left out, handed over or suspended.
    #[error("the key is not active")]
    Inactive,
    /// A staged, left-out or handed-over key cannot be resumed.
    #[error("the key is not suspended")]
    NotSuspended,
    /// The event would activate a key that is already active.
    #[error("the key is already active")]
    AlreadyActive,
    /// The event would not raise the watermark, which is at the given position. Only a reset may
    /// lower it (I2).
    #[error("the watermark is already at {0}")]
    NotHigher(Hrs),
    /// A state without a signature does not show that another signer has left the key unused.
    #[error("the state says that the key has never signed")]
    NeverSigned,
    /// Too few peers are active to show that no other signer has the key.
    #[error("too few other cosigners are active")]
    TooFewActive,
}

/// The next record of a key. Only [`transition`] and the double-sign rule create one.
///
/// ```
/// # use cosigner_core::types::UnixMillis;
/// # use cosigner_core::watermark::{KeyEvent, Record, Transition, transition};
/// let record = Record::never_signed(UnixMillis(0));
/// let next: Transition = transition(Some(&record), KeyEvent::HandOver, UnixMillis(0)).unwrap();
/// ```
/// ```compile_fail
/// # use cosigner_core::types::UnixMillis;
/// # use cosigner_core::watermark::{Record, Transition};
/// let record = Record::never_signed(UnixMillis(0));
/// let next: Transition = Transition::of_vote(record);
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
#[must_use = "a transition takes effect only when it is written"]
pub struct Transition {
    record: Record,
    pub(super) lifts: LiftedLimits,
    /// Numbers the changes of a running cosigner, so that a receipt can name one. 0 for a vote.
    pub(super) revision: u64,
}

/// The limits that an event may lift or lower. All others only tighten.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LiftedLimits {
    Nothing,
    Ceiling,
    CeilingAndWatermark,
    Generation,
}

impl Transition {
    /// The record after a vote that the double-sign rule has permitted.
    pub(crate) const fn of_vote(record: Record) -> Self {
        Self { record, lifts: LiftedLimits::Nothing, revision: 0 }
    }

    pub(crate) const fn with_revision(mut self, revision: u64) -> Self {
        self.revision = revision;
        self
    }

    /// The same transition, with a watermark that also covers `marks`.
    pub(crate) fn raised_to(self, marks: &[Mark], now: UnixMillis) -> Self {
        let raised = merge(Some(&self.record), marks.iter().map(Some), now);
        Self { record: raised.unwrap_or(self.record), ..self }
    }

    /// The next record.
    pub const fn record(&self) -> &Record {
        &self.record
    }

    /// Whether a writer may skip this transition and write only a later one. A transition that
    /// lifts a limit must be written itself, because every other write keeps the stored limit. So
    /// must a command, because its reply waits for the receipt.
    pub fn may_be_skipped(&self) -> bool {
        self.lifts == LiftedLimits::Nothing && self.revision == 0
    }

    /// The same transition for a file that may have missed a resume. Its pause is unapproved
    /// afterwards, unless the transition is the operator's own choice of a ceiling.
    #[doc(hidden)]
    pub fn doubting_pause(&self) -> Self {
        let ledger = self.record.ledger();
        if self.lifts == LiftedLimits::Ceiling || ledger.pause_approval.is_none() {
            return self.clone();
        }
        let ledger = Ledger { pause_approval: None, ..ledger };
        Self { record: self.record.clone().with_ledger(Some(ledger.into())), ..*self }
    }

    /// The next record, with the limits of `current` that are not lifted.
    pub(super) fn applied_to(&self, current: &Record) -> Record {
        match self.lifts {
            LiftedLimits::Nothing => self.record.clone().keeping_limits_of(current),
            LiftedLimits::Generation => {
                self.record.clone().keeping_limits_of(&current.clone().without_min_generation())
            }
            LiftedLimits::Ceiling | LiftedLimits::CeilingAndWatermark => {
                self.record.clone().with_min_generation(current.min_generation())
            }
        }
    }
}

/// Ends the approval of a pause that may have been lifted. The pause itself stays.
#[doc(hidden)]
pub fn doubt_pause(own: &Record) -> Transition {
    Transition { record: own.clone(), lifts: LiftedLimits::Nothing, revision: 0 }.doubting_pause()
}

/// Applies an event to the record of a key. `own` is `None` if no record can be read.
///
/// No event lowers the minimum share generation, and only [`KeyEvent::Reset`] lowers the watermark.
/// A stop ends only on an operator's command, here or on enough peers.
///
/// # Errors
/// [`Refusal`] if the event does not apply to the key in its current state.
pub fn transition(
    own: Option<&Record>,
    event: KeyEvent<'_>,
    now: UnixMillis,
) -> Result<Transition, Refusal> {
    let existing = own.ok_or(Refusal::NoRecord);
    let record = match event {
        KeyEvent::SetCeiling(ceiling) => commands::set_ceiling(existing?, ceiling)?,
        KeyEvent::HandOver => commands::hand_over(existing?)?,
        KeyEvent::Raise(height, file) => commands::raise(own, height, file, now)?,
        KeyEvent::Import(last) => commands::import(existing?, last, now)?,
        KeyEvent::Reset => commands::reset(own, now)?,
        KeyEvent::Activate { last, active } => commands::activate(existing?, last, active, now)?,
        KeyEvent::Suspend(vote) => suspension::suspend(existing?, vote, now)?,
        KeyEvent::Resume(height) => suspension::resume(existing?, height, now)?,
        KeyEvent::LeaveOut => commands::leave_out(existing?),
        KeyEvent::Recover(reports) => Round::new(reports, Source::Recovery).merge(own, now),
        KeyEvent::RecoverUnserved(reports) => Round::new(reports, Source::Unserved).merge(own, now),
        KeyEvent::StoreUnserved { learnt, is_damaged } => {
            peers::store_unserved(own, learnt.record(), is_damaged)
        }
        KeyEvent::Follow(reports) => peers::activate_from_peers(existing?, reports, now)?,
        KeyEvent::AddChain { first, min_generation } => {
            provision::add_chain(existing?, first).with_min_generation(min_generation)
        }
        KeyEvent::AddKey { first, is_first_generation, min_generation } => {
            provision::add_key(existing?, first, is_first_generation, now)
                .with_min_generation(min_generation)
        }
        KeyEvent::JoinHolders { records, threshold, min_generation, has_share } => {
            provision::join_holders(own, records, threshold, has_share, now)
                .with_min_generation(min_generation)
        }
    };

    let peers = peer_records(event);
    let lifts = match event {
        KeyEvent::Reset => LiftedLimits::CeilingAndWatermark,
        KeyEvent::SetCeiling(_) => LiftedLimits::Ceiling,
        _ if peers.is_some() => LiftedLimits::Ceiling,
        _ => LiftedLimits::Nothing,
    };

    let mut next = Transition { record, lifts, revision: 0 };
    if let Some(own) = own {
        next.record = next.applied_to(own);
        if peers.is_none() {
            next.record = cluster_recovery::keep_stop(own, next.record, event)?;
            next.record = enter_in_ledger(own, next.record, event);
        }
    }

    let epochs = legacy::epochs_after(own, &next.record, event, &peers.unwrap_or_default(), now);
    next.record = without_implied_ledger(own, next.record.with_epochs(epochs));
    Ok(next)
}

/// The records that an event merges. `None` for an event that comes from this cosigner alone.
fn peer_records(event: KeyEvent<'_>) -> Option<Vec<&Record>> {
    match event {
        KeyEvent::Recover(reports)
        | KeyEvent::RecoverUnserved(reports)
        | KeyEvent::Follow(reports) => {
            Some(reports.peer_reports.iter().map(|peer| &peer.record).collect())
        }
        KeyEvent::StoreUnserved { learnt, .. } => Some(vec![learnt.record()]),
        KeyEvent::JoinHolders { records, .. } => Some(records.iter().collect()),
        _ => None,
    }
}

/// Records the stops that a local event has imposed, and the liftings that it has approved.
fn enter_in_ledger(own: &Record, next: Record, event: KeyEvent<'_>) -> Record {
    let next = suspension::after_command(own, next, event);
    let mut ledger = own.ledger();

    // One operator's `resume` reaches all cosigners, so it must not approve anything.
    if matches!(event, KeyEvent::Resume(_)) && own.suspended_at().is_some() {
        return ledger.applied_to(next);
    }

    ledger.follow(&next);
    legacy::date_approvals(&mut ledger, own);
    match event {
        KeyEvent::SetCeiling(Some(ceiling)) => ledger.impose_pause(ceiling.get()),
        KeyEvent::HandOver => ledger.handovers.impose(InactiveReason::HandedOver),
        KeyEvent::Reset => ledger.forget_heights(),
        KeyEvent::LeaveOut => ledger.drop_chain(),
        _ if own.state().is_active() && next.state() == KeyState::LeftOut => ledger.leave_out(),
        _ => {}
    }
    next.with_ledger(Some(ledger.into()))
}

/// A key that has never been stopped stores no ledger.
pub(super) fn without_implied_ledger(own: Option<&Record>, next: Record) -> Record {
    let bare = next.clone().with_ledger(None);
    let is_implied =
        own.and_then(Record::stored_ledger).is_none() && bare.ledger() == next.ledger();
    if is_implied { bare } else { next }
}
