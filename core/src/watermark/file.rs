//! The watermark file, which makes each record durable before anything is released for it (I3).
//!
//! The file has two slots that are written in turn. A write goes to the slot with the older record,
//! so the newer record survives until the write is durable. Records with an even sequence number go
//! to slot 0, and odd ones to slot 1. Non-consecutive sequence numbers mean damage, because a crash
//! cannot leave such a file (see `slot`).
//!
//! The file cannot detect that it was replaced by an older copy between two starts. That is the job
//! of the [boot record] and of state recovery (I8).
//!
//! [boot record]: crate::watermark::BootRecord

pub(super) mod repair;

use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use super::Epochs;
use super::boot_record::BootRecordSlot;
use super::create::{both_slots, replace};
use super::disk::{FileDisk, SlotDisk};
use super::fault::{Fault, FileError};
use super::pair::{check_owner, check_successor, newest, readable, slot_index};
use super::rule::{InactiveReason, Record};
use super::slot::{Stored, encode, file_name};
use super::transition::Transition;
use crate::fs;
use crate::types::{ChainId, Height, Hrs, KeyId, UnixMillis};

/// The open watermark file of one chain and key. It is locked, so no other process can open it.
#[derive(Debug)]
pub struct WatermarkFile<D: SlotDisk = FileDisk> {
    disk: D,
    path: PathBuf,
    name: String,
    current: Stored,
    /// Set as soon as the disk is known to be current (I8).
    boot_record: Option<BootRecordSlot>,
    /// True during a write, and after a failed one: the content of the disk is then unknown.
    poisoned: bool,
}

/// The receipt for a durable write that covers this height, round and step (I3). Only
/// [`WatermarkFile`] creates one, after the write has returned.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Watermarked {
    chain: ChainId,
    key: KeyId,
    hrs: Option<Hrs>,
    seq: u64,
    revision: u64,
}

impl WatermarkFile {
    /// Creates the file of a chain and key. It is complete and durable before it gets its name, so
    /// a crash leaves either the whole file or none.
    ///
    /// # Errors
    /// [`FileError`] if the file exists, or on an I/O error.
    pub fn create(
        dir: &Path,
        chain: &ChainId,
        key: &KeyId,
        record: &Record,
    ) -> Result<(), FileError> {
        Self::create_after(dir, chain, key, record, 0)
    }

    /// Like [`Self::create`], but with sequence numbers above `after`, which a lost file may have
    /// reached.
    ///
    /// # Errors
    /// [`FileError`] as for [`Self::create`].
    pub fn create_after(
        dir: &Path,
        chain: &ChainId,
        key: &KeyId,
        record: &Record,
        after: u64,
    ) -> Result<(), FileError> {
        let path = dir.join(file_name(chain, key));
        let created = both_slots(after, chain, key, record).and_then(|content| {
            fs::create(&path, &content).map_err(|source| match source.kind() {
                ErrorKind::AlreadyExists => Fault::Exists,
                _ => Fault::Io { action: "create", source },
            })
        });
        created.map_err(|fault| FileError::new(&path, fault))
    }

    /// Forgets what was signed (`state reset`). Replaces the record, intact or damaged, with that
    /// of a key that has never signed and has no ceiling. This is the only exception to I2: nothing
    /// else lowers a watermark. The caller guarantees that no earlier signature of the key matters
    /// any more.
    ///
    /// # Errors
    /// [`FileError`] if the file is missing, belongs to another chain or key, or is already open,
    /// or on an I/O error.
    pub fn reset(
        dir: &Path,
        chain: &ChainId,
        key: &KeyId,
        now: UnixMillis,
    ) -> Result<(), FileError> {
        Self::reset_to(dir, chain, key, &Record::never_signed(now))
    }

    fn reset_to(
        dir: &Path,
        chain: &ChainId,
        key: &KeyId,
        record: &Record,
    ) -> Result<(), FileError> {
        let path = dir.join(file_name(chain, key));
        let mut disk = FileDisk::open(&path)?;
        let content = disk.read().map_err(Fault::io("read"));

        content
            .and_then(|content| readable(&content, chain, key))
            .and_then(|old| {
                // Retired share generations stay retired in the restarted network, because their
                // holders are still not the current ones.
                let min_generation =
                    old.iter().map(|stored| stored.record.min_generation()).fold(0, u32::max);
                replace(
                    &path,
                    &old,
                    0,
                    chain,
                    key,
                    &record.clone().with_min_generation(min_generation),
                )
            })
            .map_err(|fault| FileError::new(&path, fault))
    }

    /// Opens and locks the file of a chain and key, and makes its record durable.
    ///
    /// # Errors
    /// [`FileError`] if the file is missing, damaged, already open, accessible to other users or
    /// not writable, or if it belongs to another chain or key.
    pub fn open(
        dir: &Path,
        chain: &ChainId,
        key: &KeyId,
    ) -> Result<(Self, Record, Watermarked), FileError> {
        let path = dir.join(file_name(chain, key));
        let disk = FileDisk::open(&path)?;
        Self::open_on(disk, &path, chain, key)
    }
}

impl<D: SlotDisk> WatermarkFile<D> {
    /// Like [`WatermarkFile::open`], but on any disk. `path` is used only in errors.
    ///
    /// # Errors
    /// [`FileError`] as for [`WatermarkFile::open`].
    pub fn open_on(
        mut disk: D,
        path: &Path,
        chain: &ChainId,
        key: &KeyId,
    ) -> Result<(Self, Record, Watermarked), FileError> {
        let error = |fault| FileError::new(path, fault);
        let current = read_newest(&mut disk, chain, key).map_err(error)?;

        let record = current.record.clone();
        let path = path.to_owned();
        let name = current.file_name();
        let mut file = Self { disk, path, name, current, boot_record: None, poisoned: false };

        // Write the record again: it may have been read from the page cache after a write that
        // never reached the disk.
        let receipt = file.persist(&record).map_err(error)?;
        Ok((file, record, receipt))
    }

    /// Notes the last write and every later write in the boot record (I8). Call this only if the
    /// disk is known to be current. The rewrite during opening proves nothing, so it is not noted
    /// before this call.
    ///
    /// # Errors
    /// [`FileError`] if the slot belongs to another file or cannot be written. Every later write
    /// then fails, too.
    pub fn prove(&mut self, slot: BootRecordSlot) -> Result<(), FileError> {
        self.set_boot_record(slot).map_err(|fault| FileError::new(&self.path, fault))
    }

    /// Writes a record, which is durable when this returns. The file's ceiling is never lifted,
    /// regardless of the record's ceiling, because neither signing nor raising may lift it. A
    /// handover is not kept in that way: a caller that writes an active record after a handover
    /// must know what was signed since.
    ///
    /// # Errors
    /// [`FileError`] if the record is lower than the current one, or has other content at an equal
    /// height, round and step; nothing is written then. Also if the write fails or the file is no
    /// longer in its place; every later write then fails, too.
    pub fn write(&mut self, record: &Record) -> Result<Watermarked, FileError> {
        self.advance(&record.clone().keeping_limits_of(&self.current.record))
    }

    /// Writes the result of a transition, which is durable when this returns.
    ///
    /// # Errors
    /// [`FileError`] as for [`Self::write`]. A reset lowers the watermark, so it needs
    /// [`WatermarkFile::replace`].
    pub fn commit(&mut self, transition: &Transition) -> Result<Watermarked, FileError> {
        let receipt = self.advance(&transition.applied_to(&self.current.record))?;
        Ok(Watermarked { revision: transition.revision, ..receipt })
    }

    fn advance(&mut self, record: &Record) -> Result<Watermarked, FileError> {
        let current = &self.current.record;
        let limits_changed = (record.configured_ceiling(), record.inactive_reason())
            != (current.configured_ceiling(), current.inactive_reason())
            || record.stored_ledger() != current.stored_ledger();

        check_successor(current, record)
            .and_then(|()| if limits_changed { self.persist(record).map(drop) } else { Ok(()) })
            // A changed ceiling or handover is written twice, so that losing one slot does not
            // bring the previous value back.
            .and_then(|()| self.persist(record))
            .map_err(|fault| FileError::new(&self.path, fault))
    }

    /// Sets or removes the height above which nothing is signed. It is durable when this returns,
    /// and written to both slots, so that the loss of one slot does not remove it.
    ///
    /// # Errors
    /// [`FileError`] if a write fails, as for [`Self::write`].
    pub fn set_ceiling(&mut self, ceiling: Option<Height>) -> Result<(), FileError> {
        self.persist_in_both_slots(&self.current.record.clone().with_ceiling(ceiling))
    }

    /// Marks the key as inactive because another signer may take over, or as active with `None`. An
    /// inactive key signs nothing until this method or [`Self::write`] activates it, and that
    /// caller must know what was signed since. The configured ceiling is kept. The change is
    /// durable and in both slots when this returns.
    ///
    /// # Errors
    /// [`FileError`] if a write fails, as for [`Self::write`].
    pub fn set_elsewhere(&mut self, reason: Option<InactiveReason>) -> Result<(), FileError> {
        self.persist_in_both_slots(&self.current.record.clone().with_inactive_reason(reason))
    }

    fn persist_in_both_slots(&mut self, record: &Record) -> Result<(), FileError> {
        // A setter has no clock, and the previous epoch would make a new limit look old.
        let record = record.clone().with_epochs(Epochs::NONE);
        let result = self.persist(&record).and_then(|_| self.persist(&record));
        result.map(|_| ()).map_err(|fault| FileError::new(&self.path, fault))
    }

    /// The name of the file, as in a boot record.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// The last record known to be durable.
    pub const fn record(&self) -> &Record {
        &self.current.record
    }

    /// Sequence number of the last write known to be durable.
    pub const fn seq(&self) -> u64 {
        self.current.seq
    }

    /// Makes every later write to the boot record fail.
    #[cfg(test)]
    pub(super) fn break_boot_record(&mut self) {
        self.boot_record = self.boot_record.take().map(BootRecordSlot::broken);
    }

    fn set_boot_record(&mut self, mut slot: BootRecordSlot) -> Result<(), Fault> {
        if self.poisoned {
            return Err(Fault::Poisoned);
        }

        self.poisoned = true;
        if slot.name() != self.name {
            return Err(Fault::OtherWitness { found: slot.name().to_owned() });
        }
        slot.note(self.current.seq).map_err(|source| Fault::Witness { source })?;

        self.boot_record = Some(slot);
        self.poisoned = false;
        Ok(())
    }

    /// Writes the disk, then the boot record, and then returns the receipt (I3, I8). If the boot
    /// record came first, a process killed between the two writes would need state recovery at its
    /// next start. If the receipt came first, the boot record could prove a disk that has lost a
    /// signed record.
    fn persist(&mut self, record: &Record) -> Result<Watermarked, Fault> {
        if self.poisoned {
            return Err(Fault::Poisoned);
        }

        // The next record goes to the slot that holds the older one.
        let seq = self.current.seq.checked_add(1).ok_or(Fault::SequenceExhausted)?;
        let next = Stored { seq, record: record.clone(), ..self.current.clone() };
        let slot = encode(&next)?;

        // A failure from here on leaves the file poisoned: it refuses every later write.
        self.poisoned = true;
        self.disk.write_slot(slot_index(seq), &slot).map_err(Fault::io("write"))?;
        if !self.disk.is_in_place().map_err(Fault::io("inspect"))? {
            return Err(Fault::Moved);
        }

        if let Some(boot_record) = &mut self.boot_record {
            boot_record.note(seq).map_err(|source| Fault::Witness { source })?;
        }

        self.poisoned = false;
        self.current = next;
        Ok(Watermarked::from_stored(&self.current))
    }
}

/// Reads the newest record of an intact file, and checks that it belongs to this chain and key.
fn read_newest(disk: &mut impl SlotDisk, chain: &ChainId, key: &KeyId) -> Result<Stored, Fault> {
    let stored = newest(&disk.read().map_err(Fault::io("read"))?)?;
    check_owner(&stored, chain, key)?;
    Ok(stored)
}

impl Watermarked {
    pub(crate) const fn chain(&self) -> &ChainId {
        &self.chain
    }

    pub(crate) const fn revision(&self) -> u64 {
        self.revision
    }

    /// Whether the write covers this height, round and step of this chain and key.
    pub fn covers(&self, chain: &ChainId, key: &KeyId, hrs: Hrs) -> bool {
        self.chain == *chain && self.key == *key && self.hrs.is_some_and(|written| hrs <= written)
    }

    /// Height, round and step written, `None` if the key has never signed.
    pub const fn hrs(&self) -> Option<Hrs> {
        self.hrs
    }

    /// Sequence number of the write.
    pub const fn seq(&self) -> u64 {
        self.seq
    }

    fn from_stored(stored: &Stored) -> Self {
        let Stored { chain, key, seq, record } = stored;
        Self { chain: chain.clone(), key: *key, hrs: record.hrs(), seq: *seq, revision: 0 }
    }
}
