//! CometKMS's state: CometBFT's file under `priv/`, or the same fields from Raft (`state.bin` of a
//! snapshot, `last_sign_state` of `/status`), where the height is a JSON number.

use serde::Deserialize;

use super::text::Either;
use super::{ImportError, State};

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct File {
    height: Either<i64>,
    round: i64,
    step: i64,
    signature: Option<String>,
    signbytes: Option<String>,
}

impl File {
    pub(super) fn state(self) -> Result<State, ImportError> {
        let numbers = [self.height.number("height")?, self.round, self.step];
        State::new(numbers, self.signature, self.signbytes)
    }
}
