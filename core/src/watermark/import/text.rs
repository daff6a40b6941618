//! Parses the numbers of state files.

use std::str::FromStr;

use serde::Deserialize;

use super::ImportError;

/// A number that some versions write as a string.
#[derive(Deserialize)]
#[serde(untagged)]
pub(super) enum Either<N> {
    Number(N),
    Text(String),
}

impl<N: FromStr> Either<N> {
    pub(super) fn number(self, field: &'static str) -> Result<N, ImportError> {
        match self {
            Self::Number(number) => Ok(number),
            Self::Text(text) => number(field, text),
        }
    }
}

/// A number in a string.
pub(super) fn number<N: FromStr>(field: &'static str, text: String) -> Result<N, ImportError> {
    text.parse().map_err(|_| ImportError::Number { field, text })
}
