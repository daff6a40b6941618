//! CometBFT's `priv_validator_state.json`. cosmos/kms writes the same file.

use serde::Deserialize;

use super::text::number;
use super::{ImportError, State};

/// `FilePVLastSignState` of CometBFT's `privval/file.go`.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct File {
    height: String,
    round: i64,
    step: i64,
    signature: Option<String>,
    signbytes: Option<String>,
}

impl File {
    pub(super) fn state(self) -> Result<State, ImportError> {
        let numbers = [number("height", self.height)?, self.round, self.step];
        State::new(numbers, self.signature, self.signbytes)
    }
}
