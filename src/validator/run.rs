//! Keeps a connection to a validator: dials, waits in the backlog, serves, redials.

use std::future::Future;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use ed25519_dalek::SigningKey;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};

use super::control::{Commands, Entry};
use super::dial::{DialError, Dialled, dial};
use super::loss::Loss;
use super::serve::{Responder, first_request, first_request_if_wanted, requests};
use super::{Address, ConnectionState, Control, Sign};
use crate::privval::MessageReader;
use crate::privval::noise::{Identity, PeerId, greet};
use crate::privval::secret_connection::exchange_keys;
use crate::types::ChainId;

/// Shortest pause before redialling. It does not grow, because a starting validator exits if it
/// finds no signer within 3 s.
const PAUSE_MS: u16 = 150;
/// Up to this is added to the pause at random, so that cosigners do not dial together.
const JITTER_MS: u16 = 150;
/// How long a validator may take to finish a handshake that it has begun.
const HANDSHAKE: Duration = Duration::from_secs(5);
/// A shorter wait in the backlog is not logged.
const LOG_WAIT_AFTER: Duration = Duration::from_secs(1);

/// Keeps a connection to one validator and answers its requests for one chain, until
/// [`Control::shut_down`]. Errors are logged, shown in [`Control::connections`], and followed by
/// another attempt. `identity` is this node's identity on `noise://`; other connections do not use
/// it.
pub async fn run<S: Sign>(
    chain: ChainId,
    address: Address,
    identity: Option<Arc<Identity>>,
    signer: S,
    control: Control,
) {
    let responder = Responder::new(chain, address, signer);
    let lines_left_out = responder.connection_log.lines_left_out();
    let entry = control.enter(&responder.chain, &responder.address, lines_left_out);
    let commands = control.commands(&responder.chain);
    let mut link = Link { identity, entry, commands, responder };
    loop {
        let loss = link.connection().await;
        link.entry.set(ConnectionState::Dialling);
        link.responder.connection_log.lost(&loss);
        let ended = tokio::select! {
            biased;
            () = link.commands.shut_down() => true,
            () = sleep(pause()) => false,
        };
        if ended {
            return;
        }
    }
}

fn pause() -> Duration {
    // Without random bytes no connection succeeds anyway, so the jitter does not matter.
    let jitter = getrandom::u32().map_or(0, |random| random % u32::from(JITTER_MS));
    Duration::from_millis(u64::from(PAUSE_MS) + u64::from(jitter))
}

struct Link<S> {
    identity: Option<Arc<Identity>>,
    responder: Responder<S>,
    commands: Commands,
    entry: Entry,
}

impl<S: Sign> Link<S> {
    async fn connection(&mut self) -> Loss {
        let dialled = tokio::select! {
            biased;
            () = self.commands.shut_down() => return Loss::Shutdown,
            dialled = dial(&self.responder.address) => dialled,
        };
        let result = match dialled {
            Ok(Dialled::Tcp(stream)) => self.tcp(stream).await,
            Ok(Dialled::Noise(stream, peer)) => self.noise(stream, peer).await,
            Ok(Dialled::Unix(stream)) => {
                let (reader, mut writer) = stream.into_split();
                let mut reader = requests(reader);
                match self.wait_in_backlog(first_request(&mut reader)).await {
                    Ok(first) => Ok(self.serve(&mut reader, &mut writer, first).await),
                    Err(loss) => Err(loss),
                }
            }
            Err(error) => Err(error.into()),
        };
        result.unwrap_or_else(|loss| loss)
    }

    async fn tcp(&mut self, stream: TcpStream) -> Result<Loss, Loss> {
        // Do not use `into_split`: dropping its halves closes the stream in order, not with the RST
        // that `dial` needs.
        let (reader, writer) = tokio::io::split(stream);
        let exchanged =
            self.wait_in_backlog(async { Ok(exchange_keys(reader, writer).await?) }).await?;
        let lasting = self.identity.as_ref().and_then(|identity| identity.ed25519().cloned());
        let identity = lasting.map_or_else(temporary_identity, Ok)?;
        let done = self.handshake(async { Ok(exchanged.authenticate(&identity).await?) }).await?;
        let (reader, mut writer, _) = done;
        let mut reader = requests(reader);
        let first = self.accepted(first_request(&mut reader)).await?;
        Ok(self.serve(&mut reader, &mut writer, first).await)
    }

    async fn noise(&mut self, stream: TcpStream, peer: PeerId) -> Result<Loss, Loss> {
        let Some(identity) = self.identity.clone() else { return Err(Loss::NoIdentity) };
        let at = stream.peer_addr().map_err(DialError::from)?;
        // Do not use `into_split`, as above.
        let (reader, writer) = tokio::io::split(stream);
        let exchanged = self.wait_in_backlog(async { Ok(greet(reader, writer).await?) }).await?;
        let done =
            self.handshake(async { Ok(exchanged.authenticate(&identity, &peer).await?) }).await?;
        let (reader, mut writer) = done;
        let mut reader = requests(reader);
        let ours = *identity.peer_id();
        let first = self.accepted(first_request_if_wanted(&mut reader, ours, at)).await?;
        Ok(self.serve(&mut reader, &mut writer, first).await)
    }

    /// Finishes a handshake. A validator that has accepted the connection answers within a round
    /// trip.
    async fn handshake<T>(
        &mut self,
        done: impl Future<Output = Result<T, Loss>>,
    ) -> Result<T, Loss> {
        tokio::select! {
            biased;
            () = self.commands.shut_down() => Err(Loss::Shutdown),
            done = timeout(HANDSHAKE, done) => {
                done.unwrap_or(Err(Loss::HandshakeTimeout(HANDSHAKE)))
            }
        }
    }

    /// Waits, without a deadline, until the validator accepts or uses the connection.
    async fn wait_in_backlog<T>(
        &mut self,
        accepted: impl Future<Output = Result<T, Loss>>,
    ) -> Result<T, Loss> {
        self.entry.set(ConnectionState::Waiting);
        let mut accepted = pin!(accepted);
        let mut log_wait = pin!(sleep(LOG_WAIT_AFTER));
        let mut logged = false;
        loop {
            tokio::select! {
                biased;
                () = self.commands.shut_down() => return Err(Loss::Shutdown),
                result = &mut accepted => return result,
                () = &mut log_wait, if !logged => {
                    logged = true;
                    self.responder.connection_log.waiting();
                    self.responder.forget_misfit();
                }
            }
        }
    }

    /// Waits for the first request after a handshake. A validator that holds this connection
    /// without using it must also be let go when nothing can be signed here.
    async fn accepted(
        &mut self,
        first: impl Future<Output = Result<Vec<u8>, Loss>>,
    ) -> Result<Vec<u8>, Loss> {
        let mut disconnect_validators = self.commands.disconnect_validators.clone();
        // Ignore disconnect requests issued before this connection was accepted.
        disconnect_validators.mark_unchanged();
        tokio::select! {
            biased;
            _ = disconnect_validators.changed() => Err(Loss::Disconnected),
            first = self.wait_in_backlog(first) => first,
        }
    }

    async fn serve<R, W>(
        &mut self,
        reader: &mut MessageReader<R>,
        writer: &mut W,
        first: Vec<u8>,
    ) -> Loss
    where
        R: AsyncRead + Unpin,
        W: AsyncWrite + Unpin,
    {
        self.entry.set(ConnectionState::Connected);
        self.responder.connection_log.connected();
        self.responder.serve(&mut self.commands, reader, writer, Some(first)).await
    }
}

/// A new identity for each connection: validators do not check it on `tcp://`.
fn temporary_identity() -> Result<SigningKey, Loss> {
    let mut seed = zeroize::Zeroizing::new([0; 32]);
    getrandom::fill(seed.as_mut_slice()).map_err(Loss::Random)?;
    Ok(SigningKey::from_bytes(&seed))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A validator that finds no signer for 3 s at its start exits.
    #[test]
    fn the_pause_before_redialling_is_flat_and_short() {
        for _ in 0..1000 {
            let pause = pause();
            assert!(pause >= Duration::from_millis(150) && pause < Duration::from_millis(300));
        }
    }
}
