//! Builds protobuf messages field by field, so that tests can encode them incorrectly.
//!
//! The first argument of `int`, `bytes` and `message` is a field number in CometBFT's schema. The
//! message types are 1 for a prevote, 2 for a precommit and 32 for a proposal.

use cosigner::privval::{BlockId, Fields, Proposal, Vote, VoteKind};
use cosigner::types::{Height, Round, Timestamp};
use support::cluster::CHAIN;

/// A message under construction.
#[derive(Clone, Default)]
pub struct RawProto(pub Vec<u8>);

/// The block hash in the test requests.
pub const HASH: [u8; 32] = [0xaa; 32];
/// The block's part-set hash.
pub const PARTS: [u8; 32] = [0xbb; 32];
/// The timestamp in the test requests: 2024-01-02T03:04:05.000000006Z.
pub const SECONDS: i64 = 1_704_164_645;
/// The nanoseconds of that timestamp.
pub const NANOS: i64 = 6;

/// Encodes an unsigned varint.
pub fn uvarint(mut value: u64) -> Vec<u8> {
    let mut bytes = Vec::new();
    while value >= 0x80 {
        bytes.push(u8::try_from(value & 0x7f).unwrap() | 0x80);
        value >>= 7;
    }
    bytes.push(u8::try_from(value).unwrap());
    bytes
}

/// Prefixes a message with its length.
pub fn delimited(body: &[u8]) -> Vec<u8> {
    [uvarint(body.len() as u64).as_slice(), body].concat()
}

impl RawProto {
    pub fn new() -> Self {
        Self::default()
    }

    /// Appends bytes without any encoding.
    pub fn raw(mut self, bytes: &[u8]) -> Self {
        self.0.extend_from_slice(bytes);
        self
    }

    /// Appends a field key. The number and wire type may be invalid.
    pub fn key(self, number: u64, wire_type: u64) -> Self {
        self.raw(&uvarint(number << 3 | wire_type))
    }

    /// Appends a varint field, even if it is 0.
    pub fn int(self, number: u64, value: i64) -> Self {
        self.key(number, 0).raw(&uvarint(value.cast_unsigned()))
    }

    /// Appends a bytes field, even if it is empty.
    pub fn bytes(self, number: u64, value: &[u8]) -> Self {
        self.key(number, 2).raw(&delimited(value))
    }

    /// Appends a nested message.
    pub fn message(self, number: u64, value: &Self) -> Self {
        self.bytes(number, &value.0)
    }
}

/// The block ID in the test requests.
pub fn block() -> RawProto {
    RawProto::new().bytes(1, &HASH).message(2, &RawProto::new().int(1, 7).bytes(2, &PARTS))
}

/// The timestamp in the test requests.
pub fn time() -> RawProto {
    RawProto::new().int(1, SECONDS).int(2, NANOS)
}

/// A vote without a block ID or timestamp.
pub fn bare_vote(kind: i64, height: i64) -> RawProto {
    RawProto::new().int(1, kind).int(2, height)
}

/// A prevote for the block.
pub fn prevote(height: i64) -> RawProto {
    bare_vote(1, height).message(4, &block()).message(5, &time())
}

/// A proposal for the block, without a proof-of-lock round.
pub fn proposal(height: i64) -> RawProto {
    let head = RawProto::new().int(1, 32).int(2, height).int(4, -1);
    head.message(5, &block()).message(6, &time())
}

/// A `SignVoteRequest`.
pub fn vote_request(vote: &RawProto) -> RawProto {
    RawProto::new().message(1, vote).bytes(2, CHAIN.as_bytes())
}

/// A complete privval message with a `SignVoteRequest`.
pub fn vote_message(vote: &RawProto) -> Vec<u8> {
    RawProto::new().message(3, &vote_request(vote)).0
}

/// A complete privval message with a `SignProposalRequest`.
pub fn proposal_message(proposal: &RawProto) -> Vec<u8> {
    let request = RawProto::new().message(1, proposal).bytes(2, CHAIN.as_bytes());
    RawProto::new().message(5, &request).0
}

/// A complete privval message with a `PubKeyRequest`.
pub fn pub_key_message(chain: &[u8]) -> Vec<u8> {
    RawProto::new().message(1, &RawProto::new().bytes(1, chain)).0
}

/// A complete privval message with a `PingRequest`.
pub fn ping() -> Vec<u8> {
    RawProto::new().bytes(7, &[]).0
}

/// The decoded form of [`prevote`].
pub fn prevote_fields(height: i64) -> Vote {
    Vote {
        kind: VoteKind::Prevote,
        height: Height::new(height).unwrap(),
        round: Round::new(0).unwrap(),
        block_id: BlockId::new(Some(HASH), 7, Some(PARTS)),
        timestamp: Timestamp::new(SECONDS, 6).unwrap(),
    }
}

/// The decoded form of [`proposal`].
pub fn proposal_fields(height: i64) -> Proposal {
    let Vote { height, round, block_id, timestamp, .. } = prevote_fields(height);
    Proposal { height, round, pol_round: -1, block_id, timestamp }
}

/// [`prevote_fields`] with a change.
pub fn prevote_with(height: i64, change: impl FnOnce(&mut Vote)) -> Fields {
    let mut vote = prevote_fields(height);
    change(&mut vote);
    Fields::Vote(vote)
}
