//! A TLS connection that can be aborted from outside.
//!
//! A graceful HTTP/2 shutdown needs the peer's cooperation. A peer that grants no flow-control
//! window, or never closes its side, could keep a connection open indefinitely. Aborting the socket
//! always ends a link.

use std::io;
use std::net::IpAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll};

use cosigner_core::types::{CertificatePin, MemberId};
use cosigner_engine::protocol::{Certificates, pin_of};
use futures_util::task::AtomicWaker;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio_rustls::TlsStream;
use tonic::transport::server::Connected;

/// A connection that can be aborted. The gRPC service can read `caller` from each request.
pub struct Abortable<S, C> {
    pub io: S,
    pub abort_handle: Arc<AbortHandle>,
    pub caller: C,
}

/// A connection to a peer that is authenticated by its certificate.
pub(super) type MemberStream = Abortable<TlsStream<TcpStream>, Caller>;

/// The peer at the other end. It is identified by its certificate after the TLS handshake, and the
/// gRPC service reads it from the request's extensions, so no message can change it.
#[derive(Clone, Debug)]
pub(super) struct Caller {
    pub(super) member: MemberId,
    pub(super) certificate: CertificatePin,
    pub(super) abort_handle: Arc<AbortHandle>,
    /// The task that aborts the connection when its certificate is no longer accepted. It is
    /// cancelled when the last clone is dropped.
    _certificate_watcher: Arc<JoinSet<()>>,
}

/// Aborts a connection from another task.
#[derive(Debug, Default)]
pub struct AbortHandle {
    done: AtomicBool,
    reader: AtomicWaker,
    writer: AtomicWaker,
}

/// Calls the closure when it is dropped, which includes the cancellation of its task.
pub(super) struct OnDrop<F: FnMut()>(pub(super) F);

impl Abortable<TlsStream<TcpStream>, Caller> {
    /// Identifies the peer by the certificate that it presented. The connection is aborted as soon
    /// as that certificate is no longer accepted.
    pub(super) fn new(
        tls: impl Into<TlsStream<TcpStream>>,
        mut certificates: watch::Receiver<Certificates>,
    ) -> io::Result<Self> {
        let io = tls.into();

        // The TLS verifier has already refused unknown certificates. Check again, so that a
        // connection can never exist without a member.
        let presented = io.get_ref().1.peer_certificates().and_then(<[_]>::first).map(pin_of);
        let member = |presented| Some((certificates.borrow().member_by_pin(presented)?, presented));
        let (member, certificate) = presented
            .and_then(member)
            .ok_or_else(|| io::Error::from(io::ErrorKind::PermissionDenied))?;

        let abort_handle = Arc::<AbortHandle>::default();
        let refused = abort_handle.clone();
        let mut watcher = JoinSet::new();
        watcher.spawn(async move {
            let refusal = certificates.wait_for(|known| !known.accepts(member, certificate)).await;
            if refusal.is_ok() {
                refused.abort();
            }
        });

        let caller = Caller {
            member,
            certificate,
            abort_handle: abort_handle.clone(),
            _certificate_watcher: Arc::new(watcher),
        };
        Ok(Self { io, abort_handle, caller })
    }

    /// The address of the machine at the other end.
    pub(super) fn remote_ip(&self) -> Option<IpAddr> {
        self.io.get_ref().0.peer_addr().ok().map(|address| address.ip())
    }
}

impl AbortHandle {
    /// Makes every later read and write fail.
    pub fn abort(&self) {
        self.done.store(true, Ordering::SeqCst);
        self.reader.wake();
        self.writer.wake();
    }

    /// Registers the waker before it checks, so that an abort in between is not missed.
    fn check(&self, waker: &AtomicWaker, context: &Context<'_>) -> io::Result<()> {
        waker.register(context.waker());
        if self.done.load(Ordering::SeqCst) {
            return Err(io::Error::new(
                io::ErrorKind::ConnectionAborted,
                "the connection was aborted",
            ));
        }
        Ok(())
    }
}

impl<F: FnMut()> Drop for OnDrop<F> {
    fn drop(&mut self) {
        self.0();
    }
}

impl<S, C: Clone + Send + Sync + 'static> Connected for Abortable<S, C> {
    type ConnectInfo = C;

    fn connect_info(&self) -> C {
        self.caller.clone()
    }
}

impl<S: AsyncRead + Unpin, C: Unpin> AsyncRead for Abortable<S, C> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.abort_handle.check(&self.abort_handle.reader, context)?;
        Pin::new(&mut self.io).poll_read(context, buffer)
    }
}

impl<S: AsyncWrite + Unpin, C: Unpin> Abortable<S, C> {
    /// The connection to write to, unless it was aborted.
    fn writer(self: Pin<&mut Self>, context: &Context<'_>) -> io::Result<Pin<&mut S>> {
        let Self { io, abort_handle, .. } = self.get_mut();
        abort_handle.check(&abort_handle.writer, context)?;
        Ok(Pin::new(io))
    }
}

impl<S: AsyncWrite + Unpin, C: Unpin> AsyncWrite for Abortable<S, C> {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.writer(context)?.poll_write(context, buffer)
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.writer(context)?.poll_flush(context)
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.writer(context)?.poll_shutdown(context)
    }

    fn is_write_vectored(&self) -> bool {
        self.io.is_write_vectored()
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffers: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.writer(context)?.poll_write_vectored(context, buffers)
    }
}
