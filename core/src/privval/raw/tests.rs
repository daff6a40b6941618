//! Tests of which raw bytes may be signed.
//!
//! Raw bytes bypass the watermark, so anything that could decode as a vote, a proposal or an
//! extension must be refused. An extension without replay protection is signed unchanged, and gets
//! the same check.

use std::collections::BTreeSet;

use proptest::prelude::*;
use prost::encoding::{decode_varint, encode_varint};

use super::*;
use crate::privval::fixtures::{any_fields, precommit};
use crate::privval::{Fields, Vote, VoteKind, extension_sign_bytes, sign_bytes};
use crate::types::{Height, Round, Timestamp};

const V1: Dialect = Dialect {
    version: super::super::Version::V1,
    non_rp_extensions: false,
    raw_bytes: RawBytes::SignBytes,
};
const CELESTIA: Dialect = Dialect { raw_bytes: RawBytes::Celestia, ..V1 };
const V2: Dialect = Dialect { version: super::super::Version::V2, non_rp_extensions: true, ..V1 };

fn chain() -> ChainId {
    ChainId::new("test-chain-1").unwrap()
}

fn plain(bytes: &[u8]) -> Result<RawAllowed, RawRefused> {
    RawAllowed::new(&chain(), &V1, &RawMessage::Plain(bytes.to_vec()))
}

#[test]
fn raw_signing_refuses_formats_that_are_not_enabled() {
    let message = RawMessage::Plain(b"hello, world".to_vec());
    let off = RawAllowed::new(&chain(), &Dialect::default(), &message);
    assert_eq!(off, Err(RawRefused::Off { configured: RawBytes::Off }));
    let other = RawAllowed::new(&chain(), &CELESTIA, &message);
    assert_eq!(other, Err(RawRefused::Off { configured: RawBytes::Celestia }));
    assert_eq!(plain(b"hello, world").unwrap().as_bytes(), b"hello, world");
    let refused = RawAllowed::non_rp_extension(&V1, &Bytes::from_static(b"hello, world"));
    assert_eq!(refused, Err(RawRefused::NonRpExtensions));
}

#[test]
fn non_rp_extension_may_be_empty_but_not_a_consensus_message() {
    let allowed = RawAllowed::non_rp_extension(&V2, &Bytes::new()).unwrap();
    assert_eq!(allowed.as_bytes(), b"");

    // The shortest message that consensus could sign is one byte: a length prefix of zero.
    let refused = RawAllowed::non_rp_extension(&V2, &Bytes::from_static(&[0]));
    assert_eq!(refused, Err(RawRefused::Consensus("canonical vote")));

    let celestia_bytes = Bytes::from_static(b"COMET::RAW_BYTES::SIGN anything");
    let refused = RawAllowed::non_rp_extension(&V2, &celestia_bytes);
    assert_eq!(refused, Err(RawRefused::CelestiaPrefix));
}

#[test]
fn celestia_sign_bytes_are_built_from_the_request() {
    let raw_bytes = b"data".to_vec();
    let unique_id = "job".to_owned();
    let message = RawMessage::Celestia { raw_bytes, unique_id };
    let allowed = RawAllowed::new(&chain(), &CELESTIA, &message).unwrap();
    let expected = b"COMET::RAW_BYTES::SIGN\x19\x0a\x0ctest-chain-1\x12\x04data\x1a\x03job";
    assert_eq!(allowed.as_bytes(), expected);
}

/// celestia-core requests this signature for every proposal.
#[test]
fn celestia_compact_blocks_are_allowed_as_raw_bytes() {
    let blob = [&b"\x0a\x20"[..], &[0xb1; 32], b"\x10\x0c\x18\xb0\x02"].concat();
    let mut block = Vec::new();
    put_bytes(&mut block, 1, &[0xa5; 32]);
    put_bytes(&mut block, 2, &blob);
    put_bytes(&mut block, 4, &sign_bytes(&chain(), &precommit())[1..]);
    block.extend(b"\x28\xb0\x02");
    (0..4).for_each(|part| put_bytes(&mut block, 6, &[part; 32]));

    let raw_bytes = delimited(&block);
    assert!(plain(&raw_bytes).is_err(), "bare bytes of this form could be a vote");

    let unique_id = "compactBlock".to_owned();
    let message = RawMessage::Celestia { raw_bytes: raw_bytes.clone(), unique_id };
    let allowed = RawAllowed::new(&chain(), &CELESTIA, &message).unwrap();
    let signed = allowed.as_bytes();
    assert!(signed.starts_with(CELESTIA_PREFIX) && signed.ends_with(b"\x1a\x0ccompactBlock"));
    assert!(signed.windows(raw_bytes.len()).any(|part| part == raw_bytes));
}

#[test]
fn celestia_request_requires_a_unique_id_and_raw_bytes() {
    let refused = |raw_bytes: &[u8], unique_id: &str| {
        let raw_bytes = raw_bytes.to_vec();
        let unique_id = unique_id.to_owned();
        let message = RawMessage::Celestia { raw_bytes, unique_id };
        RawAllowed::new(&chain(), &CELESTIA, &message).unwrap_err().to_string()
    };
    assert_eq!(refused(b"data", ""), "uniqueID cannot be empty");
    assert_eq!(refused(b"", "job"), "rawBytes cannot be empty");
}

#[test]
fn plain_raw_bytes_with_the_celestia_prefix_are_refused() {
    let raw_bytes = b"data".to_vec();
    let unique_id = "job".to_owned();
    let message = RawMessage::Celestia { raw_bytes, unique_id };
    let allowed = RawAllowed::new(&chain(), &CELESTIA, &message).unwrap();
    assert_eq!(plain(allowed.as_bytes()), Err(RawRefused::CelestiaPrefix));
}

#[test]
fn raw_check_refuses_votes_with_unknown_fields_or_padded_varints() {
    let vote = Err(RawRefused::Consensus("canonical vote"));
    // Type 1 as a two-byte varint, followed by the unknown field 15.
    assert_eq!(plain(&[5, 8, 0x81, 0, 0x78, 1]), vote);
    assert_eq!(plain(&[0]), vote);
    // The length with bits beyond the 64th, which Go's generated decoders drop.
    assert_eq!(plain(&[0x82, 0x80, 0x80, 0x80, 0x80, 0x80, 0x80, 0x80, 0x80, 2, 8, 1]), vote);
}

#[test]
fn raw_check_refuses_votes_with_unexpected_wire_types() {
    // The height as a varint, which a decoder may skip as an unknown field.
    let other =
        Err(RawRefused::Consensus("length-delimited protobuf message (the format of a vote)"));
    assert_eq!(plain(&[4, 8, 1, 0x10, 5]), other);
    // A group within a group that is never closed, and a field without a number.
    assert_eq!(plain(&[5, 8, 1, 0x7b, 0x7b, 0x7b]), other);
    assert_eq!(plain(&[4, 8, 1, 0, 1]), other);
}

#[test]
fn raw_check_allows_a_wrong_length_prefix_or_invalid_protobuf() {
    let mut vote = sign_bytes(&chain(), &precommit());
    assert!(plain(&vote).is_err());
    vote.push(0);
    assert!(plain(&vote).is_ok(), "the length prefix no longer matches");
    assert!(plain(b"").is_ok());

    // Wire types 6 and 7 do not exist, and a field must not extend past the end of the message.
    for bytes in [&[1, 0x0e][..], &[1, 0x0f], &[3, 0x0a, 9, 0], &[2, 8, 0x80], &[3, 0x09, 0, 0]] {
        assert!(plain(bytes).is_ok(), "{bytes:02x?}");
    }
}

#[test]
fn raw_check_refuses_32_byte_nil_votes_and_extensions() {
    // To stay at 32 bytes, a longer chain ID needs a shorter timestamp or a zero round.
    let numbers = |max_bytes: u32| {
        (0..=max_bytes).map(|bytes| if bytes == 0 { 0 } else { 1 << (7 * (bytes - 1)) })
    };

    let mut lengths = BTreeSet::new();
    for length in 1..=50 {
        let chain = ChainId::new("m".repeat(length)).unwrap();
        for (seconds, nanos) in
            numbers(6).flat_map(|seconds| numbers(5).map(move |nanos| (seconds, nanos)))
        {
            for (kind, round) in
                [(VoteKind::Prevote, 0), (VoteKind::Precommit, 0), (VoteKind::Precommit, 1)]
            {
                let timestamp = Timestamp::new(seconds, i32::try_from(nanos).unwrap()).unwrap();
                let height = Height::new(7).unwrap();
                let round = Round::new(round).unwrap();
                let vote = sign_bytes(
                    &chain,
                    &Fields::Vote(Vote { kind, height, round, block_id: None, timestamp }),
                );
                if vote.len() == 32 {
                    assert_eq!(
                        plain(&vote),
                        Err(RawRefused::Consensus("canonical vote")),
                        "{chain}"
                    );
                    lengths.insert(length);
                }
            }
        }
    }

    assert_eq!(
        lengths,
        (1..=16).filter(|length| *length != 15).collect(),
        "no timestamp has one byte"
    );

    let extension =
        extension_sign_bytes(&chain(), Height::new(7).unwrap(), Round::new(0).unwrap(), b"6bytes");
    assert!(extension.len() == 32 && plain(&extension).is_err());
}

#[test]
fn raw_check_allows_32_byte_hashes_that_resemble_protobuf() {
    let hashes =
        (0..200_000_u32).map(|number| <[u8; 32]>::from(Sha256::digest(number.to_be_bytes())));
    let protobuf_like: Vec<[u8; 32]> =
        hashes.filter(|hash| hash[0] == 31 && is_message(&hash[1..])).collect();
    assert!(protobuf_like.len() > 3, "{}", protobuf_like.len());
    assert!(protobuf_like.iter().all(|hash| plain(hash).is_ok()));
    // The same content is refused if it is one byte longer.
    assert!(plain(&[&[32, 0x03], &protobuf_like[0][1..]].concat()).is_err());
}

#[test]
fn raw_check_refuses_more_than_one_mebibyte() {
    let found = MAX_RAW_BYTES + 1;
    assert_eq!(plain(&vec![b'x'; found]), Err(RawRefused::TooLong { found }));
    assert!(plain(&vec![b'x'; MAX_RAW_BYTES]).is_ok());

    let raw_bytes = vec![b'x'; MAX_RAW_BYTES];
    let unique_id = "job".to_owned();
    let message = RawMessage::Celestia { raw_bytes, unique_id };
    let refused = RawAllowed::new(&chain(), &CELESTIA, &message);
    assert!(
        matches!(refused, Err(RawRefused::TooLong { .. })),
        "the envelope counts towards the limit"
    );
}

#[test]
fn raw_message_debug_output_hides_the_bytes() {
    let message = RawMessage::Plain(b"hello, world".to_vec());
    assert_eq!(format!("{message:?}"), "Plain(12 bytes)");
    assert_eq!(format!("{:?}", plain(b"hello, world").unwrap()), "RawAllowed(12 bytes)");
}

/// Writes a varint with up to `padding` more bytes than it needs.
fn long_varint(value: u64, padding: usize, out: &mut Vec<u8>) {
    let start = out.len();
    encode_varint(value, out);
    for _ in 0..padding.min(10 - (out.len() - start)) {
        *out.last_mut().unwrap() |= 0x80;
        out.push(0);
    }
}

/// A field's tag and value. For wire type 2, the value excludes the length.
type Field = (u64, Vec<u8>);

/// Splits a message body into its fields.
fn split_fields(mut body: &[u8]) -> Vec<Field> {
    let mut fields = Vec::new();
    while !body.is_empty() {
        let tag = decode_varint(&mut body).unwrap();
        let length = match tag & 7 {
            0 => {
                let mut after = body;
                decode_varint(&mut after).unwrap();
                body.len() - after.len()
            }
            1 => 8,
            2 => usize::try_from(decode_varint(&mut body).unwrap()).unwrap(),
            _ => 4,
        };
        fields.push((tag, body[..length].to_vec()));
        body = &body[length..];
    }
    fields
}

/// Encodes the fields as a length-prefixed message, and pads its varints as `padding` specifies.
fn join(fields: &[Field], padding: &[usize]) -> Vec<u8> {
    let mut padding = padding.iter().copied().cycle();
    let mut body = Vec::new();
    for (tag, value) in fields {
        // Decoders that read tags as 32 bits reject tags longer than five bytes.
        long_varint(*tag, padding.next().unwrap() % 4, &mut body);
        if tag & 7 == 2 {
            long_varint(value.len() as u64, padding.next().unwrap(), &mut body);
        }
        body.extend_from_slice(value);
    }

    let mut bytes = Vec::new();
    long_varint(body.len() as u64, padding.next().unwrap(), &mut bytes);
    bytes.extend(body);
    bytes
}

/// Whether the bytes decode as a canonical vote, proposal or extension.
fn decodes_as_consensus(bytes: &[u8]) -> bool {
    proto::CanonicalVote::decode_length_delimited(bytes).is_ok()
        || proto::CanonicalProposal::decode_length_delimited(bytes).is_ok()
        || proto::CanonicalVoteExtension::decode_length_delimited(bytes).is_ok()
}

/// Whether the length prefix is exact. `decode_length_delimited` ignores trailing bytes.
fn has_exact_length_prefix(bytes: &[u8]) -> bool {
    let mut body = bytes;
    decode_varint(&mut body).is_ok_and(|length| length == body.len() as u64)
}

/// Canonical bytes of any kind on any chain.
fn any_canonical() -> impl Strategy<Value = Vec<u8>> {
    let extension = proptest::option::of(proptest::collection::vec(any::<u8>(), 0..300));
    (any_fields(), "[a-z]{1,20}-[0-9]", extension).prop_map(|(fields, chain, extension)| {
        let chain = ChainId::new(chain).unwrap();
        let hrs = fields.hrs();
        match extension {
            Some(bytes) => extension_sign_bytes(&chain, hrs.height, hrs.round, &bytes),
            None => sign_bytes(&chain, &fields),
        }
    })
}

fn any_field() -> impl Strategy<Value = Field> {
    let number = 1..1_000_000_u64;
    let value = proptest::collection::vec(any::<u8>(), 0..20);
    (number, 0..4_u64, value, any::<u32>()).prop_map(|(number, kind, value, varint)| {
        let mut scalar = Vec::new();
        encode_varint(varint.into(), &mut scalar);
        match kind {
            0 => (number << 3, scalar),
            1 => (number << 3 | 1, vec![7; 8]),
            2 => (number << 3 | 2, value),
            _ => (number << 3 | 5, vec![7; 4]),
        }
    })
}

proptest! {
    #[test]
    fn raw_check_refuses_every_canonical_consensus_message(bytes in any_canonical()) {
        prop_assert!(plain(&bytes).is_err());
        prop_assert!(RawAllowed::non_rp_extension(&V2, &bytes.clone().into()).is_err());
    }

    #[test]
    fn celestia_sign_bytes_never_decode_as_a_consensus_message(bytes in any_canonical()) {
        let message = RawMessage::Celestia { raw_bytes: bytes, unique_id: "x".into() };
        let allowed = RawAllowed::new(&chain(), &CELESTIA, &message).unwrap();
        prop_assert!(allowed.as_bytes().starts_with(CELESTIA_PREFIX));
        prop_assert!(!decodes_as_consensus(allowed.as_bytes()));
    }

    #[test]
    fn raw_check_refuses_reencoded_consensus_messages(
        bytes in any_canonical(),
        foreign in proptest::collection::vec(any_field(), 0..4),
        seed in any::<u64>(),
        paddings in proptest::collection::vec(0..10_usize, 1..9),
    ) {
        let mut body = bytes.as_slice();
        decode_varint(&mut body).unwrap();
        let mut fields = split_fields(body);
        prop_assert_eq!(&join(&fields, &[0]), &bytes, "splitting and joining must round-trip");

        let duplicate = fields.first().cloned();
        fields.extend(duplicate);
        fields.extend(foreign);
        fields.sort_by_key(|field| {
            <[u8; 32]>::from(Sha256::digest(format!("{seed} {field:?}")))
        });

        let joined = join(&fields, &paddings);
        prop_assert!(joined.len() == HASH_BYTES || plain(&joined).is_err());
    }

    #[test]
    fn raw_check_refuses_corrupted_consensus_messages_that_still_decode(
        bytes in any_canonical(),
        flips in proptest::collection::vec((any::<prop::sample::Index>(), 0..8_u8), 1..4),
    ) {
        let mut damaged = bytes;
        for (position, bit) in flips {
            let position = position.index(damaged.len());
            damaged[position] ^= 1 << bit;
        }
        if damaged.len() != HASH_BYTES && has_exact_length_prefix(&damaged) && decodes_as_consensus(&damaged) {
            prop_assert!(plain(&damaged).is_err());
        }
    }

    #[test]
    fn raw_check_refuses_random_bytes_that_decode_as_consensus(body in proptest::collection::vec(any::<u8>(), 0..24)) {
        let mut bytes = vec![u8::try_from(body.len()).unwrap()];
        bytes.extend(body);
        if decodes_as_consensus(&bytes) {
            prop_assert!(plain(&bytes).is_err());
        }
    }

    #[test]
    fn allowed_raw_bytes_are_unchanged(bytes in proptest::collection::vec(any::<u8>(), 0..300)) {
        if let Ok(allowed) = plain(&bytes) {
            prop_assert_eq!(allowed.as_bytes(), &bytes);
            prop_assert!(bytes.len() == HASH_BYTES || !(has_exact_length_prefix(&bytes) && decodes_as_consensus(&bytes)));
        }
    }
}
