//! Reads a node's requests and writes the replies, within the connection's timeouts.

use std::net::SocketAddr;
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::{Instant, timeout};

use super::control::{Commands, wait_for_shutdown};
use super::error::{ConnectionError, IDLE_TIMEOUT, WRITE_TIMEOUT};
use crate::transport::noise::PeerId;
use crate::transport::{FramingError, MAX_REQUEST_BYTES, MessageReader, write_message};

/// A node that pins another signer closes the connection within this time. A later close means that
/// the node is stopping.
const IDENTITY_REJECTION_WINDOW: Duration = Duration::from_secs(2);
/// How long a reply may take to arrive before the connection is reset.
pub(super) const REPLY_LINGER: Duration = Duration::from_millis(50);

/// Waits for the first request, without a deadline. Only a request shows that the node is using
/// this connection: at some starts, CometBFT also accepts a second signer, and holds it in reserve
/// until the first one fails.
pub(super) async fn first_request<R: AsyncRead + Unpin>(
    reader: &mut MessageReader<R>,
) -> Result<Vec<u8>, ConnectionError> {
    if !reader.begun().await? {
        return Err(ConnectionError::Closed);
    }
    // The deadline begins with the first byte of the request.
    timeout(IDLE_TIMEOUT, reader.read())
        .await
        .map_err(|_| ConnectionError::Silent)??
        .ok_or(ConnectionError::Closed)
}

/// Like [`first_request`], after a Noise handshake. An early close means that the node has rejected
/// this cosigner's identity.
pub(super) async fn first_request_after_noise<R: AsyncRead + Unpin>(
    reader: &mut MessageReader<R>,
    ours: PeerId,
    at: SocketAddr,
) -> Result<Vec<u8>, ConnectionError> {
    let started = Instant::now();
    match first_request(reader).await {
        Err(ConnectionError::Closed | ConnectionError::Framing(FramingError::Io(_)))
            if started.elapsed() < IDENTITY_REJECTION_WINDOW =>
        {
            Err(ConnectionError::IdentityRejected { ours, at })
        }
        other => other,
    }
}

pub(super) fn request_reader<R: AsyncRead + Unpin>(reader: R) -> MessageReader<R> {
    MessageReader::new(reader, MAX_REQUEST_BYTES)
}

pub(super) async fn write<W: AsyncWrite + Unpin>(
    writer: &mut W,
    reply: &[u8],
) -> Result<(), ConnectionError> {
    let written = timeout(WRITE_TIMEOUT, write_message(writer, reply)).await;
    written.map_err(|_| ConnectionError::WriteTimeout)?.map_err(ConnectionError::Write)
}

pub(super) async fn read<R: AsyncRead + Unpin>(
    commands: &mut Commands,
    reader: &mut MessageReader<R>,
) -> Result<Vec<u8>, ConnectionError> {
    tokio::select! {
        biased;
        () = wait_for_shutdown(&mut commands.shutdown) => Err(ConnectionError::Shutdown),
        message = timeout(IDLE_TIMEOUT, reader.read()) => match message {
            Ok(message) => message?.ok_or(ConnectionError::Closed),
            Err(_) => Err(ConnectionError::Silent),
        },
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncWriteExt as _, duplex};
    use tokio::time::sleep;

    use super::*;

    const PING: [u8; 3] = [2, 0x3a, 0];

    #[tokio::test(start_paused = true)]
    async fn the_first_request_has_no_deadline_until_it_has_begun() {
        let (mut node, signer) = duplex(4096);
        let first = tokio::spawn(async move {
            let mut reader = request_reader(signer);
            first_request(&mut reader).await
        });

        sleep(Duration::from_secs(100_000)).await;
        assert!(!first.is_finished());

        let began = Instant::now();
        node.write_all(&PING[..1]).await.unwrap();
        assert!(matches!(first.await.unwrap(), Err(ConnectionError::Silent)));
        assert_eq!(began.elapsed(), IDLE_TIMEOUT);
    }

    #[tokio::test(start_paused = true)]
    async fn close_after_the_noise_handshake_reports_the_signer_peer_id() {
        let ours: PeerId = "12D3KooWA4Xop1JaT3MHxwYMkCepYsv4iPVopMXwCz5iHYdBfeSB".parse().unwrap();
        let at = "10.0.0.1:26659".parse().unwrap();
        let (mut node, signer) = duplex(4096);
        let mut reader = request_reader(signer);

        node.write_all(&PING).await.unwrap();
        let first = first_request_after_noise(&mut reader, ours, at).await;
        assert_eq!(first.unwrap(), PING[1..]);

        drop(node);
        let loss = first_request_after_noise(&mut reader, ours, at).await.unwrap_err();
        let setting = format!("priv_validator_laddr = \"noise://{ours}@10.0.0.1:26659\"");
        assert!(loss.to_string().contains(&setting), "{loss}");

        // A node that held the connection in reserve, and then stops.
        let (node, signer) = duplex(4096);
        let waiting =
            async move { first_request_after_noise(&mut request_reader(signer), ours, at).await };
        let waiting = tokio::spawn(waiting);
        sleep(Duration::from_secs(100)).await;
        drop(node);
        assert!(matches!(waiting.await.unwrap(), Err(ConnectionError::Closed)));
    }
}
