//! Writes the [`BootRecord`] of a process whose disk is known to be current. The next start
//! compares it with the disk, because a rolled-back disk must not sign (invariant I8).
//!
//! The record has one slot for each watermark file, which holds the number of writes to that file.
//! Each watermark's writer thread gets its slot, and counts every write there. If the record cannot
//! be written, the process continues without one, but only if the old record can no longer make a
//! stale disk look current.
//!
//! A cluster member's record also has the [tag](cosigner_core::watermark::Tag) of this start, which
//! must match the one on the disk. A standalone signer uses a fixed tag. One more slot counts the
//! writes to the stored [incarnations](cosigner_core::types::Incarnation).
//!
//! A cosigner with a [waiting record](cosigner_core::state_current::WaitingRecord) also keeps a
//! boot record during its state recovery.

use std::collections::BTreeMap;
use std::io;
use std::time::Duration;

use cosigner_core::state_current::{INCARNATIONS, PlannedStop};
use cosigner_core::types::Incarnation;
use cosigner_core::watermark::{self, BootRecord, BootRecordError, BootRecordSlot, Tag};
use cosigner_engine::log::{error, warn};

use super::error::PersistError;
use super::inventory::Inventory;
use super::start_mark::StartMark;
use crate::directory::Home;
use crate::incarnation_store::IncarnationStore;

/// How often to check for a removed boot record, and recreate it.
const RENEW_INTERVAL: Duration = Duration::from_secs(1);

/// Passes its slot in the boot record to the thread that writes a watermark file.
type SlotReceiver = Box<dyn FnOnce(BootRecordSlot) + Send + Sync>;

/// Begins the boot record and gives each writer its slot in it.
pub struct BootRecordWriter {
    home: Home,
    /// The writers of the open files, by file name.
    writers: BTreeMap<String, SlotReceiver>,
    boot_record: Option<BootRecord>,
    /// A standalone signer's boot record from its previous start, if that start used another
    /// directory. It is kept up to date, because a restored disk points to that directory.
    previous_record: Option<BootRecord>,
    /// These stop other processes of this cosigner from using the boot records.
    locks: Vec<watermark::BootRecordLock>,
    incarnation_slot: Option<BootRecordSlot>,
    /// The slots of files without a writer thread, because their chains are not configured.
    unconfigured_slots: Vec<BootRecordSlot>,
    waiting_tag: Option<Tag>,
    start_mark: Option<StartMark>,
}

impl BootRecordWriter {
    pub(super) const fn new(
        boot_record: Option<BootRecord>,
        previous_record: Option<BootRecord>,
        home: Home,
    ) -> Self {
        Self {
            home,
            writers: BTreeMap::new(),
            boot_record,
            previous_record,
            locks: Vec::new(),
            incarnation_slot: None,
            unconfigured_slots: Vec::new(),
            waiting_tag: None,
            start_mark: None,
        }
    }

    pub(super) const fn with_waiting_tag(mut self, tag: Option<Tag>) -> Self {
        self.waiting_tag = tag;
        self
    }

    pub(super) fn with_start_mark(self, start_mark: Option<StartMark>) -> Self {
        Self { start_mark, ..self }
    }

    /// Call this if state recovery continues with a higher incarnation.
    pub fn set_incarnation(&mut self, incarnation: Incarnation) {
        self.start_mark.iter_mut().for_each(|mark| mark.incarnation = incarnation);
    }

    /// The tag that this start has stored with its waiting record, if it has one.
    pub const fn waiting_tag(&self) -> Option<Tag> {
        self.waiting_tag
    }

    /// Writes the boot record if this start has a waiting record. The watermark writers get their
    /// slots only from [`Self::begin`], because nothing is signed until then.
    pub fn begin_waiting(&mut self, incarnation_write_count: u64) -> Result<(), PersistError> {
        let Some((boot_record, tag)) = self.boot_record.as_mut().zip(self.waiting_tag) else {
            return Ok(());
        };
        let files = Inventory::read(&self.home.watermarks())?;
        if files.has_damaged() {
            return boot_record.disown().map_err(Into::into);
        }

        match boot_record.begin_waiting(&tag, &files.counts(incarnation_write_count)) {
            Ok(mut slots) => {
                self.incarnation_slot = slots.remove(INCARNATIONS);
                slots.retain(|name, _| !self.writers.contains_key(name));
                self.unconfigured_slots = slots.into_values().collect();
            }
            Err(fatal @ BootRecordError::StillProves { .. }) => return Err(fatal.into()),
            Err(error) => {
                warn!(why = %error, "cannot write the boot record, so do not restart this cosigner until it is ready")
            }
        }
        Ok(())
    }

    /// Registers the writer of the file with this name.
    pub fn add_writer(
        &mut self,
        name: String,
        receive: impl FnOnce(BootRecordSlot) + Send + Sync + 'static,
    ) {
        self.writers.insert(name, Box::new(receive));
    }

    /// Writes the boot record for all files on the disk, and hands out its slots. The disk must
    /// already hold `tag`. If the boot record cannot be written, the process continues without one,
    /// provided that the old one can no longer make a stale disk look current.
    pub fn begin(&mut self, tag: &Tag, incarnation_write_count: u64) -> Result<(), PersistError> {
        // Drop these handles when this function returns, because a writer exits only after its last
        // handle is dropped.
        let mut writers = std::mem::take(&mut self.writers);
        let Some(boot_record) = self.boot_record.take() else { return Ok(()) };
        self.locks.push(boot_record.lock());
        self.incarnation_slot = None;
        self.unconfigured_slots.clear();

        let files = Inventory::read(&self.home.watermarks())?;
        let mut disk = files.counts(incarnation_write_count);
        // A standalone signer has no peers to ask, so it keeps the counts of earlier starts.
        if *tag == Tag::STANDALONE {
            disk = boot_record.merge_counts(disk);
            if let Some(previous_record) = &self.previous_record {
                disk = previous_record.merge_counts(disk);
            }
            // Include unreadable files. Restoring an older, readable copy of one is then detected
            // too.
            disk.extend(files.counts_of_damaged(self.home.now()));
        }

        // The boot record would miss writes to this file, so a rollback of those writes would not
        // be detected (I8).
        if let Some(file) = writers.keys().find(|name| !disk.contains_key(*name)) {
            warn!(
                %file,
                "cannot read this watermark file, so no boot record is kept. The next start will \
                 run state recovery"
            );
            // `disown` clears the tag and keeps the counts. The old record then matches no disk,
            // but still reveals a rollback.
            return Ok(boot_record.disown()?);
        }

        let mut previous_slots = BTreeMap::new();
        if let Some(boot_record) = self.previous_record.take() {
            let (lock, slots) = boot_record.begin(tag, &disk)?;
            self.locks.push(lock);
            previous_slots = slots;
        }

        match boot_record.begin(tag, &disk) {
            Ok((_, slots)) => {
                self.start_mark.iter().for_each(StartMark::write);
                for (name, slot) in slots {
                    let slot = slot.with_mirror(previous_slots.remove(&name));
                    if name == INCARNATIONS {
                        self.incarnation_slot = Some(slot);
                    } else if let Some(receive) = writers.remove(&name) {
                        receive(slot);
                    } else {
                        self.unconfigured_slots.push(slot);
                    }
                }
            }
            // The old record could not be invalidated, and would accept a stale copy of the disk.
            Err(error @ BootRecordError::StillProves { .. }) => return Err(error.into()),
            Err(error) => {
                let consequence = if *tag == Tag::STANDALONE {
                    "a rollback of this disk will not be detected"
                } else {
                    "the next start will run state recovery"
                };
                warn!(why = %error, "cannot write the boot record, so {consequence}");
            }
        }

        Ok(())
    }

    /// Records the write counts of unconfigured chains, whose files are written when shares are
    /// created. After many unrecorded writes, the next start would mistake the files for another
    /// cosigner's.
    pub fn record_idle_counts(&mut self) -> Result<(), PersistError> {
        if self.unconfigured_slots.is_empty() {
            return Ok(());
        }

        let write_counts = Inventory::read(&self.home.watermarks())?.counts(0);
        for slot in &mut self.unconfigured_slots {
            if let Some(write_count) = write_counts.get(slot.name()) {
                slot.note(*write_count)?;
            }
        }
        Ok(())
    }

    /// Ends the incarnation with a stop record. All watermark writers must have exited.
    pub fn record_stop(
        mut self,
        stop: PlannedStop,
        store: &mut IncarnationStore,
    ) -> Result<(), PersistError> {
        // Raise the count in the boot record first, so that it refuses every earlier snapshot of
        // the disk before the stop record is written. Otherwise a restored snapshot could let this
        // incarnation sign again after its stop.
        store.end()?;
        self.record_incarnation_count(store.seq())?;

        let write_counts = Inventory::read(&self.home.watermarks())?.counts(store.seq());
        store.record_stop(&stop.record(&write_counts))?;
        Ok(self.record_incarnation_count(store.seq())?)
    }

    /// Recreates boot records that were removed. Stops doing so once another process has replaced
    /// one.
    pub async fn keep_in_place(self) {
        loop {
            tokio::time::sleep(RENEW_INTERVAL).await;
            if let Err(error) = self.locks.iter().try_for_each(watermark::BootRecordLock::renew) {
                error!(
                    why = %error,
                    "the boot record was removed, and another process is signing with one of this \
                     cosigner's keys. This cosigner has stopped signing"
                );
                return std::future::pending().await;
            }
        }
    }

    /// Records the new write count of the incarnation records, if there is a boot record.
    pub fn record_incarnation_count(&mut self, incarnation_write_count: u64) -> io::Result<()> {
        self.incarnation_slot.as_mut().map_or(Ok(()), |slot| slot.note(incarnation_write_count))
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use cosigner_core::types::{Algorithm, ChainId, PublicKey};

    use super::*;

    #[test]
    fn boot_record_does_not_prove_a_disk_with_an_unreadable_written_file() {
        let boot_record_dir = tempfile::tempdir_in("/dev/shm").unwrap();
        let disk = tempfile::tempdir().unwrap();
        let home = Home::new(disk.path());
        std::fs::create_dir_all(home.watermarks()).unwrap();
        let open = || BootRecord::open(boot_record_dir.path(), &[7; 32]).unwrap();
        let previous_tag = Tag([1; 16]);
        let current_tag = Tag([2; 16]);
        drop(open().begin(&previous_tag, &BTreeMap::new()).unwrap());

        let chain = ChainId::new("test-1").unwrap();
        let key = PublicKey::new(Algorithm::Ed25519, vec![1; 32]).unwrap().id();
        let name = watermark::file_name(&chain, &key);
        let mark = || StartMark::new(&open(), Incarnation { number: 1, id: [1; 16] });
        let start_mark = mark();
        let mut boot_record_writer =
            BootRecordWriter::new(Some(open()), None, home).with_start_mark(Some(start_mark));
        boot_record_writer.add_writer(name, drop);
        boot_record_writer.begin(&current_tag, 1).unwrap();
        drop(boot_record_writer);
        assert!(!mark().exists());

        // These are all the readable files. The watermark file is not among them.
        let readable = [(INCARNATIONS.to_owned(), 1)].into();
        for tag in [previous_tag, current_tag] {
            assert!(open().proves(&tag, &readable).is_err());
        }
    }

    #[test]
    fn boot_record_stays_locked_if_it_cannot_be_written() {
        let boot_record_dir = tempfile::tempdir_in("/dev/shm").unwrap();
        let disk = tempfile::tempdir().unwrap();
        let home = Home::new(disk.path());
        std::fs::create_dir_all(home.watermarks()).unwrap();
        let open = || BootRecord::open(boot_record_dir.path(), &[7; 32]);
        let boot_record = open().unwrap();
        std::fs::create_dir(boot_record.path().with_extension("next")).unwrap();

        let mut boot_record_writer = BootRecordWriter::new(Some(boot_record), None, home);
        boot_record_writer.begin(&Tag([1; 16]), 1).unwrap();
        assert!(boot_record_writer.incarnation_slot.is_none());
        assert!(matches!(open(), Err(BootRecordError::InUse { .. })));
    }
}
