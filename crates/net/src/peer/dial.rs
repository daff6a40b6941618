//! The dialling side: one endless reconnect loop for each peer with a higher ID.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::future::Future;
use std::io;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use cosigner_core::types::{Member, MemberId};
use cosigner_engine::protocol::{Certificates, Misbehaviour};
use hyper_util::rt::TokioIo;
use rustls::pki_types::{DnsName, ServerName};
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::{sleep, timeout};
use tokio_rustls::TlsConnector;
use tokio_stream::StreamExt as _;
use tonic::transport::{Channel, Endpoint};
use tonic::{Request, Streaming};
use tower::service_fn;

use super::close_reason::{CloseReason, root_cause};
use super::connection_log::ConnectionLog;
use super::handshake::HandshakeError;
use super::io::{MemberStream, OnDrop};
use super::link::{self, EventSink};
use super::reconnect_backoff::ReconnectBackoff;
use super::setup::{
    CONNECT_TIMEOUT, HANDSHAKE_TIMEOUT, KEEPALIVE_INTERVAL, KEEPALIVE_TIMEOUT, Setup, SetupError,
    WINDOW_BYTES,
};
use super::wire::{Envelope, MAX_MESSAGE_BYTES, PeerClient};
use super::{handshake, tls};
use crate::connect::connect_any;

/// The minimum delay before the next attempt. It does not grow, so a peer that comes back online is
/// reconnected promptly.
const MIN_REDIAL_DELAY_MS: u64 = 100;
/// A random delay of up to this is added, so cosigners that restart together do not dial together.
const MAX_JITTER_MS: u64 = 400;

/// Opens TLS connections to one peer.
#[derive(Clone)]
pub(super) struct Dialer {
    peer: MemberId,
    address: String,
    tls: TlsConnector,
    certificates: watch::Receiver<Certificates>,
}

/// Why a peer could not be reached.
#[derive(Debug, thiserror::Error)]
pub(super) enum DialError {
    #[error("{address} cannot be reached: {error}")]
    Tcp { address: String, error: io::Error },
    #[error("{address}{}", tls_error_suffix(error))]
    Tls { address: String, error: io::Error },
    #[error("{address} did not respond within {} s", CONNECT_TIMEOUT.as_secs())]
    Timeout { address: String },
}

/// Formats the part of the message after the address. Only a TLS error is reported as a failed
/// handshake, because a connection that merely closes reveals nothing about the server.
fn tls_error_suffix(error: &io::Error) -> String {
    let is_tls_error = error.get_ref().is_some_and(|inner| inner.is::<rustls::Error>());
    let text = tls::explain(error);
    if is_tls_error { format!(" failed the TLS handshake: {text}") } else { format!(": {text}") }
}

/// Maintains a stream to every peer with a higher ID until `shutdown` resolves, including peers
/// that join later. Peers with a lower ID dial this cosigner, so each pair has one stream.
///
/// Fails with [`SetupError`] immediately if the setup is inconsistent, and never later.
pub async fn dial_all(
    setup: Arc<Setup>,
    events: EventSink,
    shutdown: impl Future<Output = ()> + Send,
) -> Result<(), SetupError> {
    setup.check()?;

    let mut list = setup.cluster.subscribe();
    // Dropping the set ends the loops, and each loop ends its link.
    let mut loops = JoinSet::new();
    let mut dialled: BTreeMap<MemberId, (Member, AbortHandle)> = BTreeMap::new();
    tokio::pin!(shutdown);

    loop {
        let cluster = list.borrow_and_update().clone();

        // Stop dialling a peer that has left, or whose entry in the member list has changed.
        dialled.retain(|peer, (member, dialling)| {
            let stays = cluster.members().get(peer) == Some(member);
            if !stays {
                dialling.abort();
            }
            stays
        });

        for (&peer, member) in cluster.members().range(setup.me..).skip(1) {
            if let Entry::Vacant(new) = dialled.entry(peer) {
                let dialer = Dialer::new(&setup, member)?;
                let dialling = loops.spawn(dial(dialer, setup.clone(), events.clone()));
                new.insert((member.clone(), dialling));
            }
        }

        tokio::select! {
            () = &mut shutdown => return Ok(()),
            // `setup` owns the sender, so this cannot fail.
            _ = list.changed() => {}
        }
    }
}

async fn dial(dialer: Dialer, setup: Arc<Setup>, events: EventSink) {
    let mut connection_log = ConnectionLog::default();
    let mut reconnect_backoff = ReconnectBackoff::default();

    loop {
        let reason = match connect_once(&dialer, &setup, &events, &mut connection_log).await {
            Ok(close_reason) => {
                if close_reason.fault().is_some_and(Misbehaviour::is_malformed) {
                    reconnect_backoff.sent_malformed(Instant::now());
                }
                close_reason.to_string()
            }
            Err(error) => error.to_string(),
        };

        connection_log.failed(dialer.peer, &reason);
        sleep(redial_delay() + reconnect_backoff.wait(Instant::now())).await;
    }
}

fn redial_delay() -> Duration {
    // If the system has no random bytes, only the jitter is lost.
    let jitter = getrandom::u64().unwrap_or_default() % (MAX_JITTER_MS + 1);
    Duration::from_millis(MIN_REDIAL_DELAY_MS + jitter)
}

/// Connects to the peer, runs one link until it ends, and returns why it ended.
pub(super) async fn connect_once(
    dialer: &Dialer,
    setup: &Setup,
    events: &EventSink,
    connection_log: &mut ConnectionLog,
) -> Result<CloseReason, DialError> {
    let stream = dialer.connect().await?;
    let (link, outgoing, stopped) = link::new(dialer.peer, events.clone());
    let abort_handle = stream.abort_handle.clone();
    let link_to_end = link.clone();
    let certificate = stream.caller.certificate;

    let _close_on_drop = OnDrop(move || {
        link_to_end.end(&CloseReason::Stopping);
        abort_handle.abort();
    });

    if link.send_hello(&setup.current_hello()).is_err() {
        return Ok(CloseReason::Closed);
    }
    let outgoing = outgoing.map_while(Result::ok);

    // Open the stream and wait for the peer's hello.
    let opened = timeout(HANDSHAKE_TIMEOUT, async {
        let client = client(stream).await;
        let mut client = client.map_err(|error| CloseReason::Broken(root_cause(&error)))?;
        let inbound = client.exchange(Request::new(outgoing)).await;
        let mut inbound = inbound.map_err(|status| CloseReason::broken(&status))?.into_inner();
        let first = inbound.message().await.map_err(|status| CloseReason::broken(&status))?;
        Ok((client, inbound, first.ok_or(CloseReason::Ended)?))
    });
    let (_client, mut inbound, first) = match opened.await {
        Ok(Ok(opened)) => opened,
        Ok(Err(reason)) => return Ok(reason),
        Err(_) => return Ok(CloseReason::HandshakeTimeout),
    };

    // Both sides compare the hellos before any other message is sent.
    match handshake::receive(setup, &link, first) {
        Ok(hello) => {
            setup.record_hello(dialer.peer, certificate);
            connection_log.up(setup, dialer.peer, &hello);
            link.up(hello);
        }
        // The peer considers the link to be up, and would wait for answers until it is closed.
        Err(HandshakeError::Release(release)) => {
            return Ok(CloseReason::Handshake(release.to_string()));
        }
        Err(error) => {
            // Keep the stream open until the peer has found the same error.
            let _ = timeout(HANDSHAKE_TIMEOUT, drain(&mut inbound)).await;
            return Ok(CloseReason::Handshake(error.to_string()));
        }
    }

    // Deliver messages until the stream or the link ends.
    let reason = link.read(&mut inbound, stopped, &setup.certificates).await;
    link.end(&reason);
    Ok(reason)
}

async fn drain(inbound: &mut Streaming<Envelope>) {
    while let Ok(Some(_)) = inbound.message().await {}
}

impl Dialer {
    pub(super) fn new(setup: &Setup, member: &Member) -> Result<Self, SetupError> {
        let peer = member.id;
        let address = member.address.clone();
        let tls = TlsConnector::from(setup.client_tls(peer)?);
        Ok(Self { peer, address, tls, certificates: setup.certificates.subscribe() })
    }

    /// Completes the TCP and TLS handshakes within [`CONNECT_TIMEOUT`].
    pub(super) async fn connect(&self) -> Result<MemberStream, DialError> {
        let address = || self.address.clone();
        let connected = timeout(CONNECT_TIMEOUT, async {
            let tcp = connect_any(&self.address, TcpStream::connect)
                .await
                .and_then(|tcp| tcp.set_nodelay(true).map(|()| tcp))
                .map_err(|error| DialError::Tcp { address: address(), error })?;

            // Certificates are pinned. This name is neither sent nor checked.
            let name = ServerName::DnsName(DnsName::try_from("cosigner").map_err(|error| {
                DialError::Tls { address: address(), error: io::Error::other(error) }
            })?);
            let tls = self.tls.connect(name, tcp).await;
            tls.and_then(|tls| MemberStream::new(tls, self.certificates.clone()))
                .map_err(|error| DialError::Tls { address: address(), error })
        });

        match connected.await {
            Ok(stream) => stream,
            Err(_) => Err(DialError::Timeout { address: address() }),
        }
    }

    /// Like [`Self::connect`], but retries once if the attempt is stale. After the call that
    /// started this future has ended, nothing polls it until the next call. The peer may have
    /// closed the connection by then.
    async fn connect_retrying_stale(&self) -> Result<MemberStream, DialError> {
        let started = tokio::time::Instant::now();
        let connected = self.connect().await;
        if started.elapsed() < CONNECT_TIMEOUT {
            return connected;
        }
        self.connect().await
    }

    /// A client that connects when it is first used, and again after every loss.
    pub(super) fn lazy_client(&self) -> PeerClient<Channel> {
        let dialer = self.clone();
        let connector = service_fn(move |_| {
            let dialer = dialer.clone();
            async move { dialer.connect_retrying_stale().await.map(TokioIo::new) }
        });
        size_limited_client(endpoint().connect_with_connector_lazy(connector))
    }
}

/// A client on one connection, never reconnected.
pub(super) async fn client(
    stream: MemberStream,
) -> Result<PeerClient<Channel>, tonic::transport::Error> {
    let once = Mutex::new(Some(stream));
    let connector = service_fn(move |_| {
        let stream = once.lock().unwrap_or_else(PoisonError::into_inner).take();
        let stream = stream.ok_or_else(|| io::Error::from(io::ErrorKind::NotConnected));
        std::future::ready(stream.map(TokioIo::new))
    });
    Ok(size_limited_client(endpoint().connect_with_connector(connector).await?))
}

fn size_limited_client(channel: Channel) -> PeerClient<Channel> {
    PeerClient::new(channel)
        .max_decoding_message_size(MAX_MESSAGE_BYTES)
        .max_encoding_message_size(MAX_MESSAGE_BYTES)
}

fn endpoint() -> Endpoint {
    Endpoint::from_static("http://cosigner")
        .http2_keep_alive_interval(KEEPALIVE_INTERVAL)
        .keep_alive_timeout(KEEPALIVE_TIMEOUT)
        .keep_alive_while_idle(true)
        .initial_stream_window_size(WINDOW_BYTES)
        .initial_connection_window_size(2 * WINDOW_BYTES)
}
