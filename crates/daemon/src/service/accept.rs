//! Accepts connections and runs the gRPC server, so that no caller waits for another.

use std::future::Future;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use cosigner_engine::protocol::pin_of;
use cosigner_home::identities::ServiceIdentity;
use cosigner_net::peer::{RefusalLog, accept};
use tokio::net::TcpListener;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio_rustls::TlsAcceptor;
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::Server;
use tower::util::MapResponseLayer;

use super::MAX_PAYLOAD_BYTES;
use super::connection::{Registry, Socket, Stream};
use super::directory::Directory;
use super::proto::signer_service_server::SignerServiceServer;
use super::rpc::{Rpc, map_oversized_message};

/// Together with the next two limits, this bounds the memory that unknown callers can use.
const MAX_CONNECTIONS: usize = 16;
/// The client queues any further concurrent calls.
const MAX_CALLS_PER_CONNECTION: u32 = 4;
/// Allows for a payload and the key ID that precedes it.
const MAX_MESSAGE_BYTES: usize = MAX_PAYLOAD_BYTES + 4096;
const MAX_HEADER_BYTES: u32 = 16 * 1024;

/// Timeout of a call, including the time to read it.
const CALL_TIMEOUT: Duration = Duration::from_secs(10);
/// How often HTTP/2 pings are sent.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(10);
/// How long a ping may stay unanswered before the connection ends.
const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(5);

pub struct ServerSetup {
    pub listener: TcpListener,
    /// The certificate; `None` serves without TLS, on loopback only.
    pub identity: Option<ServiceIdentity>,
    pub directory: Arc<Directory>,
}

/// Serves until `shutdown` resolves, then finishes the calls in progress.
pub async fn serve(
    setup: ServerSetup,
    shutdown: impl Future<Output = ()> + Send + 'static,
) -> io::Result<()> {
    let ServerSetup { listener, identity, directory } = setup;
    let statuses = directory.statuses();
    let callers = statuses.iter().map(|key| &key.facts.callers);
    let config = identity.map(|identity| super::tls::server_config(&identity, callers)).transpose();
    let acceptor = config.map_err(io::Error::other)?.map(TlsAcceptor::from);

    let refused = Arc::new(RefusalLog::default());
    let rpc = Rpc::new(directory, Arc::clone(&refused));
    let rpc = SignerServiceServer::new(rpc).max_decoding_message_size(MAX_MESSAGE_BYTES);

    let (accepted, incoming) = mpsc::channel(16);
    let server = Server::builder()
        .timeout(CALL_TIMEOUT)
        .http2_keepalive_interval(Some(KEEPALIVE_INTERVAL))
        .http2_keepalive_timeout(Some(KEEPALIVE_TIMEOUT))
        .http2_max_header_list_size(MAX_HEADER_BYTES)
        .max_concurrent_streams(MAX_CALLS_PER_CONNECTION)
        .layer(MapResponseLayer::new(map_oversized_message))
        .add_service(rpc)
        .serve_with_incoming_shutdown(ReceiverStream::new(incoming), shutdown);

    let registry = Registry::new(MAX_CONNECTIONS);
    let refusal_log = refused.clone();
    let start_handshake = move |tcp, address| {
        let Some(socket) = registry.admit(tcp, address) else {
            refusal_log.log(&address, "all of the service's connection slots are in use");
            return None;
        };
        let acceptor = acceptor.clone();
        Some(async move { handshake(socket, acceptor).await.map_err(|error| error.to_string()) })
    };

    let accept_error = "cannot accept a connection to the gRPC service";
    // Dropping this set stops accepting as soon as the server ends.
    let mut accepting = JoinSet::new();
    accepting.spawn(accept(listener, accept_error, refused, accepted, start_handshake));
    server.await.map_err(io::Error::other)
}

async fn handshake(socket: Socket, acceptor: Option<TlsAcceptor>) -> io::Result<Stream> {
    // With Nagle's algorithm every answer would be delayed by 42 ms.
    socket.io.set_nodelay(true)?;
    let connection = Arc::clone(&socket.caller);
    let Some(acceptor) = acceptor else { return Ok(connection.stream(Box::new(socket))) };

    let tls = acceptor.accept(socket).await?;
    if let Some([certificate, ..]) = tls.get_ref().1.peer_certificates() {
        // `set` cannot fail, because this is the only place that sets the certificate.
        let _ = connection.certificate.set(pin_of(certificate));
    }
    Ok(connection.stream(Box::new(tls)))
}
