//! Tests a node's address without becoming its signer.
//!
//! A node leaves further connections in its backlog, so a probe displaces no signer. A relay
//! completes the handshake at once, and learns from it that this is a probe. It then describes
//! itself, and does not count the connection as a cosigner.

use std::io;
use std::os::unix::fs::FileTypeExt as _;
use std::path::Path;
use std::time::Duration;

use prost::Message as _;
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::dial::{DialError, DialledSocket, dial};
use super::error::ConnectionError;
use super::messages::{first_request_after_noise, request_reader};
use super::{Address, NodeFault, RelaySignal};
use crate::transport::noise::{Identity, PeerId, Purpose, greet};

/// Enough for two round trips and a few lost packets.
const PROBE_TIMEOUT: Duration = Duration::from_secs(4);

/// A relay's only message to a probe. No privval message has these tags.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct RelayDescription {
    #[prost(string, tag = "1000")]
    pub chain: String,
    /// The `priv_validator_laddr` that the relay's node needs.
    #[prost(string, tag = "1001")]
    pub node: String,
}

#[derive(Debug)]
pub enum ProbeResult {
    /// Both identities are verified. A relay of version 0.3.0 gives no description.
    Relay(Option<RelayDescription>),
    /// Both identities are verified, by a node that has no signer.
    Node,
    /// Something is listening, but there was no handshake.
    Listening,
    Failed {
        fault: Option<NodeFault>,
        reason: String,
    },
}

pub async fn probe(address: &Address, identity: Option<&Identity>) -> ProbeResult {
    try_probe(address, identity).await.unwrap_or_else(|error| ProbeResult::Failed {
        fault: NodeFault::from_error(&error),
        reason: error.to_string(),
    })
}

async fn try_probe(
    address: &Address,
    identity: Option<&Identity>,
) -> Result<ProbeResult, ConnectionError> {
    // A Unix socket has no handshake, so the node would mistake a connection for its signer.
    if let Address::Unix(path) = address {
        find_socket(path).map_err(DialError::from)?;
        return Ok(ProbeResult::Listening);
    }

    let (DialledSocket::Noise(stream, peer), _) = dial(address).await? else {
        return Ok(ProbeResult::Listening);
    };
    let identity = identity.ok_or(ConnectionError::NoIdentity)?;
    let result = timeout(PROBE_TIMEOUT, shake_hands(stream, &peer, identity)).await;
    result.unwrap_or(Ok(ProbeResult::Listening))
}

async fn shake_hands(
    stream: TcpStream,
    peer: &PeerId,
    identity: &Identity,
) -> Result<ProbeResult, ConnectionError> {
    let at = stream.peer_addr().map_err(DialError::from)?;
    let (reader, writer) = tokio::io::split(stream);
    let greeted = greet(reader, writer).await?;
    let (reader, _writer) = greeted.authenticate_for(Purpose::Probe, identity, peer).await?;

    let mut reader = request_reader(reader);
    let first = first_request_after_noise(&mut reader, *identity.peer_id(), at).await?;
    Ok(match RelayDescription::decode(first.as_slice()) {
        Ok(description) if !description.chain.is_empty() => ProbeResult::Relay(Some(description)),
        _ if RelaySignal::parse(&first).is_some() => ProbeResult::Relay(None),
        _ => ProbeResult::Node,
    })
}

fn find_socket(path: &Path) -> io::Result<()> {
    if path.metadata()?.file_type().is_socket() {
        Ok(())
    } else {
        Err(io::Error::other("the path is not a socket"))
    }
}
