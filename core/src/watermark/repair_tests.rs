//! Tests how a cosigner that can ask its peers opens and repairs damaged files.
//!
//! A watermark file is damaged if one of its two slots is unreadable, or if their sequence numbers
//! are not consecutive.

use std::fs;

use tempfile::TempDir;

use super::slot::encode;
use super::{
    Fault, FileError, Mark, Opened, Record, Repair, SLOT_BYTES, Stored, WatermarkFile, file_name,
};
use crate::privval::{Fields, Vote, VoteKind};
use crate::types::{ChainId, Height, KeyId, Round, Timestamp, UnixMillis};

const NOW: UnixMillis = UnixMillis(1_704_164_645_000);
const KEY: KeyId = KeyId::from_bytes([0x11; 32]);

fn chain() -> ChainId {
    ChainId::new("test-chain-1").unwrap()
}

fn height(number: i64) -> Height {
    Height::new(number).unwrap()
}

fn vote(number: i64, kind: VoteKind) -> Mark {
    let height = height(number);
    let round = Round::new(0).unwrap();
    let timestamp = Timestamp::new(1, 0).unwrap();
    Mark::signed(Fields::Vote(Vote { kind, height, round, block_id: None, timestamp }))
}

fn record(number: i64) -> Record {
    Record::at_mark(vote(number, VoteKind::Prevote), NOW)
}

fn slot(seq: u64, record: &Record) -> Vec<u8> {
    let record = record.clone();
    encode(&Stored { chain: chain(), key: KEY, seq, record }).unwrap().to_vec()
}

struct Home(TempDir);

impl Home {
    fn with(content: &[u8]) -> Self {
        let home = Self(tempfile::tempdir().unwrap());
        WatermarkFile::create(home.0.path(), &chain(), &KEY, &record(1)).unwrap();
        fs::write(home.0.path().join(file_name(&chain(), &KEY)), content).unwrap();
        home
    }

    fn open(&self) -> Result<Opened, FileError> {
        WatermarkFile::open_for_recovery(self.0.path(), &chain(), &KEY)
    }

    fn fault(&self) -> Fault {
        self.open().unwrap_err().fault
    }

    fn damaged(&self) -> (Option<Record>, Repair) {
        match self.open().unwrap() {
            Opened::Damaged { best, mend: repair } => (best, repair),
            Opened::Whole(..) => panic!("expected a damaged file"),
        }
    }
}

#[test]
fn intact_file_is_rewritten_by_begin() {
    let home = Home::with(&[slot(8, &record(5)), slot(7, &record(4))].concat());
    match home.open().unwrap() {
        Opened::Whole(read) => {
            assert_eq!(read.record(), &record(5));
            let (file, found, receipt) = read.begin().unwrap();
            assert_eq!((found, receipt.seq(), file.seq()), (record(5), 9, 9));
            assert_eq!(file.name(), file_name(&chain(), &KEY));
            assert!(matches!(home.fault(), Fault::Locked));
        }
        Opened::Damaged { .. } => panic!("expected an intact file"),
    }
}

#[test]
fn damaged_file_yields_its_highest_readable_record() {
    let lost = vec![0; SLOT_BYTES];
    let unknown = Record::at_mark(Mark::bytes_unknown(record(5).hrs().unwrap()), NOW);
    let precommit = Record::at_mark(vote(5, VoteKind::Precommit), NOW);
    let table = [
        ([slot(8, &record(5)), lost.clone()], Some(record(5))),
        ([lost.clone(), slot(7, &record(4))], Some(record(4))),
        ([lost.clone(), lost.clone()], None),
        ([slot(8, &record(5)), Vec::new()], Some(record(5))),
        // A write between the slots is lost, and the higher record is not the newer one.
        ([slot(8, &record(4)), slot(5, &record(5))], Some(record(5))),
        ([slot(8, &record(5)), slot(5, &precommit)], Some(precommit.clone())),
        ([slot(8, &record(5)), slot(5, &unknown)], Some(unknown.clone())),
        ([slot(8, &unknown), slot(5, &record(5))], Some(unknown.clone())),
    ];

    for (slots, expected) in table {
        let home = Home::with(&slots.concat());
        let (best, repair) = home.damaged();
        assert_eq!(best, expected);
        // The highest readable record is itself a valid repair.
        let best = best.unwrap_or(Record::never_signed(NOW));
        let (file, receipt) = repair.write(&best).unwrap();
        assert_eq!((file.record(), receipt.hrs()), (&best, best.hrs()));
    }
}

#[test]
fn repair_writes_the_peer_record_to_both_slots_at_a_higher_sequence() {
    for lost in [0, SLOT_BYTES] {
        let below = record(5).with_ceiling(Height::new(60).ok());
        let mut content = [slot(8, &below), slot(7, &below)].concat();
        content[lost] ^= 1;
        let home = Home::with(&content);

        let (_, repair) = home.damaged();
        let reported = record(9).with_ceiling(Height::new(70).ok());
        let (file, receipt) = repair.write(&reported).unwrap();
        assert_eq!(file.record(), &record(9).with_ceiling(Height::new(60).ok()));
        assert!(receipt.seq() > 8 && receipt.covers(&chain(), &KEY, record(9).hrs().unwrap()));
        drop(file);

        for lost in [0, SLOT_BYTES] {
            let mut content = fs::read(home.0.path().join(file_name(&chain(), &KEY))).unwrap();
            content[lost] ^= 1;
            let again = Home::with(&content);
            assert_eq!(again.damaged().0.unwrap().hrs(), record(9).hrs());
        }
    }
}

#[test]
fn damaged_file_stays_locked_during_repair_and_is_never_lowered() {
    let home = Home::with(&[slot(8, &record(5)), vec![0; SLOT_BYTES]].concat());
    for lower in [record(4), Record::never_signed(NOW)] {
        let (_, repair) = home.damaged();
        assert!(matches!(home.fault(), Fault::Locked));
        assert!(matches!(repair.write(&lower).unwrap_err().fault, Fault::Lower { .. }));
    }

    // Different content at the same step is refused, too.
    let other = Fields::Vote(Vote {
        kind: VoteKind::Prevote,
        height: height(5),
        round: Round::new(0).unwrap(),
        block_id: None,
        timestamp: Timestamp::new(2, 0).unwrap(),
    });
    let refused = home.damaged().1.write(&Record::at_mark(Mark::signed(other), NOW));
    assert!(matches!(refused.unwrap_err().fault, Fault::OtherContent { .. }));

    let (file, _) = home.damaged().1.write(&record(5)).unwrap();
    assert!(matches!(home.fault(), Fault::Locked));
    drop(file);
    assert!(matches!(home.open().unwrap(), Opened::Whole(..)));
}

#[test]
fn repair_does_not_overwrite_a_replacement_file() {
    let home = Home::with(b"damaged");
    let (_, repair) = home.damaged();
    let path = home.0.path().join(file_name(&chain(), &KEY));
    fs::remove_file(&path).unwrap();
    WatermarkFile::create(home.0.path(), &chain(), &KEY, &record(50)).unwrap();
    assert!(matches!(repair.write(&record(9)).unwrap_err().fault, Fault::Moved));
    assert_eq!(WatermarkFile::open(home.0.path(), &chain(), &KEY).unwrap().1, record(50));
}

#[test]
fn faults_other_than_damage_are_not_repaired_from_peers() {
    let foreign = |key: u8, seq| {
        let key = KeyId::from_bytes([key; 32]);
        let record = record(5);
        encode(&Stored { chain: chain(), key, seq, record }).unwrap().to_vec()
    };
    let other_key = |fault| matches!(fault, Fault::OtherKey { .. });
    let lost = vec![0; SLOT_BYTES];

    assert!(other_key(Home::with(&[foreign(9, 8), foreign(9, 7)].concat()).fault()));
    assert!(other_key(Home::with(&[foreign(9, 8), lost.clone()].concat()).fault()));
    assert!(other_key(Home::with(&[foreign(9, 8), foreign(9, 5)].concat()).fault()));
    let fault = Home::with(&[slot(8, &record(4)), slot(7, &record(5))].concat()).fault();
    assert!(matches!(fault, Fault::Lower { .. }));

    // Set the format version to 2, and recompute the checksum.
    let mut newer = slot(8, &record(5));
    newer[9] = 2;
    let sum = <sha2::Sha256 as sha2::Digest>::digest(&newer[..480]);
    newer[480..512].copy_from_slice(&sum);
    for rest in [slot(7, &record(5)), lost, Vec::new()] {
        let fault = Home::with(&[newer.clone(), rest].concat()).fault();
        assert!(matches!(fault, Fault::Version { found: 2 }), "{fault}");
    }

    let home = Home::with(b"");
    fs::remove_file(home.0.path().join(file_name(&chain(), &KEY))).unwrap();
    assert!(matches!(home.fault(), Fault::Missing));
}
