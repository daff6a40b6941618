//! Horcrux's two state files: the last signature of the cluster, and the last signature share of
//! one cosigner.

use serde::Deserialize;

use super::text::{Either, number};
use super::{ImportError, State};

/// `SignState` of Horcrux. The round is a string in a cluster, and a number where Horcrux signs alone.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct File {
    height: String,
    round: Either<i64>,
    step: i64,
    /// This field and the next two are not part of a watermark.
    #[serde(rename = "nonce_public")]
    _nonce_public: Option<String>,
    /// The same in version 2.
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

impl File {
    pub(super) fn state(self) -> Result<State, ImportError> {
        let numbers = [number("height", self.height)?, self.round.number("round")?, self.step];
        State::new(numbers, self.signature, self.signbytes)
    }
}
