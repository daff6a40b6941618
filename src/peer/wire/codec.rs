//! Limits the memory that a message needs, before it is decoded. A list entry can take two bytes on
//! the wire but up to two hundred in memory, so 4 MiB of empty signers would become 140 MiB.

use std::marker::PhantomData;

use prost::Message;
use prost::bytes::Buf as _;
use tonic::Status;
use tonic::codec::{DecodeBuf, Decoder};
use tonic_prost::ProstEncoder;

use super::{
    Envelope, MAX_KNOWN_WATERMARKS, MAX_SIGNERS, RaftCall, RaftReply, WireError, check_limit,
};

/// Limits a message's outline: its lists and short fields, without the [`BULK_FIELDS`]. The largest
/// honest share request has 75 KiB.
pub(super) const MAX_OUTLINE_BYTES: usize = 256 << 10;
/// Limits a state recovery answer. 4096 watermarks with the longest content have 900 KiB.
pub(super) const MAX_RECOVERY_ANSWER_BYTES: usize = 2 << 20;

/// The fields that hold long byte strings and no list, as pairs of a field number in the envelope
/// and a field number within that body. They are the vote extensions of share requests, approval
/// requests and forwarded requests, and both kinds of raw bytes.
const BULK_FIELDS: [(usize, usize); 5] = [(2, 7), (12, 6), (6, 4), (20, 5), (20, 6)];
/// The field number of a state recovery answer in the envelope.
const RECOVERY_ANSWER_FIELD: usize = 14;
/// The field number of `given` in a state recovery answer.
const GIVEN_FIELD: usize = 3;

/// A message whose size is checked before it is decoded.
pub(in crate::peer) trait Outlined {
    /// Refuses an encoded message that would need too much memory.
    fn check(encoded: &[u8]) -> Result<(), WireError>;
}

impl Outlined for Envelope {
    fn check(encoded: &[u8]) -> Result<(), WireError> {
        let mut outline_bytes = 0;
        let mut answer_bytes = 0;
        let mut given_entries = 0;

        // Sum over all occurrences of a field, because protobuf merges them when it decodes.
        for_each_field(encoded, |body, content, length| {
            if body != RECOVERY_ANSWER_FIELD {
                outline_bytes += length - bulk_bytes(body, content)?;
                return Ok(());
            }
            answer_bytes += length;
            given_entries += count_entries(content)?;
            Ok(())
        })?;

        check_limit(
            "the message without extensions and raw bytes",
            MAX_OUTLINE_BYTES,
            outline_bytes,
        )?;
        check_limit("an answer to a state recovery", MAX_RECOVERY_ANSWER_BYTES, answer_bytes)?;
        // Besides its two lists, an answer has three other fields.
        let max_entries = 3 + MAX_KNOWN_WATERMARKS + MAX_SIGNERS;
        check_limit("an answer to a state recovery", max_entries, given_entries)
    }
}

/// Counts the list entries in an answer to a state recovery.
fn count_entries(answer: &[u8]) -> Result<usize, WireError> {
    let mut found = 0;
    for_each_field(answer, |number, given, _| {
        if number != GIVEN_FIELD {
            return Ok(());
        }
        for_each_field(given, |_, _, _| {
            found += 1;
            Ok(())
        })
    })?;
    Ok(found)
}

/// Counts the bytes of vote extensions and raw bytes in a body.
fn bulk_bytes(body: usize, content: &[u8]) -> Result<usize, WireError> {
    let mut found = 0;
    if BULK_FIELDS.iter().any(|(holder, _)| *holder == body) {
        for_each_field(content, |number, content, _| {
            found += if BULK_FIELDS.contains(&(body, number)) { content.len() } else { 0 };
            Ok(())
        })?;
    }
    Ok(found)
}

/// Counts the fields of a message, including those of nested messages down to `depth`. A short
/// message can need much memory only if it has many fields.
pub(crate) fn count_fields(encoded: &[u8], depth: u32) -> usize {
    let mut count = 0;
    // Content that is not valid protobuf is either a string, or will fail to decode anyway.
    let _ = for_each_field(encoded, |_, content, _| {
        count += 1 + if depth > 1 { count_fields(content, depth - 1) } else { 0 };
        Ok(())
    });
    count
}

/// Calls `visit` for each field with its number, its content (empty for a varint), and its encoded
/// length.
fn for_each_field(
    mut encoded: &[u8],
    mut visit: impl FnMut(usize, &[u8], usize) -> Result<(), WireError>,
) -> Result<(), WireError> {
    /// Lengths, keys and numbers are all varints.
    fn varint(encoded: &mut &[u8]) -> Result<usize, WireError> {
        prost::decode_length_delimiter(encoded).map_err(|_| WireError::NotProtobuf)
    }

    while !encoded.is_empty() {
        let before = encoded.len();
        let key = varint(&mut encoded)?;
        // The low three bits of the key are the wire type, and the others are the field number.
        let length = match key & 7 {
            0 => varint(&mut encoded).map(|_| 0)?,
            1 => 8,
            2 => varint(&mut encoded)?,
            5 => 4,
            _ => return Err(WireError::NotProtobuf),
        };

        let (content, rest) = encoded.split_at_checked(length).ok_or(WireError::NotProtobuf)?;
        encoded = rest;
        visit(key >> 3, content, before - rest.len())?;
    }
    Ok(())
}

/// A Raft call has no lists.
impl Outlined for RaftCall {
    fn check(_encoded: &[u8]) -> Result<(), WireError> {
        Ok(())
    }
}

/// A Raft reply has no lists.
impl Outlined for RaftReply {
    fn check(_encoded: &[u8]) -> Result<(), WireError> {
        Ok(())
    }
}

/// A protobuf codec that checks each message before it decodes it. The generated code creates one
/// for each call.
pub(in crate::peer) struct Codec<T, U>(PhantomData<(T, U)>);

impl<T, U> Default for Codec<T, U> {
    fn default() -> Self {
        Self(PhantomData)
    }
}

impl<T, U> tonic::codec::Codec for Codec<T, U>
where
    T: Message + 'static,
    U: Message + Default + Outlined + 'static,
{
    type Encode = T;
    type Decode = U;
    type Encoder = ProstEncoder<T>;
    type Decoder = Self;

    fn encoder(&mut self) -> Self::Encoder {
        ProstEncoder::default()
    }

    fn decoder(&mut self) -> Self {
        Self::default()
    }
}

impl<T, U: Message + Default + Outlined> Decoder for Codec<T, U> {
    type Item = U;
    type Error = Status;

    fn decode(&mut self, buffer: &mut DecodeBuf<'_>) -> Result<Option<U>, Status> {
        let encoded = buffer.copy_to_bytes(buffer.remaining());
        U::check(&encoded).map_err(|error| Status::data_loss(error.to_string()))?;
        U::decode(encoded).map(Some).map_err(|error| Status::data_loss(error.to_string()))
    }
}
