//! Runs the network I/O of a remote key for the key's thread, whose calls block.

use std::panic::resume_unwind;
use std::thread;

use tokio::runtime::{Builder, Handle, Runtime};

use super::KeyFault;

/// Limits the threads for DNS lookups, which would otherwise pile up if the resolver hangs.
const MAX_LOOKUP_THREADS: usize = 4;

/// A runtime with one worker thread, for use from blocking code.
///
/// A current-thread runtime would not run between two signatures. It would not notice that the server
/// has closed a connection, or that the credentials are about to expire.
pub(super) struct BlockingRuntime {
    /// `None` only during `drop`.
    runtime: Option<Runtime>,
    handle: Handle,
}

impl BlockingRuntime {
    pub(super) fn new(thread_name: &str) -> Result<Self, KeyFault> {
        let runtime = Builder::new_multi_thread()
            .worker_threads(1)
            .max_blocking_threads(MAX_LOOKUP_THREADS)
            .thread_name(thread_name)
            .enable_all()
            .build()
            .map_err(|error| KeyFault::Other(format!("cannot start a thread: {error}")))?;
        let handle = runtime.handle().clone();
        Ok(Self { runtime: Some(runtime), handle })
    }

    /// The handle for tasks that continue between calls.
    #[cfg(feature = "awskms")]
    pub(super) const fn handle(&self) -> &Handle {
        &self.handle
    }

    /// Blocks until `future` completes. A runtime's thread must not block on another runtime, so a
    /// helper thread is used in that case.
    pub(super) fn run<F>(&self, future: F) -> Result<F::Output, KeyFault>
    where
        F: Future + Send,
        F::Output: Send,
    {
        let handle = &self.handle;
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

impl Drop for BlockingRuntime {
    fn drop(&mut self) {
        // Do not wait for the worker, because that panics if the key is dropped inside a runtime.
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}
