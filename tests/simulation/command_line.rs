//! Sends a command to a process's keeper, and again after a restart. Mirrors
//! `cli::chains::request`.

use std::sync::{Arc, Mutex};

use async_trait::async_trait;
use cosigner::types::MemberId;
use cosigner_engine::key_state::{
    Checkpoint, CommandFailure, Conclusion, Operator, Progress, Prompt, Request, Requester,
    Withdrawal,
};
use tokio::sync::{oneshot, watch};

use super::plan::MS;
use super::tasks::WorldHandle;
use super::world::{Pid, World};

pub type Outcome = Result<Conclusion, CommandFailure>;

#[derive(Clone, Default)]
pub struct CommandLine {
    number: u64,
    checkpoint: Arc<Mutex<Checkpoint>>,
    /// The operator answers no prompt until this channel closes.
    absence: Option<watch::Receiver<()>>,
}

impl CommandLine {
    pub fn unattended(absence: watch::Receiver<()>) -> Self {
        Self { absence: Some(absence), ..Self::default() }
    }

    pub async fn run(self, handle: WorldHandle, member: MemberId, mut request: Request) -> Outcome {
        loop {
            let (line, sent, (reply, outcome)) =
                (self.clone(), request.clone(), oneshot::channel());
            handle.soon(move |world| {
                if let Some(pid) = world.process_of(member).map(|own| own.pid) {
                    world.execute(pid, line, sent, |_, outcome| drop(reply.send(outcome)));
                }
            });
            if let Ok(outcome) = outcome.await {
                return outcome;
            }

            request.checkpoint = Some(*self.checkpoint.lock().unwrap());
            handle.sleep(25 * MS).await;
        }
    }
}

impl World {
    /// Calls `then` with the outcome, unless the process ends first.
    pub fn execute(
        &mut self,
        pid: Pid,
        line: CommandLine,
        request: Request,
        then: impl FnOnce(&mut Self, Outcome) + Send + 'static,
    ) {
        self.trace.log(self.now, pid, || format!("its operator runs {:?}", request.command));
        self.stats.key_commands += 1;
        let line = CommandLine { number: self.now, ..line };
        let (keeper, handle) =
            (Arc::clone(&self.processes[&pid].keys.keeper), self.tasks.handle.clone());

        self.spawn(pid, async move {
            let outcome = keeper.execute(request, &line).await;
            let finish = move |world: &mut Self| {
                world.trace.log(world.now, pid, || format!("its operator gets {outcome:?}"));
                then(world, outcome);
            };
            handle.with(finish).await;
        });
    }

    /// Runs `approve --withdraw`.
    pub fn withdraw(
        &mut self,
        pid: Pid,
        then: impl FnOnce(&mut Self, Withdrawal) + Send + 'static,
    ) {
        let line = CommandLine { number: self.now, ..CommandLine::default() };
        let (keeper, handle) =
            (Arc::clone(&self.processes[&pid].keys.keeper), self.tasks.handle.clone());
        self.spawn(pid, async move {
            let withdrawal = keeper.withdraw(&line).await;
            handle.with(|world| then(world, withdrawal)).await;
        });
    }
}

impl Requester for CommandLine {
    fn number(&self) -> u64 {
        self.number
    }

    fn has_ended(&self) -> bool {
        false
    }
}

#[async_trait]
impl Operator for CommandLine {
    fn report(&self, progress: Progress) {
        if let Progress::Checkpoint(next) = progress {
            *self.checkpoint.lock().unwrap() = next;
        }
    }

    async fn ask(&self, prompt: Prompt) -> Option<bool> {
        if let Some(mut absence) = self.absence.clone() {
            absence.changed().await.unwrap_err();
        }
        Some(!matches!(prompt, Prompt::HasState(_)))
    }
}
