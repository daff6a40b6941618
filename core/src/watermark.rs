//! The double-sign rule, and the file that records what was signed.
//!
//! [`decide`] is the rule: a pure function of the record, the request and the time. The
//! [`WatermarkFile`] stores the record. Each record is on disk before anything is released for it.
//! The [`Watermarked`] receipt proves that (I3), and only the file can create one. Signatures are
//! not stored here.
//!
//! The file alone cannot show that its disk was rolled back. The [`BootRecord`] detects that within
//! one boot. If the disk is not proven current, state recovery uses [`merge`] to compute the new
//! record from the peers' reports (I8).
//!
//! A record also holds the [`KeyState`], which says whether the key may be used at all. It changes
//! through [`transition`]. The setters of [`Record`] and the methods that write a bare record are
//! part of the released library, so they stay public. `clippy.toml` forbids them outside this
//! module.

#![allow(clippy::disallowed_methods)]
#![cfg_attr(not(test), deny(clippy::disallowed_types))]

mod boot_record;
#[cfg(test)]
mod boot_record_tests;
mod create;
mod denial;
mod disk;
mod fault;
mod file;
#[cfg(test)]
mod file_tests;
mod inspect;
mod key_state;
#[doc(hidden)]
pub mod ledger;
mod merge;
mod observed_height;
mod pair;
mod peer_report;
#[cfg(test)]
mod repair_tests;
mod rule;
#[cfg(test)]
mod rule_tests;
mod slot;
#[cfg(test)]
mod slot_tests;
mod transition;

use crate::types::{Hrs, Round, Step};

#[cfg(fuzzing)]
#[doc(hidden)]
pub use boot_record::fuzz_boot_record;
pub use boot_record::{
    BootId, BootRecord, BootRecordContent, BootRecordError, BootRecordLock, BootRecordSlot,
    Sharing, Tag, Unproven,
};
pub use denial::Denial;
pub use disk::{FileDisk, SlotDisk};
pub use fault::{Fault, FileError};
pub use file::repair::{Opened, ReadFile, Repair, sequence_at};
pub use file::{WatermarkFile, Watermarked};
pub use inspect::{list, peek};
pub use key_state::{KeyState, KeyUse};
pub use ledger::legacy::{Epoch, Epochs};
#[doc(hidden)]
pub use merge::holders_stopped_alone;
pub use merge::{has_unconfirmed_limit, highest, merge, merge_records};
pub use observed_height::ObservedHeight;
pub use peer_report::PeerReport;
pub use rule::{Decision, InactiveReason, JumpLimit, MAX_CREDIT, Mark, Record, decide};
pub use slot::{SLOT_BYTES, Stored, file_name};
pub use transition::{FileCondition, KeyEvent, Refusal, Reports, Transition, transition};
#[doc(hidden)]
pub use transition::{bind, converge, doubt_pause, execute, recover_key};

// The names that earlier releases used. See `deprecated.rs`.
#[doc(hidden)]
pub use transition::KeyEvent as Event;
#[doc(hidden)]
pub use {boot_record::BootRecordError as WitnessError, rule::InactiveReason as Elsewhere};

#[doc(hidden)]
#[deprecated(note = "renamed to `BootRecord`")]
pub type Witness = BootRecord;

#[doc(hidden)]
#[deprecated(note = "renamed to `BootRecordLock`")]
pub type Witnessing = BootRecordLock;

#[doc(hidden)]
#[deprecated(note = "renamed to `BootRecordSlot`")]
pub type WitnessSlot = BootRecordSlot;

#[doc(hidden)]
#[deprecated(note = "renamed to `Repair`")]
pub type Mend = Repair;

#[doc(hidden)]
#[deprecated(note = "renamed to `PeerReport`")]
pub type Told = PeerReport;

#[doc(hidden)]
#[deprecated(note = "renamed to `ObservedHeight`")]
pub type Sighting = ObservedHeight;

#[doc(hidden)]
#[deprecated(note = "renamed to `merge`")]
#[must_use]
pub fn adopt<'m>(
    own: Option<&'m Record>,
    reported: impl IntoIterator<Item = Option<&'m Mark>>,
    now: crate::types::UnixMillis,
) -> Option<Record> {
    merge(own, reported, now)
}

/// Whether `hrs` is a height that an operator has set, as [`Record::floor`] writes it, rather than
/// the position of a signature.
#[doc(hidden)]
pub fn is_floor(hrs: Hrs) -> bool {
    hrs.round == Round::MAX && hrs.step == Step::Precommit
}
