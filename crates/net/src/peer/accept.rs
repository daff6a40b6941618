//! Accepts connections. Their handshakes run concurrently, so a slow caller does not delay others.

use std::fmt::Display;
use std::future::Future;
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use cosigner_core::types::{Line, LineLimit};
use cosigner_engine::log::warn;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::setup::CONNECT_TIMEOUT;

/// Further callers wait in the kernel's queue.
const MAX_CONCURRENT_HANDSHAKES: usize = 128;
/// Refusals are logged at most once per interval, because anyone can connect.
const LOG_INTERVAL: Duration = Duration::from_secs(5);

/// Logs refused callers, at most one line per [`LOG_INTERVAL`].
pub struct RefusalLog(Mutex<LineLimit>);

impl Default for RefusalLog {
    fn default() -> Self {
        Self(Mutex::new(LineLimit::new(1, LOG_INTERVAL)))
    }
}

impl RefusalLog {
    pub fn log(&self, address: &dyn Display, reason: &str) {
        let mut limit = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let now = Instant::now();
        let unlogged = limit.take_suppressed(now).unwrap_or_default();
        if limit.line(now) == Line::Write {
            warn!(%address, reason, also_refused_since_last = unlogged,
                "refused an incoming connection or request");
        }
    }
}

/// Accepts connections, and sends each to `accepted` when its handshake is complete.
/// `start_handshake` returns the handshake's future, or `None` if it has refused the caller.
/// `on_error` is the message that is logged if the listener fails to accept a connection.
pub async fn accept<S, H>(
    listener: TcpListener,
    on_error: &str,
    refusal_log: Arc<RefusalLog>,
    accepted: mpsc::Sender<io::Result<S>>,
    start_handshake: impl Fn(TcpStream, SocketAddr) -> Option<H>,
) where
    S: Send + 'static,
    H: Future<Output = Result<S, String>> + Send + 'static,
{
    let mut handshakes = JoinSet::new();
    loop {
        while handshakes.try_join_next().is_some() {}
        if handshakes.len() >= MAX_CONCURRENT_HANDSHAKES {
            handshakes.join_next().await;
        }

        let (stream, address) = match listener.accept().await {
            Ok(connection) => connection,
            Err(error) => {
                // The caller has disconnected, or file descriptors have run out. An immediate retry
                // would not help.
                warn!(%error, "{on_error}");
                sleep(Duration::from_millis(100)).await;
                continue;
            }
        };

        let Some(handshake) = start_handshake(stream, address) else { continue };
        let accepted = accepted.clone();
        let refusal_log = refusal_log.clone();
        handshakes.spawn(async move {
            match timeout(CONNECT_TIMEOUT, handshake).await {
                // The receiver is gone only if the service is stopping.
                Ok(Ok(stream)) => drop(accepted.send(Ok(stream)).await),
                Ok(Err(reason)) => refusal_log.log(&address, &reason),
                Err(_) => refusal_log.log(&address, "the handshake timed out"),
            }
        });
    }
}
