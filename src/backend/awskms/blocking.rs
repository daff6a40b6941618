//! Runs asynchronous calls and blocks until they end.

use std::future::Future;
use std::panic::resume_unwind;
use std::thread;

use tokio::runtime::{Builder, Handle, Runtime};

use crate::backend::KeyFault;

/// Most threads for name lookups, so that a hanging resolver does not add more and more of them.
const LOOKUP_THREADS: usize = 4;

/// A runtime with one thread of its own.
///
/// A current-thread runtime would not run between two signatures. It would not notice that KMS has
/// closed a connection, or that credentials expire.
pub(super) struct Blocking(Option<Runtime>, Handle);

impl Blocking {
    pub(super) fn new() -> Result<Self, KeyFault> {
        let runtime = Builder::new_multi_thread()
            .worker_threads(1)
            .max_blocking_threads(LOOKUP_THREADS)
            .thread_name("awskms")
            .enable_all()
            .build()
            .map_err(|error| KeyFault::Other(format!("cannot start a thread: {error}")))?;
        let handle = runtime.handle().clone();
        Ok(Self(Some(runtime), handle))
    }

    /// The handle for tasks that continue between calls.
    pub(super) const fn handle(&self) -> &Handle {
        &self.1
    }

    /// Runs `future` to its end. The thread of a runtime may not block on another runtime, so a
    /// helper thread does it there.
    pub(super) fn run<F>(&self, future: F) -> Result<F::Output, KeyFault>
    where
        F: Future + Send,
        F::Output: Send,
    {
        let Self(_, handle) = self;
        if Handle::try_current().is_err() {
            return Ok(handle.block_on(future));
        }
        thread::scope(|scope| {
            let helper = thread::Builder::new()
                .spawn_scoped(scope, || handle.block_on(future))
                .map_err(|error| KeyFault::Other(format!("cannot start a thread: {error}")))?;
            Ok(helper.join().unwrap_or_else(|panic| resume_unwind(panic)))
        })
    }
}

impl Drop for Blocking {
    fn drop(&mut self) {
        // Do not wait for the thread: that would panic if the thread of a runtime drops the key.
        if let Some(runtime) = self.0.take() {
            runtime.shutdown_background();
        }
    }
}
