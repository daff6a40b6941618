//! The simulated node's transport: listening, handshakes, and sending messages or raw bytes.

use std::fmt::{self, Display};
use std::io;
use std::path::{Path, PathBuf};

use ed25519_dalek::SigningKey;
use prost::Message as _;
use rustix::net::{Shutdown, shutdown};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, UnixListener};
use tokio::time::timeout;

use super::{Fault, READ_WRITE_TIMEOUT};
use crate::fs::remove_if_exists;
use crate::privval::noise::{Identity, PeerId, accept};
use crate::privval::proto::message::Sum;
use crate::privval::secret_connection::handshake;
use crate::privval::{MessageReader, proto, write_message};

/// Longest reply that CometBFT up to v0.39, v1 and v2 accept, in bytes.
const MAX_REPLY_BYTES: usize = 10 * 1024;

type Reader = Box<dyn AsyncRead + Send + Unpin>;
type Writer = Box<dyn AsyncWrite + Send + Unpin>;

#[derive(Debug)]
pub(super) enum Listener {
    /// TCP with Noise if there are pins, and otherwise with SecretConnection.
    Tcp(TcpListener, Option<Box<Pins>>),
    /// A Unix socket, which is not encrypted.
    Unix(UnixListener, PathBuf),
}

/// The identity of a `noise://` node, and the only signer that it accepts.
#[derive(Debug)]
pub(super) struct Pins {
    node: Identity,
    signer: PeerId,
}

/// A connection before the handshake, with the signer's address.
type Accepted = (Reader, Writer, String);

/// A connection to a signer after the handshake.
pub struct Wire {
    reader: MessageReader<Reader>,
    writer: Writer,
    /// The signer's address. Empty on Unix sockets.
    pub signer: String,
}

impl Drop for Listener {
    /// Frees the port at once, even if a process that is being spawned has a copy of the socket.
    fn drop(&mut self) {
        if let Self::Tcp(listener, _) = self {
            let _ = shutdown(listener, Shutdown::Both);
        }
    }
}

impl Listener {
    pub(super) async fn bind(address: &str) -> io::Result<Self> {
        let invalid = |suffix: &str| {
            io::Error::new(io::ErrorKind::InvalidInput, format!("{address}{suffix}"))
        };

        if let Some(path) = address.strip_prefix("unix://") {
            remove_if_exists(Path::new(path))?;
            return Ok(Self::Unix(UnixListener::bind(path)?, PathBuf::from(path)));
        }

        if let Some(rest) = address.strip_prefix("noise://") {
            let (signer, host_port) = rest.split_once('@').ok_or_else(|| invalid(""))?;
            let signer = signer.parse().map_err(|_| invalid(""))?;
            // A fixed seed, because a real node keeps this identity in node_key.json.
            let node = Identity::from_seed(&[0x6e; 32]).map_err(|_| invalid(""))?;
            return Ok(Self::Tcp(
                TcpListener::bind(host_port).await?,
                Some(Box::new(Pins { node, signer })),
            ));
        }

        let host_port = address.strip_prefix("tcp://").ok_or_else(|| {
            invalid(" is not of the form tcp://host:port, unix://path or noise://signer@ip:port")
        })?;
        Ok(Self::Tcp(TcpListener::bind(host_port).await?, None))
    }

    pub(super) fn address(&self) -> String {
        match self {
            Self::Tcp(listener, pins) => match (listener.local_addr(), pins) {
                (Err(error), _) => error.to_string(),
                (Ok(at), None) => format!("tcp://{at}"),
                (Ok(at), Some(pins)) => format!("noise://{}@{at}", pins.node.peer_id()),
            },
            Self::Unix(_, path) => format!("unix://{}", path.display()),
        }
    }

    pub(super) async fn accept(&self) -> io::Result<Accepted> {
        match self {
            Self::Tcp(listener, _) => {
                let (stream, signer) = listener.accept().await?;
                stream.set_nodelay(true)?;
                let (reader, writer) = stream.into_split();
                Ok((Box::new(reader), Box::new(writer), signer.to_string()))
            }
            Self::Unix(listener, _) => {
                let (reader, writer) = listener.accept().await?.0.into_split();
                Ok((Box::new(reader), Box::new(writer), String::new()))
            }
        }
    }

    pub(super) async fn handshake(&self, accepted: Accepted) -> Result<Wire, Fault> {
        let (reader, writer, signer) = accepted;
        let failed = |error: &dyn Display| Fault::Handshake(error.to_string());

        let (reader, writer): (Reader, Writer) = match self {
            Self::Unix(..) => (reader, writer),
            Self::Tcp(_, None) => {
                let mut seed = [0; 32];
                getrandom::fill(&mut seed).map_err(|error| failed(&error))?;
                // CometBFT generates a new identity at each start. Here, each connection has one.
                let identity = SigningKey::from_bytes(&seed);
                let result = handshake(reader, writer, &identity).await;
                let (reader, writer, _) = result.map_err(|error| failed(&error))?;
                (Box::new(reader), Box::new(writer))
            }
            Self::Tcp(_, Some(pins)) => {
                let result = accept(reader, writer, &pins.node).await;
                let (peer, reader, writer) = result.map_err(|error| failed(&error))?;
                // Like `noise_listener.go`, reject the peer by closing after the handshake.
                if peer != pins.signer {
                    return Err(failed(&format!("signer peer {peer} not allowlisted")));
                }
                (Box::new(reader), Box::new(writer))
            }
        };

        Ok(Wire { reader: MessageReader::new(reader, MAX_REPLY_BYTES), writer, signer })
    }
}

impl Wire {
    pub async fn exchange(&mut self, request: Sum) -> Result<Option<Sum>, Fault> {
        let request = proto::Message { sum: Some(request) };
        self.send_raw(&request.encode_length_delimited_to_vec()).await?;
        let reply = self.receive_raw().await?;
        Ok(proto::Message::decode(reply.as_slice())?.sum)
    }

    /// Writes arbitrary bytes to the connection, inside its encryption.
    pub async fn send_raw(&mut self, bytes: &[u8]) -> Result<(), Fault> {
        let sent = timeout(READ_WRITE_TIMEOUT, write_message(&mut self.writer, bytes)).await;
        Ok(sent.map_err(|_| Fault::Timeout)??)
    }

    /// Reads the signer's next message, without its length prefix.
    pub async fn receive_raw(&mut self) -> Result<Vec<u8>, Fault> {
        let received = timeout(READ_WRITE_TIMEOUT, self.reader.read()).await;
        received.map_err(|_| Fault::Timeout)??.ok_or(Fault::EndOfStream)
    }
}

impl fmt::Debug for Wire {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Wire").field("signer", &self.signer).finish_non_exhaustive()
    }
}
