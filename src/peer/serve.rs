//! The accepting side: accepts members, and answers their streams and Raft calls.

use std::future::Future;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{mpsc, oneshot};
use tokio::time::{sleep, timeout};
use tokio_rustls::TlsAcceptor;
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::Server;
use tonic::{Request, Response, Status, Streaming};

use super::accept::{Refused, accept};
use super::close_reason::CloseReason;
use super::io::{Caller, MemberStream, OnDrop};
use super::link::{self, Event, EventSink, Link, Outgoing};
use super::raft_channels::RaftHandler;
use super::reconnect_backoff::Admission;
use super::registry::Registry;
use super::setup::{
    HANDSHAKE_TIMEOUT, KEEPALIVE_INTERVAL, KEEPALIVE_TIMEOUT, Setup, SetupError, WINDOW_BYTES,
};
use super::wire::{Envelope, MAX_MESSAGE_BYTES, Peer, PeerServer, RaftCall, RaftReply};
use super::{handshake, tls};
use crate::protocol::Misbehaviour;
use crate::types::MemberId;

/// Most calls and streams of one connection at the same time.
const CONCURRENT_CALLS: u32 = 64;
/// How long the status of an ended stream may take to arrive.
const LAST_STATUS: Duration = Duration::from_secs(1);

#[derive(Debug, thiserror::Error)]
pub enum ServeError {
    #[error(transparent)]
    Setup(#[from] SetupError),
    #[error("the listener for other cosigners stopped: {0}")]
    Transport(#[from] tonic::transport::Error),
}

/// Serves the other members until the shutdown resolves. Then every link is reported as down and
/// every connection aborted.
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
    // End all links and connections, also if this future is dropped.
    let stopping = registry.clone();
    let _stop = OnDrop(move || stopping.stop());
    let (accepted, incoming) = mpsc::channel(16);
    let begin = |stream, _| {
        let (acceptor, setup, registry) = (acceptor.clone(), setup.clone(), registry.clone());
        Some(async move {
            let stream = handshake(stream, &acceptor, &setup).await;
            stream.inspect(|it| registry.connected(it)).map_err(|error| tls::explain(&error))
        })
    };
    let on_error = "cannot accept a connection from another cosigner";
    let accepting = accept(listener, on_error, Arc::new(Refused::new()), accepted, begin);
    let service = PeerService { setup: setup.clone(), events, raft, registry: registry.clone() };
    let service = PeerServer::new(service)
        .max_decoding_message_size(MAX_MESSAGE_BYTES)
        .max_encoding_message_size(MAX_MESSAGE_BYTES);
    let server = Server::builder()
        .http2_keepalive_interval(Some(KEEPALIVE_INTERVAL))
        .http2_keepalive_timeout(Some(KEEPALIVE_TIMEOUT))
        .initial_stream_window_size(WINDOW_BYTES)
        .initial_connection_window_size(2 * WINDOW_BYTES)
        .max_concurrent_streams(CONCURRENT_CALLS)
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

/// The gRPC service. The caller is always known by its certificate.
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
                let (peer, kind) = (caller.member, Misbehaviour::Reconnects);
                if report {
                    // The next link notices a dropped receiver.
                    let _ = self.events.send(Event::Fault { peer, kind });
                }
                return Err(Status::resource_exhausted("too many reconnections in a short time"));
            }
        };
        let (link, outgoing, stopped) = link::new(caller.member, self.events.clone());
        if link.send_hello(&self.setup.present_hello()).is_err() {
            return Err(Status::internal("cannot send the handshake"));
        }
        let (setup, registry) = (self.setup.clone(), self.registry.clone());
        let inbound = request.into_inner();
        tokio::spawn(async move {
            sleep(wait).await;
            run(setup, registry, caller, link, inbound, stopped).await;
        });
        Ok(Response::new(outgoing))
    }

    async fn raft(&self, request: Request<RaftCall>) -> Result<Response<RaftReply>, Status> {
        let (from, call) = self.same_cluster(request)?;
        let payload = self.raft.handle(from, call).await.into();
        Ok(Response::new(RaftReply { payload }))
    }

    async fn history(&self, request: Request<RaftCall>) -> Result<Response<RaftReply>, Status> {
        let (_, question) = self.same_cluster(request)?;
        let payload = self.raft.remembered(question).await.into();
        Ok(Response::new(RaftReply { payload }))
    }

    async fn custody(&self, request: Request<RaftCall>) -> Result<Response<RaftReply>, Status> {
        let (from, call) = self.same_cluster(request)?;
        let payload = self.raft.make_shares(from, call).await;
        Ok(Response::new(RaftReply { payload }))
    }
}

impl<H> PeerService<H> {
    /// The caller and what it sent, if it has the same member list and protocol.
    fn same_cluster(&self, request: Request<RaftCall>) -> Result<(MemberId, Vec<u8>), Status> {
        let caller = caller(&request)?;
        let call = request.into_inner();
        let hello = &self.setup.hello;
        if (call.protocol, call.members.as_slice()) == (hello.protocol, &hello.members.0) {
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

/// Runs one stream of one member, from the handshake to its end.
async fn run(
    setup: Arc<Setup>,
    registry: Arc<Registry>,
    caller: Caller,
    link: Link,
    mut inbound: Streaming<Envelope>,
    stopped: oneshot::Receiver<CloseReason>,
) {
    let ending = match receive_hello(&setup, &link, &mut inbound).await {
        Ok(hello) => {
            setup.greeted(caller.member, caller.certificate);
            registry.up(&setup, &link, hello);
            link.read(&mut inbound, stopped, &setup.certificates).await
        }
        Err(ending) => ending,
    };
    registry.down(&link, caller.certificate, &ending);
    sleep(LAST_STATUS).await;
    caller.abort_handle.abort();
}

async fn receive_hello(
    setup: &Setup,
    link: &Link,
    inbound: &mut Streaming<Envelope>,
) -> Result<crate::protocol::Hello, CloseReason> {
    let first = timeout(HANDSHAKE_TIMEOUT, inbound.message()).await;
    let first = first.map_err(|_| CloseReason::HandshakeTimeout)?;
    let first = first.map_err(|status| CloseReason::broken(&status))?.ok_or(CloseReason::Ended)?;
    handshake::compare(setup.me, &setup.present_hello(), link.peer, first)
        .map_err(|error| CloseReason::Handshake(error.to_string()))
}
