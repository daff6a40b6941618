//! What the backend of a whole key returns: signatures, or the reason why it cannot sign.

use std::time::Duration;

use cosigner_core::types::{PublicKey, Signature};

/// Why a key did not sign, or cannot sign now.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum KeyFault {
    #[error("cannot be reached: {0}")]
    Unreachable(String),
    #[error("has not responded for {} ms", waited.as_millis())]
    NoAnswer {
        /// The time since the call started.
        waited: Duration,
    },
    #[error("is throttled: {0}")]
    Throttled(String),
    #[error("has no usable credentials: {0}")]
    Credentials(String),
    /// The PIN is wrong, locked or unreadable. A rejected PIN is not retried.
    #[error("cannot use the PIN: {0}")]
    Pin(String),
    #[error("cannot find the key: {0}")]
    NotFound(String),
    /// The backend holds a different key than expected. That key is never used.
    #[error(
        "holds the wrong key: its public key is {}, expected {}", found.base64(), expected.base64()
    )]
    WrongKey { expected: PublicKey, found: PublicKey },
    #[error("holds a key that cannot be used: {0}")]
    Unusable(String),
    /// The message is too long for the backend. The key itself still works.
    #[error("signs at most {limit} bytes, but this message has {length} (a large vote extension)")]
    TooLong {
        length: usize,
        /// The maximum message length, in bytes.
        limit: usize,
    },
    #[error("returned an invalid signature, which was discarded")]
    BadSignature,
    #[error("failed: {0}")]
    Other(String),
}

impl KeyFault {
    /// The reason code for logs and the status.
    pub const fn reason_code(&self) -> &'static str {
        match self {
            Self::Unreachable(_) => "unreachable",
            Self::NoAnswer { .. } => "no_answer",
            Self::Throttled(_) => "throttled",
            Self::Credentials(_) => "credentials",
            Self::Pin(_) => "pin",
            Self::NotFound(_) => "not_found",
            Self::WrongKey { .. } => "wrong_key",
            Self::Unusable(_) => "unfit",
            Self::TooLong { .. } => "too_long",
            Self::BadSignature => "bad_signature",
            Self::Other(_) => "failed",
        }
    }

    /// Fails with [`Self::WrongKey`] if a key is expected and `found` differs from it.
    pub fn check_key(expected: Option<&PublicKey>, found: &PublicKey) -> Result<(), Self> {
        match expected.filter(|expected| *expected != found) {
            Some(expected) => {
                Err(Self::WrongKey { expected: expected.clone(), found: found.clone() })
            }
            None => Ok(()),
        }
    }

    /// Whether the fault affects only this request, so that the key is still usable.
    pub const fn is_request_error(&self) -> bool {
        matches!(self, Self::TooLong { .. })
    }

    /// Whether the fault may clear without a restart. A cosigner that knows the public key starts
    /// despite such a fault.
    pub const fn may_be_transient(&self) -> bool {
        !matches!(self, Self::WrongKey { .. } | Self::Unusable(_))
    }
}

/// The signatures for a permit, one for each of its messages. The caller must verify them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Signatures {
    /// Over the sign bytes of the vote or proposal, or over a single message.
    pub vote: Option<Signature>,
    /// Over the extension's sign bytes.
    pub extension: Option<Signature>,
    /// Over the extension's bytes without replay protection.
    pub non_rp: Option<Signature>,
}

impl Signatures {
    /// Signs the messages in order, and stops at the first fault.
    pub fn sign_each<M>(
        [vote, extension, non_rp]: [Option<M>; 3],
        mut sign: impl FnMut(M) -> Result<Signature, KeyFault>,
    ) -> Result<Self, KeyFault> {
        let vote = vote.map(&mut sign).transpose()?;
        let extension = extension.map(&mut sign).transpose()?;
        let non_rp = non_rp.map(&mut sign).transpose()?;
        Ok(Self { vote, extension, non_rp })
    }

    /// Returns the signature for a permit with a single message. Fails with
    /// [`KeyFault::BadSignature`] if the signature is missing.
    pub fn single(self) -> Result<Signature, KeyFault> {
        self.vote.ok_or(KeyFault::BadSignature)
    }
}
