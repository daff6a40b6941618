//! Tests the watermark file on a fake disk with injected faults, and on a real disk.
//!
//! The file's two slots are written in turn, and even sequence numbers go to slot 0. A record is in
//! the first 512-byte sector of its slot.

use std::cell::RefCell;
use std::fs;
use std::io;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, symlink};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::rc::Rc;

use proptest::prelude::*;
use tempfile::TempDir;

use super::rule::InactiveReason;
use super::slot::{encode, file_name};
use super::{
    Decision, Fault, FileError, JumpLimit, Mark, Record, SLOT_BYTES, SlotDisk, Stored,
    WatermarkFile, Watermarked, decide, list, peek,
};
use crate::privval::{Fields, Vote, VoteKind};
use crate::types::{ChainId, Height, Hrs, KeyId, Round, Step, Timestamp, UnixMillis};

const NOW: UnixMillis = UnixMillis(1_704_164_645_000);
const KEY: KeyId = KeyId::from_bytes([0x11; 32]);

fn chain() -> ChainId {
    ChainId::new("test-chain-1").unwrap()
}

fn vote(height: i64, round: i32, nanos: i32) -> Fields {
    Fields::Vote(Vote {
        kind: VoteKind::Prevote,
        height: Height::new(height).unwrap(),
        round: Round::new(round).unwrap(),
        block_id: None,
        timestamp: Timestamp::new(1, nanos).unwrap(),
    })
}

fn record(height: i64, round: i32) -> Record {
    Record::at_mark(Mark::signed(vote(height, round, 0)), NOW)
}

fn slot(seq: u64, record: &Record) -> Vec<u8> {
    let record = record.clone();
    encode(&Stored { chain: chain(), key: KEY, seq, record }).unwrap().to_vec()
}

/// Slots in memory. Clones share them, like several handles of one file.
#[derive(Clone, Debug)]
struct FakeDisk(Rc<RefCell<DiskState>>);

#[derive(Debug)]
struct DiskState {
    content: Vec<u8>,
    /// Simulates a power failure in the next write. Only the sectors in this bit mask reach the
    /// disk.
    tear: Option<u8>,
    /// The next write fails with this error and changes nothing.
    error: Option<io::Error>,
    /// Whether the path still leads to the open file.
    in_place: bool,
}

impl FakeDisk {
    fn new(content: Vec<u8>) -> Self {
        let state = DiskState { content, tear: None, error: None, in_place: true };
        Self(Rc::new(RefCell::new(state)))
    }

    /// An intact file with `newer` at sequence number `seq`, and `older` just before it.
    fn holding(seq: u64, older: &Record, newer: &Record) -> Self {
        let older = slot(seq - 1, older);
        let newer = slot(seq, newer);
        Self::new(if seq.is_multiple_of(2) { [newer, older] } else { [older, newer] }.concat())
    }

    fn open(&self) -> Result<(WatermarkFile<Self>, Record, Watermarked), FileError> {
        WatermarkFile::open_on(self.clone(), Path::new("w"), &chain(), &KEY)
    }

    fn open_fault(&self) -> Fault {
        let before = self.0.borrow().content.clone();
        let fault = self.open().unwrap_err().fault;
        assert_eq!(self.0.borrow().content, before, "a refused file is left as it is");
        fault
    }
}

impl SlotDisk for FakeDisk {
    fn read(&mut self) -> io::Result<Vec<u8>> {
        Ok(self.0.borrow().content.clone())
    }

    fn write_slot(&mut self, index: usize, slot: &[u8; SLOT_BYTES]) -> io::Result<()> {
        let mut state = self.0.borrow_mut();
        if let Some(error) = state.error.take() {
            return Err(error);
        }

        let torn = state.tear.take();
        let start = index * SLOT_BYTES;
        for sector in 0..8 {
            if torn.is_none_or(|mask| mask & (1 << sector) != 0) {
                let from = sector * 512;
                let to = (sector + 1) * 512;
                state.content[start + from..start + to].copy_from_slice(&slot[from..to]);
            }
        }
        if torn.is_some() { Err(io::ErrorKind::BrokenPipe.into()) } else { Ok(()) }
    }

    fn is_in_place(&self) -> io::Result<bool> {
        Ok(self.0.borrow().in_place)
    }
}

#[test]
fn opening_rewrites_the_newest_record_into_the_other_slot() {
    for seq in [8, 9] {
        let disk = FakeDisk::holding(seq, &record(4, 0), &record(5, 0));
        let (file, opened, receipt) = disk.open().unwrap();
        assert_eq!(opened, record(5, 0));
        assert_eq!((file.record(), file.seq(), receipt.seq()), (&opened, seq + 1, seq + 1));
        let rewritten = FakeDisk::holding(seq + 1, &record(5, 0), &record(5, 0));
        assert_eq!(disk.0.borrow().content, rewritten.0.borrow().content);
    }
}

#[test]
fn opening_fails_if_the_rewrite_fails() {
    let disk = FakeDisk::holding(8, &record(4, 0), &record(5, 0));
    disk.0.borrow_mut().error = Some(io::ErrorKind::StorageFull.into());
    assert!(matches!(disk.open_fault(), Fault::Io { action: "write", .. }));
}

#[test]
fn writes_alternate_between_slots_and_the_last_is_read_back() {
    let disk = FakeDisk::holding(2, &record(1, 0), &record(1, 0));
    let (mut file, ..) = disk.open().unwrap();
    for height in 2..6 {
        let receipt = file.write(&record(height, 0)).unwrap();
        assert_eq!(receipt.hrs(), record(height, 0).hrs());
        let expected = FakeDisk::holding(file.seq(), &record(height - 1, 0), &record(height, 0));
        assert_eq!(disk.0.borrow().content, expected.0.borrow().content);
    }
    assert_eq!(disk.open().unwrap().1, record(5, 0));
}

#[test]
fn a_write_torn_at_any_sector_leaves_the_old_record_or_the_new_one() {
    for seq in [8, 9] {
        for mask in 0..=u8::MAX {
            let disk = FakeDisk::holding(seq, &record(3, 0), &record(4, 0));
            let (mut file, ..) = disk.open().unwrap();
            file.write(&record(5, 0)).unwrap();
            disk.0.borrow_mut().tear = Some(mask);
            file.write(&record(6, 0)).unwrap_err();
            let expected = if mask & 1 == 0 { record(5, 0) } else { record(6, 0) };
            assert_eq!(disk.open().unwrap().1, expected, "sectors {mask:08b} of slot {}", seq % 2);
        }
    }
}

#[test]
fn damage_to_either_slot_is_refused() {
    for seq in [8, 9] {
        let intact =
            FakeDisk::holding(seq, &record(4, 0), &record(5, 0)).0.borrow().content.clone();
        for damaged in 0..2 {
            for offset in [0, 8, 16, 100, 200, 479, 480, 511] {
                let mut content = intact.clone();
                content[damaged * SLOT_BYTES + offset] ^= 0x80;
                let fault = FakeDisk::new(content).open_fault();
                let newer = u64::try_from(damaged).unwrap() != seq % 2;
                let (other, height) = if newer { (seq, 5) } else { (seq - 1, 4) };
                let Fault::OneSlotDamaged { slot, seq, hrs } = fault else { panic!("{fault}") };
                assert_eq!((slot, seq, hrs), (damaged, other, record(height, 0).hrs()));
            }
        }
    }
}

#[test]
fn two_damaged_slots_are_refused() {
    let fault = FakeDisk::new(vec![0; 2 * SLOT_BYTES]).open_fault();
    assert!(matches!(fault, Fault::BothSlotsDamaged));
    assert!(fault.to_string().contains("state raise"), "{fault}");
}

#[test]
fn non_consecutive_sequence_numbers_are_refused() {
    let pairs = [(8, 5), (8, 11), (0, u64::MAX), (2, 5)];
    for (first, second) in pairs {
        let content = [slot(first, &record(5, 0)), slot(second, &record(5, 0))].concat();
        match FakeDisk::new(content).open_fault() {
            Fault::SequenceGap { first: a, second: b } => assert_eq!((a, b), (first, second)),
            other => panic!("{other}"),
        }
    }
}

#[test]
fn duplicated_slot_is_reported_as_damaged() {
    for (seq, damaged) in [(8, 1), (9, 0)] {
        let content = slot(seq, &record(5, 0)).repeat(2);
        let fault = FakeDisk::new(content).open_fault();
        assert!(matches!(fault, Fault::OneSlotDamaged { slot, .. } if slot == damaged), "{fault}");
    }
}

#[test]
fn a_newer_slot_with_a_lower_record_is_refused() {
    let fault = FakeDisk::holding(8, &record(5, 0), &record(4, 0)).open_fault();
    assert!(matches!(fault, Fault::Lower { .. }), "{fault}");
}

#[test]
fn watermark_file_of_the_wrong_length_is_refused() {
    let intact = FakeDisk::holding(8, &record(4, 0), &record(5, 0)).0.borrow().content.clone();
    for length in [0, 1, 511, 512, 4095, 4096, 4608, 8191, 8193, 12_288] {
        let mut content = intact.clone();
        content.resize(length, 0);
        let fault = FakeDisk::new(content).open_fault();
        assert!(matches!(fault, Fault::Length { expected: 8192, found } if found == length));
    }
}

#[test]
fn another_chain_or_key_is_refused() {
    let disk = FakeDisk::holding(8, &record(4, 0), &record(5, 0));
    let open = |chain: &str, key| {
        let chain = ChainId::new(chain).unwrap();
        WatermarkFile::open_on(disk.clone(), Path::new("w"), &chain, &key).unwrap_err().fault
    };

    let other = KeyId::from_bytes([0x12; 32]);
    match open("test-chain-2", KEY) {
        Fault::OtherChain { expected, found } => {
            assert_eq!((expected.as_str(), found.as_str()), ("test-chain-2", "test-chain-1"));
        }
        fault => panic!("{fault}"),
    }
    match open("test-chain-1", other) {
        Fault::OtherKey { expected, found } => assert_eq!((expected, found), (other, KEY)),
        fault => panic!("{fault}"),
    }

    // Two slots that do not belong together.
    let foreign = Stored { chain: chain(), key: other, seq: 7, record: record(5, 0) };
    let content = [slot(8, &record(5, 0)), encode(&foreign).unwrap().to_vec()].concat();
    assert!(matches!(FakeDisk::new(content).open_fault(), Fault::OtherKey { .. }));
}

#[test]
fn lower_record_is_refused_and_the_file_stays_writable() {
    let disk = FakeDisk::holding(8, &record(4, 0), &record(5, 3));
    let (mut file, ..) = disk.open().unwrap();

    let lower = [record(4, 9), record(5, 2), Record::never_signed(NOW)];
    for lower in lower {
        match file.write(&lower).unwrap_err().fault {
            Fault::Lower { recorded, asked } => {
                assert_eq!((recorded, asked), (record(5, 3).hrs(), lower.hrs()));
            }
            other => panic!("{other}"),
        }
    }

    assert_eq!((file.record(), file.seq()), (&record(5, 3), 9));
    file.write(&record(5, 4)).unwrap();
}

#[test]
fn content_at_the_same_step_may_be_cleared_but_not_replaced() {
    let disk = FakeDisk::holding(8, &record(4, 0), &record(5, 3));
    let (mut file, ..) = disk.open().unwrap();
    let other_time = Record::at_mark(Mark::signed(vote(5, 3, 1)), NOW);
    let is_other_content =
        |fault| matches!(fault, Fault::OtherContent { hrs } if Some(hrs) == record(5, 3).hrs());

    assert!(is_other_content(file.write(&other_time).unwrap_err().fault));
    file.write(&record(5, 3)).unwrap();

    let forgotten = Record::at_mark(Mark::bytes_unknown(vote(5, 3, 0).hrs()), NOW);
    file.write(&forgotten).unwrap();
    assert!(is_other_content(file.write(&record(5, 3)).unwrap_err().fault));
    assert_eq!(disk.open().unwrap().1, forgotten);
}

#[test]
fn after_a_failed_write_every_later_one_fails() {
    const ENOSPC: i32 = 28;
    let full = || io::Error::from_raw_os_error(ENOSPC);
    let disk = FakeDisk::holding(8, &record(4, 0), &record(5, 0));
    let (mut file, ..) = disk.open().unwrap();

    disk.0.borrow_mut().error = Some(full());
    match file.write(&record(6, 0)).unwrap_err().fault {
        Fault::Io { action: "write", source } => {
            assert_eq!(source.kind(), io::ErrorKind::StorageFull);
        }
        other => panic!("{other}"),
    }

    assert_eq!(file.record(), &record(5, 0));
    for height in [6, 7] {
        assert!(matches!(file.write(&record(height, 0)).unwrap_err().fault, Fault::Poisoned));
    }
    assert_eq!(disk.open().unwrap().1, record(5, 0));
}

#[test]
fn write_to_a_moved_file_returns_no_receipt() {
    let disk = FakeDisk::holding(8, &record(4, 0), &record(5, 0));
    let (mut file, ..) = disk.open().unwrap();
    disk.0.borrow_mut().in_place = false;
    assert!(matches!(file.write(&record(6, 0)).unwrap_err().fault, Fault::Moved));
    disk.0.borrow_mut().in_place = true;
    assert!(matches!(file.write(&record(7, 0)).unwrap_err().fault, Fault::Poisoned));
}

#[test]
fn sequence_number_overflow_is_an_error() {
    let disk = FakeDisk::holding(u64::MAX, &record(4, 0), &record(5, 0));
    assert!(matches!(disk.open_fault(), Fault::SequenceExhausted));
}

#[test]
fn receipt_covers_no_higher_step_and_no_other_chain_or_key() {
    let disk = FakeDisk::holding(8, &Record::never_signed(NOW), &Record::never_signed(NOW));
    let (mut file, _, opened) = disk.open().unwrap();
    let hrs =
        |h, r, step| Hrs { height: Height::new(h).unwrap(), round: Round::new(r).unwrap(), step };
    assert!(!opened.covers(&chain(), &KEY, hrs(0, 0, Step::Propose)));

    let receipt = file.write(&record(5, 3)).unwrap();
    for covered in [hrs(5, 3, Step::Prevote), hrs(5, 3, Step::Propose), hrs(4, 9, Step::Precommit)]
    {
        assert!(receipt.covers(&chain(), &KEY, covered), "{covered}");
    }
    for above in [hrs(5, 3, Step::Precommit), hrs(5, 4, Step::Propose), hrs(6, 0, Step::Propose)] {
        assert!(!receipt.covers(&chain(), &KEY, above), "{above}");
    }

    let written = hrs(5, 3, Step::Prevote);
    assert!(!receipt.covers(&ChainId::new("test-chain-2").unwrap(), &KEY, written));
    assert!(!receipt.covers(&chain(), &KeyId::from_bytes([0x12; 32]), written));
}

proptest! {
    /// I2 and I3: no torn write ever takes the file below a record that had a receipt.
    #[test]
    fn crash_never_loses_an_acknowledged_record(
        writes in proptest::collection::vec((1..3_i64, proptest::option::of(any::<u8>())), 1..40),
    ) {
        let disk = FakeDisk::holding(2, &record(1, 0), &record(1, 0));
        let (mut file, mut acknowledged, _) = disk.open().unwrap();
        let mut height = 1;
        for (rise, tear) in writes {
            height += rise;
            let next = record(height, 0);
            disk.0.borrow_mut().tear = tear;
            match file.write(&next) {
                Ok(receipt) => {
                    prop_assert!(tear.is_none() && receipt.hrs() == next.hrs());
                    acknowledged = next;
                }
                Err(_) => {
                    let (reopened, found, _) = disk.open().unwrap();
                    prop_assert!(found == acknowledged || found == next);
                    (file, acknowledged) = (reopened, found);
                }
            }
        }
    }
}

/// A real directory.
struct Home(TempDir);

impl Home {
    fn new() -> Self {
        Self(tempfile::tempdir().unwrap())
    }

    fn with(record: &Record) -> Self {
        let home = Self::new();
        home.create(record).unwrap();
        home
    }

    fn dir(&self) -> &Path {
        self.0.path()
    }

    fn path(&self) -> PathBuf {
        self.dir().join(file_name(&chain(), &KEY))
    }

    fn create(&self, record: &Record) -> Result<(), FileError> {
        WatermarkFile::create(self.dir(), &chain(), &KEY, record)
    }

    fn open(&self) -> Result<(WatermarkFile, Record, Watermarked), FileError> {
        WatermarkFile::open(self.dir(), &chain(), &KEY)
    }

    fn fault(&self) -> Fault {
        self.open().unwrap_err().fault
    }
}

#[test]
fn real_watermark_file_is_created_written_and_read_back() {
    let home = Home::with(&record(4, 0));
    let name = home.path().file_name().unwrap().to_str().unwrap().to_owned();
    assert_eq!(name, "8dc9045727964f1d-1111111111111111.watermark");
    assert_eq!(fs::read_dir(home.dir()).unwrap().count(), 1, "nothing else is left behind");
    let metadata = fs::metadata(home.path()).unwrap();
    assert_eq!((metadata.permissions().mode() & 0o7777, metadata.nlink()), (0o600, 1));

    let (mut file, opened, receipt) = home.open().unwrap();
    assert_eq!((opened, receipt.seq()), (record(4, 0), 3));
    for height in 5..10 {
        file.write(&record(height, 0)).unwrap();
    }
    drop(file);

    let expected = FakeDisk::holding(8, &record(8, 0), &record(9, 0));
    assert_eq!(fs::read(home.path()).unwrap(), expected.0.borrow().content);
    assert_eq!(home.open().unwrap().1, record(9, 0));
}

#[test]
fn signing_decisions_stay_consistent_across_restarts() {
    let home = Home::with(&Record::never_signed(NOW));
    for height in 100..105 {
        let (mut file, recorded, _) = home.open().unwrap();
        let limit = JumpLimit::default();
        let decision = decide(&recorded, &chain(), &vote(height, 0, 0), NOW, limit).unwrap();
        let Decision::Advance(next) = decision else { panic!("expected Decision::Advance") };
        let receipt = file.write(&next).unwrap();
        assert!(receipt.covers(&chain(), &KEY, vote(height, 0, 0).hrs()));

        drop(file);
        let recorded = home.open().unwrap().1;
        assert_eq!(recorded, *next);
        let again = decide(&recorded, &chain(), &vote(height, 0, 1), NOW, limit);
        assert_eq!(again, Ok(Decision::Again));
    }
}

#[test]
fn creating_never_replaces_a_file() {
    let home = Home::with(&record(9, 0));
    assert!(matches!(home.create(&record(1, 0)).unwrap_err().fault, Fault::Exists));
    assert_eq!(fs::read_dir(home.dir()).unwrap().count(), 1);
    assert_eq!(home.open().unwrap().1, record(9, 0));

    let nowhere = WatermarkFile::create(&home.dir().join("gone"), &chain(), &KEY, &record(1, 0));
    assert!(matches!(nowhere.unwrap_err().fault, Fault::Io { .. }));
}

#[test]
fn missing_watermark_file_error_suggests_state_init() {
    let fault = Home::new().fault();
    assert!(matches!(fault, Fault::Missing));
    assert!(fault.to_string().contains("cosigner state init"), "{fault}");
}

#[test]
fn loose_watermark_permissions_are_refused_with_a_chmod_hint() {
    let home = Home::with(&record(4, 0));
    for mode in [0o604, 0o666, 0o601, 0o644] {
        fs::set_permissions(home.path(), fs::Permissions::from_mode(mode)).unwrap();
        let fault = home.fault();
        assert!(matches!(fault, Fault::Mode { mode: found, .. } if found == mode), "{fault}");
        let chmod = format!("chmod 600 {}", home.path().display());
        assert!(fault.to_string().contains(&chmod), "{fault}");
    }

    fs::set_permissions(home.path(), fs::Permissions::from_mode(0o600)).unwrap();
    home.open().unwrap();
}

#[test]
fn symlinked_watermark_file_is_refused() {
    let home = Home::with(&record(4, 0));
    let target = home.dir().join("elsewhere");
    fs::rename(home.path(), &target).unwrap();
    symlink(&target, home.path()).unwrap();
    assert!(matches!(home.fault(), Fault::Io { action: "open", .. }));
}

#[test]
fn truncated_and_longer_real_files_are_refused() {
    for length in [0, 4096, 8191, 8193] {
        let home = Home::with(&record(4, 0));
        let file = fs::OpenOptions::new().write(true).open(home.path()).unwrap();
        file.set_len(length).unwrap();
        let fault = home.fault();
        assert!(matches!(fault, Fault::Length { found, .. } if found as u64 == length), "{fault}");
    }
}

#[test]
fn second_open_in_one_process_is_refused_until_the_first_closes() {
    let home = Home::with(&record(4, 0));
    let first = home.open().unwrap();
    assert!(matches!(home.fault(), Fault::Locked));
    assert_eq!(first.0.seq(), 3);
    drop(first);
    home.open().unwrap();
}

/// Runs the test binary again as the second process.
#[test]
fn a_second_process_is_refused() {
    const DIR: &str = "COSIGNER_TEST_WATERMARK_DIR";
    const CHILD_SAW_THE_LOCK: i32 = 42;
    if let Some(dir) = std::env::var_os(DIR) {
        let opened = WatermarkFile::open(Path::new(&dir), &chain(), &KEY);
        let locked = matches!(opened, Err(FileError { fault: Fault::Locked, .. }));
        std::process::exit(if locked { CHILD_SAW_THE_LOCK } else { 1 });
    }

    let home = Home::with(&record(4, 0));
    let open = home.open().unwrap();
    let status = Command::new(std::env::current_exe().unwrap())
        .args(["--exact", "watermark::file_tests::a_second_process_is_refused"])
        .env(DIR, home.dir())
        .stdout(Stdio::null())
        .status()
        .unwrap();
    drop(open);
    assert_eq!(status.code(), Some(CHILD_SAW_THE_LOCK));
}

#[test]
fn writes_fail_after_the_file_is_replaced_moved_or_removed() {
    let copy = |home: &Home| {
        let twin = home.dir().join("twin");
        fs::copy(home.path(), &twin).unwrap();
        fs::rename(&twin, home.path()).unwrap();
    };
    let remove = |home: &Home| fs::remove_file(home.path()).unwrap();
    let move_away = |home: &Home| fs::rename(home.path(), home.dir().join("away")).unwrap();

    let displacements: [&dyn Fn(&Home); 3] = [&copy, &remove, &move_away];
    for displace in displacements {
        let home = Home::with(&record(4, 0));
        let (mut file, ..) = home.open().unwrap();
        file.write(&record(5, 0)).unwrap();
        displace(&home);
        assert!(matches!(file.write(&record(6, 0)).unwrap_err().fault, Fault::Moved));
        assert!(matches!(file.write(&record(7, 0)).unwrap_err().fault, Fault::Poisoned));
    }
}

#[test]
fn repair_never_goes_below_the_readable_record() {
    let home = Home::with(&record(4, 0));
    drop(home.open().unwrap());
    let repair = |record: &Record| WatermarkFile::repair(home.dir(), &chain(), &KEY, record);
    let floor = |height| Record::floor(Height::new(height).unwrap(), NOW);
    assert!(matches!(repair(&floor(9)).unwrap_err().fault, Fault::NotDamaged));

    let mut content = fs::read(home.path()).unwrap();
    content[0] ^= 1;
    fs::write(home.path(), &content).unwrap();
    assert!(matches!(home.fault(), Fault::OneSlotDamaged { slot: 0, .. }));
    assert!(matches!(repair(&floor(3)).unwrap_err().fault, Fault::Lower { .. }));
    assert!(matches!(repair(&Record::never_signed(NOW)).unwrap_err().fault, Fault::Lower { .. }));

    repair(&floor(9)).unwrap();
    assert_eq!(fs::read_dir(home.dir()).unwrap().count(), 1);
    let (file, opened, _) = home.open().unwrap();
    // The slot that could be read was number 3.
    assert_eq!((&opened, file.seq()), (&floor(9), 7));
    assert!(matches!(repair(&floor(10)).unwrap_err().fault, Fault::Locked));
    drop(file);

    fs::write(home.path(), b"").unwrap();
    repair(&floor(10)).unwrap();
    assert_eq!(home.open().unwrap().1, floor(10));
}

fn height(number: i64) -> Option<Height> {
    Height::new(number).ok()
}

#[test]
fn a_ceiling_survives_writes_raises_and_restarts_and_only_its_own_command_lifts_it() {
    let home = Home::with(&record(4, 0));
    let (mut file, ..) = home.open().unwrap();
    file.set_ceiling(height(50)).unwrap();
    assert_eq!(file.record(), &record(4, 0).with_ceiling(height(50)));

    // Writes without the ceiling, or with a higher one, do not lift it.
    file.write(&record(5, 0)).unwrap();
    file.write(&record(6, 0).with_ceiling(height(99))).unwrap();
    file.write(&Record::floor(Height::new(60).unwrap(), NOW)).unwrap();
    assert_eq!(file.record().ceiling(), height(50));

    drop(file);
    let (mut file, opened, _) = home.open().unwrap();
    assert_eq!(opened.ceiling(), height(50));

    file.set_ceiling(None).unwrap();
    file.write(&record(61, 0)).unwrap();
    assert_eq!(file.record(), &record(61, 0));

    // A write can add a ceiling, such as one that peers report.
    file.write(&record(61, 0).with_ceiling(height(99))).unwrap();
    drop(file);
    assert_eq!(home.open().unwrap().1, record(61, 0).with_ceiling(height(99)));
}

#[test]
fn raise_reactivates_a_handed_over_key_and_keeps_its_ceiling() {
    for is_damaged in [false, true] {
        let home = Home::with(&record(4, 0));
        let (mut file, ..) = home.open().unwrap();
        file.set_ceiling(height(50)).unwrap();
        file.set_elsewhere(Some(InactiveReason::HandedOver)).unwrap();

        let handed_over = file.record().clone();
        assert!(handed_over.inactive_reason().is_some());
        // An engine that knows of the handover writes it back.
        file.write(&handed_over).unwrap();
        assert!(file.record().inactive_reason().is_some());
        drop(file);

        if is_damaged {
            let mut content = fs::read(home.path()).unwrap();
            content[0] ^= 1;
            fs::write(home.path(), &content).unwrap();
        }

        let floor = Record::floor(Height::new(9).unwrap(), NOW);
        WatermarkFile::raise(home.dir(), &chain(), &KEY, &floor, 40).unwrap();
        let (file, raised, _) = home.open().unwrap();
        assert_eq!(raised, floor.with_ceiling(height(50)), "the ceiling stays");
        assert!(file.seq() > 40, "the sequence number must exceed the given minimum");
    }
}

#[test]
fn ceiling_is_stored_in_both_slots_and_survives_repair() {
    for damaged in [0, SLOT_BYTES] {
        let home = Home::with(&record(4, 0));
        home.open().unwrap().0.set_ceiling(height(50)).unwrap();
        let mut content = fs::read(home.path()).unwrap();
        content[damaged] ^= 1;
        fs::write(home.path(), &content).unwrap();
        let floor = Record::floor(Height::new(9).unwrap(), NOW);
        WatermarkFile::repair(home.dir(), &chain(), &KEY, &floor).unwrap();
        assert_eq!(home.open().unwrap().1, floor.with_ceiling(height(50)));
    }
}

#[test]
fn repair_keeps_the_lowest_ceiling_of_a_damaged_file() {
    let home = Home::with(&record(4, 0));
    let slots = [
        slot(8, &record(4, 0).with_ceiling(height(70))),
        slot(5, &record(4, 0).with_ceiling(height(60))),
    ];

    fs::write(home.path(), slots.concat()).unwrap();
    assert!(matches!(home.fault(), Fault::SequenceGap { .. }));
    let floor = Record::floor(Height::new(9).unwrap(), NOW).with_ceiling(height(65));
    WatermarkFile::repair(home.dir(), &chain(), &KEY, &floor).unwrap();
    assert_eq!(home.open().unwrap().1, floor.with_ceiling(height(60)));
}

#[test]
fn reset_clears_the_record_but_keeps_the_sequence_number() {
    let home = Home::with(&record(9, 0));
    let reset = || WatermarkFile::reset(home.dir(), &chain(), &KEY, NOW);
    let never = Record::never_signed(NOW);

    let (mut file, ..) = home.open().unwrap();
    file.set_ceiling(height(50)).unwrap();
    let seq = file.seq();
    assert!(matches!(reset().unwrap_err().fault, Fault::Locked));
    drop(file);

    reset().unwrap();
    let (file, opened, _) = home.open().unwrap();
    assert_eq!(opened, never);
    assert!(file.seq() > seq, "a reset must not look like a rollback");
    drop(file);

    fs::write(home.path(), b"damaged").unwrap();
    reset().unwrap();
    assert_eq!(home.open().unwrap().1, never);
    assert_eq!(fs::read_dir(home.dir()).unwrap().count(), 1);

    // A reset refuses another key's file, and a missing file.
    let foreign =
        Stored { chain: chain(), key: KeyId::from_bytes([9; 32]), seq: 8, record: record(9, 0) };
    fs::write(home.path(), encode(&foreign).unwrap().repeat(2)).unwrap();
    assert!(matches!(reset().unwrap_err().fault, Fault::OtherKey { .. }));
    fs::remove_file(home.path()).unwrap();
    assert!(matches!(reset().unwrap_err().fault, Fault::Missing));
}

#[test]
fn peek_needs_no_lock_and_does_not_modify_the_file() {
    let home = Home::with(&record(4, 0));
    let (mut file, ..) = home.open().unwrap();
    file.write(&record(5, 0)).unwrap();
    let before = fs::read(home.path()).unwrap();
    let peeked = peek(home.dir(), &chain(), &KEY).unwrap();
    assert_eq!(peeked, Stored { chain: chain(), key: KEY, seq: 4, record: record(5, 0) });
    assert_eq!(fs::read(home.path()).unwrap(), before);

    file.write(&record(6, 0)).unwrap();
    assert_eq!(peek(home.dir(), &chain(), &KEY).unwrap().record, record(6, 0));
    let other = peek(home.dir(), &chain(), &KeyId::from_bytes([0x12; 32]));
    assert!(matches!(other.unwrap_err().fault, Fault::Missing));
}

#[test]
fn peek_during_writes_sees_valid_records_in_sequence() {
    let home = Home::with(&record(1, 0));
    let (mut file, ..) = home.open().unwrap();

    let writer = std::thread::spawn(move || {
        for height in 2..200 {
            file.write(&record(height, 0)).unwrap();
        }
    });

    let mut last = 0;
    while !writer.is_finished() {
        let peeked = peek(home.dir(), &chain(), &KEY).unwrap();
        assert!(peeked.seq >= last);
        last = peeked.seq;
    }

    writer.join().unwrap();
    assert_eq!(peek(home.dir(), &chain(), &KEY).unwrap().record, record(199, 0));
}

#[test]
fn listing_shows_every_file_with_its_chain_and_key_and_every_fault() {
    let home = Home::with(&record(4, 0));
    let other = ChainId::new("../../etc/passwd").unwrap();
    WatermarkFile::create(home.dir(), &other, &KEY, &Record::never_signed(NOW)).unwrap();
    fs::write(home.dir().join("0000.watermark"), b"short").unwrap();
    fs::copy(home.path(), home.dir().join("zzzz.watermark")).unwrap();
    fs::write(home.dir().join("notes.txt"), b"not ours").unwrap();

    let entries = list(home.dir()).unwrap();
    let descriptions: Vec<String> = entries
        .iter()
        .map(|entry| match entry {
            Ok(stored) => format!("{} {:?}", stored.chain, stored.record.hrs()),
            Err(FileError { fault: Fault::Length { found, .. }, .. }) => format!("{found} bytes"),
            Err(FileError { fault: Fault::Misnamed { .. }, .. }) => "misnamed".to_owned(),
            Err(error) => panic!("{error}"),
        })
        .collect();

    let mut intact =
        [format!("test-chain-1 {:?}", record(4, 0).hrs()), "../../etc/passwd None".to_owned()];
    let mut found = [descriptions[1].clone(), descriptions[2].clone()];
    intact.sort();
    found.sort();
    assert_eq!(
        (descriptions[0].as_str(), descriptions[3].as_str(), found),
        ("5 bytes", "misnamed", intact)
    );
    assert!(list(&home.dir().join("nowhere")).is_err());
}

#[test]
fn reset_keeps_the_minimum_share_generation() {
    let home = Home::with(&record(9, 0).with_min_generation(4));
    WatermarkFile::reset(home.dir(), &chain(), &KEY, NOW).unwrap();
    assert_eq!(home.open().unwrap().1, Record::never_signed(NOW).with_min_generation(4));
}
