//! Accepts connections. Their handshakes run beside each other, so that no caller waits for another.

use std::fmt::Display;
use std::future::Future;
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tracing::warn;

use super::setup::CONNECT_TIMEOUT;
use crate::types::{Line, LineLimit};

/// Most handshakes at the same time; further callers wait in the kernel's queue.
const HANDSHAKES: usize = 128;
/// Refused callers are logged at most once in this time, because anyone can connect.
const LOG_EVERY: Duration = Duration::from_secs(5);

/// Logs refused callers, at most one line per [`LOG_EVERY`].
pub(crate) struct Refused(Mutex<LineLimit>);

impl Refused {
    pub(crate) const fn new() -> Self {
        Self(Mutex::new(LineLimit::new(1, LOG_EVERY)))
    }

    pub(crate) fn log(&self, address: &dyn Display, reason: &str) {
        let mut limit = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let now = Instant::now();
        let unlogged = limit.told(now).unwrap_or_default();
        if limit.line(now) == Line::Write {
            warn!(%address, reason, also_refused_since_last = unlogged,
                "refused an incoming connection or request");
        }
    }
}

/// Accepts connections, and hands them on when their handshake is complete. `begin` returns the
/// handshake, or `None` if it has refused the caller. `on_error` is the log line if the system
/// gives no connection.
pub(crate) async fn accept<S, H>(
    listener: TcpListener,
    on_error: &str,
    refused: Arc<Refused>,
    accepted: mpsc::Sender<io::Result<S>>,
    begin: impl Fn(TcpStream, SocketAddr) -> Option<H>,
) where
    S: Send + 'static,
    H: Future<Output = Result<S, String>> + Send + 'static,
{
    let mut handshakes = JoinSet::new();
    loop {
        while handshakes.try_join_next().is_some() {}
        if handshakes.len() >= HANDSHAKES {
            handshakes.join_next().await;
        }
        let (stream, address) = match listener.accept().await {
            Ok(connection) => connection,
            Err(error) => {
                // The caller has left, or file descriptors have run out: an immediate retry would
                // not help.
                warn!(%error, "{on_error}");
                sleep(Duration::from_millis(100)).await;
                continue;
            }
        };
        let Some(handshake) = begin(stream, address) else { continue };
        let (accepted, refused) = (accepted.clone(), refused.clone());
        handshakes.spawn(async move {
            match timeout(CONNECT_TIMEOUT, handshake).await {
                // The receiver is gone only if the service is stopping.
                Ok(Ok(stream)) => drop(accepted.send(Ok(stream)).await),
                Ok(Err(reason)) => refused.log(&address, &reason),
                Err(_) => refused.log(&address, "the handshake timed out"),
            }
        });
    }
}
