//! Why a connection to a node failed or was lost.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use cosigner_core::privval::RequestError;

use super::dial::DialError;
use crate::transport::FramingError;
use crate::transport::noise::{NoiseError, PeerId};
use crate::transport::secret_connection::SecretConnectionError;

/// How long a node may stay silent. A node pings the signer that it uses every 3.3 s
/// (`privval/signer_listener_endpoint.go`).
pub(super) const IDLE_TIMEOUT: Duration = Duration::from_secs(8);

/// Timeout for sending a reply. CometBFT reads replies at once, and they fit into any socket
/// buffer.
pub(super) const WRITE_TIMEOUT: Duration = Duration::from_secs(5);

/// Why a connection failed or was lost.
#[derive(Debug, thiserror::Error)]
pub(super) enum ConnectionError {
    #[error("{0}")]
    Dial(#[from] DialError),
    #[error("cannot get random bytes for an identity: {0}")]
    Random(getrandom::Error),
    #[error("{0}")]
    Handshake(#[from] SecretConnectionError),
    #[error("{0}")]
    Noise(#[from] NoiseError),
    /// The node closed the connection as soon as it learned this cosigner's identity.
    #[error(
        "the relay or node closed the connection right after the handshake, so it probably pins \
         another signer. This signer's peer ID is {ours}. If the chain expects its key, pass that \
         to `cosigner relay init --signer`. Without a relay, set priv_validator_laddr = \
         \"noise://{ours}@{at}\" in the node's config.toml"
    )]
    IdentityRejected { ours: PeerId, at: SocketAddr },
    #[error("a noise:// address requires an identity. See `cosigner peer-id --help`")]
    NoIdentity,
    #[error("the handshake took longer than {} s", .0.as_secs())]
    HandshakeTimeout(Duration),
    #[error("{0}")]
    Framing(#[from] FramingError),
    #[error("{0}")]
    Malformed(RequestError),
    #[error("the node closed the connection")]
    Closed,
    /// The node sent nothing, not even a ping.
    #[error("the node sent nothing for {} s", IDLE_TIMEOUT.as_secs())]
    Silent,
    #[error("cannot write to the node: {0}")]
    Write(io::Error),
    #[error("the node did not read the reply within {} s", WRITE_TIMEOUT.as_secs())]
    WriteTimeout,
    /// The connection to the relay stays open.
    #[error("the relay is not connected to its node")]
    RelayWithoutNode,
    /// [`super::Response::LetGo`].
    #[error("this signer cannot sign at the moment, so the node should use another signer")]
    CannotSign,
    /// [`super::Response::OtherChain`].
    #[error("the node belongs to another chain, and is left to its own signer")]
    OtherChain,
    /// [`super::Control::leave`].
    #[error("another cosigner is better placed to serve this node")]
    Left,
    /// [`super::Control::shut_down`].
    #[error("shutting down")]
    Shutdown,
}
