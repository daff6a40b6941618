//! Sockets of the node: listening, the handshake, messages and raw bytes.

use std::fmt::{self, Display};
use std::io;
use std::path::{Path, PathBuf};

use ed25519_dalek::SigningKey;
use prost::Message as _;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, UnixListener};
use tokio::time::timeout;

use super::{Fault, READ_WRITE};
use crate::fs::remove_if_there;
use crate::privval::noise::{Identity, PeerId, accept};
use crate::privval::proto::message::Sum;
use crate::privval::secret_connection::handshake;
use crate::privval::{MessageReader, proto, write_message};

/// Longest reply that CometBFT up to v0.39, v1 and v2 accept, in bytes.
const MAX_REPLY_BYTES: usize = 10 * 1024;

type Reader = Box<dyn AsyncRead + Send + Unpin>;
type Writer = Box<dyn AsyncWrite + Send + Unpin>;

#[derive(Debug)]
pub(super) enum Bound {
    /// With noise for one signer on what it accepts, else with SecretConnection.
    Tcp(TcpListener, Option<Box<Pins>>),
    /// Without either.
    Unix(UnixListener, PathBuf),
}

/// Who a node on `noise://` is, and the signer that it takes.
#[derive(Debug)]
pub(super) struct Pins {
    node: Identity,
    signer: PeerId,
}

/// Accepted, nothing said yet; with the signer's address.
type Accepted = (Reader, Writer, String);

/// A connection to a signer after the handshake.
pub struct Wire {
    reader: MessageReader<Reader>,
    writer: Writer,
    /// The signer's address or, on unix sockets, nothing.
    pub signer: String,
}

impl Bound {
    pub(super) async fn bind(address: &str) -> io::Result<Self> {
        let invalid =
            |why: &str| io::Error::new(io::ErrorKind::InvalidInput, format!("{address}{why}"));
        if let Some(path) = address.strip_prefix("unix://") {
            remove_if_there(Path::new(path))?;
            return Ok(Self::Unix(UnixListener::bind(path)?, PathBuf::from(path)));
        }
        if let Some(rest) = address.strip_prefix("noise://") {
            let (signer, at) = rest.split_once('@').ok_or_else(|| invalid(""))?;
            let signer = signer.parse().map_err(|_| invalid(""))?;
            // Of the node's node_key.json: the same at every start.
            let node = Identity::from_seed(&[0x6e; 32]).map_err(|_| invalid(""))?;
            return Ok(Self::Tcp(
                TcpListener::bind(at).await?,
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
        let failed = |why: &dyn Display| Fault::Handshake(why.to_string());
        let (reader, writer): (Reader, Writer) = match self {
            Self::Unix(..) => (reader, writer),
            Self::Tcp(_, None) => {
                let mut seed = [0; 32];
                getrandom::fill(&mut seed).map_err(|why| failed(&why))?;
                // As in every CometBFT, a new identity at each start; here at each connection.
                let identity = SigningKey::from_bytes(&seed);
                let shaken = handshake(reader, writer, &identity).await;
                let (reader, writer, _) = shaken.map_err(|why| failed(&why))?;
                (Box::new(reader), Box::new(writer))
            }
            Self::Tcp(_, Some(pins)) => {
                let shaken = accept(reader, writer, &pins.node).await;
                let (peer, reader, writer) = shaken.map_err(|why| failed(&why))?;
                // As `noise_listener.go` does: after the handshake, and by closing.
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

    /// Writes any bytes within the encrypted channel.
    pub async fn send_raw(&mut self, bytes: &[u8]) -> Result<(), Fault> {
        let sent = timeout(READ_WRITE, write_message(&mut self.writer, bytes)).await;
        Ok(sent.map_err(|_| Fault::Timeout)??)
    }

    /// The next message of the signer, without its length.
    pub async fn receive_raw(&mut self) -> Result<Vec<u8>, Fault> {
        let received = timeout(READ_WRITE, self.reader.read()).await;
        received.map_err(|_| Fault::Timeout)??.ok_or(Fault::EndOfStream)
    }
}

impl fmt::Debug for Wire {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Wire").field("signer", &self.signer).finish_non_exhaustive()
    }
}
