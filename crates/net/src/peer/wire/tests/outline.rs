//! Tests of the limits on the memory that decoding a message needs.
//!
//! An empty list entry takes two bytes on the wire, such as `[0x12, 0]`, but far more once decoded.
//! The size of the message without its extensions and raw bytes (its outline) is therefore checked
//! first. Lists of numbers such as `[2, 6]` are paths of protobuf field numbers.

use super::super::codec::{MAX_OUTLINE_BYTES, MAX_RECOVERY_ANSWER_BYTES, Outlined};
use super::*;

const WITHOUT_BULK: &str = "the message without extensions and raw bytes";
const RECOVERY_ANSWER: &str = "an answer to a state recovery";
/// The field numbers of a state recovery answer in the envelope, and of `given` in that answer.
const GIVEN: [usize; 2] = [14, 3];

fn check(encoded: &[u8]) -> Result<(), WireError> {
    Envelope::check(encoded)
}

/// Wraps content in nested fields with these numbers, the outermost first.
fn nest(fields: &[usize], content: &[u8]) -> Vec<u8> {
    let mut encoded = content.to_vec();
    for number in fields.iter().rev() {
        let mut outer = Vec::with_capacity(encoded.len() + 8);
        prost::encode_length_delimiter(number << 3 | 2, &mut outer).unwrap();
        prost::encode_length_delimiter(encoded.len(), &mut outer).unwrap();
        outer.append(&mut encoded);
        encoded = outer;
    }
    encoded
}

#[track_caller]
fn assert_too_many(encoded: &[u8], expected: &str) {
    match check(encoded) {
        Err(WireError::TooMany { field, .. }) => assert_eq!(field, expected),
        other => panic!("expected TooMany, got {other:?}"),
    }
}

#[test]
fn huge_lists_of_empty_entries_are_refused_before_decoding() {
    // The signers of each kind of set, the asked members, each kind of shares, and the set IDs.
    let lists: [&[usize]; 9] =
        [&[2, 6], &[2, 8], &[2, 9], &[20, 7], &[12], &[3, 3], &[21, 3], &[3], &[21]];
    for list in lists {
        for entry in [[0x12, 0], [0x3a, 0], [0x0a, 0], [0x10, 0]] {
            let encoded = nest(list, &entry.repeat(2_000_000));
            assert_too_many(&encoded, WITHOUT_BULK);
        }
    }
}

#[test]
fn size_limit_applies_to_a_list_split_across_fields() {
    let piece = nest(&[2, 6], &[0x12, 0].repeat(MAX_OUTLINE_BYTES / 8));
    assert_eq!(check(&piece.repeat(3)), Ok(()));
    assert_too_many(&piece.repeat(5), WITHOUT_BULK);

    let piece = nest(&GIVEN, &[0x12, 0].repeat(1000));
    assert_eq!(check(&piece.repeat(4)), Ok(()));
    assert_too_many(&piece.repeat(5), RECOVERY_ANSWER);

    let inner = nest(&GIVEN[1..], &[0x12, 0].repeat(1000));
    assert_eq!(check(&nest(&GIVEN[..1], &inner.repeat(4))), Ok(()));
    assert_too_many(&nest(&GIVEN[..1], &inner.repeat(5)), RECOVERY_ANSWER);
}

#[test]
fn recovery_answer_is_limited_in_entries_and_bytes() {
    let entries = 3 + MAX_KNOWN_WATERMARKS + MAX_SIGNERS;
    assert_eq!(check(&nest(&GIVEN, &[0x12, 0].repeat(entries))), Ok(()));
    assert_too_many(&nest(&GIVEN, &[0x12, 0].repeat(entries + 1)), RECOVERY_ANSWER);
    assert_too_many(&nest(&[14, 3, 2], &vec![0; MAX_RECOVERY_ANSWER_BYTES]), RECOVERY_ANSWER);
}

#[test]
fn key_states_are_limited_in_entries() {
    let full = nest(&[23], &[0x0a, 0].repeat(Message::MAX_KEY_STATES));
    assert_eq!(check(&full), Ok(()));
    assert_too_many(&[full, nest(&[23], &[0x0a, 0])].concat(), "key states");
}

#[test]
fn largest_valid_messages_pass_the_size_check() {
    let sets: Vec<SigningSet> = (0..16).map(|number| set(u32::MAX - number, 15)).collect();
    let extension = Some(CarriedExtension::Whole(two_parts(MAX_EXTENSION_BYTES)));
    let sets_for = |part| sets.iter().map(move |set| SigningSet { part, ..set.clone() });
    let request = ShareRequest {
        sets: Part::ALL.into_iter().flat_map(sets_for).collect(),
        extension,
        ..share_request()
    };
    let forward = Forward {
        id: RequestId(u64::MAX),
        chain: chain(),
        fields: request.fields.clone(),
        extension: Some(two_parts(MAX_EXTENSION_BYTES)),
        deadline_ms: u32::MAX,
        deputy: true,
    };
    let raw = RawShareRequest { sets, ..raw_share_request(celestia(MAX_RAW_BYTES, MAX_RAW_BYTES)) };

    for message in
        [Message::ShareRequest(request), Message::Forward(forward), Message::RawShareRequest(raw)]
    {
        let encoded = encode(message).unwrap().0.encode_to_vec();
        assert_eq!(check(&encoded), Ok(()));
    }
}

#[test]
fn size_check_refuses_invalid_protobuf() {
    // A truncated key, a missing length, truncated content, a truncated fixed32, a group, and an
    // unknown wire type.
    for garbage in [&[0x80][..], &[0x12], &[0x12, 1], &[0x0d, 0], &[0x0b, 0x0c], &[0x0f]] {
        assert_eq!(check(garbage), Err(WireError::NotProtobuf), "{garbage:?}");
    }
    assert_eq!(check(&nest(&[2], &[0x12])), Err(WireError::NotProtobuf));
    assert_eq!(check(&nest(&[14], &[0x12])), Err(WireError::NotProtobuf));
}
