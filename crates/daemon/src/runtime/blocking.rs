//! Runs the file operations of a command outside the runtime's threads.

use cosigner_engine::call::CallError;

pub(crate) async fn run_blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, CallError> + Send + 'static,
) -> Result<T, CallError> {
    tokio::task::spawn_blocking(work).await.map_err(CallError::failed)?
}
