//! Limits the memory that a message needs, before it is decoded. A list entry can take two bytes on
//! the wire but up to two hundred in memory, so 4 MiB of empty signers would become 140 MiB.
//!
//! [`Codec`] therefore walks the encoded fields first, without allocating, and limits the bytes
//! that can hold lists. Vote extensions and raw bytes are exempt, because they are long but do not
//! grow when they are decoded. The answer to a state recovery has long lists, and limits of its
//! own.

use std::marker::PhantomData;

use cosigner_engine::protocol::Message as PeerMessage;
use prost::Message;
use prost::bytes::Buf as _;
use tonic::Status;
use tonic::codec::{DecodeBuf, Decoder};
use tonic_prost::ProstEncoder;

use super::{
    Envelope, MAX_KNOWN_WATERMARKS, MAX_SIGNERS, RaftCall, RaftReply, WireError, check_limit,
};

/// Limits a message's outline: its lists and short fields, without the [`bulk_fields`]. The largest
/// honest share request has 75 KiB.
pub(super) const MAX_OUTLINE_BYTES: usize = 256 << 10;
/// Limits a state recovery answer. 4096 watermarks with the longest content and ledgers fit.
pub(super) const MAX_RECOVERY_ANSWER_BYTES: usize = 3 << 20;

/// Field numbers from `proto/peer.proto`, by message.
mod number {
    // Envelope
    pub(super) const SHARE_REQUEST: usize = 2;
    pub(super) const FORWARD: usize = 6;
    pub(super) const APPROVAL_REQUEST: usize = 12;
    pub(super) const RECOVERY_ANSWER: usize = 14;
    pub(super) const RAW_SHARE_REQUEST: usize = 20;
    pub(super) const KEY_STATES: usize = 23;

    // The bodies of an envelope
    pub(super) const SHARE_REQUEST_EXTENSION: usize = 7;
    pub(super) const FORWARD_EXTENSION: usize = 4;
    pub(super) const APPROVAL_REQUEST_EXTENSION: usize = 6;
    pub(super) const RECOVERY_ANSWER_GIVEN: usize = 3;
    pub(super) const RAW_SHARE_REQUEST_PLAIN: usize = 5;
    pub(super) const RAW_SHARE_REQUEST_CELESTIA: usize = 6;
}

/// The fields of an envelope's body that hold long byte strings and no list.
const fn bulk_fields(body_number: usize) -> &'static [usize] {
    match body_number {
        number::SHARE_REQUEST => &[number::SHARE_REQUEST_EXTENSION],
        number::FORWARD => &[number::FORWARD_EXTENSION],
        number::APPROVAL_REQUEST => &[number::APPROVAL_REQUEST_EXTENSION],
        number::RAW_SHARE_REQUEST => {
            &[number::RAW_SHARE_REQUEST_PLAIN, number::RAW_SHARE_REQUEST_CELESTIA]
        }
        _ => &[],
    }
}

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
        let mut key_states = 0;

        // Sum over all occurrences of a field, because protobuf merges them when it decodes.
        for_each_field(encoded, |body| {
            if body.number == number::RECOVERY_ANSWER {
                answer_bytes += body.encoded_len;
                given_entries += count_given_entries(body.content)?;
            } else {
                outline_bytes += body.encoded_len - count_bulk_bytes(body)?;
            }
            if body.number == number::KEY_STATES {
                key_states += count_entries(body.content)?;
            }
            Ok(())
        })?;

        check_limit(
            "the message without extensions and raw bytes",
            MAX_OUTLINE_BYTES,
            outline_bytes,
        )?;
        check_limit("key states", PeerMessage::MAX_KEY_STATES, key_states)?;
        check_limit("an answer to a state recovery", MAX_RECOVERY_ANSWER_BYTES, answer_bytes)?;
        // Besides its two lists, `Given` has three other fields.
        let max_entries = 3 + MAX_KNOWN_WATERMARKS + MAX_SIGNERS;
        check_limit("an answer to a state recovery", max_entries, given_entries)
    }
}

/// Counts the fields of `Given` in an answer to a state recovery. Each list entry is one field.
fn count_given_entries(answer: &[u8]) -> Result<usize, WireError> {
    let mut entries = 0;
    for_each_field(answer, |field| {
        if field.number == number::RECOVERY_ANSWER_GIVEN {
            entries += count_entries(field.content)?;
        }
        Ok(())
    })?;
    Ok(entries)
}

fn count_entries(message: &[u8]) -> Result<usize, WireError> {
    let mut entries = 0;
    for_each_field(message, |_| {
        entries += 1;
        Ok(())
    })?;
    Ok(entries)
}

/// Counts the bytes of vote extensions and raw bytes in an envelope's body.
fn count_bulk_bytes(body: Field<'_>) -> Result<usize, WireError> {
    let bulk_fields = bulk_fields(body.number);
    if bulk_fields.is_empty() {
        return Ok(0);
    }

    let mut bytes = 0;
    for_each_field(body.content, |field| {
        if bulk_fields.contains(&field.number) {
            bytes += field.content.len();
        }
        Ok(())
    })?;
    Ok(bytes)
}

/// Counts the fields of a message, including those of nested messages down to `depth`. A short
/// message can need much memory only if it has many fields.
pub fn count_fields(encoded: &[u8], depth: u32) -> usize {
    let mut count = 0;
    // Content that is not valid protobuf is either a string, or will fail to decode anyway.
    let _ = for_each_field(encoded, |field| {
        count += 1 + if depth > 1 { count_fields(field.content, depth - 1) } else { 0 };
        Ok(())
    });
    count
}

/// One field of an encoded protobuf message.
#[derive(Clone, Copy)]
struct Field<'m> {
    number: usize,
    /// Empty for a varint.
    content: &'m [u8],
    /// The size on the wire, including the key and the length prefix.
    encoded_len: usize,
}

/// Calls `visit` for each top-level field of a message.
fn for_each_field(
    mut encoded: &[u8],
    mut visit: impl FnMut(Field<'_>) -> Result<(), WireError>,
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
        visit(Field { number: key >> 3, content, encoded_len: before - rest.len() })?;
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
