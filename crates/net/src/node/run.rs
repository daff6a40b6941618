//! Maintains a connection to a node: dials, waits in the backlog, serves, redials.

use std::convert::Infallible;
use std::future::Future;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use cosigner_core::types::ChainId;
use cosigner_engine::signing::NodeEvent;
use ed25519_dalek::SigningKey;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};

use super::control::{Commands, Entry, wait_for_shutdown};
use super::dial::{DialError, DialledSocket, dial};
use super::error::ConnectionError;
use super::fault::{NodeFault, Stage};
use super::give_way::give_way;
use super::messages::{first_request, first_request_after_noise, request_reader};
use super::serve::{Responder, Serve};
use super::{Address, ConnectionState, Control, Sign};
use crate::transport::MessageReader;
use crate::transport::noise::{Identity, PeerId, greet};
use crate::transport::secret_connection::exchange_keys;

/// The minimum delay before redialling. It does not grow, because a starting node exits if it finds
/// no signer within 3 s.
const MIN_REDIAL_DELAY_MS: u16 = 150;
/// Limits the random addition to the delay, which keeps cosigners from dialling at the same time.
const MAX_JITTER_MS: u16 = 150;
/// How long a node may take to finish a handshake that it has begun.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);
/// A shorter wait in the backlog is not logged.
const LOG_WAIT_AFTER: Duration = Duration::from_secs(1);

/// Maintains a connection to one node and answers its requests for one chain, until
/// [`Control::shut_down`]. Errors are logged, shown in [`Control::connections`], and followed by
/// another attempt.
///
/// `identity` is this cosigner's identity on `noise://`. It is also used on `tcp://` if it is an
/// Ed25519 key.
pub async fn run<S: Sign>(
    chain: ChainId,
    address: Address,
    identity: Option<Arc<Identity>>,
    signer: S,
    control: Control,
) {
    let mut responder = Responder::new(chain.clone(), address.clone(), signer);
    maintain(&chain, address, identity, &mut responder, &control).await;
}

pub(super) async fn maintain(
    chain: &ChainId,
    address: Address,
    identity: Option<Arc<Identity>>,
    responder: &mut impl Serve,
    control: &Control,
) {
    let (entry, commands) = control.register(chain, &address, responder.log().lines_left_out());
    let mut link = Link { address, identity, entry, commands, responder };

    loop {
        let Err(error) = link.connect_and_serve().await;
        link.entry.update(|connection| {
            connection.fault = NodeFault::from_error(&error);
            connection.remote = None;
            connection.has_answered = false;
        });
        link.entry.set(ConnectionState::Dialling);
        link.responder.log().lost(&error);
        // A shutdown resets the connection, so it must not be reported as one that broke.
        if !matches!(error, ConnectionError::Shutdown) {
            link.responder.report(NodeEvent::Closed);
        }

        let doubt = link.responder.doubt();
        let pause = async {
            match doubt {
                Some(doubt) => give_way(&link.address, doubt, || true).await,
                None => sleep(redial_delay()).await,
            }
        };
        let is_shutting_down = tokio::select! {
            biased;
            () = wait_for_shutdown(&mut link.commands.shutdown) => true,
            () = pause => false,
        };
        if is_shutting_down {
            return;
        }
    }
}

fn redial_delay() -> Duration {
    // Without random bytes no connection succeeds anyway, so the jitter does not matter.
    let jitter = getrandom::u32().map_or(0, |random| random % u32::from(MAX_JITTER_MS));
    Duration::from_millis(u64::from(MIN_REDIAL_DELAY_MS) + u64::from(jitter))
}

struct Link<'r, S> {
    address: Address,
    identity: Option<Arc<Identity>>,
    responder: &'r mut S,
    commands: Commands,
    entry: Entry,
}

impl<S: Serve> Link<'_, S> {
    /// Dials once, and serves the connection until it is lost.
    async fn connect_and_serve(&mut self) -> Result<Infallible, ConnectionError> {
        let dialled = tokio::select! {
            biased;
            () = wait_for_shutdown(&mut self.commands.shutdown) => return Err(ConnectionError::Shutdown),
            dialled = dial(&self.address) => dialled,
        };

        let (socket, distance) = dialled?;
        self.entry.passed(Stage::Dial);
        self.entry.update(|connection| connection.remote = socket.remote());
        self.responder.report(NodeEvent::Dialled { distance });
        // An earlier request to leave was meant for an earlier connection.
        self.commands.leave.mark_unchanged();

        match socket {
            DialledSocket::Tcp(stream) => self.serve_tcp(stream).await,
            DialledSocket::Noise(stream, peer) => self.serve_noise(stream, peer).await,
            DialledSocket::Unix(stream) => {
                let (reader, mut writer) = stream.into_split();
                let mut reader = request_reader(reader);
                let first = self.wait_in_backlog(Stage::Dial, first_request(&mut reader)).await?;
                self.serve(&mut reader, &mut writer, first).await
            }
        }
    }

    async fn serve_tcp(&mut self, stream: TcpStream) -> Result<Infallible, ConnectionError> {
        // Do not use `into_split`: dropping its halves closes the stream gracefully, not with the
        // RST that `dial` needs.
        let (reader, writer) = tokio::io::split(stream);
        let exchange = async { Ok(exchange_keys(reader, writer).await?) };
        let exchanged = self.wait_in_backlog(Stage::Dial, exchange).await?;

        let persistent = self.identity.as_ref().and_then(|identity| identity.ed25519().cloned());
        let identity = persistent.map_or_else(temporary_identity, Ok)?;
        let done = self.handshake(async { Ok(exchanged.authenticate(&identity).await?) }).await?;
        let (reader, mut writer, _) = done;

        let mut reader = request_reader(reader);
        let first = self.wait_in_backlog(Stage::Handshake, first_request(&mut reader)).await?;
        self.serve(&mut reader, &mut writer, first).await
    }

    async fn serve_noise(
        &mut self,
        stream: TcpStream,
        peer: PeerId,
    ) -> Result<Infallible, ConnectionError> {
        let Some(identity) = self.identity.clone() else { return Err(ConnectionError::NoIdentity) };
        let at = stream.peer_addr().map_err(DialError::from)?;

        // Do not use `into_split`, as above.
        let (reader, writer) = tokio::io::split(stream);
        let greeting = async { Ok(greet(reader, writer).await?) };
        let exchanged = self.wait_in_backlog(Stage::Dial, greeting).await?;
        let done =
            self.handshake(async { Ok(exchanged.authenticate(&identity, &peer).await?) }).await?;
        let (reader, mut writer) = done;

        let mut reader = request_reader(reader);
        let ours = *identity.peer_id();
        let request = first_request_after_noise(&mut reader, ours, at);
        let first = self.wait_in_backlog(Stage::Handshake, request).await?;
        self.serve(&mut reader, &mut writer, first).await
    }

    /// Finishes a handshake. A node that has accepted the connection answers within a round trip.
    async fn handshake<T>(
        &mut self,
        done: impl Future<Output = Result<T, ConnectionError>>,
    ) -> Result<T, ConnectionError> {
        tokio::select! {
            biased;
            () = wait_for_shutdown(&mut self.commands.shutdown) => Err(ConnectionError::Shutdown),
            done = timeout(HANDSHAKE_TIMEOUT, done) => {
                done.unwrap_or(Err(ConnectionError::HandshakeTimeout(HANDSHAKE_TIMEOUT)))
            }
        }
    }

    /// Waits, without a deadline, until the node accepts or uses the connection. It has finished
    /// the stage `after`.
    async fn wait_in_backlog<T>(
        &mut self,
        after: Stage,
        accepted: impl Future<Output = Result<T, ConnectionError>>,
    ) -> Result<T, ConnectionError> {
        self.entry.set(ConnectionState::Waiting);
        let mut accepted = pin!(accepted);
        let mut log_wait = pin!(sleep(LOG_WAIT_AFTER));
        let mut logged = false;

        loop {
            let Commands { leave, shutdown } = &mut self.commands;
            tokio::select! {
                biased;
                () = wait_for_shutdown(shutdown) => return Err(ConnectionError::Shutdown),
                result = &mut accepted => return result,
                _ = leave.changed() => return Err(ConnectionError::Left),
                () = &mut log_wait, if !logged => {
                    logged = true;
                    self.entry.passed(Stage::Handshake);
                    // Not earlier, because a node rejects an identity only after the handshake.
                    self.entry.update(|it| it.has_answered = after == Stage::Handshake);
                    self.responder.on_waiting();
                }
            }
        }
    }

    async fn serve<R, W>(
        &mut self,
        reader: &mut MessageReader<R>,
        writer: &mut W,
        first: Vec<u8>,
    ) -> Result<Infallible, ConnectionError>
    where
        R: AsyncRead + Unpin,
        W: AsyncWrite + Unpin,
    {
        self.entry.update(|connection| connection.has_answered = true);
        self.responder.serve((&mut self.commands, &self.entry), reader, writer, first).await
    }
}

/// Creates an identity for a single connection. Nodes do not check it on `tcp://`.
fn temporary_identity() -> Result<SigningKey, ConnectionError> {
    let mut seed = zeroize::Zeroizing::new([0; 32]);
    getrandom::fill(seed.as_mut_slice()).map_err(ConnectionError::Random)?;
    Ok(SigningKey::from_bytes(&seed))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A starting node exits if it finds no signer within 3 s.
    #[test]
    fn redial_delay_is_between_150_and_300_ms() {
        for _ in 0..1000 {
            let pause = redial_delay();
            assert!(pause >= Duration::from_millis(150) && pause < Duration::from_millis(300));
        }
    }
}
