//! A real watermark file on a disk with injectable write failures. Writes alternate between the
//! file's two slots.

use std::cell::Cell;
use std::io;
use std::path::{Path, PathBuf};
use std::rc::Rc;

use cosigner::types::KeyId;
use cosigner::watermark::{FileDisk, SLOT_BYTES, SlotDisk, file_name};

use super::keys::chain;

/// A sector is written completely or not at all.
const SECTOR_BYTES: usize = 512;

/// The outcome of the next write.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum WriteOutcome {
    #[default]
    Complete,
    /// The write fails, and nothing reaches the disk.
    Lost,
    /// The data reaches the disk, but the process dies or the disk reports an error.
    Unacknowledged,
    /// The write fails, and only the sectors in this bit mask reach the disk.
    Torn(u8),
}

/// A handle that injects failures into a disk after the watermark file has taken ownership of it.
#[derive(Clone, Default)]
pub struct FaultInjector(Rc<Cell<WriteOutcome>>);

impl FaultInjector {
    pub fn set_next(&self, outcome: WriteOutcome) {
        self.0.set(outcome);
    }
}

pub struct SimulatedDisk {
    real: FileDisk,
    injector: FaultInjector,
    boot_record: PathBuf,
    /// Set by a write that found the boot record ahead of the disk.
    pub wrong_order: Rc<Cell<bool>>,
}

impl SimulatedDisk {
    pub fn new(
        real: FileDisk,
        injector: FaultInjector,
        boot_record: PathBuf,
        wrong_order: Rc<Cell<bool>>,
    ) -> Self {
        Self { real, injector, boot_record, wrong_order }
    }

    /// Checks that the disk is written before the boot record (I8). A slot's sequence number is in
    /// bytes 16..24 (see `watermark::slot`).
    fn check_order(&self, slot: &[u8; SLOT_BYTES]) {
        let seq = u64::from_be_bytes(slot[16..24].try_into().unwrap());
        if boot_record_seq(&self.boot_record).is_some_and(|recorded| recorded >= seq) {
            self.wrong_order.set(true);
        }
    }
}

/// The sequence number that a boot record holds for the first chain's watermark file (see
/// `watermark::boot_record::format`).
pub fn boot_record_seq(path: &Path) -> Option<u64> {
    let content = std::fs::read(path).ok()?;
    let any_file = file_name(chain(), &KeyId::from_bytes([0; 32]));
    let (chain_part, _) = any_file.split_once('-').unwrap();

    // After the header, each 128-byte entry has a sequence number (8 bytes), a name length (1 byte)
    // and a file name.
    let mut entries = content.chunks_exact(128).skip(1);
    let watermark_entry = entries.find(|entry| {
        let length = usize::from(entry[8]);
        entry[9..9 + length].starts_with(chain_part.as_bytes())
    })?;
    Some(u64::from_be_bytes(watermark_entry[..8].try_into().unwrap()))
}

impl SlotDisk for SimulatedDisk {
    fn read(&mut self) -> io::Result<Vec<u8>> {
        self.real.read()
    }

    fn write_slot(&mut self, index: usize, slot: &[u8; SLOT_BYTES]) -> io::Result<()> {
        self.check_order(slot);

        match self.injector.0.take() {
            WriteOutcome::Complete => return self.real.write_slot(index, slot),
            WriteOutcome::Lost => {}
            WriteOutcome::Unacknowledged => self.real.write_slot(index, slot)?,
            WriteOutcome::Torn(sectors) => {
                let content = self.real.read()?;
                let mut mixed: [u8; SLOT_BYTES] =
                    content[index * SLOT_BYTES..][..SLOT_BYTES].try_into().unwrap();
                for sector in
                    (0..SLOT_BYTES / SECTOR_BYTES).filter(|sector| sectors >> sector & 1 == 1)
                {
                    let at = sector * SECTOR_BYTES..(sector + 1) * SECTOR_BYTES;
                    mixed[at.clone()].copy_from_slice(&slot[at]);
                }
                self.real.write_slot(index, &mixed)?;
            }
        }

        Err(io::Error::other("simulated"))
    }

    fn is_in_place(&self) -> io::Result<bool> {
        self.real.is_in_place()
    }
}
