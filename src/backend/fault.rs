//! Why a whole key cannot sign.

use std::time::Duration;

use crate::types::PublicKey;

/// Why a key did not sign, or cannot sign now.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum KeyFault {
    #[error("cannot be reached: {0}")]
    Unreachable(String),
    #[error("has not responded for {} ms", waited.as_millis())]
    NoAnswer {
        /// The time since the call.
        waited: Duration,
    },
    #[error("is throttled: {0}")]
    Throttled(String),
    #[error("has no usable credentials: {0}")]
    Credentials(String),
    /// The PIN is wrong, locked or cannot be read. It is not tried again until it changes.
    #[error("cannot use the PIN: {0}")]
    Pin(String),
    #[error("cannot find the key: {0}")]
    NotFound(String),
    /// The backend has another key, which is never used.
    #[error(
        "holds the wrong key: its public key is {}, expected {}", found.base64(), expected.base64()
    )]
    WrongKey { expected: PublicKey, found: PublicKey },
    #[error("holds a key that cannot be used: {0}")]
    Unfit(String),
    /// The message is too long for the backend. It is refused without a call.
    #[error("signs at most {limit} bytes, but this message has {length} (a large vote extension)")]
    TooLong {
        length: usize,
        /// The longest that it signs, in bytes.
        limit: usize,
    },
    #[error("returned an invalid signature, which was discarded")]
    BadSignature,
    #[error("failed: {0}")]
    Other(String),
}

impl KeyFault {
    /// The name in the logs and the status.
    pub const fn word(&self) -> &'static str {
        match self {
            Self::Unreachable(_) => "unreachable",
            Self::NoAnswer { .. } => "no_answer",
            Self::Throttled(_) => "throttled",
            Self::Credentials(_) => "credentials",
            Self::Pin(_) => "pin",
            Self::NotFound(_) => "not_found",
            Self::WrongKey { .. } => "wrong_key",
            Self::Unfit(_) => "unfit",
            Self::TooLong { .. } => "too_long",
            Self::BadSignature => "bad_signature",
            Self::Other(_) => "failed",
        }
    }

    pub(super) fn check_key(expected: Option<&PublicKey>, found: &PublicKey) -> Result<(), Self> {
        match expected.filter(|expected| *expected != found) {
            Some(expected) => {
                Err(Self::WrongKey { expected: expected.clone(), found: found.clone() })
            }
            None => Ok(()),
        }
    }

    /// Whether only this request is invalid, while the key works.
    pub const fn is_of_the_request(&self) -> bool {
        matches!(self, Self::TooLong { .. })
    }

    /// Whether the fault may pass by itself. A node with a known public key then starts despite it.
    pub const fn may_pass(&self) -> bool {
        !matches!(self, Self::WrongKey { .. } | Self::Unfit(_))
    }
}
