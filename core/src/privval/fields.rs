//! The validated fields of votes and proposals. Cosigners exchange these fields, never sign bytes.

use crate::types::{Height, Hrs, Round, Step, Timestamp};

/// A 32-byte block or part-set hash. Other lengths are rejected, because CometBFT panics on them.
pub type Hash = [u8; 32];

/// The block that a vote or proposal is for. Nil is represented by an absent `BlockId`. A `BlockId`
/// whose fields are all empty also means nil, and [`Fields::block_id`] treats it that way.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct BlockId {
    /// The header hash, or `None` if the node left it empty.
    pub hash: Option<Hash>,
    /// Number of parts.
    pub parts_total: u32,
    /// The Merkle root of the parts, or `None` if the node left it empty.
    pub parts_hash: Option<Hash>,
}

impl BlockId {
    /// Creates a block ID. Returns `None` for nil, where all fields are empty (CometBFT
    /// `types/block.go`, `BlockID.IsZero`).
    pub fn new(hash: Option<Hash>, parts_total: u32, parts_hash: Option<Hash>) -> Option<Self> {
        let block_id = Self { hash, parts_total, parts_hash };
        (!block_id.is_nil()).then_some(block_id)
    }

    const fn is_nil(&self) -> bool {
        self.hash.is_none() && self.parts_total == 0 && self.parts_hash.is_none()
    }
}

/// The two kinds of vote.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum VoteKind {
    /// First vote of a round.
    Prevote,
    /// Second vote of a round.
    Precommit,
}

/// A vote's signed fields.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Vote {
    /// Prevote or precommit.
    pub kind: VoteKind,
    /// Block height.
    pub height: Height,
    /// Round within the height.
    pub round: Round,
    /// The block, `None` for nil.
    pub block_id: Option<BlockId>,
    /// The time on the node's clock.
    pub timestamp: Timestamp,
}

/// A proposal's signed fields.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Proposal {
    /// Block height.
    pub height: Height,
    /// Round within the height.
    pub round: Round,
    /// Round in which the block had two thirds of the prevotes, −1 for none.
    pub pol_round: i32,
    /// The block, `None` for nil.
    pub block_id: Option<BlockId>,
    /// The time on the node's clock.
    pub timestamp: Timestamp,
}

/// A vote or a proposal: what one signature covers.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Fields {
    /// A prevote or precommit.
    Vote(Vote),
    /// A proposal.
    Proposal(Proposal),
}

/// How two sets of fields at one height, round and step relate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FieldsDiff {
    /// Nothing differs.
    Identical,
    /// Only the timestamp differs.
    TimestampOnly,
    /// A field other than the timestamp differs.
    Different,
}

/// The kinds of signature that a node requests, as named in logs and status output.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Kind {
    /// `proposal`
    Proposal,
    /// `prevote`
    Prevote,
    /// `precommit`
    Precommit,
}

impl Fields {
    /// Height, round and step.
    pub const fn hrs(&self) -> Hrs {
        let (height, round) = match self {
            Self::Vote(vote) => (vote.height, vote.round),
            Self::Proposal(proposal) => (proposal.height, proposal.round),
        };
        Hrs { height, round, step: self.kind().step() }
    }

    /// Whether this is a proposal, a prevote or a precommit.
    pub const fn kind(&self) -> Kind {
        match self {
            Self::Vote(Vote { kind: VoteKind::Prevote, .. }) => Kind::Prevote,
            Self::Vote(Vote { kind: VoteKind::Precommit, .. }) => Kind::Precommit,
            Self::Proposal(_) => Kind::Proposal,
        }
    }

    /// The time on the node's clock.
    pub const fn timestamp(&self) -> Timestamp {
        match self {
            Self::Vote(vote) => vote.timestamp,
            Self::Proposal(proposal) => proposal.timestamp,
        }
    }

    /// The block, `None` for nil.
    pub const fn block_id(&self) -> Option<&BlockId> {
        let block_id = match self {
            Self::Vote(vote) => vote.block_id.as_ref(),
            Self::Proposal(proposal) => proposal.block_id.as_ref(),
        };
        match block_id {
            Some(block_id) if !block_id.is_nil() => Some(block_id),
            _ => None,
        }
    }

    /// Returns a copy with another timestamp.
    pub fn with_timestamp(&self, timestamp: Timestamp) -> Self {
        let mut fields = self.clone();
        match &mut fields {
            Self::Vote(vote) => vote.timestamp = timestamp,
            Self::Proposal(proposal) => proposal.timestamp = timestamp,
        }
        fields
    }

    /// Compares these fields with `other`, including the whole block ID.
    pub fn diff(&self, other: &Self) -> FieldsDiff {
        if self == other {
            FieldsDiff::Identical
        } else if *self == other.with_timestamp(self.timestamp()) {
            FieldsDiff::TimestampOnly
        } else {
            FieldsDiff::Different
        }
    }

    /// The name of [`Self::diff`] in 0.1.0.
    #[doc(hidden)]
    #[deprecated(note = "renamed to `diff`")]
    pub fn likeness(&self, other: &Self) -> FieldsDiff {
        self.diff(other)
    }

    /// Whether this is a precommit for a block, the only vote that can carry an extension.
    pub const fn may_carry_extension(&self) -> bool {
        matches!(self.kind(), Kind::Precommit) && self.block_id().is_some()
    }
}

impl Kind {
    /// The name in logs and status output.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Proposal => "proposal",
            Self::Prevote => "prevote",
            Self::Precommit => "precommit",
        }
    }

    /// The consensus step at which this kind is signed.
    pub const fn step(self) -> Step {
        match self {
            Self::Proposal => Step::Propose,
            Self::Prevote => Step::Prevote,
            Self::Precommit => Step::Precommit,
        }
    }
}

impl std::fmt::Display for Kind {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(self.name())
    }
}
