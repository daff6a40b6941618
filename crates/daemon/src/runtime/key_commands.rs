//! Sends the engine a command for a key, and waits for its reply.

use std::time::Duration;

use cosigner_core::types::ChainId;
use cosigner_core::watermark::Record;
use cosigner_engine::call::CallError;
use cosigner_engine::signing::{CommandError, CommandResult, KeyCommand};
use tokio::sync::mpsc::UnboundedSender;
use tokio::sync::oneshot;
use tokio::time::timeout;

use crate::runtime::event::EngineEvent;
use crate::runtime::peer_calls::stopping;

/// After this time, a write that hangs counts as failed.
const WRITE_TIMEOUT: Duration = Duration::from_secs(5);

/// A command in the engine's queue. It takes effect even if nobody waits for the reply.
#[must_use = "the command may be refused, or its write may fail"]
pub(crate) struct QueuedCommand(oneshot::Receiver<CommandResult>);

pub(crate) fn queue(
    events: &UnboundedSender<EngineEvent>,
    chain: &ChainId,
    command: KeyCommand,
) -> QueuedCommand {
    let (reply, result) = oneshot::channel();
    // If the engine has stopped, this drops `reply`, which the receiver notices.
    let _ = events.send(EngineEvent::Command(chain.clone(), command, reply));
    QueuedCommand(result)
}

impl QueuedCommand {
    /// The record after the command, once it is on disk. A command that does not apply is
    /// [`CallError::Rejected`].
    pub(crate) async fn durable(self) -> Result<Record, CallError> {
        match timeout(WRITE_TIMEOUT, self.0).await {
            Ok(Ok(Ok(record))) => Ok(*record),
            Ok(Ok(Err(CommandError::NotWritten))) | Err(_) => {
                Err(CallError::failed(CommandError::NotWritten))
            }
            Ok(Ok(Err(refusal))) => Err(CallError::rejected(refusal)),
            Ok(Err(_)) => Err(stopping()),
        }
    }
}
