//! Opens a watermark file without writing it, and repairs or replaces a damaged one.
//!
//! The file keeps its record in two slots. A repair never goes below a slot that can still be read
//! (I2), and keeps that slot's ceiling. It cannot know what a lost slot held, so the caller must
//! supply a record that covers every signature.
//!
//! Sequence numbers matter too, because the [boot record] treats a lower number on disk as a
//! rollback.
//!
//! [boot record]: crate::watermark::BootRecord

use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use super::{WatermarkFile, Watermarked, read_newest};
use crate::types::{ChainId, Height, KeyId, UnixMillis};
use crate::watermark::create;
use crate::watermark::disk::{FileDisk, SlotDisk as _};
use crate::watermark::fault::{Fault, FileError};
use crate::watermark::merge::merge;
use crate::watermark::pair::{check_owner, check_successor, newest, readable};
use crate::watermark::rule::Record;
use crate::watermark::slot::{Stored, file_name};
use crate::watermark::transition::{LiftedLimits, Transition};

/// A watermark file opened by a cosigner that can ask its peers for a lost record (I8).
#[derive(Debug)]
pub enum Opened {
    /// The file is intact.
    Whole(ReadFile),
    /// One or both slots are lost.
    Damaged {
        /// The highest record that can still be read. The lost one may have been higher.
        best: Option<Record>,
        /// The handle that rewrites the file.
        mend: Repair,
    },
}

/// A damaged file. It is locked, so no other process can open it.
#[derive(Debug)]
pub struct Repair {
    path: PathBuf,
    disk: FileDisk,
    chain: ChainId,
    key: KeyId,
    readable: Vec<Stored>,
}

/// An intact file that is locked and read, but not yet written. Startup must first compare its
/// sequence number with the boot record (I8), because each write would raise that number.
#[derive(Debug)]
pub struct ReadFile {
    path: PathBuf,
    disk: FileDisk,
    stored: Stored,
}

/// A sequence number above any that a file can have reached by `time`. A file cannot be written
/// more than once per microsecond.
#[must_use]
pub const fn sequence_at(time: UnixMillis) -> u64 {
    time.0.saturating_mul(1000)
}

impl Opened {
    fn into_repair(self) -> Repair {
        match self {
            Self::Whole(file) => file.into_repair(),
            Self::Damaged { mend: repair, .. } => repair,
        }
    }
}

impl ReadFile {
    /// The record in the file, which may not be durable yet.
    pub const fn record(&self) -> &Record {
        &self.stored.record
    }

    /// Makes the record durable and opens the file for writing.
    ///
    /// # Errors
    /// [`FileError`] as for [`WatermarkFile::open`].
    pub fn begin(self) -> Result<(WatermarkFile, Record, Watermarked), FileError> {
        let Self { path, disk, stored } = self;
        WatermarkFile::open_on(disk, &path, &stored.chain, &stored.key)
    }

    /// Like [`Self::begin`], for a file that may be a stale copy. Its sequence numbers continue
    /// above [`sequence_at`] for `now`. Every copy that was written earlier then has lower numbers,
    /// even if it was written more often.
    ///
    /// # Errors
    /// [`FileError`] as for [`WatermarkFile::open`].
    pub fn begin_after(
        self,
        now: UnixMillis,
    ) -> Result<(WatermarkFile, Record, Watermarked), FileError> {
        let path = self.path.clone();
        let record = self.stored.record.clone();
        let chain = self.stored.chain.clone();
        let key = self.stored.key;

        let result = self.into_repair().persist(&record, sequence_at(now));
        match result {
            // A full disk has no room for a replacement, but the existing file is still writable.
            Err(FileError { fault: Fault::Io { source, .. }, .. })
                if source.kind() == ErrorKind::StorageFull => {}
            result => result?,
        }

        WatermarkFile::open_on(FileDisk::open(&path)?, &path, &chain, &key)
    }

    fn into_repair(self) -> Repair {
        let Self { path, disk, stored } = self;
        Repair { path, disk, chain: stored.chain.clone(), key: stored.key, readable: vec![stored] }
    }
}

impl WatermarkFile {
    /// Locks and reads the file of a chain and key as [`Self::read`] does. Also accepts a damaged
    /// file, if a record from the peers can repair it.
    ///
    /// # Errors
    /// [`FileError`] if the file is missing, already open, accessible to other users or not
    /// writable. Also if it belongs to another chain or key, has another format version, or
    /// contradicts itself.
    pub fn open_for_recovery(
        dir: &Path,
        chain: &ChainId,
        key: &KeyId,
    ) -> Result<Opened, FileError> {
        let path = dir.join(file_name(chain, key));
        let mut disk = FileDisk::open(&path)?;
        let error = |fault| FileError::new(&path, fault);
        let content = disk.read().map_err(Fault::io("read")).map_err(error)?;

        match newest(&content) {
            Ok(stored) => {
                check_owner(&stored, chain, key).map_err(error)?;
                Ok(Opened::Whole(ReadFile { path, disk, stored }))
            }
            Err(
                Fault::Length { .. }
                | Fault::BothSlotsDamaged
                | Fault::OneSlotDamaged { .. }
                | Fault::SequenceGap { .. },
            ) => {
                let readable = readable(&content, chain, key).map_err(error)?;
                let repair = Repair { path, disk, chain: chain.clone(), key: *key, readable };
                Ok(Opened::Damaged { best: repair.highest_readable(), mend: repair })
            }
            // The file contradicts itself: its record must not be replaced.
            Err(other) => Err(error(other)),
        }
    }

    /// Locks and reads the file of a chain and key. Writes nothing yet.
    ///
    /// # Errors
    /// [`FileError`] as for [`Self::open`].
    pub fn read(dir: &Path, chain: &ChainId, key: &KeyId) -> Result<ReadFile, FileError> {
        let path = dir.join(file_name(chain, key));
        let mut disk = FileDisk::open(&path)?;
        let stored = read_newest(&mut disk, chain, key);
        let stored = stored.map_err(|fault| FileError::new(&path, fault))?;
        Ok(ReadFile { path, disk, stored })
    }

    /// Replaces the record of a damaged file (`state raise`). The caller guarantees that nothing
    /// above the new record was signed. The lowest ceiling that can still be read is kept.
    ///
    /// # Errors
    /// [`FileError`] if the file is intact or already open, or belongs to another chain or key.
    /// Also if a readable slot is higher than the new record (I2), or on an I/O error.
    pub fn repair(
        dir: &Path,
        chain: &ChainId,
        key: &KeyId,
        record: &Record,
    ) -> Result<(), FileError> {
        match Self::open_for_recovery(dir, chain, key)? {
            Opened::Whole(file) => Err(FileError::new(&file.path, Fault::NotDamaged)),
            Opened::Damaged { mend: repair, .. } => repair.persist(record, 0),
        }
    }

    /// Replaces the record of an intact or damaged file, as [`Self::write`] and [`Self::repair`]
    /// do. The new sequence numbers are above `after`, the highest number that the file has reached
    /// in this boot. The caller guarantees that nothing above the new record was signed, so any
    /// writes that the disk has lost no longer matter.
    ///
    /// # Errors
    /// [`FileError`] as for [`Self::write`] and [`Self::repair`].
    pub fn raise(
        dir: &Path,
        chain: &ChainId,
        key: &KeyId,
        record: &Record,
        after: u64,
    ) -> Result<(), FileError> {
        Self::open_for_recovery(dir, chain, key)?.into_repair().persist(record, after)
    }

    /// Replaces an intact or damaged file with the result of [`KeyEvent::Raise`] or
    /// [`KeyEvent::Reset`]. A raised file gets sequence numbers above `after`.
    ///
    /// [`KeyEvent::Raise`]: crate::watermark::KeyEvent::Raise
    /// [`KeyEvent::Reset`]: crate::watermark::KeyEvent::Reset
    ///
    /// # Errors
    /// [`FileError`] as for [`Self::raise`] and [`Self::reset`].
    pub fn replace(
        dir: &Path,
        chain: &ChainId,
        key: &KeyId,
        transition: &Transition,
        after: u64,
    ) -> Result<(), FileError> {
        let record = transition.record();
        match transition.lifts {
            LiftedLimits::CeilingAndWatermark => Self::reset_to(dir, chain, key, record),
            LiftedLimits::Generation => {
                let mut repair = Self::open_for_recovery(dir, chain, key)?.into_repair();
                for stored in &mut repair.readable {
                    stored.record = stored.record.clone().without_min_generation();
                }
                repair.persist(record, after)
            }
            LiftedLimits::Nothing | LiftedLimits::Ceiling => {
                Self::raise(dir, chain, key, record, after)
            }
        }
    }

    /// [`Self::open_for_recovery`] by its name in 0.1.0.
    #[doc(hidden)]
    #[deprecated(note = "renamed to `open_for_recovery`")]
    pub fn open_for_fence(dir: &Path, chain: &ChainId, key: &KeyId) -> Result<Opened, FileError> {
        Self::open_for_recovery(dir, chain, key)
    }

    /// [`Self::repair`] by its name in 0.1.0.
    #[doc(hidden)]
    #[deprecated(note = "renamed to `repair`")]
    pub fn mend(
        dir: &Path,
        chain: &ChainId,
        key: &KeyId,
        record: &Record,
    ) -> Result<(), FileError> {
        Self::repair(dir, chain, key, record)
    }
}

impl Repair {
    /// Writes a record into both slots, and opens the file. The caller guarantees that nothing
    /// above this record was signed. The lowest ceiling that can still be read is kept.
    ///
    /// # Errors
    /// [`FileError`] if a readable slot is higher (I2), if the file was moved or replaced, or on an
    /// I/O error.
    pub fn write(self, record: &Record) -> Result<(WatermarkFile, Watermarked), FileError> {
        self.write_after(record, 0)
    }

    /// Like [`Self::write`], but with sequence numbers above `after`.
    ///
    /// # Errors
    /// [`FileError`] as for [`Self::write`].
    pub fn write_after(
        self,
        record: &Record,
        after: u64,
    ) -> Result<(WatermarkFile, Watermarked), FileError> {
        self.persist(record, after)?;
        let disk = FileDisk::open(&self.path)?;
        let (file, _, receipt) = WatermarkFile::open_on(disk, &self.path, &self.chain, &self.key)?;
        Ok((file, receipt))
    }

    /// Like [`Self::write_after`], but for the result of a transition.
    ///
    /// # Errors
    /// [`FileError`] as for [`Self::write`].
    pub fn commit(
        mut self,
        transition: &Transition,
        after: u64,
    ) -> Result<(WatermarkFile, Watermarked), FileError> {
        // The transition has judged the readable ceiling, and may have learned that it is lifted.
        if transition.lifts != LiftedLimits::Nothing {
            for stored in &mut self.readable {
                stored.record = stored.record.clone().with_ceiling(None);
            }
        }
        self.write_after(transition.record(), after)
    }

    fn persist(&self, record: &Record, after: u64) -> Result<(), FileError> {
        self.replace(record, after).map_err(|fault| FileError::new(&self.path, fault))
    }

    fn replace(&self, record: &Record, after: u64) -> Result<(), Fault> {
        for stored in &self.readable {
            check_successor(&stored.record, record)?;
        }

        let record = self
            .readable
            .iter()
            .fold(record.clone(), |record, stored| record.keeping_limits_of(&stored.record));

        // Never overwrite another file that has taken its place.
        if !self.disk.is_in_place().map_err(Fault::io("inspect"))? {
            return Err(Fault::Moved);
        }
        create::replace(&self.path, &self.readable, after, &self.chain, &self.key, &record)
    }

    /// The highest readable record. In a damaged file, the sequence numbers do not show which
    /// record is correct.
    fn highest_readable(&self) -> Option<Record> {
        let best =
            self.readable.iter().map(|stored| &stored.record).max_by_key(|record| record.hrs())?;
        let marks = self.readable.iter().map(|stored| stored.record.mark());
        let best = merge(Some(best), marks, best.at()).unwrap_or_else(|| best.clone());
        let inactive_reason =
            self.readable.iter().find_map(|stored| stored.record.inactive_reason());
        Some(best.with_ceiling(self.lowest_ceiling()).with_inactive_reason(inactive_reason))
    }

    fn lowest_ceiling(&self) -> Option<Height> {
        self.readable.iter().filter_map(|stored| stored.record.configured_ceiling()).min()
    }
}
