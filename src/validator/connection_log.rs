//! Logs each change of a connection, but not each attempt to connect.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tokio::time::Instant;
use tracing::{debug, info, warn};

use super::Address;
use super::loss::Loss;
use crate::types::{ChainId, Line, LineLimit};

/// A series of connections shorter than this is logged only once.
const STEADY: Duration = Duration::from_secs(5);
/// A validator can cause log lines at full speed, each with another text. Each kind of line is
/// limited to this many in a window.
const WINDOW: Duration = Duration::from_secs(60);
const REFUSALS: u32 = 3;
const LOSSES: u32 = 6;

/// Remembers what was logged, so that it is not logged again.
#[derive(Debug)]
pub(super) struct ConnectionLog {
    chain: ChainId,
    address: Address,
    /// The last loss or wait that was logged, if no logged connection followed.
    last_logged: Option<String>,
    refused: Option<String>,
    connected_at: Option<Instant>,
    /// The previous connection was short, so this one is logged only after [`STEADY`].
    log_when_steady: bool,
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
            refused: None,
            connected_at: None,
            log_when_steady: false,
            refusals: LineLimit::new(REFUSALS, WINDOW),
            losses: LineLimit::new(LOSSES, WINDOW),
            lines_left_out: Arc::default(),
        }
    }

    pub(super) fn lines_left_out(&self) -> Arc<AtomicU64> {
        Arc::clone(&self.lines_left_out)
    }

    /// The connection waits in the backlog for longer than a handshake takes.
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
        if !self.log_when_steady {
            self.log_connected();
        }
    }

    pub(super) fn answered(&mut self) {
        if self.log_when_steady && self.connected_at.is_some_and(|at| at.elapsed() >= STEADY) {
            self.log_when_steady = false;
            self.log_connected();
        }
        self.log_left_out();
    }

    fn log_connected(&mut self) {
        self.last_logged = None;
        info!(chain = %self.chain, validator = %self.address, "connected to the validator");
    }

    /// A request was answered with an error that does not come from the double-sign rule.
    pub(super) fn refused(&mut self, reason: String) {
        let now = Instant::now().into_std();
        if self.refused.as_ref() == Some(&reason) {
            self.refusals.leave_out(now);
        } else if self.refusals.line(now) == Line::Write {
            warn!(chain = %self.chain, validator = %self.address, %reason, "request refused");
            self.refused = Some(reason);
            return;
        }
        debug!(chain = %self.chain, validator = %self.address, %reason, "request refused");
        self.lines_left_out.fetch_add(1, Ordering::Relaxed);
    }

    pub(super) fn lost(&mut self, loss: &Loss) {
        let reason = loss.to_string();
        let (chain, validator) = (&self.chain, &self.address);
        let now = Instant::now().into_std();
        match loss {
            Loss::Shutdown => debug!(%chain, %validator, "connection closed for shutdown"),
            Loss::Disconnected => info!(%chain, %validator, "disconnected from the node: {reason}"),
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
        self.log_when_steady = self.connected_at.take().is_some_and(|at| at.elapsed() < STEADY);
        self.log_left_out();
    }

    /// Logs how many lines were suppressed, once their window is over.
    fn log_left_out(&mut self) {
        let now = Instant::now().into_std();
        let (chain, validator) = (&self.chain, &self.address);
        if let Some(lines) = self.refusals.told(now) {
            info!(%chain, %validator, lines, "some refused requests were not logged");
        }
        if let Some(lines) = self.losses.told(now) {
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

    /// Lines from INFO up that `tell` causes.
    fn lines(tell: impl FnOnce()) -> Vec<String> {
        let seen = Arc::new(Mutex::new(Vec::new()));
        let writer = Arc::clone(&seen);
        let subscriber = tracing_subscriber::fmt()
            .with_max_level(tracing::Level::INFO)
            .with_ansi(false)
            .with_writer(move || Collected(Arc::clone(&writer)))
            .finish();
        tracing::subscriber::with_default(subscriber, tell);
        let text = String::from_utf8(seen.lock().unwrap().clone()).unwrap();
        text.lines().map(str::to_owned).collect()
    }

    struct Collected(Arc<Mutex<Vec<u8>>>);

    impl io::Write for Collected {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            self.0.lock().unwrap().extend_from_slice(bytes);
            Ok(bytes.len())
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_validator_that_sends_garbage_at_full_speed_gets_a_few_lines_a_minute() {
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
    async fn one_reason_is_a_warning_once_and_then_counted() {
        let mut connection_log = connection_log();
        let first = lines(|| (0..500).for_each(|_| connection_log.refused("raw bytes".to_owned())));
        assert_eq!(first.len(), 1, "{first:?}");
        tokio::time::advance(WINDOW).await;
        let later = lines(|| {
            connection_log.refused("raw bytes".to_owned());
            connection_log.answered();
        });
        assert_eq!(later.len(), 1, "{later:?}");
        assert!(later[0].contains("INFO") && later[0].contains("lines=500"), "{later:?}");
    }

    #[tokio::test(start_paused = true)]
    async fn a_connection_that_is_lost_for_another_reason_each_time_gets_a_few_lines_a_minute() {
        let mut connection_log = connection_log();
        let lines = lines(|| {
            for n in 0..500 {
                connection_log.lost(&Loss::Write(io::Error::other(n.to_string())));
            }
        });
        assert_eq!(lines.len(), 6, "{lines:?}");
        assert_eq!(connection_log.lines_left_out().load(Ordering::Relaxed), 494);
    }
}
