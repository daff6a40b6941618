//! Writes log lines on a dedicated thread, so that a slow log reader never blocks the cosigner.

use std::io::{self, Write};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::mpsc::{Receiver, SyncSender, TrySendError, sync_channel};
use std::thread;
use std::time::{Duration, Instant};

use cosigner_engine::log::warn;

/// The capacity of the queue. A long line takes about a kilobyte.
const MAX_QUEUED_LINES: usize = 4096;
/// How often an exiting process checks whether its last lines have been written.
const DRAIN_POLL_INTERVAL: Duration = Duration::from_millis(2);

/// The process-wide log queue.
static LOG: OnceLock<LogQueue> = OnceLock::new();

/// A bounded queue of log lines for the writer thread.
pub(crate) struct LogQueue {
    lines: SyncSender<Vec<u8>>,
    /// How many lines have not been written yet.
    waiting: AtomicUsize,
    /// How many lines were dropped because the queue was full or the write failed.
    lost: AtomicU64,
}

impl LogQueue {
    fn new() -> (Self, Receiver<Vec<u8>>) {
        let (lines, queue) = sync_channel(MAX_QUEUED_LINES);
        (Self { lines, waiting: AtomicUsize::new(0), lost: AtomicU64::new(0) }, queue)
    }

    /// Writes queued lines until the process exits. If the output blocks, only this thread waits.
    fn run_writer(&self, queue: Receiver<Vec<u8>>, mut output: impl Write) {
        let mut reported = 0;
        for line in queue {
            match output.write_all(&line) {
                Ok(()) => {
                    let lost = self.lost.load(Ordering::Relaxed);
                    if lost > reported {
                        warn!(
                            lines = lost - reported,
                            "log lines were lost because the log output was blocked or full"
                        );
                        reported = lost;
                    }
                }
                Err(_) => drop(self.lost.fetch_add(1, Ordering::Relaxed)),
            }
            self.waiting.fetch_sub(1, Ordering::Release);
        }
    }

    /// Waits up to `timeout` for all queued lines to be written.
    fn drain(&self, timeout: Duration) {
        let deadline = Instant::now() + timeout;
        while self.waiting.load(Ordering::Acquire) > 0 && Instant::now() < deadline {
            thread::sleep(DRAIN_POLL_INTERVAL);
        }
    }
}

impl Write for &LogQueue {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        self.waiting.fetch_add(1, Ordering::Relaxed);
        if let Err(TrySendError::Full(_) | TrySendError::Disconnected(_)) =
            self.lines.try_send(line.to_vec())
        {
            self.waiting.fetch_sub(1, Ordering::Relaxed);
            self.lost.fetch_add(1, Ordering::Relaxed);
        }

        // Always report success, because an error would only cause another log line.
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Returns the process-wide queue to standard error. The first call starts the writer thread.
pub(crate) fn log_queue() -> io::Result<&'static LogQueue> {
    let (new, queue) = LogQueue::new();
    if LOG.set(new).is_ok() {
        let writer = move || LOG.get().map(|log| log.run_writer(queue, io::stderr()));
        thread::Builder::new().name("log".to_owned()).spawn(writer)?;
    }
    LOG.get().ok_or_else(|| io::Error::other("logging is not initialized"))
}

pub(crate) fn lost_log_lines() -> u64 {
    LOG.get().map_or(0, |log| log.lost.load(Ordering::Relaxed))
}

/// Writes the exit message after all queued log lines. Waits at most `timeout`, because the log
/// output may be blocked.
pub fn write_exit_message(text: &str, timeout: Duration) {
    // A process that has not logged anything has no queue yet.
    let Ok(mut log) = log_queue() else { return };
    // Writing to the queue never fails.
    let _ = log.write_all(text.as_bytes());
    log.drain(timeout);
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::{Sender, channel};
    use std::sync::{Arc, Mutex};

    use super::*;

    /// An output whose writes block until the test sends the result that each should return.
    struct GatedOutput(Receiver<io::Result<()>>, SharedBuffer);

    impl Write for GatedOutput {
        fn write(&mut self, line: &[u8]) -> io::Result<usize> {
            self.0.recv().unwrap()?;
            self.1.lock().unwrap().extend(line);
            Ok(line.len())
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    type SharedBuffer = Arc<Mutex<Vec<u8>>>;

    fn start_queue() -> (Arc<LogQueue>, Sender<io::Result<()>>, SharedBuffer) {
        let (log, queue) = LogQueue::new();
        let log = Arc::new(log);
        let (turns, turn) = channel();
        let read = Arc::new(Mutex::new(Vec::new()));

        let writer = Arc::clone(&log);
        let reader = GatedOutput(turn, Arc::clone(&read));
        thread::spawn(move || writer.run_writer(queue, reader));
        (log, turns, read)
    }

    #[test]
    fn blocked_log_reader_does_not_block_writers_and_losses_are_counted() {
        let (log, turns, read) = start_queue();
        for _ in 0..=MAX_QUEUED_LINES + 10 {
            (&*log).write_all(b"line\n").unwrap();
        }

        // The writer thread may already have taken one line from the queue.
        let lost = log.lost.load(Ordering::Relaxed);
        assert!((9..=11).contains(&lost), "{lost}");
        log.drain(Duration::from_millis(20));
        assert!(read.lock().unwrap().is_empty(), "it was not waited for");

        let written = MAX_QUEUED_LINES + 11 - usize::try_from(lost).unwrap();
        (0..written).for_each(|_| turns.send(Ok(())).unwrap());
        log.drain(Duration::from_secs(20));
        assert_eq!(read.lock().unwrap().len(), 5 * written);

        turns.send(Err(io::ErrorKind::BrokenPipe.into())).unwrap();
        (&*log).write_all(b"line\n").unwrap();
        log.drain(Duration::from_secs(20));
        assert_eq!(log.lost.load(Ordering::Relaxed), lost + 1);
    }
}
