//! Opens a socket to a node.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use rustix::net::sockopt;
use tokio::net::{TcpSocket, TcpStream, UnixStream};
use tokio::time::{Instant, timeout};

use super::Address;
use crate::connect::{connect_any, connect_repeatedly};
use crate::transport::noise::PeerId;

/// Timeout for name resolution and TCP connect together. A starting node waits 3 s for its signer.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// TCP keepalive: silence before the first probe, time between probes, and probes without an answer
/// before the connection ends. A dead machine is noticed within about 11 s.
const KEEPALIVE_IDLE: Duration = Duration::from_secs(5);
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(2);
const KEEPALIVE_PROBES: u32 = 3;

#[derive(Debug, thiserror::Error)]
pub(super) enum DialError {
    /// No answer: a firewall drops packets, the machine is off, or the backlog is full.
    #[error("no answer within {} ms", CONNECT_TIMEOUT.as_millis())]
    Timeout,
    #[error(transparent)]
    Io(#[from] io::Error),
}

/// An open socket without any traffic yet. The variant determines the protocol that follows.
pub(super) enum DialledSocket {
    /// A SecretConnection handshake follows.
    Tcp(TcpStream),
    /// A Noise handshake with this peer follows.
    Noise(TcpStream, PeerId),
    /// Privval messages follow without a handshake.
    Unix(UnixStream),
}

impl DialledSocket {
    pub(super) fn remote(&self) -> Option<SocketAddr> {
        let (Self::Tcp(stream) | Self::Noise(stream, _)) = self else { return None };
        stream.peer_addr().ok()
    }
}

/// Returns the socket and the distance to the node, which is the round-trip time of the TCP
/// handshake. A standby has no other way to measure it, because the node is silent until it accepts
/// the connection. The name is resolved each time, because the node may have moved.
pub(super) async fn dial(address: &Address) -> Result<(DialledSocket, Duration), DialError> {
    let connect = async {
        Ok(match address {
            Address::Tcp(at) => {
                let (stream, distance) = connect_any((at.host(), at.port()), connect_to).await?;
                (DialledSocket::Tcp(stream), distance)
            }
            Address::Noise { peer, at } => {
                // After a reboot of its machine, a relay needs a cosigner within the node's 3 s.
                let connect = |address| connect_repeatedly(move || connect_to(address));
                let (stream, distance) = connect_any((at.host(), at.port()), connect).await?;
                (DialledSocket::Noise(stream, *peer), distance)
            }
            Address::Unix(path) => {
                (DialledSocket::Unix(UnixStream::connect(path).await?), Duration::ZERO)
            }
        })
    };
    timeout(CONNECT_TIMEOUT, connect).await.unwrap_or(Err(DialError::Timeout))
}

pub(super) fn tcp_socket(address: SocketAddr) -> io::Result<TcpSocket> {
    match address {
        SocketAddr::V4(_) => TcpSocket::new_v4(),
        SocketAddr::V6(_) => TcpSocket::new_v6(),
    }
}

async fn connect_to(address: SocketAddr) -> io::Result<(TcpStream, Duration)> {
    let socket = tcp_socket(address)?;
    socket.set_nodelay(true)?;

    // While a handshake waits in the backlog, only keepalive notices a dead machine. With the
    // system's default settings that takes two hours.
    socket.set_keepalive(true)?;
    sockopt::set_tcp_keepidle(&socket, KEEPALIVE_IDLE)?;
    sockopt::set_tcp_keepintvl(&socket, KEEPALIVE_INTERVAL)?;
    sockopt::set_tcp_keepcnt(&socket, KEEPALIVE_PROBES)?;

    // Make every close send RST, also that of a killed process. CometBFT drops a connection at once
    // when it is reset, but retries after an orderly end (`privval/signer_endpoint.go`): v0.38.23
    // then takes the next signer in its backlog after 0.3 s instead of 0.1 s.
    socket.set_zero_linger()?;

    let began = Instant::now();
    let stream = socket.connect(address).await?;
    // Drop whole seconds. Linux resends a lost SYN after a whole second, and that wait is not part
    // of the distance.
    Ok((stream, Duration::from_nanos(began.elapsed().subsec_nanos().into())))
}
