//! A simulated CometBFT node: it listens for signers, and sends privval requests to one at a time.
//!
//! It behaves like `privval/signer_listener_endpoint.go` and `retry_signer_client.go`. Further
//! signers wait in the kernel's backlog, and the handshake is part of accepting. An end of stream
//! alone does not drop a connection. Every failure except an error reply is retried after 100 ms.

pub mod content;
pub mod drive;
mod wire;

use std::time::Duration;

use tokio::time::{Instant, sleep, sleep_until, timeout};

use crate::privval::proto::message::Sum;
use crate::privval::{Fields, FramingError, proto};
use crate::types::PublicKey;

use wire::Listener;
pub use wire::Wire;

/// How long a request waits for a signer to connect.
pub const ACCEPT_TIMEOUT: Duration = Duration::from_secs(3);
/// The limit for each read, each write and the handshake.
pub const READ_WRITE_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a connection may be idle before the node sends a ping.
pub const PING_INTERVAL: Duration = Duration::from_millis(3333);
/// The delay between two attempts at one request.
pub const RETRY_INTERVAL: Duration = Duration::from_millis(100);
pub const MAX_ATTEMPTS: u32 = 50;

/// A simulated node with at most one connected signer.
#[derive(Debug)]
pub struct Node {
    chain: String,
    listener: Listener,
    wire: Option<Wire>,
    accepted: u32,
    last_exchange: Instant,
}

/// Why an exchange produced no usable reply.
#[derive(Debug, thiserror::Error)]
pub enum Fault {
    /// No connection is waiting in the backlog.
    #[error("no signer has connected within {} s", ACCEPT_TIMEOUT.as_secs())]
    NoSigner,
    /// The first connection in the backlog is dead or does not come from a signer.
    #[error("handshake failed: {0}")]
    Handshake(String),
    #[error("no reply within {} s", READ_WRITE_TIMEOUT.as_secs())]
    Timeout,
    /// The signer closed the connection. A node notices that at its next write.
    #[error("the signer closed the connection")]
    EndOfStream,
    #[error(transparent)]
    Io(#[from] std::io::Error),
    /// The stream has lost its message framing.
    #[error(transparent)]
    Framing(#[from] FramingError),
    #[error("cannot decode the reply: {0}")]
    Undecodable(#[from] prost::DecodeError),
    #[error("unexpected reply {0}")]
    Unexpected(String),
}

/// The outcome of a signing request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// Signatures, not yet verified.
    Signed(content::Signed),
    /// A `RemoteSignerError`. The vote is lost.
    Refused {
        /// CometBFT ignores the code.
        code: i32,
        /// CometBFT logs the description.
        description: String,
    },
    /// All attempts failed.
    Unanswered(String),
}

/// The outcome of a signing request, with its retry count and duration.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RequestResult {
    pub outcome: Outcome,
    /// The number of attempts after the first.
    pub retries: u32,
    /// The time that all attempts took together.
    pub took: Duration,
}

impl Node {
    /// Listens on `tcp://host:port`, `unix://path` or `noise://signer@ip:port`. Port 0 picks a free
    /// port. A stale socket file is removed.
    pub async fn listen(address: &str, chain: &str) -> std::io::Result<Self> {
        let listener = Listener::bind(address).await?;
        let last_exchange = Instant::now();
        Ok(Self { chain: chain.to_owned(), listener, wire: None, accepted: 0, last_exchange })
    }

    pub fn address(&self) -> String {
        self.listener.address()
    }

    pub fn chain(&self) -> &str {
        &self.chain
    }

    /// The number of connections accepted so far.
    pub const fn accepted(&self) -> u32 {
        self.accepted
    }

    pub const fn wire(&mut self) -> Option<&mut Wire> {
        self.wire.as_mut()
    }

    /// Closes the current connection. The next request accepts another signer.
    pub fn hang_up(&mut self) {
        self.wire = None;
    }

    /// Closes the current connection, and continues under another chain ID at the same address.
    pub fn restart_as(&mut self, chain: &str) {
        self.hang_up();
        chain.clone_into(&mut self.chain);
    }

    /// Returns the current connection, or accepts the first signer in the backlog.
    pub async fn accept(&mut self) -> Result<&mut Wire, Fault> {
        let wire = match self.wire.take() {
            Some(wire) => wire,
            None => {
                let accepted = timeout(ACCEPT_TIMEOUT, self.listener.accept()).await;
                let socket = accepted.map_err(|_| Fault::NoSigner)??;
                let handshake = timeout(READ_WRITE_TIMEOUT, self.listener.handshake(socket)).await;
                self.last_exchange = Instant::now();
                let wire = handshake.map_err(|_| Fault::Handshake("timed out".to_owned()))??;
                self.accepted += 1;
                wire
            }
        };

        Ok(self.wire.insert(wire))
    }

    /// Like `accept`, but hands the connection over to the caller.
    pub async fn take_signer(&mut self) -> Result<Wire, Fault> {
        self.accept().await?;
        self.wire.take().ok_or(Fault::NoSigner)
    }

    /// Sends one request without retries. A timeout or I/O error closes the connection.
    pub async fn exchange(&mut self, request: Sum) -> Result<Option<Sum>, Fault> {
        let wire = self.accept().await?;
        let reply = wire.exchange(request).await;
        match &reply {
            Ok(_) => self.last_exchange = Instant::now(),
            Err(Fault::Timeout | Fault::Io(_) | Fault::Framing(FramingError::Io(_))) => {
                self.hang_up();
            }
            // Keep the connection, as CometBFT does: Go's `io.EOF` is not a `net.Error`.
            Err(_) => {}
        }

        reply
    }

    /// Requests the signer's public key, without retries. Both key formats in the reply must match.
    pub async fn public_key(&mut self) -> Result<PublicKey, Fault> {
        let request = proto::PubKeyRequest { chain_id: self.chain.clone() };
        content::public_key(self.exchange(Sum::PubKeyRequest(request)).await?)
    }

    pub async fn ping(&mut self) -> Result<(), Fault> {
        match self.exchange(Sum::PingRequest(proto::PingRequest {})).await? {
            Some(Sum::PingResponse(_)) => Ok(()),
            other => Err(Fault::Unexpected(format!("{other:?}"))),
        }
    }

    /// Requests a signature, and retries as a node does.
    ///
    /// An `extension` of `None` asks the signer to skip the vote extension, as v1 and v2 do when
    /// extensions are off. v0.38 to v0.40 always send `Some`, which may be empty.
    pub async fn ask(&mut self, fields: &Fields, extension: Option<&[u8]>) -> RequestResult {
        self.ask_for(content::request(&self.chain, fields, extension)).await
    }

    /// Like `ask`, for any signing request.
    pub async fn ask_for(&mut self, request: Sum) -> RequestResult {
        let started_at = Instant::now();
        let mut reason = String::new();
        for retries in 0..MAX_ATTEMPTS {
            if retries > 0 {
                sleep(RETRY_INTERVAL).await;
            }
            match self.exchange(request.clone()).await.and_then(content::outcome) {
                Ok(outcome) => {
                    return RequestResult { outcome, retries, took: started_at.elapsed() };
                }
                Err(fault) => reason = fault.to_string(),
            }
        }

        let outcome = Outcome::Unanswered(reason);
        RequestResult { outcome, retries: MAX_ATTEMPTS, took: started_at.elapsed() }
    }

    /// Waits as a node does between heights: pings an idle signer, and accepts a new one if needed.
    pub async fn idle(&mut self, duration: Duration) {
        let end = Instant::now() + duration;
        loop {
            if self.wire.is_none() {
                let _ = timeout(end.saturating_duration_since(Instant::now()), self.accept()).await;
            }

            let next_ping = self.last_exchange + PING_INTERVAL;
            if self.wire.is_none() || next_ping >= end {
                sleep_until(end).await;
                return;
            }

            sleep_until(next_ping).await;
            if self.ping().await.is_err() {
                self.last_exchange = Instant::now();
            }
        }
    }
}
