//! The state files of other programs, field by field.

use std::str::FromStr;

use base64::Engine as _;
use serde::Deserialize;

use super::{BASE64, ImportError, State};

/// CometBFT's `priv_validator_state.json` (`FilePVLastSignState`). cosmos/kms writes the same file.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct CometBftFile {
    height: String,
    round: i64,
    step: i64,
    signature: Option<String>,
    signbytes: Option<String>,
}

impl CometBftFile {
    pub(super) fn state(self) -> Result<State, ImportError> {
        let numbers = [number("height", self.height)?, self.round, self.step];
        State::new(numbers, self.signature, self.signbytes)
    }
}

/// The state of gno.land: CometBFT's, with the round as a string and the sign bytes in base64.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct GnoFile {
    height: String,
    round: String,
    step: i64,
    signature: Option<String>,
    signbytes: Option<String>,
}

impl GnoFile {
    pub(super) fn state(self) -> Result<State, ImportError> {
        let numbers = [number("height", self.height)?, number("round", self.round)?, self.step];
        let sign_bytes = BASE64.decode(self.signbytes.unwrap_or_default())?;
        Ok(State { sign_bytes, ..State::new(numbers, self.signature, None)? })
    }
}

/// CometKMS's state: CometBFT's file under `priv/`, or the same fields from Raft (`state.bin` of a
/// snapshot, `last_sign_state` of `/status`), where the height is a JSON number.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct CometKmsFile {
    height: NumberOrString<i64>,
    round: i64,
    step: i64,
    signature: Option<String>,
    signbytes: Option<String>,
}

impl CometKmsFile {
    pub(super) fn state(self) -> Result<State, ImportError> {
        let numbers = [self.height.number("height")?, self.round, self.step];
        State::new(numbers, self.signature, self.signbytes)
    }
}

/// Horcrux's two state files (`SignState`): the last signature of the cluster, and the last
/// signature share of one cosigner. The round is a string in a cluster, and a number in
/// single-signer mode.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct HorcruxFile {
    height: String,
    round: NumberOrString<i64>,
    step: i64,
    /// This field and the next two are not part of a watermark.
    #[serde(rename = "nonce_public")]
    _nonce_public: Option<String>,
    /// The name of `nonce_public` in Horcrux version 2.
    #[serde(rename = "ephemeral_public")]
    _ephemeral_public: Option<String>,
    #[serde(rename = "vote_ext_signature")]
    _vote_ext_signature: Option<String>,
    signature: Option<String>,
    signbytes: Option<String>,
}

/// Whether a file of this name has a signature of the whole key, not a signature share.
pub(super) fn holds_signature_of_key(name: &str) -> Result<bool, ImportError> {
    match (name.contains("share_sign_state"), name.contains("priv_validator_state")) {
        (true, false) => Ok(false),
        (false, true) => Ok(true),
        _ => Err(ImportError::HorcruxName),
    }
}

impl HorcruxFile {
    pub(super) fn state(self) -> Result<State, ImportError> {
        let numbers = [number("height", self.height)?, self.round.number("round")?, self.step];
        State::new(numbers, self.signature, self.signbytes)
    }
}

/// tmkms's state file (`consensus::State`). It has no sign bytes, its round is a string, and its
/// steps are one lower than CometBFT's.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct TmkmsFile {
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
    /// Empty for a nil vote. Other tmkms releases write `null` for the whole block ID.
    hash: String,
    /// tmkms 0.10 to 0.12 use the alias.
    #[serde(rename = "parts", alias = "part_set_header")]
    _parts: Parts,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Parts {
    #[serde(rename = "total")]
    _total: NumberOrString<u32>,
    #[serde(rename = "hash")]
    _hash: String,
}

impl TmkmsFile {
    pub(super) fn state(self) -> Result<State, ImportError> {
        let height = number("height", self.height)?;
        let round = number("round", self.round)?;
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

/// A number that some versions write as a string.
#[derive(Deserialize)]
#[serde(untagged)]
pub(super) enum NumberOrString<N> {
    Number(N),
    Text(String),
}

impl<N: FromStr> NumberOrString<N> {
    pub(super) fn number(self, field: &'static str) -> Result<N, ImportError> {
        match self {
            Self::Number(number) => Ok(number),
            Self::Text(text) => number(field, text),
        }
    }
}

/// Parses a number that is written as a string.
pub(super) fn number<N: FromStr>(field: &'static str, text: String) -> Result<N, ImportError> {
    text.parse().map_err(|_| ImportError::Number { field, text })
}
