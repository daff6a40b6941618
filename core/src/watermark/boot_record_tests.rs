//! The watermark file together with its boot record.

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
    let (height, round) = (Height::new(height).unwrap(), Round::new(0).unwrap());
    Record::at_mark(Mark::bytes_unknown(Hrs { height, round, step: Step::Prevote }), NOW)
}

/// `/run/cosigner`.
struct Run(TempDir);

impl Run {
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

    /// What the only slot says now.
    fn says(&self) -> u64 {
        said_by(&self.path())
    }
}

fn said_by(path: &Path) -> u64 {
    u64::from_be_bytes(fs::read(path).unwrap()[128..136].try_into().unwrap())
}

/// Slots in memory that look at the boot record whenever they are used.
#[derive(Clone, Debug)]
struct SeeingDisk(Rc<RefCell<Platter>>);

#[derive(Debug)]
struct Platter {
    content: Vec<u8>,
    boot_record: PathBuf,
    seen: Vec<(&'static str, u64)>,
    fails: bool,
    in_place: bool,
}

impl SeeingDisk {
    /// Numbers 7 and 8, so that the rewrite at opening is number 9.
    fn with(run: &Run, record: &Record) -> Self {
        let slot = |seq| {
            let stored = Stored { chain: chain(), key: KEY, seq, record: record.clone() };
            encode(&stored).unwrap().to_vec()
        };
        let (content, boot_record) = ([slot(8), slot(7)].concat(), run.path());
        let platter =
            Platter { content, boot_record, seen: Vec::new(), fails: false, in_place: true };
        Self(Rc::new(RefCell::new(platter)))
    }

    fn open(&self) -> (WatermarkFile<Self>, Record, Watermarked) {
        WatermarkFile::open_on(self.clone(), Path::new("w"), &chain(), &KEY).unwrap()
    }

    fn see(&self, what: &'static str) {
        let mut platter = self.0.borrow_mut();
        if platter.boot_record.exists() {
            let said = said_by(&platter.boot_record);
            platter.seen.push((what, said));
        }
    }

    fn seen(&self) -> Vec<(&'static str, u64)> {
        std::mem::take(&mut self.0.borrow_mut().seen)
    }
}

impl SlotDisk for SeeingDisk {
    fn read(&mut self) -> io::Result<Vec<u8>> {
        Ok(self.0.borrow().content.clone())
    }

    fn write_slot(&mut self, index: usize, slot: &[u8; SLOT_BYTES]) -> io::Result<()> {
        self.see("write");
        let mut platter = self.0.borrow_mut();
        if platter.fails {
            return Err(io::ErrorKind::StorageFull.into());
        }
        platter.content[index * SLOT_BYTES..][..SLOT_BYTES].copy_from_slice(slot);
        Ok(())
    }

    fn is_in_place(&self) -> io::Result<bool> {
        self.see("place");
        Ok(self.0.borrow().in_place)
    }
}

#[test]
fn a_write_goes_to_the_disk_then_to_the_boot_record_and_then_gives_its_receipt() {
    let run = Run::new();
    let disk = SeeingDisk::with(&run, &record(4));
    let (mut file, ..) = disk.open();
    let (_witnessing, slot) = run.begin(file.name(), 8);
    assert_eq!((disk.seen(), run.says()), (Vec::new(), 8));
    file.prove(slot).unwrap();
    assert_eq!(run.says(), 9, "the rewrite at opening");
    for seq in 10..14 {
        let receipt = file.write(&record(i64::try_from(seq).unwrap())).unwrap();
        assert_eq!((receipt.seq(), run.says()), (seq, seq));
        assert_eq!(disk.seen(), [("write", seq - 1), ("place", seq - 1)]);
    }
    file.set_ceiling(Height::new(90).ok()).unwrap();
    assert_eq!(run.says(), 15);
}

#[test]
fn without_its_boot_record_a_write_has_failed() {
    let run = Run::new();
    let disk = SeeingDisk::with(&run, &record(4));
    let (mut file, ..) = disk.open();
    let (_witnessing, slot) = run.begin(file.name(), 9);
    file.prove(slot).unwrap();
    file.break_boot_record();
    let fault = file.write(&record(5)).unwrap_err().fault;
    assert!(matches!(fault, Fault::Witness { .. }), "{fault}");
    assert_eq!((file.record(), file.seq(), run.says()), (&record(4), 9, 9));
    assert!(matches!(file.write(&record(6)).unwrap_err().fault, Fault::Poisoned));
    // It is on disk all the same.
    assert_eq!(disk.open().1, record(5));
}

#[test]
fn what_is_not_on_the_disk_or_not_in_its_place_is_not_recorded() {
    let failures: [fn(&mut Platter); 2] =
        [|platter| platter.fails = true, |platter| platter.in_place = false];
    for fail in failures {
        let run = Run::new();
        let disk = SeeingDisk::with(&run, &record(4));
        let (mut file, ..) = disk.open();
        let (_witnessing, slot) = run.begin(file.name(), 9);
        file.prove(slot).unwrap();
        fail(&mut disk.0.borrow_mut());
        file.write(&record(5)).unwrap_err();
        assert_eq!(run.says(), 9);
    }
}

#[test]
fn opening_and_writing_without_a_proof_leave_the_boot_record_as_it_is() {
    let run = Run::new();
    let disk = SeeingDisk::with(&run, &record(4));
    drop(run.begin(&file_name(&chain(), &KEY), 5));
    let before = fs::read(run.path()).unwrap();
    let (mut file, ..) = disk.open();
    file.write(&record(5)).unwrap();
    assert_eq!(fs::read(run.path()).unwrap(), before);
}

#[test]
fn a_file_takes_no_boot_record_but_its_own_that_can_be_written_and_is_not_ahead() {
    let run = Run::new();
    let disk = SeeingDisk::with(&run, &record(4));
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

/// The names and numbers of the state directory, as a start finds them.
fn on_disk(dir: &Path) -> std::collections::BTreeMap<String, u64> {
    let stored = list(dir).unwrap().into_iter().map(Result::unwrap);
    stored.map(|stored| (stored.file_name(), stored.seq)).collect()
}

#[test]
fn a_disk_that_was_put_back_is_seen_before_it_is_written_and_then_only_by_its_tag() {
    let (run, home) = (Run::new(), tempfile::tempdir().unwrap());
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
    // Opening it twice covers the loss up; only a new tag on disk still tells.
    for _ in 0..2 {
        assert_eq!(WatermarkFile::open(dir, &chain(), &KEY).unwrap().1, record(5));
    }
    assert_eq!(run.open().proves(&TAG, &on_disk(dir)), Ok(()));
    let refused = run.open().proves(&Tag([3; 16]), &on_disk(dir));
    assert!(matches!(refused, Err(Unproven::OtherTag { .. })));
}
