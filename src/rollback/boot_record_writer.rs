//! The boot record of a process whose disk is known to be current, and who writes which part of it
//! (I8).

use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;
use std::time::Duration;

use tracing::{error, warn};

use super::error::KeepError;
use super::inventory::Inventory;
use crate::watermark::{self, BootRecord, BootRecordError, BootRecordSlot, Tag};
use cosigner_core::state_current::INCARNATIONS;

/// How soon a boot record that was removed is in its place again.
const RENEWAL: Duration = Duration::from_secs(1);

/// Passes its slot in the boot record to the thread that writes a watermark file.
type SlotReceiver = Box<dyn FnOnce(BootRecordSlot) + Send + Sync>;

/// Begins the boot record and gives each writer its slot in it.
pub struct BootRecordWriter {
    watermarks: PathBuf,
    /// The writers of the open files, by the files' names.
    writers: BTreeMap<String, SlotReceiver>,
    boot_record: Option<BootRecord>,
    /// Where the last start of a node alone had its own: an older disk leads back there.
    beside: Option<BootRecord>,
    /// Keep other processes of this member away from the boot records.
    locks: Vec<watermark::BootRecordLock>,
    incarnations: Option<BootRecordSlot>,
    /// The slots of files that this process does not write.
    idle: Vec<BootRecordSlot>,
}

impl BootRecordWriter {
    pub(super) const fn new(
        boot_record: Option<BootRecord>,
        beside: Option<BootRecord>,
        watermarks: PathBuf,
    ) -> Self {
        Self {
            watermarks,
            writers: BTreeMap::new(),
            boot_record,
            beside,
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

    /// Writes the boot record of all files on the disk, which already holds this tag, and hands out
    /// its slots. If the boot record cannot be written, the process continues without one, provided
    /// that the old one no longer proves anything.
    pub fn begin(&mut self, tag: &Tag, incarnations: u64) -> Result<(), KeepError> {
        // Drop these handles at the end of this function: a writer ends only after its last handle.
        let mut writers = std::mem::take(&mut self.writers);
        let Some(boot_record) = self.boot_record.take() else { return Ok(()) };
        let files = Inventory::read(&self.watermarks)?;
        let mut disk = files.counts(incarnations);
        if *tag == Tag::ALONE {
            disk =
                self.beside.iter().fold(boot_record.with_gone(disk), |disk, it| it.with_gone(disk));
            // I8: or an older disk, on which they can be read, would be refused only for its other chains.
            disk.extend(files.counts_of_damaged());
        }
        // I8: writes to this file would be missing in the boot record, so a rollback of them would
        // not be noticed.
        if let Some(file) = writers.keys().find(|name| !disk.contains_key(*name)) {
            warn!(
                %file,
                "cannot read this watermark file, so no boot record is kept. The next start will \
                 run state recovery"
            );
            return Ok(boot_record.disown()?);
        }
        let mut beside = BTreeMap::new();
        if let Some(boot_record) = self.beside.take() {
            let (lock, slots) = boot_record.begin(tag, &disk)?;
            self.locks.push(lock);
            beside = slots;
        }
        match boot_record.begin(tag, &disk) {
            Ok((lock, slots)) => {
                self.locks.push(lock);
                for (name, slot) in slots {
                    let slot = slot.with_beside(beside.remove(&name));
                    if name == INCARNATIONS {
                        self.incarnations = Some(slot);
                    } else if let Some(receive) = writers.remove(&name) {
                        receive(slot);
                    } else {
                        self.idle.push(slot);
                    }
                }
            }
            Err(why @ BootRecordError::StillProves { .. }) => return Err(why.into()),
            Err(why) => {
                let then = match *tag == Tag::ALONE {
                    true => "a rollback of this disk will not be detected",
                    false => "the next start will run state recovery",
                };
                warn!(%why, "cannot write the boot record, so {then}");
            }
        }
        Ok(())
    }

    /// Notes how often the files of chains that are not served were written while shares were made. After many such writes, the next start
    /// would take them for those of another member.
    pub fn note_idle(&mut self) -> Result<(), KeepError> {
        let disk = Inventory::read(&self.watermarks)?.counts(0);
        for slot in &mut self.idle {
            disk.get(slot.name()).map_or(Ok(()), |seq| slot.note(*seq))?;
        }
        Ok(())
    }

    /// Makes boot records anew that were removed, until another process has taken their place.
    pub async fn keep_in_place(self) {
        loop {
            tokio::time::sleep(RENEWAL).await;
            if let Err(why) = self.locks.iter().try_for_each(watermark::BootRecordLock::renew) {
                error!(
                    %why,
                    "the boot record was removed, and another process is signing with one of this \
                     cosigner's keys. This cosigner has stopped signing"
                );
                return std::future::pending().await;
            }
        }
    }

    /// Notes the new sequence number of the incarnation records, if there is a boot record.
    pub fn note(&mut self, incarnations: u64) -> io::Result<()> {
        self.incarnations.as_mut().map_or(Ok(()), |slot| slot.note(incarnations))
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;
    use crate::types::{Algorithm, ChainId, PublicKey};

    #[test]
    fn proves_no_disk_with_a_file_that_was_written_and_could_not_be_read() {
        let (run, disk) = (tempfile::tempdir_in("/dev/shm").unwrap(), tempfile::tempdir().unwrap());
        let open = || BootRecord::open(run.path(), &[7; 32]).unwrap();
        let (before, now) = (Tag([1; 16]), Tag([2; 16]));
        drop(open().begin(&before, &BTreeMap::new()).unwrap());
        let chain = ChainId::new("test-1").unwrap();
        let key = PublicKey::new(Algorithm::Ed25519, vec![1; 32]).unwrap().id();
        let name = watermark::file_name(&chain, &key);
        let mut boot_record_writer =
            BootRecordWriter::new(Some(open()), None, disk.path().to_owned());
        boot_record_writer.add_writer(name, drop);
        boot_record_writer.begin(&now, 1).unwrap();
        drop(boot_record_writer);
        // All that can be read: the file is not among it.
        let readable = [(INCARNATIONS.to_owned(), 1)].into();
        for tag in [before, now] {
            assert!(open().proves(&tag, &readable).is_err());
        }
    }
}
