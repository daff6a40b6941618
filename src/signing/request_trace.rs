//! The data that is logged and counted when a request ends.

use std::time::Instant;

use crate::privval::{Fields, Kind};
use crate::types::{ChainId, Hrs, MemberId};

/// The data of the log line of a request: its times and who took part.
#[derive(Clone, Debug)]
pub struct RequestTrace {
    /// The chain.
    pub chain: ChainId,
    /// Kind of signature.
    pub kind: Kind,
    /// Height, round and step.
    pub hrs: Hrs,
    /// First 8 hex digits of the block hash, or `nil` if the vote is for no block.
    pub block: String,
    /// When the request was received here.
    pub received: Instant,
    /// When the first share request left.
    pub ordered: Option<Instant>,
    /// When the signature was complete.
    pub settled: Option<Instant>,
    /// Members whose shares are in the signature.
    pub signers: Vec<MemberId>,
    /// Signing sets opened.
    pub sets: u32,
    /// Members that sent an invalid share.
    pub culprits: Vec<MemberId>,
    /// What each asked member answered, those without an answer last. Only in the trace of the whole coordination, not
    /// in that of a reply.
    pub answers: Vec<TracedAnswer>,
}

/// What one member answered to the coordinator.
#[derive(Clone, Debug)]
pub struct TracedAnswer {
    /// The member.
    pub member: MemberId,
    /// When its answer arrived.
    pub at: Option<Instant>,
    /// Why it gave no share or grant, in a word; empty if it did.
    pub refused: &'static str,
}

impl RequestTrace {
    pub(crate) fn of(chain: &ChainId, fields: &Fields, received: Instant) -> Self {
        let hash = fields.block_id().and_then(|block| block.hash);
        let block = hash.map_or_else(|| "nil".to_owned(), |hash| hex::encode(hash.split_at(4).0));
        Self {
            chain: chain.clone(),
            kind: fields.kind(),
            hrs: fields.hrs(),
            block,
            received,
            ordered: None,
            settled: None,
            signers: Vec::new(),
            sets: 0,
            culprits: Vec::new(),
            answers: Vec::new(),
        }
    }

    /// Whether the vote is for no block.
    #[must_use]
    pub fn is_nil(&self) -> bool {
        self.block == "nil"
    }
}
