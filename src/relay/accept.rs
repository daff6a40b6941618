//! Accepts cosigners, and carries the messages of their connections.
//!
//! Anyone who reaches the port can begin a handshake. Handshakes are therefore limited separately,
//! and a connection reaches the dispatcher only after it has proved the pinned identity. A probe by
//! `doctor` never reaches it, so it cannot make the relay dial the node.

use std::collections::{BTreeMap, VecDeque};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, Instant};

use cosigner_net::node::RelayDescription;
use prost::Message as _;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::{sleep, timeout};
use tracing::{info, warn};

use super::dispatcher::{Frame, LinkId};
use super::metrics::Metrics;
use crate::privval::noise::{
    self, Identity, NoiseError, NoiseReader, NoiseWriter, PeerId, Purpose,
};
use crate::privval::{MessageReader, write_message};
use crate::types::{Line, LineLimit};

const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);
/// At this limit, a new connection closes the oldest handshake of the address that has the most.
const MAX_HANDSHAKES: usize = 128;
/// Well above the longest reply, which has two ML-DSA signatures.
const MAX_REPLY_BYTES: usize = 64 << 10;
const MAX_FAILURE_LINES: u32 = 6;
const FAILURE_LOG_WINDOW: Duration = Duration::from_secs(60);
/// The delay after a failed accept, such as when file descriptors have run out.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);

pub(super) enum ConnectionEvent {
    Opened(LinkId, Connection),
    /// A message without its length prefix.
    Received(LinkId, Vec<u8>),
    Closed(LinkId, String),
}

/// An authenticated connection from a cosigner. Dropping this closes it.
pub(super) struct Connection {
    pub(super) address: SocketAddr,
    /// This queue needs no limit, because the dispatcher keeps only a few unanswered messages
    /// outstanding per cosigner.
    outgoing: mpsc::UnboundedSender<Frame>,
    task: AbortHandle,
}

impl Connection {
    pub(super) fn send(&self, message: Frame) {
        // If the task has ended, its `Closed` event is on the way.
        let _ = self.outgoing.send(message);
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        self.task.abort();
    }
}

#[derive(Debug, thiserror::Error)]
enum HandshakeError {
    #[error(transparent)]
    Noise(#[from] NoiseError),
    #[error("no handshake within {} s. Cosigners must use a noise:// address", HANDSHAKE_TIMEOUT.as_secs())]
    Timeout,
    #[error("its peer ID is {0}, which is not the one given to `cosigner relay init --signer`")]
    OtherSigner(PeerId),
}

type Channel = (MessageReader<NoiseReader<OwnedReadHalf>>, NoiseWriter<OwnedWriteHalf>);

/// What the relay needs for a handshake.
pub(super) struct Greeter {
    pub(super) identity: Arc<Identity>,
    pub(super) signer: PeerId,
    pub(super) description: RelayDescription,
}

pub(super) async fn accept(
    listener: TcpListener,
    greeter: Arc<Greeter>,
    events: mpsc::Sender<ConnectionEvent>,
    metrics: Metrics,
) {
    let mut handshakes = JoinSet::new();
    let mut open: VecDeque<(IpAddr, AbortHandle)> = VecDeque::new();
    let mut failure_lines = LineLimit::new(MAX_FAILURE_LINES, FAILURE_LOG_WINDOW);
    let mut next_id = LinkId::default();

    loop {
        tokio::select! {
            biased;
            Some(finished) = handshakes.join_next() => match finished {
                Ok((address, Ok(None))) => info!(from = %address, "probed by `cosigner doctor`"),
                Ok((address, Ok(Some(channel)))) => {
                    open_connection(next_id, address, channel, &events).await;
                    next_id = next_id.next();
                }
                Ok((address, Err(error))) => {
                    metrics.count_refused_connection();
                    if failure_lines.line(Instant::now()) == Line::Write {
                        warn!(from = %address, why = %error, "connection refused");
                    }
                }
                Err(_) => metrics.count_refused_connection(),
            },
            accepted = listener.accept() => {
                let Ok((stream, address)) = accepted else {
                    sleep(ACCEPT_RETRY_DELAY).await;
                    continue;
                };

                make_room(&mut open);
                let greeter = Arc::clone(&greeter);
                let handshake = async move {
                    let greeted = timeout(HANDSHAKE_TIMEOUT, greeter.greet(stream)).await;
                    (address, greeted.unwrap_or(Err(HandshakeError::Timeout)))
                };
                open.push_back((address.ip(), handshakes.spawn(handshake)));
            }
        }
    }
}

fn make_room(open: &mut VecDeque<(IpAddr, AbortHandle)>) {
    open.retain(|(_, handshake)| !handshake.is_finished());
    if open.len() < MAX_HANDSHAKES {
        return;
    }

    let mut counts: BTreeMap<IpAddr, usize> = BTreeMap::new();
    open.iter().for_each(|(ip, _)| *counts.entry(*ip).or_default() += 1);
    let most = counts.values().max();
    let oldest = open.iter().position(|(ip, _)| counts.get(ip) == most);
    oldest.and_then(|index| open.remove(index)).into_iter().for_each(|(_, task)| task.abort());
}

impl Greeter {
    /// Returns the channel of a cosigner, or `None` after it has answered a probe.
    async fn greet(&self, stream: TcpStream) -> Result<Option<Channel>, HandshakeError> {
        stream.set_nodelay(true).map_err(NoiseError::Io)?;
        let (reader, writer) = stream.into_split();
        let (caller, reader, mut writer) =
            noise::accept_caller(reader, writer, &self.identity).await?;
        if caller.peer != self.signer {
            return Err(HandshakeError::OtherSigner(caller.peer));
        }
        if caller.purpose == Purpose::Sign {
            return Ok(Some((MessageReader::new(reader, MAX_REPLY_BYTES), writer)));
        }

        let description = self.description.encode_length_delimited_to_vec();
        write_message(&mut writer, &description).await.map_err(NoiseError::Io)?;
        Ok(None)
    }
}

async fn open_connection(
    id: LinkId,
    address: SocketAddr,
    (reader, writer): Channel,
    events: &mpsc::Sender<ConnectionEvent>,
) {
    // Reserve the place first, so that the connection's own events cannot overtake this one.
    let Ok(permit) = events.reserve().await else { return };
    let (outgoing, queue) = mpsc::unbounded_channel();
    let events = events.clone();
    let task = tokio::spawn(async move {
        let reason = tokio::select! {
            reason = send_all(writer, queue) => reason,
            reason = receive_all(id, reader, &events) => reason,
        };
        // The receiver is gone if the relay is stopping.
        let _ = events.send(ConnectionEvent::Closed(id, reason)).await;
    });
    permit.send(ConnectionEvent::Opened(
        id,
        Connection { address, outgoing, task: task.abort_handle() },
    ));
}

/// Returns why the connection has ended.
async fn send_all(
    mut writer: impl AsyncWrite + Unpin,
    mut queue: mpsc::UnboundedReceiver<Frame>,
) -> String {
    while let Some(message) = queue.recv().await {
        if let Err(error) = write_message(&mut writer, &message).await {
            return error.to_string();
        }
    }
    "the relay closed the connection".to_owned()
}

/// Returns why the connection has ended.
async fn receive_all(
    id: LinkId,
    mut reader: MessageReader<impl AsyncRead + Unpin>,
    events: &mpsc::Sender<ConnectionEvent>,
) -> String {
    // A cosigner resets the connection whenever it stops or cannot sign, so a read error would tell
    // the operator no more than the reason below.
    while let Ok(Some(message)) = reader.read().await
        && events.send(ConnectionEvent::Received(id, message)).await.is_ok()
    {}
    "it has stopped, or cannot sign at the moment".to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn flood_from_one_address_closes_only_its_own_handshakes() {
        let [cosigner, flood] = [1, 2].map(|host| IpAddr::from([10, 0, 0, host]));
        let stalled = || tokio::spawn(std::future::pending::<()>()).abort_handle();
        let mut open = VecDeque::from([(cosigner, stalled())]);

        for _ in 0..3 * MAX_HANDSHAKES {
            make_room(&mut open);
            open.push_back((flood, stalled()));
        }
        assert_eq!((open.len(), open[0].0), (MAX_HANDSHAKES, cosigner));
    }
}
