//! The engine, threads and timer that the share store uses. The simulation supplies its own.

use std::time::Duration;

use async_trait::async_trait;
use cosigner_core::types::ChainId;
use cosigner_core::watermark::Record;
use cosigner_engine::call::CallError;
use cosigner_engine::signing::{Input, KeyCommand, Snapshot};
use tokio::sync::mpsc::UnboundedSender;
use tokio::sync::oneshot;

use crate::runtime::event::EngineEvent;
use crate::runtime::key_commands::queue;
use crate::runtime::peer_calls::{status, stopping};

#[async_trait]
pub trait ShareHost: Send + Sync {
    async fn snapshot(&self) -> Result<Snapshot, CallError>;

    /// Returns once the engine has handled the input.
    async fn apply(&self, input: Input) -> Result<(), CallError>;

    /// Returns the record after the command, once it is on disk.
    async fn execute(&self, chain: &ChainId, command: KeyCommand) -> Result<Record, CallError>;

    /// Counts a change on disk and in the boot record, so that a copy of the home directory from
    /// before the change has to run state recovery (I8).
    async fn count_change(&self) -> Result<(), CallError>;

    fn spawn_blocking(&self, work: Box<dyn FnOnce() + Send>);

    async fn sleep(&self, duration: Duration);
}

#[async_trait]
impl ShareHost for UnboundedSender<EngineEvent> {
    async fn snapshot(&self) -> Result<Snapshot, CallError> {
        Ok(status(self).await?.snapshot)
    }

    async fn apply(&self, input: Input) -> Result<(), CallError> {
        self.send(EngineEvent::Input(input)).map_err(|_| stopping())?;
        // The engine handles events in order, so its answer shows that it has handled the input.
        status(self).await.map(drop)
    }

    async fn execute(&self, chain: &ChainId, command: KeyCommand) -> Result<Record, CallError> {
        queue(self, chain, command).durable().await
    }

    async fn count_change(&self) -> Result<(), CallError> {
        let (counted, done) = oneshot::channel();
        self.send(EngineEvent::CountHomeChange(counted)).map_err(|_| stopping())?;
        let reason = "the cosigner could not record the change on its disk. Check its log";
        done.await.map_err(|_| CallError::failed(reason))
    }

    fn spawn_blocking(&self, work: Box<dyn FnOnce() + Send>) {
        tokio::task::spawn_blocking(work);
    }

    async fn sleep(&self, duration: Duration) {
        tokio::time::sleep(duration).await;
    }
}
