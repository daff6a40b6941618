//! tmkms's state file. It has no sign bytes, its round is a string, and its steps are one lower
//! than CometBFT's.

use serde::Deserialize;

use super::text::{Either, number};
use super::{ImportError, State};

/// `consensus::State` of tmkms.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct File {
    height: String,
    round: String,
    step: i64,
    block_id: Option<BlockId>,
}

/// Only parsed so that its fields are known. Without a timestamp, the sign bytes cannot be rebuilt
/// from it.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct BlockId {
    /// Empty for a vote for no block. Other releases write `null` for the whole block id.
    hash: String,
    /// The second name is that of tmkms 0.10 to 0.12.
    #[serde(rename = "parts", alias = "part_set_header")]
    _parts: Parts,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Parts {
    #[serde(rename = "total")]
    _total: Either<u32>,
    #[serde(rename = "hash")]
    _hash: String,
}

impl File {
    pub(super) fn state(self) -> Result<State, ImportError> {
        let (height, round) = (number("height", self.height)?, number("round", self.round)?);
        if !(0..=2).contains(&self.step) {
            return Err(ImportError::TmkmsStep(self.step));
        }
        let nothing_signed = height == 0 && round == 0 && self.step == 0;
        let has_block = self.block_id.is_some_and(|block| !block.hash.is_empty());
        if height == 0 && (!nothing_signed || has_block) {
            return Err(ImportError::SignedAtZero);
        }
        // Before its first signature tmkms writes only zeros, like CometBFT.
        let step = if nothing_signed { 0 } else { self.step.saturating_add(1) };
        State::new([height, round, step], None, None)
    }
}
