//! Tests the watermark file together with its boot record.
//!
//! `WatermarkFile::prove` attaches the file's entry in the boot record. Every later write must
//! update that entry before it returns its receipt.

use std::cell::RefCell;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::rc::Rc;

use tempfile::TempDir;

use super::boot_record::BootId;
use super::slot::encode;
use super::{
    BootRecord, BootRecordLock, BootRecordSlot, Fault, Mark, Record, SLOT_BYTES, SlotDisk, Stored,
    Tag, Unproven, WatermarkFile, Watermarked, file_name, list,
};
use crate::types::{ChainId, Height, Hrs, KeyId, Round, Step, UnixMillis};

const NOW: UnixMillis = UnixMillis(1_704_164_645_000);
const KEY: KeyId = KeyId::from_bytes([0x11; 32]);
const TAG: Tag = Tag([2; 16]);

fn chain() -> ChainId {
    ChainId::new("test-chain-1").unwrap()
}

fn record(height: i64) -> Record {
    let height = Height::new(height).unwrap();
    let round = Round::new(0).unwrap();
    Record::at_mark(Mark::bytes_unknown(Hrs { height, round, step: Step::Prevote }), NOW)
}

/// A directory in memory, like `/run/cosigner`.
struct RunDir(TempDir);

impl RunDir {
    fn new() -> Self {
        Self(tempfile::tempdir_in("/dev/shm").unwrap())
    }

    fn open(&self) -> BootRecord {
        BootRecord::open_in_boot(self.0.path(), &[7; 32], BootId([1; 16])).unwrap()
    }

    fn begin(&self, name: &str, seq: u64) -> (BootRecordLock, BootRecordSlot) {
        let disk = [(name.to_owned(), seq)].into();
        let (lock, mut slots) = self.open().begin(&TAG, &disk).unwrap();
        (lock, slots.remove(name).unwrap())
    }

    fn path(&self) -> PathBuf {
        self.0.path().join("cosigner-0707070707070707.witness")
    }

    /// The sequence number in the boot record's only entry.
    fn recorded_seq(&self) -> u64 {
        read_recorded_seq(&self.path())
    }
}

fn read_recorded_seq(path: &Path) -> u64 {
    // The first entry follows the 128-byte header, and starts with its sequence number.
    u64::from_be_bytes(fs::read(path).unwrap()[128..136].try_into().unwrap())
}

/// Slots in memory that log the boot record's sequence number at each write and each path check.
#[derive(Clone, Debug)]
struct ObservingDisk(Rc<RefCell<DiskState>>);

#[derive(Debug)]
struct DiskState {
    content: Vec<u8>,
    boot_record: PathBuf,
    observations: Vec<(&'static str, u64)>,
    fails: bool,
    /// Whether the path still leads to the open file.
    in_place: bool,
}

impl ObservingDisk {
    /// Uses sequence numbers 7 and 8, so that the rewrite during opening gets number 9.
    fn with(run: &RunDir, record: &Record) -> Self {
        let slot = |seq| {
            let stored = Stored { chain: chain(), key: KEY, seq, record: record.clone() };
            encode(&stored).unwrap().to_vec()
        };

        let content = [slot(8), slot(7)].concat();
        let boot_record = run.path();
        let state = DiskState {
            content,
            boot_record,
            observations: Vec::new(),
            fails: false,
            in_place: true,
        };
        Self(Rc::new(RefCell::new(state)))
    }

    fn open(&self) -> (WatermarkFile<Self>, Record, Watermarked) {
        WatermarkFile::open_on(self.clone(), Path::new("w"), &chain(), &KEY).unwrap()
    }

    fn observe(&self, operation: &'static str) {
        let mut state = self.0.borrow_mut();
        if state.boot_record.exists() {
            let seq = read_recorded_seq(&state.boot_record);
            state.observations.push((operation, seq));
        }
    }

    fn take_observations(&self) -> Vec<(&'static str, u64)> {
        std::mem::take(&mut self.0.borrow_mut().observations)
    }
}

impl SlotDisk for ObservingDisk {
    fn read(&mut self) -> io::Result<Vec<u8>> {
        Ok(self.0.borrow().content.clone())
    }

    fn write_slot(&mut self, index: usize, slot: &[u8; SLOT_BYTES]) -> io::Result<()> {
        self.observe("write");
        let mut state = self.0.borrow_mut();
        if state.fails {
            return Err(io::ErrorKind::StorageFull.into());
        }
        state.content[index * SLOT_BYTES..][..SLOT_BYTES].copy_from_slice(slot);
        Ok(())
    }

    fn is_in_place(&self) -> io::Result<bool> {
        self.observe("path check");
        Ok(self.0.borrow().in_place)
    }
}

#[test]
fn write_updates_the_disk_then_the_boot_record_before_its_receipt() {
    let run = RunDir::new();
    let disk = ObservingDisk::with(&run, &record(4));
    let (mut file, ..) = disk.open();
    let (_lock, slot) = run.begin(file.name(), 8);
    assert_eq!((disk.take_observations(), run.recorded_seq()), (Vec::new(), 8));

    file.prove(slot).unwrap();
    assert_eq!(run.recorded_seq(), 9, "the rewrite during opening must be recorded");

    for seq in 10..14 {
        let receipt = file.write(&record(i64::try_from(seq).unwrap())).unwrap();
        assert_eq!((receipt.seq(), run.recorded_seq()), (seq, seq));
        assert_eq!(disk.take_observations(), [("write", seq - 1), ("path check", seq - 1)]);
    }

    file.set_ceiling(Height::new(90).ok()).unwrap();
    assert_eq!(run.recorded_seq(), 15);
}

#[test]
fn write_fails_if_the_boot_record_update_fails() {
    let run = RunDir::new();
    let disk = ObservingDisk::with(&run, &record(4));
    let (mut file, ..) = disk.open();
    let (_lock, slot) = run.begin(file.name(), 9);
    file.prove(slot).unwrap();

    file.break_boot_record();
    let fault = file.write(&record(5)).unwrap_err().fault;
    assert!(matches!(fault, Fault::Witness { .. }), "{fault}");
    assert_eq!((file.record(), file.seq(), run.recorded_seq()), (&record(4), 9, 9));
    assert!(matches!(file.write(&record(6)).unwrap_err().fault, Fault::Poisoned));

    // The record has reached the disk nonetheless.
    assert_eq!(disk.open().1, record(5));
}

#[test]
fn failed_write_does_not_advance_the_boot_record() {
    let failures: [fn(&mut DiskState); 2] =
        [|state| state.fails = true, |state| state.in_place = false];
    for fail in failures {
        let run = RunDir::new();
        let disk = ObservingDisk::with(&run, &record(4));
        let (mut file, ..) = disk.open();
        let (_lock, slot) = run.begin(file.name(), 9);
        file.prove(slot).unwrap();

        fail(&mut disk.0.borrow_mut());
        file.write(&record(5)).unwrap_err();
        assert_eq!(run.recorded_seq(), 9);
    }
}

#[test]
fn unproven_watermark_file_does_not_modify_the_boot_record() {
    let run = RunDir::new();
    let disk = ObservingDisk::with(&run, &record(4));
    drop(run.begin(&file_name(&chain(), &KEY), 5));
    let before = fs::read(run.path()).unwrap();
    let (mut file, ..) = disk.open();
    file.write(&record(5)).unwrap();
    assert_eq!(fs::read(run.path()).unwrap(), before);
}

#[test]
fn watermark_file_rejects_a_foreign_unwritable_or_newer_boot_record() {
    let run = RunDir::new();
    let disk = ObservingDisk::with(&run, &record(4));
    let name = file_name(&chain(), &KEY);
    let prove = |slot| {
        let (mut file, ..) = disk.open();
        let fault = file.prove(slot).unwrap_err().fault;
        assert!(matches!(file.write(&record(9)).unwrap_err().fault, Fault::Poisoned));
        fault
    };

    assert!(
        matches!(prove(run.begin("another", 9).1), Fault::OtherWitness { found } if found == "another")
    );
    assert!(matches!(prove(run.begin(&name, 9).1.broken()), Fault::Witness { .. }));
    assert!(matches!(prove(run.begin(&name, 900).1), Fault::Witness { .. }));
}

/// The name and sequence number of each file in the state directory, as a start reads them.
fn on_disk(dir: &Path) -> std::collections::BTreeMap<String, u64> {
    let stored = list(dir).unwrap().into_iter().map(Result::unwrap);
    stored.map(|stored| (stored.file_name(), stored.seq)).collect()
}

#[test]
fn restored_disk_is_detected_by_sequence_then_only_by_its_tag() {
    let run = RunDir::new();
    let home = tempfile::tempdir().unwrap();
    let dir = home.path();
    WatermarkFile::create(dir, &chain(), &KEY, &record(4)).unwrap();
    let (mut file, ..) = WatermarkFile::open(dir, &chain(), &KEY).unwrap();
    let (lock, mut slots) = run.open().begin(&TAG, &on_disk(dir)).unwrap();
    file.prove(slots.remove(file.name()).unwrap()).unwrap();

    file.write(&record(5)).unwrap();
    let path = dir.join(file.name());
    let snapshot = fs::read(&path).unwrap();
    file.write(&record(6)).unwrap();
    file.write(&record(7)).unwrap();
    drop((file, lock, slots));
    assert_eq!(run.open().proves(&TAG, &on_disk(dir)), Ok(()));

    fs::write(&path, snapshot).unwrap();
    let found = on_disk(dir);
    let refused = run.open().proves(&TAG, &found);
    assert!(
        matches!(refused, Err(Unproven::Lower { disk, witness: boot_record, .. }) if disk + 2 == boot_record)
    );

    // Opening the file twice hides the loss. Only a new tag on the disk still reveals it.
    for _ in 0..2 {
        assert_eq!(WatermarkFile::open(dir, &chain(), &KEY).unwrap().1, record(5));
    }
    assert_eq!(run.open().proves(&TAG, &on_disk(dir)), Ok(()));
    let refused = run.open().proves(&Tag([3; 16]), &on_disk(dir));
    assert!(matches!(refused, Err(Unproven::OtherTag { .. })));
}
