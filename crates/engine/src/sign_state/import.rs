//! Imports watermarks from the state files of other programs.
//!
//! `formats` defines each program's file, and this module has the common checks. An unknown field
//! is refused, because it could matter. tmkms numbers its steps one lower than CometBFT, so its
//! file would give too low a watermark if it were read as CometBFT's. That cannot happen, because
//! tmkms writes the round as a string and CometBFT as a number.

mod formats;
#[cfg(test)]
mod tests;

use std::fmt;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use cosigner_core::privval::{CanonicalError, VoteEncoding};
use cosigner_core::types::{ChainId, Height, Hrs, HrsError, Round, Step};
use cosigner_core::watermark::Mark;
use serde::Deserialize;
use serde::de::{DeserializeOwned, Error as _};

/// The program that wrote a state file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Dialect {
    /// CometBFT: `priv_validator_state.json`. Our own export has the same format.
    CometBft,
    /// Horcrux: `{chain}_priv_validator_state.json` and `{chain}_share_sign_state.json`.
    Horcrux,
    /// tmkms: `{chain}_priv_validator_state.json`.
    Tmkms,
    /// CometKMS: `priv_validator_state.json`, or the last sign state from a Raft snapshot.
    CometKms,
    /// cosmos/kms: CometBFT's file.
    Kms,
    /// gno.land: `priv_validator_state.json`.
    Gno,
}

/// Verifies a signature (the second argument) over a message (the first) with the validator's
/// public key.
pub type Verify<'a> = &'a dyn Fn(&[u8], &[u8]) -> bool;

/// Why a state file was not imported.
#[derive(Debug, thiserror::Error)]
pub enum ImportError {
    /// The file is not JSON, or the program does not write such a file.
    #[error("not a valid {dialect} state file ({}): {source}", dialect.file_names())]
    Json {
        /// The program.
        dialect: Dialect,
        /// The parse error.
        source: serde_json::Error,
    },
    /// A string is not a number, or the number is too large for its field.
    #[error("{text:?} is not a valid {field}")]
    Number {
        /// The field.
        field: &'static str,
        /// Its value.
        text: String,
    },
    /// A number is out of range.
    #[error(transparent)]
    Hrs(#[from] HrsError),
    /// tmkms never writes this step.
    #[error("invalid tmkms step {0}, expected 0 (proposal), 1 (prevote) or 2 (precommit)")]
    TmkmsStep(i64),
    /// A height of 0 means that nothing was signed, but the rest of the file contradicts this.
    #[error(
        "the file is inconsistent: its height is 0, but it has a round, a step, a block or sign \
         bytes"
    )]
    SignedAtZero,
    /// `signbytes` is not hexadecimal.
    #[error("the sign bytes are not hexadecimal: {0}")]
    Hex(#[from] hex::FromHexError),
    /// `signature`, or gno.land's `signbytes`, is not base64.
    #[error("the signature (or gno.land's `signbytes`) is not base64: {0}")]
    Base64(#[from] base64::DecodeError),
    /// `signbytes` is not a canonical vote or proposal.
    #[error(
        "{0}. If you are sure of the height, round and step, remove `signbytes` from a copy of the \
         file and import the copy. That exact step will then never be signed again"
    )]
    SignBytes(#[from] CanonicalError),
    /// The file belongs to a validator of another chain.
    #[error("the sign bytes are for chain {found}, not {expected}")]
    OtherChain {
        /// The chain imported into.
        expected: ChainId,
        /// The chain in the sign bytes.
        found: ChainId,
    },
    /// The numbers in the file contradict its sign bytes.
    #[error("the file says height/round/step {file}, but its sign bytes say {sign_bytes}")]
    OtherHrs {
        /// Height/round/step in the file's own fields, as written there.
        file: String,
        /// Height, round and step of the sign bytes.
        sign_bytes: Hrs,
    },
    /// The file belongs to another key.
    #[error(
        "the signature at height/round/step {0} does not match this cosigner's key. The file \
         belongs to another key or is damaged"
    )]
    OtherKey(Hrs),
    /// The file name does not show which of Horcrux's two files this is.
    #[error(
        "a Horcrux state file must keep its original name, …_priv_validator_state.json or \
         …_share_sign_state.json. The name shows whether the file has a full signature or a \
         signature share"
    )]
    HorcruxName,
}

impl ImportError {
    /// Whether this is a valid state file of another chain or key.
    pub const fn is_foreign(&self) -> bool {
        matches!(self, Self::OtherChain { .. } | Self::OtherKey(_))
    }
}

/// Reads the last signature from a state file; `None` if nothing was ever signed. `name` is the
/// name of the file.
///
/// # Errors
/// [`ImportError`] if it is not such a file, is another chain's or key's, or contradicts itself.
pub fn read_state(
    dialect: Dialect,
    name: &str,
    json: &str,
    chain: &ChainId,
    verify: Verify<'_>,
) -> Result<Option<Mark>, ImportError> {
    // Horcrux's share file has only a signature share, which the public key cannot verify.
    let has_full_signature = dialect != Dialect::Horcrux || formats::holds_signature_of_key(name)?;

    let state = match dialect {
        Dialect::CometBft | Dialect::Kms => parse::<formats::CometBftFile>(dialect, json)?.state(),
        Dialect::CometKms => parse::<formats::CometKmsFile>(dialect, json)?.state(),
        Dialect::Gno => parse::<formats::GnoFile>(dialect, json)?.state(),
        Dialect::Tmkms => parse::<formats::TmkmsFile>(dialect, json)?.state(),
        Dialect::Horcrux => parse::<formats::HorcruxFile>(dialect, json)?.state(),
    };

    state?.mark(chain, has_full_signature.then_some(verify))
}

fn parse<File: DeserializeOwned>(dialect: Dialect, json: &str) -> Result<File, ImportError> {
    // Serde would quote a string in its error, and this string may be a private key.
    if json.trim_start().starts_with('"') {
        let source = serde_json::Error::custom("expected a JSON object, found a string");
        return Err(ImportError::Json { dialect, source });
    }

    serde_json::from_str(json).map_err(|source| {
        let quotes_round = matches!(dialect, Dialect::Horcrux | Dialect::Tmkms | Dialect::Gno);
        let is_other_dialect = !quotes_round && serde_json::from_str::<QuotedRound>(json).is_ok();
        let source =
            if is_other_dialect { serde_json::Error::custom(QUOTED_ROUND_MESSAGE) } else { source };
        ImportError::Json { dialect, source }
    })
}

/// Such a file is refused, because a program that counts steps differently could have written it.
/// It would then be imported one step too low.
const QUOTED_ROUND_MESSAGE: &str = "the round is in quotes, so this looks like a tmkms, gno.land or Horcrux \
     state file. Set the format with `--from tmkms`, `--from gno` or `--from horcrux` (also for \
     Tendermint before v0.34). If the command has no --from, use --state-later instead of the \
     file, then pass the file to `cosigner begin`";

/// A round in quotes, which identifies the files of some programs.
#[derive(Deserialize)]
struct QuotedRound {
    #[serde(rename = "round")]
    _round: String,
}

/// The content of a state file in CometBFT's numbers, before it is checked.
struct State {
    height: i64,
    round: i64,
    step: i64,
    /// Empty if there is none.
    signature: Vec<u8>,
    /// Empty if there are none.
    sign_bytes: Vec<u8>,
}

impl State {
    /// Decodes Go's `[]byte` and `HexBytes`, which may be missing.
    fn new(
        [height, round, step]: [i64; 3],
        signature: Option<String>,
        sign_bytes: Option<String>,
    ) -> Result<Self, ImportError> {
        let signature = BASE64.decode(signature.unwrap_or_default())?;
        let sign_bytes = hex::decode(sign_bytes.unwrap_or_default())?;
        Ok(Self { height, round, step, signature, sign_bytes })
    }

    /// Checks the state and returns its mark. `verify` checks a signature of the whole key. Without
    /// `verify` the sign bytes are accepted unchecked.
    fn mark(
        self,
        chain: &ChainId,
        verify: Option<Verify<'_>>,
    ) -> Result<Option<Mark>, ImportError> {
        let out_of_range = |_| ImportError::Number { field: "round", text: self.round.to_string() };
        let round = i32::try_from(self.round).map_err(out_of_range)?;
        let height = Height::new(self.height)?;
        let round = Round::new(round)?;

        if self.height == 0 {
            let nothing_signed = self.round == 0 && self.step == 0 && self.sign_bytes.is_empty();
            return if nothing_signed { Ok(None) } else { Err(ImportError::SignedAtZero) };
        }
        if self.sign_bytes.is_empty() {
            return Ok(Some(Mark::bytes_unknown(last_possible(height, round, self.step)?)));
        }

        let (found, fields) = VoteEncoding::parse_any(&self.sign_bytes)?;
        if found != *chain {
            return Err(ImportError::OtherChain { expected: chain.clone(), found });
        }

        let hrs = fields.hrs();
        let same_height_and_round = (hrs.height, hrs.round) == (height, round);
        if !same_height_and_round || i64::from(hrs.step.number()) != self.step {
            let file = format!("{height}/{round}/{}", self.step);
            return Err(ImportError::OtherHrs { file, sign_bytes: hrs });
        }

        match verify {
            // Without a signature, these may not be the bytes that were signed.
            Some(_) if self.signature.is_empty() => Ok(Some(Mark::bytes_unknown(hrs))),
            Some(verify) if !verify(&self.sign_bytes, &self.signature) => {
                Err(ImportError::OtherKey(hrs))
            }
            _ => Ok(Some(Mark::signed(fields))),
        }
    }
}

/// Returns the last height, round and step that may have been signed. A step of 0, which people
/// write by hand, is before the first step of its round. This equals the last step of the previous
/// round.
fn last_possible(height: Height, round: Round, step: i64) -> Result<Hrs, HrsError> {
    if step != 0 {
        return Ok(Hrs { height, round, step: Step::from_number(step)? });
    }

    let (height, round) = match round.get().checked_sub(1).map(Round::new) {
        Some(Ok(before)) => (height, before),
        _ => (Height::new(height.get().saturating_sub(1))?, Round::MAX),
    };
    Ok(Hrs { height, round, step: Step::Precommit })
}

impl Dialect {
    /// The names of the program's state files.
    const fn file_names(self) -> &'static str {
        match self {
            Self::Horcrux => "priv_validator_state.json or share_sign_state.json",
            Self::CometBft | Self::Tmkms | Self::CometKms | Self::Kms | Self::Gno => {
                "priv_validator_state.json"
            }
        }
    }
}

impl fmt::Display for Dialect {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::CometBft => "CometBFT",
            Self::Horcrux => "Horcrux",
            Self::Tmkms => "tmkms",
            Self::CometKms => "CometKMS",
            Self::Kms => "cosmos/kms",
            Self::Gno => "gno.land",
        })
    }
}
