//! Why a link ended. The reason is logged, and sent to the peer as a gRPC status.

use cosigner_core::types::printable;
use cosigner_engine::protocol::Misbehaviour;
use tonic::{Code, Status};

use super::tls;
use super::wire::WireError;

/// A longer reason from the peer is truncated.
const MAX_REASON_BYTES: usize = 512;

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum CloseReason {
    #[error("the stream ended")]
    Ended,
    #[error("{0}")]
    Broken(String),
    #[error("the peer sent a malformed message: {0}")]
    MalformedMessage(WireError),
    /// A message was too long or could not be decoded, so it never reached validation.
    #[error("{0}")]
    Garbled(String),
    #[error("the peer is not reading its messages")]
    NotReading,
    #[error("a newer connection from the same cosigner replaced this connection")]
    Replaced,
    #[error("the handshake timed out")]
    HandshakeTimeout,
    #[error("the connection was closed")]
    Closed,
    #[error("the connection was closed for a shutdown")]
    Stopping,
    #[error("{0}")]
    Handshake(String),
}

impl CloseReason {
    /// Classifies the error of an established stream. The status code shows whether a message was
    /// too long or could not be decoded. A peer can send these codes too, but only incriminates
    /// itself.
    pub(super) fn from_status(status: &Status) -> Self {
        match status.code() {
            Code::OutOfRange | Code::DataLoss => Self::Garbled(describe(status)),
            _ => Self::broken(status),
        }
    }

    /// Wraps the error of a stream that never came up. The status code is ignored.
    pub(super) fn broken(status: &Status) -> Self {
        Self::Broken(describe(status))
    }

    /// The peer's misbehaviour, if there was any.
    pub(super) const fn fault(&self) -> Option<Misbehaviour> {
        match self {
            Self::MalformedMessage(
                WireError::SignedIncarnation(_)
                | WireError::UnknownPeer(_)
                | WireError::OtherMember { .. },
            ) => Some(Misbehaviour::ForgedIncarnation),
            Self::MalformedMessage(_) | Self::Garbled(_) => Some(Misbehaviour::MalformedMessage),
            Self::NotReading => Some(Misbehaviour::NotReading),
            _ => None,
        }
    }

    /// The status that the peer receives.
    pub(super) fn status(&self) -> Status {
        let code = match self {
            Self::MalformedMessage(_) | Self::Garbled(_) => Code::InvalidArgument,
            Self::NotReading => Code::ResourceExhausted,
            Self::Replaced => Code::Aborted,
            Self::Stopping => Code::Unavailable,
            Self::Handshake(_) => Code::FailedPrecondition,
            Self::Ended | Self::Broken(_) | Self::HandshakeTimeout | Self::Closed => {
                Code::Cancelled
            }
        };
        Status::new(code, self.to_string())
    }
}

/// Describes a status by its root cause if it has one, and otherwise by the peer's message.
pub(super) fn describe(status: &Status) -> String {
    let text = match std::error::Error::source(status) {
        Some(source) => root_cause(source),
        None => status.message().to_owned(),
    };
    printable(&text, MAX_REASON_BYTES)
}

/// The text of the innermost error. The outer errors only say that something went wrong.
pub fn root_cause(error: &(dyn std::error::Error + 'static)) -> String {
    let mut innermost = error;
    loop {
        if let Some(error) = innermost.downcast_ref::<std::io::Error>() {
            return tls::explain(error);
        }
        match innermost.source() {
            Some(source) => innermost = source,
            None => return tls::simplify_message(innermost.to_string()),
        }
    }
}
