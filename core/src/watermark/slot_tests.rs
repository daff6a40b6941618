//! Tests the encoding of one of the two copies (slots) of the record in a watermark file.
//!
//! The record and its checksum fill the first 512-byte sector.

use sha2::{Digest as _, Sha256};

use super::slot::{DecodeError, SLOT_BYTES, Stored, decode, encode};
use super::{Fault, InactiveReason, Mark, Record};
use crate::privval::{BlockId, Fields, Proposal, Vote, VoteKind, sign_bytes};
use crate::types::{ChainId, Height, KeyId, Round, Timestamp, UnixMillis};

const SECTOR_BYTES: usize = 512;
const AT: UnixMillis = UnixMillis(1_704_164_645_000);

// Byte offsets of the fields in a slot.
const MAGIC: usize = 0;
const VERSION: usize = 8;
const KIND: usize = 10;
const CHAIN_ID_LENGTH: usize = 11;
const CHAIN_ID: usize = 56;
const STEP: usize = 106;
const RESERVED: usize = 107;
const ROUND_LOW_BYTE: usize = 111;
const HEIGHT_LOW_BYTE: usize = 119;
const CREDIT: usize = 128;
const SIGN_BYTES_LENGTH: usize = 136;
const CEILING: usize = 472;
const CHECKSUM: usize = 480;

fn stored(chain: &str, key: [u8; 32], seq: u64, record: Record) -> Stored {
    let chain = ChainId::new(chain).unwrap();
    Stored { chain, key: KeyId::from_bytes(key), seq, record }
}

/// A precommit in round 2. Its expected sign bytes come from CometBFT v0.38.25.
fn precommit() -> Fields {
    Fields::Vote(Vote {
        kind: VoteKind::Precommit,
        height: Height::new(12_345).unwrap(),
        round: Round::new(2).unwrap(),
        block_id: Some(BlockId {
            hash: Some([0xaa; 32]),
            parts_total: 7,
            parts_hash: Some([0xbb; 32]),
        }),
        timestamp: Timestamp::new(1_704_164_645, 6).unwrap(),
    })
}

fn signed() -> Stored {
    let record = Record::from_parts(Some(Mark::signed(precommit())), AT, 9_999);
    stored("test-chain-1", [0x11; 32], 7, record)
}

/// Builds a slot from hex parts, with the checksum at offset 480.
fn golden(parts: &[&str], checksum: &str) -> Vec<u8> {
    let mut bytes = hex::decode(parts.concat()).unwrap();
    bytes.resize(CHECKSUM, 0);
    bytes.extend(hex::decode(checksum).unwrap());
    bytes.resize(4096, 0);
    bytes
}

fn assert_golden(stored: &Stored, golden: &[u8]) {
    let slot = encode(stored).unwrap();
    assert_eq!(hex::encode(&slot[..SECTOR_BYTES]), hex::encode(&golden[..SECTOR_BYTES]));
    assert_eq!(slot[SECTOR_BYTES..], golden[SECTOR_BYTES..]);
    assert_eq!(decode(golden).as_ref(), Ok(stored));
}

/// An inactive key reuses the credit field: the two highest bits give the reason, and the others
/// hold the ceiling. A large credit or ceiling must not be mistaken for a reason.
#[test]
fn maximum_credit_and_ceiling_do_not_affect_the_inactive_reason() {
    let round_trip =
        |record| decode(&encode(&Stored { record, ..signed() }).unwrap()).unwrap().record;
    let max_credit =
        Record::from_parts(Some(Mark::signed(precommit())), AT, i64::MAX.unsigned_abs());
    assert_eq!(round_trip(max_credit.clone()), max_credit);
    for reason in [InactiveReason::HandedOver, InactiveReason::LeftOut].map(Some) {
        let limited = max_credit.clone().with_ceiling(Height::new(i64::MAX).ok());
        assert_eq!(round_trip(limited.with_inactive_reason(reason)).inactive_reason(), reason);
    }
}

#[test]
fn a_signed_record_has_exactly_these_bytes() {
    let golden = golden(
        &[
            "636f7369676e776d",                                   // magic
            "0001",                                               // version
            "02",                                                 // kind: signed
            "0c",                                                 // chain ID length
            "00000000",                                           // minimum share generation
            "0000000000000007",                                   // sequence number
            &"11".repeat(32),                                     // key ID
            "746573742d636861696e2d31",                           // chain ID
            &"00".repeat(38),                                     // padding
            "03",                                                 // step
            "00",                                                 // reserved
            "00000002",                                           // round
            "0000000000003039",                                   // height
            "0000018cc820d888",                                   // time
            "000000000000270f",                                   // credit
            "0077",                                               // length of the sign bytes
            "76080211393000000000000019020000000000000022480a20", // sign bytes: start
            &"aa".repeat(32),                                     // block hash
            "122408071220",                                       // part set header
            &"bb".repeat(32),                                     // part set hash
            "2a0808a5facdac061006320c746573742d636861696e2d31",   // timestamp and chain ID
        ],
        "5ff61fef376711970c7cafaf1317af5b0d9973aff589424d3148c6eaa4364597",
    );
    assert_golden(&signed(), &golden);
}

#[test]
fn a_floor_has_exactly_these_bytes() {
    let golden = golden(
        &[
            "636f7369676e776d",                                                 // magic
            "0001",                                                             // version
            "01",               // kind: bytes unknown
            "32",               // chain ID length
            "00000000",         // minimum share generation
            "0102030405060708", // sequence number
            "000102030405060708090a0b0c0d0e0f101112131415161718191a1b1c1d1e1f", // key ID
            &"78".repeat(50),   // chain ID
            "03",               // step
            "00",               // reserved
            "7fffffff",         // round
            "0000000001312d00", // height
            "0000018cc820d888", // time
            "0000000000002710", // credit
        ],
        "8d9a9246c33d046b4bba660f796a56679780d0a7c73d62608a98ae882c20200c",
    );
    let key = std::array::from_fn(|index| u8::try_from(index).unwrap());
    let record = Record::floor(Height::new(20_000_000).unwrap(), AT);
    assert_golden(&stored(&"x".repeat(50), key, 0x0102_0304_0506_0708, record), &golden);
}

#[test]
fn a_key_that_never_signed_has_exactly_these_bytes() {
    let golden = golden(
        &[
            "636f7369676e776d",         // magic
            "0001",                     // version
            "00",                       // kind: never signed
            "0c",                       // chain ID length
            "00000000",                 // minimum share generation
            "0000000000000001",         // sequence number
            &"11".repeat(32),           // key ID
            "746573742d636861696e2d31", // chain ID
            &"00".repeat(60),           // padding, step, round, height and time
            "0000000000002710",         // credit
        ],
        "12db3e67ca6259a6964f2258b2f298020e64d53577bbf6d21c89e4272cdd8ff6",
    );
    let record = Record::never_signed(UnixMillis(0));
    assert_golden(&stored("test-chain-1", [0x11; 32], 1, record), &golden);
}

#[test]
fn the_longest_record_fits_into_the_first_sector() {
    let proposal = Fields::Proposal(Proposal {
        height: Height::new(i64::MAX).unwrap(),
        round: Round::MAX,
        pol_round: -1,
        block_id: Some(BlockId {
            hash: Some([0xff; 32]),
            parts_total: u32::MAX,
            parts_hash: Some([0xff; 32]),
        }),
        timestamp: Timestamp::new(-62_135_596_800, 999_999_999).unwrap(),
    });

    // A chain ID has at most 50 bytes. The field for the sign bytes has 334.
    let chain = ChainId::new("x".repeat(50)).unwrap();
    let longest_bytes = sign_bytes(&chain, &proposal).len();
    assert!(longest_bytes <= 334, "{longest_bytes} bytes");

    let record = Record::at_mark(Mark::signed(proposal), UnixMillis(u64::MAX))
        .with_ceiling(Height::new(i64::MAX).ok());
    let longest = stored(&"x".repeat(50), [0xff; 32], u64::MAX, record);
    let slot = encode(&longest).unwrap();
    assert_eq!(decode(&slot[..SECTOR_BYTES]), Ok(longest));
    assert_eq!(slot[SECTOR_BYTES..], [0; SLOT_BYTES - SECTOR_BYTES]);
}

#[test]
fn only_changes_in_the_first_sector_count_as_damage() {
    let intact = encode(&signed()).unwrap();
    for index in 0..SLOT_BYTES {
        let mut slot = intact;
        slot[index] ^= 0x01;
        let expected = if index < SECTOR_BYTES { Err(DecodeError::Damaged) } else { Ok(signed()) };
        assert_eq!(decode(&slot), expected, "byte {index}");
    }
}

#[test]
fn blank_or_short_slot_is_reported_as_damaged() {
    assert_eq!(decode(&[0; SLOT_BYTES]), Err(DecodeError::Damaged));
    assert_eq!(decode(&[0xff; SLOT_BYTES]), Err(DecodeError::Damaged));
    let intact = encode(&signed()).unwrap();
    for length in [0, 8, 479, 480, 511] {
        assert_eq!(decode(&intact[..length]), Err(DecodeError::Damaged), "{length} bytes");
    }
}

/// The slot with some bytes replaced, and a matching checksum.
fn patched(at: usize, bytes: &[u8]) -> [u8; SLOT_BYTES] {
    let mut slot = encode(&signed()).unwrap();
    slot[at..at + bytes.len()].copy_from_slice(bytes);
    let sum: [u8; 32] = Sha256::digest(&slot[..CHECKSUM]).into();
    slot[CHECKSUM..SECTOR_BYTES].copy_from_slice(&sum);
    slot
}

#[test]
fn intact_slot_of_another_version_reports_a_version_error() {
    assert_eq!(decode(&patched(VERSION, &[0, 2])), Err(DecodeError::Version(2)));
    assert_eq!(decode(&patched(VERSION, &[0, 0])), Err(DecodeError::Version(0)));
    assert_eq!(decode(&patched(VERSION, &[0, 1])), Ok(signed()));
}

#[test]
fn minimum_share_generation_is_stored_and_never_lowered() {
    let stored = signed();
    let raised = Stored {
        record: stored.record.clone().with_min_generation(7).with_min_generation(5),
        ..stored
    };
    assert_eq!(raised.record.min_generation(), 7);
    assert_eq!(decode(&encode(&raised).unwrap()), Ok(raised));
}

#[test]
fn inconsistent_slot_is_damaged_despite_a_valid_checksum() {
    let cases: [(&str, usize, &[u8]); 12] = [
        ("magic", MAGIC, b"C"),
        ("kind never signed with a mark", KIND, &[0]),
        ("kind unknown with bytes", KIND, &[1]),
        ("no such kind", KIND, &[3]),
        ("chain id too long", CHAIN_ID_LENGTH, &[51]),
        ("chain id empty", CHAIN_ID_LENGTH, &[0]),
        ("chain id other than in the sign bytes", CHAIN_ID, b"T"),
        ("reserved byte", RESERVED, &[1]),
        ("step other than in the sign bytes", STEP, &[2]),
        ("round other than in the sign bytes", ROUND_LOW_BYTE, &[3]),
        ("height other than in the sign bytes", HEIGHT_LOW_BYTE, &[0x3a]),
        ("sign bytes longer than their field", SIGN_BYTES_LENGTH, &335_u16.to_be_bytes()),
    ];

    for (case, at, bytes) in cases {
        assert_eq!(decode(&patched(at, bytes)), Err(DecodeError::Damaged), "{case}");
    }

    assert_eq!(
        decode(&patched(CEILING - 1, &[1])),
        Err(DecodeError::Damaged),
        "after the sign bytes"
    );
    assert_eq!(decode(&patched(CEILING, &[0x80])), Err(DecodeError::Damaged), "a negative ceiling");
    let decoded = decode(&patched(CREDIT, &u64::MAX.to_be_bytes())).unwrap();
    assert_eq!(decoded.record.credit(), u64::MAX, "decoding must not clamp the credit");
    let capped_slot = patched(CEILING, &335_i64.to_be_bytes());
    assert_eq!(decode(&capped_slot).unwrap().record.ceiling(), Height::new(335).ok());
}

#[test]
fn serialized_record_is_the_first_sector_of_its_slot() {
    let bytes = signed().to_bytes().unwrap();
    assert_eq!(bytes.as_slice(), &encode(&signed()).unwrap()[..SECTOR_BYTES]);
    assert_eq!(Stored::from_bytes(&bytes), Some(signed()));
    assert_eq!(Stored::from_bytes(&bytes[..511]), None);
    assert_eq!(Stored::from_bytes(&[bytes.as_slice(), &[0]].concat()), None);
}

#[test]
fn ceiling_is_stored_in_the_eight_bytes_before_the_checksum() {
    let ceiling = Height::new(0x0102_0304_0506_0708).ok();
    let Stored { record, .. } = signed();
    let capped = Stored { record: record.with_ceiling(ceiling), ..signed() };
    let with = encode(&capped).unwrap();
    let without = encode(&signed()).unwrap();

    assert_eq!(with[..CEILING], without[..CEILING]);
    assert_eq!(with[CEILING..CHECKSUM], [1, 2, 3, 4, 5, 6, 7, 8]);
    assert_eq!(without[CEILING..CHECKSUM], [0; 8], "no ceiling");
    assert_eq!(decode(&with), Ok(capped));

    for record in [Record::never_signed(AT), Record::floor(Height::new(9).unwrap(), AT)] {
        let capped = stored("x", [0; 32], 1, record.with_ceiling(ceiling));
        assert_eq!(decode(&encode(&capped).unwrap()), Ok(capped));
    }

    // Zero means no ceiling, so a ceiling of zero cannot be written.
    let zero = stored("x", [0; 32], 1, Record::never_signed(AT).with_ceiling(Height::new(0).ok()));
    assert!(matches!(encode(&zero), Err(Fault::CeilingZero)));
}
