//! Logs each change of a connection, but not each attempt to connect.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use cosigner_core::types::{ChainId, Line, LineLimit};
use cosigner_engine::log::{debug, info, warn};
use tokio::time::Instant;

use super::Address;
use super::error::ConnectionError;

/// A connection that lasts this long is stable. A series of shorter connections is logged only
/// once.
const MIN_STABLE_DURATION: Duration = Duration::from_secs(5);
/// A node can trigger log lines at full speed, each with a different text. Each kind of line is
/// therefore limited within this window.
const RATE_LIMIT_WINDOW: Duration = Duration::from_secs(60);
const MAX_REFUSAL_LINES: u32 = 3;
const MAX_LOSS_LINES: u32 = 6;

/// Remembers what was logged, so that it is not logged again.
#[derive(Debug)]
pub(super) struct ConnectionLog {
    chain: ChainId,
    address: Address,
    /// The last loss or wait that was logged, if no logged connection followed.
    last_logged: Option<String>,
    /// The reason of the last refusal that was logged.
    last_refusal: Option<String>,
    connected_at: Option<Instant>,
    /// The previous connection was short, so the current connection is logged only after
    /// [`MIN_STABLE_DURATION`].
    log_when_stable: bool,
    refusals: LineLimit,
    losses: LineLimit,
    /// All suppressed lines, for the status.
    lines_left_out: Arc<AtomicU64>,
}

impl ConnectionLog {
    pub(super) fn new(chain: ChainId, address: Address) -> Self {
        Self {
            chain,
            address,
            last_logged: None,
            last_refusal: None,
            connected_at: None,
            log_when_stable: false,
            refusals: LineLimit::new(MAX_REFUSAL_LINES, RATE_LIMIT_WINDOW),
            losses: LineLimit::new(MAX_LOSS_LINES, RATE_LIMIT_WINDOW),
            lines_left_out: Arc::default(),
        }
    }

    pub(super) fn lines_left_out(&self) -> Arc<AtomicU64> {
        Arc::clone(&self.lines_left_out)
    }

    /// Logs that the connection has been in the backlog for longer than a handshake takes.
    pub(super) fn waiting(&mut self) {
        let text = "waiting";
        if self.last_logged.as_deref() != Some(text) {
            self.last_logged = Some(text.to_owned());
            info!(chain = %self.chain, validator = %self.address,
                "waiting for the node to accept the connection; it is busy or connected to another \
                 signer");
        }
    }

    pub(super) fn connected(&mut self) {
        self.connected_at = Some(Instant::now());
        if !self.log_when_stable {
            self.log_connected();
        }
    }

    pub(super) fn answered(&mut self) {
        if self.log_when_stable
            && self.connected_at.is_some_and(|at| at.elapsed() >= MIN_STABLE_DURATION)
        {
            self.log_when_stable = false;
            self.log_connected();
        }
        self.log_suppressed_counts();
    }

    fn log_connected(&mut self) {
        self.last_logged = None;
        info!(chain = %self.chain, validator = %self.address, "connected to the validator");
    }

    /// Logs that a request was refused for a reason other than the double-sign rule.
    pub(super) fn refused(&mut self, reason: String) {
        let now = Instant::now().into_std();
        if self.last_refusal.as_ref() == Some(&reason) {
            self.refusals.suppress(now);
        } else if self.refusals.line(now) == Line::Write {
            warn!(chain = %self.chain, validator = %self.address, %reason, "request refused");
            self.last_refusal = Some(reason);
            return;
        }

        debug!(chain = %self.chain, validator = %self.address, %reason, "request refused");
        self.lines_left_out.fetch_add(1, Ordering::Relaxed);
    }

    pub(super) fn lost(&mut self, loss: &ConnectionError) {
        let reason = loss.to_string();
        let chain = &self.chain;
        let validator = &self.address;
        let now = Instant::now().into_std();

        match loss {
            ConnectionError::Shutdown => {
                debug!(%chain, %validator, "connection closed for shutdown")
            }
            ConnectionError::CannotSign | ConnectionError::Left => {
                info!(%chain, %validator, "disconnected from the node: {reason}")
            }
            _ if self.last_logged.as_ref() == Some(&reason) => {
                debug!(%chain, %validator, "no connection to the validator: {reason}");
            }
            _ if self.losses.line(now) == Line::LeaveOut => {
                debug!(%chain, %validator, "no connection to the validator: {reason}");
                self.lines_left_out.fetch_add(1, Ordering::Relaxed);
            }
            _ => {
                warn!(%chain, %validator, "no connection to the validator, redialling: {reason}");
                self.last_logged = Some(reason);
            }
        }

        self.log_when_stable =
            self.connected_at.take().is_some_and(|at| at.elapsed() < MIN_STABLE_DURATION);
        self.log_suppressed_counts();
    }

    /// Logs how many lines were suppressed, once their window is over.
    fn log_suppressed_counts(&mut self) {
        let now = Instant::now().into_std();
        let chain = &self.chain;
        let validator = &self.address;

        if let Some(lines) = self.refusals.take_suppressed(now) {
            info!(%chain, %validator, lines, "some refused requests were not logged");
        }
        if let Some(lines) = self.losses.take_suppressed(now) {
            info!(%chain, %validator, lines, "some lost connections were not logged");
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io;
    use std::sync::Mutex;

    use super::*;

    fn connection_log() -> ConnectionLog {
        let address = "tcp://127.0.0.1:1".parse().unwrap();
        ConnectionLog::new(ChainId::new("test-chain-1").unwrap(), address)
    }

    /// Returns the lines at level INFO and above that `action` logs.
    fn lines(action: impl FnOnce()) -> Vec<String> {
        let seen = Arc::new(Mutex::new(Vec::new()));
        let writer = Arc::clone(&seen);
        let subscriber = tracing_subscriber::fmt()
            .with_max_level(tracing::Level::INFO)
            .with_ansi(false)
            .with_writer(move || CapturingWriter(Arc::clone(&writer)))
            .finish();

        tracing::subscriber::with_default(subscriber, action);
        let text = String::from_utf8(seen.lock().unwrap().clone()).unwrap();
        text.lines().map(str::to_owned).collect()
    }

    struct CapturingWriter(Arc<Mutex<Vec<u8>>>);

    impl io::Write for CapturingWriter {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            self.0.lock().unwrap().extend_from_slice(bytes);
            Ok(bytes.len())
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    #[tokio::test(start_paused = true)]
    async fn refusals_with_varying_reasons_are_rate_limited_in_the_log() {
        let mut connection_log = connection_log();
        let lines = lines(|| {
            for n in 0..10_000 {
                connection_log.refused(format!("vote type {n} is not known"));
                connection_log.answered();
            }
        });
        assert_eq!(lines.len(), 3, "{lines:?}");
        assert!(lines.iter().all(|line| line.contains("WARN")), "{lines:?}");
        assert_eq!(connection_log.lines_left_out().load(Ordering::Relaxed), 9_997);
    }

    #[tokio::test(start_paused = true)]
    async fn repeated_refusal_is_logged_once_and_then_counted() {
        let mut connection_log = connection_log();
        let first = lines(|| (0..500).for_each(|_| connection_log.refused("raw bytes".to_owned())));
        assert_eq!(first.len(), 1, "{first:?}");

        tokio::time::advance(RATE_LIMIT_WINDOW).await;
        let later = lines(|| {
            connection_log.refused("raw bytes".to_owned());
            connection_log.answered();
        });
        assert_eq!(later.len(), 1, "{later:?}");
        assert!(later[0].contains("INFO") && later[0].contains("lines=500"), "{later:?}");
    }

    #[tokio::test(start_paused = true)]
    async fn disconnects_with_varying_reasons_are_rate_limited_in_the_log() {
        let mut connection_log = connection_log();
        let lines = lines(|| {
            for n in 0..500 {
                connection_log.lost(&ConnectionError::Write(io::Error::other(n.to_string())));
            }
        });
        assert_eq!(lines.len(), 6, "{lines:?}");
        assert_eq!(connection_log.lines_left_out().load(Ordering::Relaxed), 494);
    }
}
