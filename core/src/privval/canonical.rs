//! Encodes and decodes canonical sign bytes.
//!
//! The encoder is written by hand, because gogoproto emits empty messages that prost would drop.
//! The layout comes from CometBFT's `types/canonical.go` and
//! `proto/tendermint/types/canonical.proto`. It is the same in every release from v0.34 to v0.40,
//! and in v1 and v2. All sign bytes start with their length as a uvarint.

use prost::Message as _;
use prost::encoding::{decode_varint, encode_varint, encoded_len_varint};

use super::fields::{BlockId, Fields, Hash, Proposal, Vote, VoteKind};
use super::proto::{self, CanonicalBlockId, CanonicalProposal, CanonicalVote};
use super::vote_encoding::VoteEncoding;
use super::wire::{
    block_id, delimited, put_bytes, put_int, put_message, put_sfixed64, put_varint, timestamp,
};
use crate::types::{ChainId, ChainIdError, Height, HrsError, Round, Timestamp, TimestampError};

const TYPE_PREVOTE: u64 = 1;
const TYPE_PRECOMMIT: u64 = 2;
const TYPE_PROPOSAL: u64 = 32;

/// Why bytes are not the canonical sign bytes of a vote or proposal.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CanonicalError {
    /// A field, length or tag is truncated or has the wrong wire type.
    #[error("the sign bytes are malformed")]
    Malformed,
    /// The bytes decode, but re-encoding them gives different bytes.
    #[error("the sign bytes are not in canonical form")]
    NotCanonical,
    /// The type is not 1 (prevote), 2 (precommit) or 32 (proposal).
    #[error("the sign bytes have the unknown type {0}")]
    Type(u64),
    /// A hash has a length other than 0 or 32.
    #[error("the sign bytes contain a hash with an invalid length of {0} bytes")]
    HashLength(usize),
    /// Height or round out of range.
    #[error(transparent)]
    Hrs(#[from] HrsError),
    /// Timestamp out of range.
    #[error(transparent)]
    Timestamp(#[from] TimestampError),
    /// The chain ID is invalid.
    #[error(transparent)]
    ChainId(#[from] ChainIdError),
}

/// The bytes that a signature over these fields covers, length prefix included, in the standard
/// encoding. For a chain that may use another one, call [`VoteEncoding::sign_bytes`].
#[must_use]
pub fn sign_bytes(chain: &ChainId, fields: &Fields) -> Vec<u8> {
    encode(chain, fields, VoteEncoding::Standard)
}

impl VoteEncoding {
    /// The bytes that a signature over `fields` covers, length prefix included.
    #[must_use]
    pub fn sign_bytes(self, chain: &ChainId, fields: &Fields) -> Vec<u8> {
        encode(chain, fields, self)
    }

    /// Parses sign bytes in any encoding. Accepts only what [`Self::sign_bytes`] would write.
    ///
    /// # Errors
    /// [`CanonicalError`] says what is wrong with the bytes.
    pub fn parse_any(bytes: &[u8]) -> Result<(ChainId, Fields), CanonicalError> {
        let (chain, fields, _) = decode(bytes)?;
        Ok((chain, fields))
    }
}

fn encode(chain: &ChainId, fields: &Fields, encoding: VoteEncoding) -> Vec<u8> {
    let mut body = Vec::with_capacity(192);
    match fields {
        Fields::Vote(vote) => {
            let kind = match vote.kind {
                VoteKind::Prevote => TYPE_PREVOTE,
                VoteKind::Precommit => TYPE_PRECOMMIT,
            };
            put_varint(&mut body, 1, kind);
            put_sfixed64(&mut body, 2, vote.height.get());
            put_sfixed64(&mut body, 3, i64::from(vote.round.get()));
            put_block_id(&mut body, 4, fields);
            match encoding {
                VoteEncoding::Standard => put_message(&mut body, 5, &timestamp(vote.timestamp)),
                VoteEncoding::NoTimestamp => {}
            }
            put_bytes(&mut body, 6, chain.as_str().as_bytes());
        }
        Fields::Proposal(proposal) => {
            put_varint(&mut body, 1, TYPE_PROPOSAL);
            put_sfixed64(&mut body, 2, proposal.height.get());
            put_sfixed64(&mut body, 3, i64::from(proposal.round.get()));
            put_int(&mut body, 4, proposal.pol_round);
            put_block_id(&mut body, 5, fields);
            put_message(&mut body, 6, &timestamp(proposal.timestamp));
            put_bytes(&mut body, 7, chain.as_str().as_bytes());
        }
    }

    delimited(&body)
}

/// The bytes that a vote extension's signature covers, length prefix included
/// (`types/canonical.go`, `CanonicalizeVoteExtension`).
#[must_use]
pub fn extension_sign_bytes(
    chain: &ChainId,
    height: Height,
    round: Round,
    extension: &[u8],
) -> Vec<u8> {
    // Allocate and copy only once, because an extension may be a megabyte long.
    let length = extension_body_len(chain, height, round, extension.len());
    let mut bytes = Vec::with_capacity(length.saturating_add(10));

    encode_varint(length as u64, &mut bytes);
    put_bytes(&mut bytes, 1, extension);
    put_sfixed64(&mut bytes, 2, height.get());
    put_sfixed64(&mut bytes, 3, i64::from(round.get()));
    put_bytes(&mut bytes, 4, chain.as_str().as_bytes());
    bytes
}

/// The length of [`extension_sign_bytes`] for an extension of `extension` bytes.
#[must_use]
pub fn extension_sign_bytes_len(
    chain: &ChainId,
    height: Height,
    round: Round,
    extension: usize,
) -> usize {
    let body = extension_body_len(chain, height, round, extension);
    body.saturating_add(encoded_len_varint(body as u64))
}

fn extension_body_len(chain: &ChainId, height: Height, round: Round, extension: usize) -> usize {
    let bytes_field_len = |length: usize| match length {
        0 => 0,
        _ => length.saturating_add(1 + encoded_len_varint(length as u64)),
    };
    // One byte for the tag, and eight for the value.
    let fixed_field_len = |is_zero: bool| if is_zero { 0 } else { 9 };

    bytes_field_len(extension)
        .saturating_add(fixed_field_len(height.get() == 0))
        .saturating_add(fixed_field_len(round.get() == 0))
        .saturating_add(bytes_field_len(chain.as_str().len()))
}

/// Writes the block ID, or nothing for nil (`types/canonical.go`, `CanonicalizeBlockID`).
fn put_block_id(out: &mut Vec<u8>, number: u64, fields: &Fields) {
    if let Some(present) = fields.block_id() {
        put_message(out, number, &block_id(Some(present)));
    }
}

/// Parses canonical sign bytes. Accepts only bytes that [`sign_bytes`] would write.
///
/// # Errors
/// [`CanonicalError`] says what is wrong with them.
pub fn parse_sign_bytes(bytes: &[u8]) -> Result<(ChainId, Fields), CanonicalError> {
    match decode(bytes)? {
        (chain, fields, VoteEncoding::Standard) => Ok((chain, fields)),
        (_, _, VoteEncoding::NoTimestamp) => Err(CanonicalError::Malformed),
    }
}

/// Whether `bytes` are exactly the sign bytes of some chain's vote or proposal. Unlike the parsers,
/// this checks no ranges, because another implementation may allow more than we sign.
pub fn is_vote_or_proposal(bytes: &[u8]) -> bool {
    fn exactly<M: prost::Message + Default>(bytes: &[u8]) -> Option<M> {
        let message = M::decode_length_delimited(bytes).ok()?;
        (message.encode_length_delimited_to_vec() == bytes).then_some(message)
    }
    let is = |kind: i32, expected: u64| u64::try_from(kind) == Ok(expected);

    exactly::<CanonicalVote>(bytes).is_some_and(|vote| {
        (is(vote.r#type, TYPE_PREVOTE) || is(vote.r#type, TYPE_PRECOMMIT))
            && !vote.chain_id.is_empty()
    }) || exactly::<CanonicalProposal>(bytes)
        .is_some_and(|proposal| is(proposal.r#type, TYPE_PROPOSAL) && !proposal.chain_id.is_empty())
}

/// Reads sign bytes in any encoding, and returns the encoding with them.
fn decode(bytes: &[u8]) -> Result<(ChainId, Fields, VoteEncoding), CanonicalError> {
    let mut body = bytes;
    let length = decode_varint(&mut body).map_err(|_| CanonicalError::Malformed)?;
    if length != body.len() as u64 {
        return Err(CanonicalError::Malformed);
    }

    // Canonical sign bytes start with their type. The re-encoding below rejects any non-canonical
    // input that the decoder tolerates.
    let malformed = |_| CanonicalError::Malformed;
    let (chain, fields, encoding) = match body {
        // Field 1 as a varint, with the value `TYPE_PROPOSAL`.
        [0x08, 32, ..] => {
            let (chain, fields) = proposal(CanonicalProposal::decode(body).map_err(malformed)?)?;
            (chain, fields, VoteEncoding::Standard)
        }
        _ => vote(CanonicalVote::decode(body).map_err(malformed)?)?,
    };

    if encode(&chain, &fields, encoding) != bytes {
        return Err(CanonicalError::NotCanonical);
    }
    Ok((chain, fields, encoding))
}

fn vote(vote: CanonicalVote) -> Result<(ChainId, Fields, VoteEncoding), CanonicalError> {
    let (timestamp, encoding) = match vote.timestamp {
        Some(time) => (Timestamp::new(time.seconds, time.nanos)?, VoteEncoding::Standard),
        None => (Timestamp::GO_ZERO, VoteEncoding::NoTimestamp),
    };

    let fields = Fields::Vote(Vote {
        height: Height::new(vote.height)?,
        round: round(vote.round)?,
        block_id: vote.block_id.map(read_block_id).transpose()?,
        timestamp,
        kind: match vote.r#type {
            1 => VoteKind::Prevote,
            2 => VoteKind::Precommit,
            other => return Err(CanonicalError::Type(i64::from(other).cast_unsigned())),
        },
    });

    Ok((chain_id(vote.chain_id)?, fields, encoding))
}

fn proposal(proposal: CanonicalProposal) -> Result<(ChainId, Fields), CanonicalError> {
    let pol_round = i32::try_from(proposal.pol_round).map_err(|_| CanonicalError::Malformed)?;
    let fields = Fields::Proposal(Proposal {
        height: Height::new(proposal.height)?,
        round: round(proposal.round)?,
        pol_round,
        block_id: proposal.block_id.map(read_block_id).transpose()?,
        timestamp: read_timestamp(proposal.timestamp)?,
    });
    Ok((chain_id(proposal.chain_id)?, fields))
}

fn chain_id(bytes: Vec<u8>) -> Result<ChainId, CanonicalError> {
    Ok(ChainId::new(String::from_utf8(bytes).map_err(|_| CanonicalError::Malformed)?)?)
}

fn round(round: i64) -> Result<Round, CanonicalError> {
    Ok(Round::new(i32::try_from(round).map_err(|_| CanonicalError::Malformed)?)?)
}

fn read_timestamp(time: Option<proto::Timestamp>) -> Result<Timestamp, CanonicalError> {
    let time = time.ok_or(CanonicalError::Malformed)?;
    Ok(Timestamp::new(time.seconds, time.nanos)?)
}

fn read_block_id(block_id: CanonicalBlockId) -> Result<BlockId, CanonicalError> {
    let parts = block_id.part_set_header.unwrap_or_default();
    Ok(BlockId {
        hash: hash(&block_id.hash)?,
        parts_total: parts.total,
        parts_hash: hash(&parts.hash)?,
    })
}

fn hash(bytes: &[u8]) -> Result<Option<Hash>, CanonicalError> {
    if bytes.is_empty() {
        return Ok(None);
    }
    bytes.try_into().map(Some).map_err(|_| CanonicalError::HashLength(bytes.len()))
}

#[cfg(test)]
mod tests;
