//! Chain ids.

use std::fmt;

use super::is_lookalike;

/// Longest chain id that CometBFT accepts, in bytes (`types/genesis.go`, `MaxChainIDLen`).
const MAX_BYTES: usize = 50;

/// A CometBFT chain id: 1 to 50 bytes of UTF-8.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, serde::Serialize)]
pub struct ChainId(String);

/// Why a chain id was refused.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ChainIdError {
    /// CometBFT has no chain without a name.
    #[error("the chain ID is empty")]
    Empty,
    /// Longer than `types/genesis.go` allows.
    #[error("the chain ID is {bytes} bytes long, but CometBFT allows at most {MAX_BYTES}")]
    TooLong {
        /// Length in bytes of what was given.
        bytes: usize,
    },
    /// Control characters would garble logs and terminals.
    #[error("the chain ID contains a control character")]
    ControlCharacter,
}

/// Why a chain id that somebody has typed or copied was refused.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TypedChainIdError {
    /// No chain is called that.
    #[error(transparent)]
    Invalid(#[from] ChainIdError),
    /// What a copy has brought along.
    #[error(
        "the chain ID {id:?} {found}. Write it exactly as it appears in the genesis file, without \
         quotes"
    )]
    Copied {
        /// What was given.
        id: String,
        /// What is wrong with it.
        found: String,
    },
}

impl ChainId {
    /// Checks and takes a chain id.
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

    /// Takes a chain id that a person has typed or copied. One with quotes or a space around it, or with characters
    /// that only look right, would be another chain's, and its validator would be refused everything.
    pub fn typed(id: &str) -> Result<Self, TypedChainIdError> {
        const QUOTES: [char; 3] = ['"', '\'', '`'];
        let found = if id.starts_with(QUOTES) || id.ends_with(QUOTES) {
            "has quotes around it".to_owned()
        } else if id.trim() != id {
            "has leading or trailing whitespace".to_owned()
        } else if let Some(odd) = id.chars().find(|c| is_lookalike(*c)) {
            let code = u32::from(odd);
            format!(
                "contains the character U+{code:04X}, which is invisible or looks like another \
                 character"
            )
        } else {
            return Ok(Self::new(id)?);
        };
        Err(TypedChainIdError::Copied { id: id.to_owned(), found })
    }

    /// The id as it stands in the genesis file.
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
    fn accepts_what_cometbft_accepts_and_nothing_else() {
        assert_eq!(ChainId::new("cosmoshub-4").unwrap().as_str(), "cosmoshub-4");
        assert_eq!(ChainId::new(""), Err(ChainIdError::Empty));
        assert_eq!(ChainId::new("x".repeat(51)), Err(ChainIdError::TooLong { bytes: 51 }));
        assert!(ChainId::new("x".repeat(50)).is_ok());
        assert_eq!(ChainId::new("a\nb"), Err(ChainIdError::ControlCharacter));
    }

    #[test]
    fn refuses_what_a_copy_has_brought_along_and_nothing_that_a_chain_is_called() {
        for id in ["cosmoshub-4", "my chain", "a\"b-4", "zürich-1", "x"] {
            assert_eq!(ChainId::typed(id).unwrap().as_str(), id);
        }
        for (id, says) in [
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
            assert!(refused.contains(says) && refused.contains("genesis"), "{refused}");
        }
        assert_eq!(ChainId::typed(""), Err(ChainIdError::Empty.into()));
    }
}
