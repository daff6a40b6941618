//! Frees the buffers of a closed database, which may hold shares.
//!
//! sled only queues a replaced page or log buffer, on the thread that has replaced it. It is freed,
//! and thereby wiped, once that thread has used sled some more, which an idle thread never does.

use std::sync::Arc;
use std::thread::yield_now;
use std::time::{Duration, Instant};

/// A write to another database delays the freeing. If that write hangs, its thread frees the
/// buffers later.
const FREE_TIMEOUT: Duration = Duration::from_millis(100);

pub(super) struct FreeBuffersOnDrop;

impl Drop for FreeBuffersOnDrop {
    fn drop(&mut self) {
        // The queue is processed in order, so everything before this marker is freed with it.
        let marker = Arc::new(());
        let queued = Arc::downgrade(&marker);
        sled::crossbeam_pin().defer(move || drop(marker));

        let started = Instant::now();
        while queued.strong_count() > 0 && started.elapsed() < FREE_TIMEOUT {
            sled::crossbeam_pin().flush();
            yield_now();
        }
    }
}
