//! Limits the connections of callers. If there are too many, an idle one is closed.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, OnceLock, PoisonError, Weak};

use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;

use crate::peer::{AbortHandle, Abortable};
use crate::types::CertificatePin;

#[derive(Debug)]
pub(super) struct Connection {
    pub(super) address: SocketAddr,
    abort_handle: Arc<AbortHandle>,
    /// The certificate of the caller, if it showed one in the handshake.
    pub(super) certificate: OnceLock<CertificatePin>,
    /// Permitted calls in progress.
    calls: AtomicUsize,
    /// When the last permitted call ended, by the registry's counter; 0 before the first.
    last: AtomicU64,
    clock: Arc<AtomicU64>,
}

/// A permitted call. While it lasts, its connection is not closed for another one.
#[derive(Debug)]
pub(super) struct Busy(Arc<Connection>);

#[derive(Debug)]
pub(super) struct Registry {
    limit: usize,
    open: Mutex<Vec<Weak<Connection>>>,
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

    /// The stream of this connection after its handshake.
    pub(super) fn stream(self: Arc<Self>, io: Box<dyn Io>) -> Stream {
        Stream { io, abort_handle: self.abort_handle.clone(), caller: self }
    }

    /// Keeps this connection open until the result is dropped.
    pub(super) fn busy(self: &Arc<Self>) -> Busy {
        self.calls.fetch_add(1, Ordering::SeqCst);
        Busy(Arc::clone(self))
    }
}

impl Drop for Busy {
    fn drop(&mut self) {
        let Connection { calls, last, clock, .. } = &*self.0;
        last.store(clock.fetch_add(1, Ordering::SeqCst), Ordering::SeqCst);
        calls.fetch_sub(1, Ordering::SeqCst);
    }
}

impl Registry {
    pub(super) fn new(limit: usize) -> Self {
        Self { limit, open: Mutex::default(), clock: Arc::new(AtomicU64::new(1)) }
    }

    /// Admits a socket. If there are too many, closes the one that has been idle for longest,
    /// beginning with those that never had a permitted call. Returns `None` if all of them have a
    /// call in progress.
    pub(super) fn admit(&self, tcp: TcpStream, address: SocketAddr) -> Option<Socket> {
        let connection = Arc::new(Connection {
            address,
            abort_handle: Arc::default(),
            certificate: OnceLock::new(),
            calls: AtomicUsize::new(0),
            last: AtomicU64::new(0),
            clock: Arc::clone(&self.clock),
        });
        let mut open = self.open.lock().unwrap_or_else(PoisonError::into_inner);
        open.retain(|other| other.strong_count() > 0);
        if open.len() >= self.limit {
            let idle = |other: &Weak<Connection>| {
                other.upgrade().filter(|other| other.calls.load(Ordering::SeqCst) == 0)
            };
            // Of several equal ones this takes the first, which is the oldest.
            let idle = open.iter().enumerate().filter_map(|(at, other)| Some((at, idle(other)?)));
            let (at, longest) = idle.min_by_key(|(_, other)| other.last.load(Ordering::SeqCst))?;
            longest.abort_handle.abort();
            open.remove(at);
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

    /// Whether a socket is cut; nothing else ever ends it here.
    async fn is_cut(socket: &mut Socket) -> bool {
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
    async fn who_never_had_a_permitted_call_makes_way_first_and_who_has_one_never() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let registry = Registry::new(3);
        let mut far = Vec::new();
        let mut near = Vec::new();
        for _ in 0..3 {
            let (ours, theirs, address) = pair(&listener).await;
            far.push(theirs);
            near.push(registry.admit(ours, address).unwrap());
        }
        // The first has had a call, the second has one now, the third never had any.
        drop(near[0].caller.busy());
        let busy = near[1].caller.busy();
        for (gone, next) in [(2, true), (0, true)] {
            let (ours, theirs, address) = pair(&listener).await;
            far.push(theirs);
            let admitted = registry.admit(ours, address);
            assert_eq!(admitted.is_some(), next);
            let socket = admitted.unwrap();
            // Has a call, so that it does not make way for the next one.
            std::mem::forget(socket.caller.busy());
            near.push(socket);
            assert!(is_cut(&mut near[gone]).await, "{gone} makes way");
        }
        let (ours, _theirs, address) = pair(&listener).await;
        assert!(registry.admit(ours, address).is_none(), "all are busy");
        drop(busy);
        let (ours, _theirs, address) = pair(&listener).await;
        assert!(registry.admit(ours, address).is_some());
        assert!(is_cut(&mut near[1]).await);
    }
}
