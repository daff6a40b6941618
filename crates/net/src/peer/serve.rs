//! The accepting side: accepts connections from peers, and serves their streams and Raft calls.

use std::future::Future;
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use cosigner_core::types::MemberId;
use cosigner_engine::protocol::Misbehaviour;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{mpsc, oneshot};
use tokio::time::{sleep, timeout};
use tokio_rustls::TlsAcceptor;
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::Server;
use tonic::{Request, Response, Status, Streaming};

use super::accept::{RefusalLog, accept};
use super::close_reason::CloseReason;
use super::io::{Caller, MemberStream, OnDrop};
use super::link::{self, EventSink, Link, LinkEvent, Outgoing};
use super::raft_channels::RaftHandler;
use super::reconnect_backoff::Admission;
use super::registry::Registry;
use super::setup::{
    HANDSHAKE_TIMEOUT, KEEPALIVE_INTERVAL, KEEPALIVE_TIMEOUT, Setup, SetupError, WINDOW_BYTES,
};
use super::wire::{Envelope, MAX_MESSAGE_BYTES, Peer, PeerServer, RaftCall, RaftReply};
use super::{handshake, tls};

/// Limits the calls and streams of one connection.
const MAX_CONCURRENT_CALLS: u32 = 64;
/// How long the final status of a stream has to reach the peer before the connection is aborted.
const FINAL_STATUS_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Debug, thiserror::Error)]
pub enum ServeError {
    #[error(transparent)]
    Setup(#[from] SetupError),
    #[error("the listener for other cosigners stopped: {0}")]
    Transport(#[from] tonic::transport::Error),
}

/// Serves the peers until `shutdown` resolves. Then reports every link as down, and aborts every
/// connection.
pub async fn serve<H: RaftHandler>(
    listener: TcpListener,
    setup: Arc<Setup>,
    events: EventSink,
    raft: H,
    shutdown: impl Future<Output = ()> + Send,
) -> Result<(), ServeError> {
    setup.check()?;
    let acceptor = TlsAcceptor::from(setup.server_tls()?);
    let registry = Arc::new(Registry::default());

    // End all links and connections on return, and also if this future is dropped.
    let stopping = registry.clone();
    let _stop = OnDrop(move || stopping.stop());

    let (accepted, incoming) = mpsc::channel(16);
    let start_handshake = |stream, _| {
        let acceptor = acceptor.clone();
        let setup = setup.clone();
        let registry = registry.clone();
        Some(async move {
            let stream = handshake(stream, &acceptor, &setup).await;
            stream
                .inspect(|connection| registry.connected(connection))
                .map_err(|error| tls::explain(&error))
        })
    };
    let on_error = "cannot accept a connection from another cosigner";
    let accepting =
        accept(listener, on_error, Arc::new(RefusalLog::default()), accepted, start_handshake);

    let service = PeerService { setup: setup.clone(), events, raft, registry: registry.clone() };
    let service = PeerServer::new(service)
        .max_decoding_message_size(MAX_MESSAGE_BYTES)
        .max_encoding_message_size(MAX_MESSAGE_BYTES);
    let server = Server::builder()
        .http2_keepalive_interval(Some(KEEPALIVE_INTERVAL))
        .http2_keepalive_timeout(Some(KEEPALIVE_TIMEOUT))
        .initial_stream_window_size(WINDOW_BYTES)
        .initial_connection_window_size(2 * WINDOW_BYTES)
        .max_concurrent_streams(MAX_CONCURRENT_CALLS)
        .add_service(service)
        .serve_with_incoming(ReceiverStream::new(incoming));

    tokio::select! {
        ended = server => Ok(ended?),
        () = accepting => Ok(()),
        () = shutdown => Ok(()),
    }
}

pub(super) async fn handshake(
    stream: TcpStream,
    acceptor: &TlsAcceptor,
    setup: &Setup,
) -> io::Result<MemberStream> {
    // With Nagle's algorithm every answer would be delayed by 42 ms.
    stream.set_nodelay(true)?;
    let tls = acceptor.accept(stream).await?;
    MemberStream::new(tls, setup.certificates.subscribe())
}

/// The gRPC service. Every caller is identified by its certificate.
struct PeerService<H> {
    setup: Arc<Setup>,
    events: EventSink,
    raft: H,
    registry: Arc<Registry>,
}

#[tonic::async_trait]
impl<H: RaftHandler> Peer for PeerService<H> {
    type ExchangeStream = Outgoing;

    async fn exchange(
        &self,
        request: Request<Streaming<Envelope>>,
    ) -> Result<Response<Outgoing>, Status> {
        let caller = caller(&request)?;
        let me = self.setup.me;
        if caller.member > me {
            let text = format!(
                "cosigner {me} must dial cosigner {}, not the other way round",
                caller.member
            );
            return Err(Status::failed_precondition(text));
        }

        let wait = match self.registry.admit(caller.member, caller.certificate) {
            Admission::After(wait) => wait,
            Admission::Refused { report } => {
                let peer = caller.member;
                let kind = Misbehaviour::Reconnects;
                if report {
                    // If the event receiver is gone, the next link detects that.
                    let _ = self.events.send(LinkEvent::Fault { peer, kind });
                }
                return Err(Status::resource_exhausted("too many reconnections in a short time"));
            }
        };

        let (link, outgoing, stopped) = link::new(caller.member, self.events.clone());
        if link.send_hello(&self.setup.current_hello()).is_err() {
            return Err(Status::internal("cannot send the handshake"));
        }

        let setup = self.setup.clone();
        let registry = self.registry.clone();
        let inbound = request.into_inner();
        tokio::spawn(async move {
            sleep(wait).await;
            run(setup, registry, caller, link, inbound, stopped).await;
        });
        Ok(Response::new(outgoing))
    }

    async fn raft(&self, request: Request<RaftCall>) -> Result<Response<RaftReply>, Status> {
        let (from, call) = self.check_same_cluster(request)?;
        let payload = self.raft.handle(from, call).await.into();
        Ok(Response::new(RaftReply { payload }))
    }

    async fn history(&self, request: Request<RaftCall>) -> Result<Response<RaftReply>, Status> {
        let (_, question) = self.check_same_cluster(request)?;
        let payload = self.raft.history(question).await.into();
        Ok(Response::new(RaftReply { payload }))
    }

    async fn custody(&self, request: Request<RaftCall>) -> Result<Response<RaftReply>, Status> {
        let (from, call) = self.check_same_cluster(request)?;
        let payload = self.raft.call_peer(from, call).await;
        Ok(Response::new(RaftReply { payload }))
    }
}

impl<H> PeerService<H> {
    /// Returns the caller and its payload, if the caller has the same member list and protocol,
    /// and its release has not been refused.
    fn check_same_cluster(
        &self,
        request: Request<RaftCall>,
    ) -> Result<(MemberId, Vec<u8>), Status> {
        let caller = caller(&request)?;
        if let Some(release) = self.setup.unsupported.get(caller.member, Instant::now()) {
            return Err(Status::failed_precondition(release.to_string()));
        }

        let call = request.into_inner();
        let hello = &self.setup.hello;
        if (call.protocol, call.members.as_slice()) == (hello.protocol, &hello.members_hash.0) {
            return Ok((caller.member, call.payload));
        }

        let text = format!(
            "cosigners {} and {} have different member lists or protocol versions. Check either \
             cosigner's log to see which is out of date",
            caller.member, self.setup.me
        );
        Err(Status::failed_precondition(text))
    }
}

fn caller<T>(request: &Request<T>) -> Result<Caller, Status> {
    let caller = request.extensions().get::<Caller>();
    caller.cloned().ok_or_else(|| {
        Status::unauthenticated("the connection is not from a cosigner in the member list")
    })
}

/// Runs one stream of one peer, from the handshake to its end.
async fn run(
    setup: Arc<Setup>,
    registry: Arc<Registry>,
    caller: Caller,
    link: Link,
    mut inbound: Streaming<Envelope>,
    stopped: oneshot::Receiver<CloseReason>,
) {
    let reason = match receive_hello(&setup, &link, &mut inbound).await {
        Ok(hello) => {
            setup.record_hello(caller.member, caller.certificate);
            registry.up(&setup, &link, hello);
            link.read(&mut inbound, stopped, &setup.certificates).await
        }
        Err(reason) => reason,
    };

    registry.down(&link, caller.certificate, &reason);
    sleep(FINAL_STATUS_TIMEOUT).await;
    caller.abort_handle.abort();
}

async fn receive_hello(
    setup: &Setup,
    link: &Link,
    inbound: &mut Streaming<Envelope>,
) -> Result<cosigner_engine::protocol::Hello, CloseReason> {
    let first = timeout(HANDSHAKE_TIMEOUT, inbound.message()).await;
    let first = first.map_err(|_| CloseReason::HandshakeTimeout)?;
    let first = first.map_err(|status| CloseReason::broken(&status))?.ok_or(CloseReason::Ended)?;
    handshake::receive(setup, link, first)
        .map_err(|error| CloseReason::Handshake(error.to_string()))
}
