//! Takes one command from its checks to its result: it checks the peers and the chain, asks the
//! operator, gives this cosigner's approval, and waits for the effect.
//!
//! If the cosigner restarts, the command line sends the request again. Every command can be
//! repeated, and its [`Checkpoint`] keeps it from lifting a stop that came after its first attempt.

mod begin;
mod chain_checks;
mod export;
mod pause;
mod proposal;
mod remove;
mod rename;
mod resume;
mod scope;
mod unpause;

use std::future::pending;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use cosigner_core::types::ChainId;
use futures_util::FutureExt as _;

use super::CommandFailure::{self, Failed, Refused};
use super::keeper::lock;
use super::{Checkpoint, Command, Conclusion, KeyKeeper, Operator, Progress, Prompt, Request};
use crate::custody::{ChainAction, HolderReports};
pub use begin::unresponsive_warning;

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How long a command that has read a height from the chain waits for other operators' commands,
/// which may have read a higher one at the same moment.
const AGREEMENT_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a command waits for a quorum after its cosigner has restarted.
const RECONNECT_TIMEOUT: Duration = Duration::from_secs(10);

type Result<T> = std::result::Result<T, CommandFailure>;

struct Session<'s> {
    keeper: &'s KeyKeeper,
    operator: &'s dyn Operator,
    request: &'s Request,
    chain: &'s ChainId,
    started: Instant,
    checkpoint: Mutex<Checkpoint>,
}

impl KeyKeeper {
    /// Runs a command. Do not cancel the future: it ends by itself soon after the command line
    /// does.
    pub async fn execute(&self, request: Request, operator: &dyn Operator) -> Result<Conclusion> {
        let session = Session {
            keeper: self,
            operator,
            request: &request,
            chain: &request.chain,
            started: self.host.now(),
            checkpoint: request.checkpoint.unwrap_or_default().into(),
        };

        // The next process knows nothing of a withdrawal, so the command line must.
        let cancel = || session.save(|checkpoint| checkpoint.is_cancelled = true);
        let cancellation = self.on_withdrawal(operator, cancel).then(|()| pending());
        let result = tokio::select! {
            biased;
            never = cancellation => never,
            result = session.run() => result,
        };

        match result? {
            Conclusion::Unchanged(text) if session.acted_before_restart() => {
                Ok(Conclusion::Changed(text))
            }
            conclusion => Ok(conclusion),
        }
    }
}

impl Session<'_> {
    async fn run(&self) -> Result<Conclusion> {
        if let Some(checkpoint) = self.request.checkpoint {
            // The command is older than this process, and so than each of its withdrawals.
            if checkpoint.is_cancelled || self.keeper.has_withdrawn() {
                return Err(cancelled());
            }
            self.wait_for_cluster().await?;
        }

        match &self.request.command {
            Command::Begin(start) => self.begin(start).await,
            Command::Pause(height) => self.pause(*height).await,
            Command::Resume(since) => self.resume(*since).await,
            Command::Export { shows_warnings } => self.export(*shows_warnings).await,
            Command::Remove | Command::Approve(ChainAction::Remove) => self.remove().await,
            Command::FinishRemoval => self.finish_removal().await,
            Command::Rename(to) => self.rename(to).await,
            Command::Approve(ChainAction::Pause(height)) => self.approve_pause(*height).await,
            Command::Approve(ChainAction::Resume(above)) => self.approve_unpause(*above).await,
            Command::Approve(ChainAction::Export) => self.approve_export().await,
        }
    }

    /// A cosigner that has just restarted may not have reached its peers yet.
    async fn wait_for_cluster(&self) -> Result<()> {
        while self.keeper.elapsed(self.started) < RECONNECT_TIMEOUT {
            let is_ready = match self.holders().await {
                Ok(holders) => holders.reports().count() >= holders.threshold.into(),
                Err(_) => self.keeper.chains().await.is_ok(),
            };
            if is_ready {
                break;
            }
            self.sleep(POLL_INTERVAL).await?;
        }
        Ok(())
    }

    async fn holders(&self) -> Result<HolderReports> {
        Ok(self.keeper.survey(self.chain).await?)
    }

    fn note(&self, text: impl Into<String>) {
        self.operator.report(Progress::Note(text.into()));
    }

    async fn ask(&self, prompt: Prompt) -> Result<bool> {
        self.operator.ask(prompt).await.ok_or_else(ended)
    }

    async fn confirm(&self, prompt: Prompt) -> Result<()> {
        if self.ask(prompt).await? { Ok(()) } else { Err(Refused("nothing was approved".into())) }
    }

    fn save(&self, change: impl FnOnce(&mut Checkpoint)) {
        let mut checkpoint = lock(&self.checkpoint);
        change(&mut checkpoint);
        self.operator.report(Progress::Checkpoint(*checkpoint));
    }

    /// Call this just before the command takes effect.
    fn start_acting(&self) -> Result<()> {
        self.save(|checkpoint| checkpoint.has_acted = true);
        self.check_not_cancelled()
    }

    fn check_not_cancelled(&self) -> Result<()> {
        if self.keeper.is_abandoned(self.operator) {
            return Err(cancelled());
        }
        Ok(())
    }

    fn acted_before_restart(&self) -> bool {
        self.request.checkpoint.is_some_and(|checkpoint| checkpoint.has_acted)
    }

    fn now(&self) -> Instant {
        self.keeper.host.now()
    }

    /// Fails if the command line has ended, or was cancelled before it could approve anything.
    async fn sleep(&self, duration: Duration) -> Result<()> {
        self.keeper.host.sleep(duration).await;
        match *lock(&self.checkpoint) {
            _ if self.operator.has_ended() => Err(ended()),
            Checkpoint { is_cancelled: true, has_acted: false, .. } => Err(cancelled()),
            _ => Ok(()),
        }
    }

    /// Whether `--wait` has time left.
    fn keeps_waiting(&self) -> bool {
        self.request.wait.is_some_and(|wait| self.keeper.elapsed(self.started) < wait)
    }

    fn is_overdue(&self) -> bool {
        self.request.wait.is_some() && !self.keeps_waiting()
    }

    /// Whether a wait that began at `since` is over. `--wait` can extend it beyond `minimum`.
    fn has_waited(&self, since: Instant, minimum: Duration) -> bool {
        self.keeper.elapsed(since) >= minimum && !self.keeps_waiting()
    }
}

fn cancelled() -> CommandFailure {
    Failed("the command was cancelled by `cosigner approve --withdraw`".into())
}

fn ended() -> CommandFailure {
    Failed("the command has exited".into())
}
