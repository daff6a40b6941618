//! The data that is logged and counted when a request ends.

use std::time::Instant;

use cosigner_core::privval::{Fields, Kind};
use cosigner_core::types::{ChainId, Hrs, MemberId};

/// The data of the log line of a request: its times and who took part.
#[derive(Clone, Debug)]
pub struct RequestTrace {
    pub chain: ChainId,
    pub kind: Kind,
    pub hrs: Hrs,
    /// The first 8 hex digits of the block hash, or `nil` for a nil vote.
    pub block: String,
    pub received: Instant,
    /// When the first share request was sent.
    pub ordered: Option<Instant>,
    /// When the signature was complete.
    pub settled: Option<Instant>,
    /// Members whose shares are in the signature.
    pub signers: Vec<MemberId>,
    /// The number of signing sets or approval sessions that were opened.
    pub sets: u32,
    /// Members that sent an invalid share.
    pub culprits: Vec<MemberId>,
    /// The answer of each cosigner that was asked, with missing answers last. Only the trace of a
    /// whole session has these, not the trace of a reply.
    pub answers: Vec<TracedAnswer>,
}

#[derive(Clone, Debug)]
pub struct TracedAnswer {
    pub member: MemberId,
    /// When the answer arrived. `None` if it never did.
    pub at: Option<Instant>,
    /// The reason code if the cosigner refused to give a share or approval. Otherwise empty.
    pub refused: &'static str,
}

impl RequestTrace {
    pub(crate) fn new(chain: &ChainId, fields: &Fields, received: Instant) -> Self {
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
