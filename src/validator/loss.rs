//! Why a connection to a validator failed or was lost.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use super::dial::DialError;
use crate::privval::noise::{NoiseError, PeerId};
use crate::privval::secret_connection::SecretConnectionError;
use crate::privval::{FramingError, RequestError};

/// Longest silence. A validator that uses its signer pings it every 3.3 s
/// (`privval/signer_listener_endpoint.go`).
pub(super) const SILENCE: Duration = Duration::from_secs(8);

/// Timeout for sending a reply. CometBFT reads replies at once, and they fit into any socket
/// buffer.
pub(super) const WRITE: Duration = Duration::from_secs(5);

/// Why a connection failed or was lost.
#[derive(Debug, thiserror::Error)]
pub(super) enum Loss {
    #[error("{0}")]
    Dial(#[from] DialError),
    #[error("no random bytes for an identity: {0}")]
    Random(getrandom::Error),
    #[error("{0}")]
    Handshake(#[from] SecretConnectionError),
    #[error("{0}")]
    Noise(#[from] NoiseError),
    /// The validator closed the connection as soon as it knew our identity.
    #[error(
        "the validator closed the connection right after the handshake and asked nothing: it probably pins \
         another signer. This one is {ours}; to use it, set in the validator's config.toml \
         priv_validator_laddr = \"noise://{ours}@{at}\""
    )]
    Unwanted { ours: PeerId, at: SocketAddr },
    #[error("a noise:// address needs an identity: see `cosigner peer-id --help`")]
    NoIdentity,
    #[error("the handshake took longer than {} s", .0.as_secs())]
    HandshakeTimeout(Duration),
    #[error("{0}")]
    Framing(#[from] FramingError),
    #[error("{0}")]
    Malformed(RequestError),
    #[error("the validator closed the connection")]
    Closed,
    /// The validator sent nothing, not even a ping.
    #[error("the validator was silent for {} s", SILENCE.as_secs())]
    Silent,
    #[error("writing to the validator: {0}")]
    Write(io::Error),
    #[error("the validator did not read its reply within {} s", WRITE.as_secs())]
    WriteTimeout,
    /// [`super::Control::disconnect_validators`].
    #[error("nothing can be signed here at present, so the validator should use another signer")]
    Disconnected,
    /// [`super::Control::shut_down`].
    #[error("shutting down")]
    Shutdown,
}
