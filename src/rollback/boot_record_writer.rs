//! Writes the boot record of a process whose disk is known to be current. The boot record is a file
//! in memory. The next start compares it with the disk, because a rolled-back disk must not sign
//! (I8).
//!
//! The record has one slot for each file on the disk. Each watermark's writer thread gets its slot,
//! and counts every write there. If the record cannot be written, the process continues without
//! one, but only if the old record no longer proves anything.

use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;
use std::time::Duration;

use tracing::{error, warn};

use super::error::PersistError;
use super::inventory::Inventory;
use crate::watermark::{self, BootRecord, BootRecordError, BootRecordSlot, Tag};
use cosigner_core::state_current::INCARNATIONS;

/// How often to check for a removed boot record, and recreate it.
const RENEW_INTERVAL: Duration = Duration::from_secs(1);

/// Passes its slot in the boot record to the thread that writes a watermark file.
type SlotReceiver = Box<dyn FnOnce(BootRecordSlot) + Send + Sync>;

/// Begins the boot record and gives each writer its slot in it.
pub struct BootRecordWriter {
    watermarks: PathBuf,
    /// The writers of the open files, by file name.
    writers: BTreeMap<String, SlotReceiver>,
    boot_record: Option<BootRecord>,
    /// A standalone signer's boot record from its previous start, if that start used another
    /// directory. It is kept up to date, because a restored disk points to that directory.
    earlier_record: Option<BootRecord>,
    /// These stop other processes of this cosigner from using the boot records.
    locks: Vec<watermark::BootRecordLock>,
    incarnations: Option<BootRecordSlot>,
    /// The slots of files that this process does not write.
    idle: Vec<BootRecordSlot>,
}

impl BootRecordWriter {
    pub(super) const fn new(
        boot_record: Option<BootRecord>,
        earlier_record: Option<BootRecord>,
        watermarks: PathBuf,
    ) -> Self {
        Self {
            watermarks,
            writers: BTreeMap::new(),
            boot_record,
            earlier_record,
            locks: Vec::new(),
            incarnations: None,
            idle: Vec::new(),
        }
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
    /// provided that the old one no longer proves anything.
    pub fn begin(&mut self, tag: &Tag, incarnations: u64) -> Result<(), PersistError> {
        // Drop these handles when this function returns, because a writer exits only after its last
        // handle is dropped.
        let mut writers = std::mem::take(&mut self.writers);
        let Some(boot_record) = self.boot_record.take() else { return Ok(()) };

        let files = Inventory::read(&self.watermarks)?;
        let mut disk = files.counts(incarnations);
        if *tag == Tag::STANDALONE {
            disk = self
                .earlier_record
                .iter()
                .fold(boot_record.merge_counts(disk), |disk, record| record.merge_counts(disk));
            // Include unreadable files. Otherwise an older disk, on which they are readable, would
            // be refused only for its other chains (I8).
            disk.extend(files.counts_of_damaged());
        }

        // The boot record would miss writes to this file, so a rollback of those writes would not
        // be detected (I8).
        if let Some(file) = writers.keys().find(|name| !disk.contains_key(*name)) {
            warn!(
                %file,
                "cannot read this watermark file, so no boot record is kept. The next start will \
                 run state recovery"
            );
            return Ok(boot_record.disown()?);
        }

        let mut earlier_slots = BTreeMap::new();
        if let Some(boot_record) = self.earlier_record.take() {
            let (lock, slots) = boot_record.begin(tag, &disk)?;
            self.locks.push(lock);
            earlier_slots = slots;
        }

        match boot_record.begin(tag, &disk) {
            Ok((lock, slots)) => {
                self.locks.push(lock);
                for (name, slot) in slots {
                    let slot = slot.with_mirror(earlier_slots.remove(&name));
                    if name == INCARNATIONS {
                        self.incarnations = Some(slot);
                    } else if let Some(receive) = writers.remove(&name) {
                        receive(slot);
                    } else {
                        self.idle.push(slot);
                    }
                }
            }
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
        let disk = Inventory::read(&self.watermarks)?.counts(0);
        for slot in &mut self.idle {
            disk.get(slot.name()).map_or(Ok(()), |seq| slot.note(*seq))?;
        }
        Ok(())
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
    pub fn record_incarnation_count(&mut self, incarnations: u64) -> io::Result<()> {
        self.incarnations.as_mut().map_or(Ok(()), |slot| slot.note(incarnations))
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;
    use crate::types::{Algorithm, ChainId, PublicKey};

    #[test]
    fn boot_record_does_not_prove_a_disk_with_an_unreadable_written_file() {
        let run = tempfile::tempdir_in("/dev/shm").unwrap();
        let disk = tempfile::tempdir().unwrap();
        let open = || BootRecord::open(run.path(), &[7; 32]).unwrap();
        let before = Tag([1; 16]);
        let now = Tag([2; 16]);
        drop(open().begin(&before, &BTreeMap::new()).unwrap());

        let chain = ChainId::new("test-1").unwrap();
        let key = PublicKey::new(Algorithm::Ed25519, vec![1; 32]).unwrap().id();
        let name = watermark::file_name(&chain, &key);
        let mut boot_record_writer =
            BootRecordWriter::new(Some(open()), None, disk.path().to_owned());
        boot_record_writer.add_writer(name, drop);
        boot_record_writer.begin(&now, 1).unwrap();
        drop(boot_record_writer);

        // These are all the readable files. The watermark file is not among them.
        let readable = [(INCARNATIONS.to_owned(), 1)].into();
        for tag in [before, now] {
            assert!(open().proves(&tag, &readable).is_err());
        }
    }
}
