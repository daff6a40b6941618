//! Waits for another process by polling until a deadline, never by a fixed sleep.

use std::thread;
use std::time::{Duration, Instant};

/// How long a test waits for something that must happen. It is far longer than anything needs,
/// because the machine may be busy, and it measures nothing.
pub const TIMEOUT: Duration = Duration::from_secs(60);

/// The delay between two polls doubles from the first to the last. Polling every few milliseconds
/// would take a fifth of a core from the processes that are being waited for.
const FIRST_INTERVAL: Duration = Duration::from_millis(10);
const MAX_INTERVAL: Duration = Duration::from_millis(80);

/// Polls until `poll` returns a value. Panics with `what` when `limit` has passed.
pub fn some<T>(
    limit: Duration,
    what: impl FnOnce() -> String,
    mut poll: impl FnMut() -> Option<T>,
) -> T {
    let start = Instant::now();
    let mut interval = FIRST_INTERVAL;
    loop {
        if let Some(found) = poll() {
            return found;
        }
        assert!(start.elapsed() < limit, "timed out after {limit:?} waiting for {}", what());
        thread::sleep(interval);
        interval = MAX_INTERVAL.min(interval * 2);
    }
}

/// Polls until `holds` is true. Panics with `what` when `limit` has passed.
pub fn until(limit: Duration, what: impl FnOnce() -> String, mut holds: impl FnMut() -> bool) {
    some(limit, what, || holds().then_some(()));
}
