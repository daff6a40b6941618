//! The dialling side: one endless loop for each member with a higher id.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::future::Future;
use std::io;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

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
use super::io::{MemberStream, OnDrop};
use super::link::{self, EventSink};
use super::reconnect_backoff::ReconnectBackoff;
use super::setup::{
    CONNECT_TIMEOUT, HANDSHAKE_TIMEOUT, KEEPALIVE_INTERVAL, KEEPALIVE_TIMEOUT, Setup, SetupError,
    WINDOW_BYTES,
};
use super::wire::{Envelope, MAX_MESSAGE_BYTES, PeerClient};
use super::{handshake, tls};
use crate::protocol::{Certificates, Misbehaviour};
use crate::types::{Member, MemberId};

/// Shortest wait before the next attempt, in milliseconds. It does not grow, so that a member that
/// returns is connected at once.
const BACKOFF_MS: u64 = 100;
/// Up to this is added at random, so that members that restart together do not dial together.
const JITTER_MS: u64 = 400;

#[derive(Clone)]
pub(super) struct Dialer {
    peer: MemberId,
    address: String,
    tls: TlsConnector,
    certificates: watch::Receiver<Certificates>,
}

/// Why a member could not be reached.
#[derive(Debug, thiserror::Error)]
pub(super) enum DialError {
    #[error("{address} cannot be reached: {error}")]
    Tcp { address: String, error: io::Error },
    #[error("{address}{}", not_the_member(error))]
    Tls { address: String, error: io::Error },
    #[error("{address} did not respond within {} s", CONNECT_TIMEOUT.as_secs())]
    Timeout { address: String },
}

/// A connection that ends before the handshake says nothing about who is there.
fn not_the_member(error: &io::Error) -> String {
    let is_answer = error.get_ref().is_some_and(|inner| inner.is::<rustls::Error>());
    let text = tls::explain(error);
    if is_answer { format!(" failed the TLS handshake: {text}") } else { format!(": {text}") }
}

/// Keeps a stream to every member with a higher id until the shutdown resolves, also to those that join later. Members
/// with a lower id dial this one, so that each pair has one stream.
/// Fails with [`SetupError`] at once if the setup does not fit together; never later.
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
        // One that has left is dialled no more, nor is the address of one whose number another one has.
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
            // The setup has the sender, so this does not fail.
            _ = list.changed() => {}
        }
    }
}

async fn dial(dialer: Dialer, setup: Arc<Setup>, events: EventSink) {
    let (mut connection_log, mut reconnect_backoff) =
        (ConnectionLog::default(), ReconnectBackoff::default());
    loop {
        let reason = match connect_once(&dialer, &setup, &events, &mut connection_log).await {
            Ok(ending) => {
                if ending.fault().is_some_and(Misbehaviour::is_malformed) {
                    reconnect_backoff.sent_malformed(Instant::now());
                }
                ending.to_string()
            }
            Err(error) => error.to_string(),
        };
        connection_log.failed(dialer.peer, &reason);
        sleep(backoff() + reconnect_backoff.wait(Instant::now())).await;
    }
}

fn backoff() -> Duration {
    // Without random bytes the members only dial together.
    let jitter = getrandom::u64().unwrap_or_default() % (JITTER_MS + 1);
    Duration::from_millis(BACKOFF_MS + jitter)
}

pub(super) async fn connect_once(
    dialer: &Dialer,
    setup: &Setup,
    events: &EventSink,
    connection_log: &mut ConnectionLog,
) -> Result<CloseReason, DialError> {
    let stream = dialer.connect().await?;
    let (link, outgoing, stopped) = link::new(dialer.peer, events.clone());
    let (abort_handle, ended) = (stream.abort_handle.clone(), link.clone());
    let certificate = stream.caller.certificate;
    let _end = OnDrop(move || {
        ended.end(&CloseReason::Stopping);
        abort_handle.abort();
    });
    if link.send_hello(&setup.present_hello()).is_err() {
        return Ok(CloseReason::Closed);
    }
    let outgoing = outgoing.map_while(Result::ok);
    // Open the stream and wait for the other side's hello.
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
        Ok(Err(ending)) => return Ok(ending),
        Err(_) => return Ok(CloseReason::HandshakeTimeout),
    };
    // Both sides compare their hellos. Only then may other messages travel.
    match handshake::compare(setup.me, &setup.present_hello(), dialer.peer, first) {
        Ok(hello) => {
            setup.greeted(dialer.peer, certificate);
            connection_log.up(setup, dialer.peer, &hello);
            link.up(hello);
        }
        Err(error) => {
            // Keep the stream open until the other side has found the same error.
            let _ = timeout(HANDSHAKE_TIMEOUT, drain(&mut inbound)).await;
            return Ok(CloseReason::Handshake(error.to_string()));
        }
    }
    // Deliver messages until the stream or the link ends.
    let ending = link.read(&mut inbound, stopped, &setup.certificates).await;
    link.end(&ending);
    Ok(ending)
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

    /// TCP and TLS, within [`CONNECT_TIMEOUT`].
    pub(super) async fn connect(&self) -> Result<MemberStream, DialError> {
        let address = || self.address.clone();
        let connected = timeout(CONNECT_TIMEOUT, async {
            let tcp = TcpStream::connect(&self.address)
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

    /// [`Self::connect`], for a future that may rest: once the call that began it has ended, nothing continues it until
    /// the next call. By then the other side may have closed the connection, so an old attempt is replaced.
    async fn connect_afresh(&self) -> Result<MemberStream, DialError> {
        let begun = tokio::time::Instant::now();
        let connected = self.connect().await;
        if begun.elapsed() < CONNECT_TIMEOUT {
            return connected;
        }
        self.connect().await
    }

    /// A client that connects when it is first used, and again after every loss.
    pub(super) fn lazy_client(&self) -> PeerClient<Channel> {
        let dialer = self.clone();
        let connector = service_fn(move |_| {
            let dialer = dialer.clone();
            async move { dialer.connect_afresh().await.map(TokioIo::new) }
        });
        limited(endpoint().connect_with_connector_lazy(connector))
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
    Ok(limited(endpoint().connect_with_connector(connector).await?))
}

fn limited(channel: Channel) -> PeerClient<Channel> {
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
