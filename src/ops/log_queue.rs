//! Writes log lines apart from all work: nothing that is done waits for whoever reads them.

use std::io::{self, Write};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::mpsc::{Receiver, SyncSender, TrySendError, sync_channel};
use std::thread;
use std::time::{Duration, Instant};

use tracing::warn;

/// Most lines that wait. Longer ones take a kilobyte.
const WAITING: usize = 4096;
/// How often the end of the process looks whether its last lines are written.
const LOOK_EVERY: Duration = Duration::from_millis(2);

/// The lines of this process on their way to its log.
static LOG: OnceLock<LogQueue> = OnceLock::new();

/// Lines that wait for one thread, which writes them.
pub(super) struct LogQueue {
    lines: SyncSender<Vec<u8>>,
    /// Lines that are not written yet.
    waiting: AtomicUsize,
    /// Lines that nobody will read: there was no room for them, or they could not be written.
    lost: AtomicU64,
}

impl LogQueue {
    fn new() -> (Self, Receiver<Vec<u8>>) {
        let (lines, queue) = sync_channel(WAITING);
        (Self { lines, waiting: AtomicUsize::new(0), lost: AtomicU64::new(0) }, queue)
    }

    /// Writes until the process ends. The reader may hang, and nothing but this thread waits for it.
    fn carry_out(&self, queue: Receiver<Vec<u8>>, mut to: impl Write) {
        let mut told = 0;
        for line in queue {
            match to.write_all(&line) {
                Ok(()) => {
                    let lost = self.lost.load(Ordering::Relaxed);
                    if lost > told {
                        warn!(
                            lines = lost - told,
                            "log lines were lost because the log output was blocked or full"
                        );
                        told = lost;
                    }
                }
                Err(_) => drop(self.lost.fetch_add(1, Ordering::Relaxed)),
            }
            self.waiting.fetch_sub(1, Ordering::Release);
        }
    }

    /// Waits until all lines are written, for so long at most.
    fn finish(&self, limit: Duration) {
        let end = Instant::now() + limit;
        while self.waiting.load(Ordering::Acquire) > 0 && Instant::now() < end {
            thread::sleep(LOOK_EVERY);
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
        // An error would be reported by one more line.
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// The log of this process, on standard error.
pub(super) fn log_queue() -> io::Result<&'static LogQueue> {
    let (new, queue) = LogQueue::new();
    if LOG.set(new).is_ok() {
        let writer = move || LOG.get().map(|log| log.carry_out(queue, io::stderr()));
        thread::Builder::new().name("log".to_owned()).spawn(writer)?;
    }
    LOG.get().ok_or_else(|| io::Error::other("logging is not initialized"))
}

pub(super) fn lost_log_lines() -> u64 {
    LOG.get().map_or(0, |log| log.lost.load(Ordering::Relaxed))
}

/// Says why this process ends, after all that it has logged. Whoever reads that may hang: this waits for so long at most.
pub fn write_last(text: &str, limit: Duration) {
    // A process that has not logged anything has no queue yet.
    let Ok(mut log) = log_queue() else { return };
    // It never fails.
    let _ = log.write_all(text.as_bytes());
    log.finish(limit);
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::{Sender, channel};
    use std::sync::{Arc, Mutex};

    use super::*;

    /// Takes lines only when it is told to, and then fails as often as it is told to.
    struct Reader(Receiver<io::Result<()>>, Read);

    impl Write for Reader {
        fn write(&mut self, line: &[u8]) -> io::Result<usize> {
            self.0.recv().unwrap()?;
            self.1.lock().unwrap().extend(line);
            Ok(line.len())
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    type Read = Arc<Mutex<Vec<u8>>>;

    fn started() -> (Arc<LogQueue>, Sender<io::Result<()>>, Read) {
        let (log, queue) = LogQueue::new();
        let (log, (turns, turn)) = (Arc::new(log), channel());
        let read = Arc::new(Mutex::new(Vec::new()));
        let (writer, reader) = (Arc::clone(&log), Reader(turn, Arc::clone(&read)));
        thread::spawn(move || writer.carry_out(queue, reader));
        (log, turns, read)
    }

    #[test]
    fn nobody_waits_for_a_reader_that_hangs_and_what_is_lost_is_counted() {
        let (log, turns, read) = started();
        for _ in 0..=WAITING + 10 {
            (&*log).write_all(b"line\n").unwrap();
        }
        // One may have left the queue already.
        let lost = log.lost.load(Ordering::Relaxed);
        assert!((9..=11).contains(&lost), "{lost}");
        log.finish(Duration::from_millis(20));
        assert!(read.lock().unwrap().is_empty(), "it was not waited for");

        let written = WAITING + 11 - usize::try_from(lost).unwrap();
        (0..written).for_each(|_| turns.send(Ok(())).unwrap());
        log.finish(Duration::from_secs(20));
        assert_eq!(read.lock().unwrap().len(), 5 * written);
        turns.send(Err(io::ErrorKind::BrokenPipe.into())).unwrap();
        (&*log).write_all(b"line\n").unwrap();
        log.finish(Duration::from_secs(20));
        assert_eq!(log.lost.load(Ordering::Relaxed), lost + 1);
    }
}
