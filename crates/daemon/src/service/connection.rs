//! Limits the number of connections. At the limit, a new connection evicts an idle one.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, OnceLock, PoisonError, Weak};

use cosigner_core::types::CertificatePin;
use cosigner_net::peer::{AbortHandle, Abortable};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;

#[derive(Debug)]
pub(super) struct Connection {
    pub(super) address: SocketAddr,
    abort_handle: Arc<AbortHandle>,
    /// The fingerprint of the caller's certificate, if it presented one in the handshake.
    pub(super) certificate: OnceLock<CertificatePin>,
    /// The number of permitted calls in progress.
    active_calls: AtomicUsize,
    /// The value of `clock` when the last permitted call ended, or 0 if there has been none.
    last_call: AtomicU64,
    clock: Arc<AtomicU64>,
}

/// Marks a permitted call in progress, which protects its connection from eviction.
#[derive(Debug)]
pub(super) struct BusyGuard(Arc<Connection>);

#[derive(Debug)]
pub(super) struct Registry {
    limit: usize,
    open: Mutex<Vec<Weak<Connection>>>,
    /// A logical clock that all connections share. It advances whenever a permitted call ends.
    clock: Arc<AtomicU64>,
}

/// A socket that can be aborted below TLS, so that a hanging handshake can be closed too.
pub(super) type Socket = Abortable<TcpStream, Arc<Connection>>;

/// The stream that the service reads from, with or without TLS.
pub(super) type Stream = Abortable<Box<dyn Io>, Arc<Connection>>;

pub(super) trait Io: AsyncRead + AsyncWrite + Send + Unpin {}

impl<S: AsyncRead + AsyncWrite + Send + Unpin> Io for S {}

impl Connection {
    pub(super) fn caller(&self) -> Option<CertificatePin> {
        self.certificate.get().copied()
    }

    /// Wraps the connection's I/O after the handshake.
    pub(super) fn stream(self: Arc<Self>, io: Box<dyn Io>) -> Stream {
        Stream { io, abort_handle: self.abort_handle.clone(), caller: self }
    }

    /// Protects this connection from eviction until the guard is dropped.
    pub(super) fn mark_busy(self: &Arc<Self>) -> BusyGuard {
        self.active_calls.fetch_add(1, Ordering::SeqCst);
        BusyGuard(Arc::clone(self))
    }
}

impl Drop for BusyGuard {
    fn drop(&mut self) {
        let Connection { active_calls, last_call, clock, .. } = &*self.0;
        last_call.store(clock.fetch_add(1, Ordering::SeqCst), Ordering::SeqCst);
        active_calls.fetch_sub(1, Ordering::SeqCst);
    }
}

impl Registry {
    pub(super) fn new(limit: usize) -> Self {
        Self { limit, open: Mutex::default(), clock: Arc::new(AtomicU64::new(1)) }
    }

    /// Admits a socket. At the limit, evicts the connection that has been idle longest, starting
    /// with connections that have never made a permitted call. Returns `None` if every connection
    /// has a call in progress.
    pub(super) fn admit(&self, tcp: TcpStream, address: SocketAddr) -> Option<Socket> {
        let connection = Arc::new(Connection {
            address,
            abort_handle: Arc::default(),
            certificate: OnceLock::new(),
            active_calls: AtomicUsize::new(0),
            last_call: AtomicU64::new(0),
            clock: Arc::clone(&self.clock),
        });

        let mut open = self.open.lock().unwrap_or_else(PoisonError::into_inner);
        open.retain(|other| other.strong_count() > 0);
        if open.len() >= self.limit {
            let idle = |other: &Weak<Connection>| {
                other.upgrade().filter(|other| other.active_calls.load(Ordering::SeqCst) == 0)
            };
            // On a tie, `min_by_key` returns the first connection, which is the oldest.
            let idle =
                open.iter().enumerate().filter_map(|(index, other)| Some((index, idle(other)?)));
            let (index, evicted) =
                idle.min_by_key(|(_, other)| other.last_call.load(Ordering::SeqCst))?;
            evicted.abort_handle.abort();
            open.remove(index);
        }

        open.push(Arc::downgrade(&connection));
        let abort_handle = connection.abort_handle.clone();
        Some(Socket { io: tcp, abort_handle, caller: connection })
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::io::AsyncReadExt as _;
    use tokio::net::TcpListener;

    use super::*;

    /// Whether the socket has been evicted. Nothing else closes a socket in this test.
    async fn is_evicted(socket: &mut Socket) -> bool {
        let mut buffer = [0; 1];
        let read = socket.read(&mut buffer);
        tokio::time::timeout(Duration::from_secs(5), read).await.is_ok_and(|read| read.is_err())
    }

    async fn pair(listener: &TcpListener) -> (TcpStream, TcpStream, SocketAddr) {
        let address = listener.local_addr().unwrap();
        let (ours, theirs) = tokio::join!(listener.accept(), TcpStream::connect(address));
        let (ours, address) = ours.unwrap();
        (ours, theirs.unwrap(), address)
    }

    #[tokio::test]
    async fn eviction_prefers_unauthorised_connections_and_spares_busy_ones() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let registry = Registry::new(3);
        let mut clients = Vec::new();
        let mut sockets = Vec::new();
        for _ in 0..3 {
            let (ours, theirs, address) = pair(&listener).await;
            clients.push(theirs);
            sockets.push(registry.admit(ours, address).unwrap());
        }

        // The first has finished a call, the second is in a call, and the third has made none.
        drop(sockets[0].caller.mark_busy());
        let busy = sockets[1].caller.mark_busy();
        for (evicted, is_admitted) in [(2, true), (0, true)] {
            let (ours, theirs, address) = pair(&listener).await;
            clients.push(theirs);
            let admitted = registry.admit(ours, address);
            assert_eq!(admitted.is_some(), is_admitted);
            let socket = admitted.unwrap();
            // Keep the new connection busy, so that the next one does not evict it.
            std::mem::forget(socket.caller.mark_busy());
            sockets.push(socket);
            assert!(is_evicted(&mut sockets[evicted]).await, "{evicted} makes way");
        }

        let (ours, _theirs, address) = pair(&listener).await;
        assert!(registry.admit(ours, address).is_none(), "all are busy");

        drop(busy);
        let (ours, _theirs, address) = pair(&listener).await;
        assert!(registry.admit(ours, address).is_some());
        assert!(is_evicted(&mut sockets[1]).await);
    }
}
