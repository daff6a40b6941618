//! The data that is logged and counted when a request ends.

use std::time::Instant;

use crate::privval::{Fields, Kind};
use crate::types::{ChainId, Hrs, MemberId};

/// The data of the log line of a request: its times and who took part.
#[derive(Clone, Debug)]
pub struct RequestTrace {
    pub chain: ChainId,
    pub kind: Kind,
    pub hrs: Hrs,
    /// First 8 hex digits of the block hash, or `nil` if the vote is for no block.
    pub block: String,
    pub received: Instant,
    /// When the first share request left.
    pub ordered: Option<Instant>,
    pub settled: Option<Instant>,
    /// Members whose shares are in the signature.
    pub signers: Vec<MemberId>,
    pub sets: u32,
    /// Members that sent an invalid share.
    pub culprits: Vec<MemberId>,
    /// What each asked member answered, those without an answer last. Only in the trace of the whole coordination, not
    /// in that of a reply.
    pub answers: Vec<TracedAnswer>,
}

#[derive(Clone, Debug)]
pub struct TracedAnswer {
    pub member: MemberId,
    pub at: Option<Instant>,
    /// Why it gave no share or approval, in a word; empty if it did.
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

    pub fn is_nil(&self) -> bool {
        self.block == "nil"
    }
}
