//! Chain IDs.

use std::fmt;

use super::is_lookalike;

/// The longest chain ID that CometBFT accepts, in bytes (`types/genesis.go`, `MaxChainIDLen`).
const MAX_BYTES: usize = 50;

/// A CometBFT chain ID: 1 to 50 bytes of UTF-8.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, serde::Serialize)]
pub struct ChainId(String);

/// Why a chain ID is invalid.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ChainIdError {
    /// CometBFT does not allow an empty chain ID.
    #[error("the chain ID is empty")]
    Empty,
    /// Longer than `types/genesis.go` allows.
    #[error("the chain ID is {bytes} bytes long, but CometBFT allows at most {MAX_BYTES}")]
    TooLong {
        /// The length of the input, in bytes.
        bytes: usize,
    },
    /// Control characters would garble logs and terminals.
    #[error("the chain ID contains a control character")]
    ControlCharacter,
}

/// Why a chain ID that an operator typed or pasted was rejected.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TypedChainIdError {
    /// The input is not a valid chain ID.
    #[error(transparent)]
    Invalid(#[from] ChainIdError),
    /// The input has a copy-and-paste artifact: quotes, whitespace or a lookalike character.
    #[error(
        "the chain ID {id:?} {found}. Write it exactly as it appears in the genesis file, without \
         quotes"
    )]
    Copied {
        /// The input.
        id: String,
        /// What is wrong with it.
        found: String,
    },
}

impl ChainId {
    /// Validates a chain ID.
    ///
    /// # Errors
    /// [`ChainIdError`] if it is empty, too long, or holds control characters.
    pub fn new(id: impl Into<String>) -> Result<Self, ChainIdError> {
        let id = id.into();
        if id.is_empty() {
            return Err(ChainIdError::Empty);
        }
        if id.len() > MAX_BYTES {
            return Err(ChainIdError::TooLong { bytes: id.len() });
        }
        if id.chars().any(char::is_control) {
            return Err(ChainIdError::ControlCharacter);
        }

        Ok(Self(id))
    }

    /// Validates a chain ID that an operator typed or pasted. Also rejects surrounding quotes or
    /// whitespace, and lookalike characters. Such an ID would name another chain, so all requests
    /// from the node would be refused.
    pub fn typed(id: &str) -> Result<Self, TypedChainIdError> {
        const QUOTES: [char; 3] = ['"', '\'', '`'];

        let found = if id.starts_with(QUOTES) || id.ends_with(QUOTES) {
            "has quotes around it".to_owned()
        } else if id.trim() != id {
            "has leading or trailing whitespace".to_owned()
        } else if let Some(lookalike) = id.chars().find(|c| is_lookalike(*c)) {
            let code = u32::from(lookalike);
            format!(
                "contains the character U+{code:04X}, which is invisible or looks like another \
                 character"
            )
        } else {
            return Ok(Self::new(id)?);
        };

        Err(TypedChainIdError::Copied { id: id.to_owned(), found })
    }

    /// The ID as it appears in the genesis file.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for ChainId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn chain_id_rejects_empty_overlong_and_control_character_input() {
        assert_eq!(ChainId::new("cosmoshub-4").unwrap().as_str(), "cosmoshub-4");
        assert_eq!(ChainId::new(""), Err(ChainIdError::Empty));
        assert_eq!(ChainId::new("x".repeat(51)), Err(ChainIdError::TooLong { bytes: 51 }));
        assert!(ChainId::new("x".repeat(50)).is_ok());
        assert_eq!(ChainId::new("a\nb"), Err(ChainIdError::ControlCharacter));
    }

    #[test]
    fn typed_chain_id_rejects_copy_paste_artifacts() {
        for id in ["cosmoshub-4", "my chain", "a\"b-4", "zürich-1", "x"] {
            assert_eq!(ChainId::typed(id).unwrap().as_str(), id);
        }

        for (id, expected) in [
            ("\"c-1\"", "quotes"),
            ("'c-1'", "quotes"),
            ("c-1 ", "whitespace"),
            ("\u{a0}c-1", "whitespace"),
            ("c-1\n", "whitespace"),
            ("c-1\u{200b}", "U+200B"),
            ("c\u{2011}1", "U+2011"),
            ("\u{201c}c-1\u{201d}", "U+201C"),
        ] {
            let refused = ChainId::typed(id).unwrap_err().to_string();
            assert!(refused.contains(expected) && refused.contains("genesis"), "{refused}");
        }
        assert_eq!(ChainId::typed(""), Err(ChainIdError::Empty.into()));
    }
}
