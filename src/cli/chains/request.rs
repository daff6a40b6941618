//! Sends a command to the running cosigner, prints its progress, and passes its prompts to the
//! operator. All decisions are made in [`cosigner_engine::key_state`].

use cosigner_daemon::control::{ControlCall, REPLY_TIMEOUT, Reload};
use cosigner_engine::call::CallError;
use cosigner_engine::custody::ChainAction;
use cosigner_engine::key_state::{Command, Conclusion, Progress, Prompt, Request};
use cosigner_home::Home;
use cosigner_home::commands::state::has_state;

use crate::cli::common::approval::{ask_operator, confirm};
use crate::cli::common::files::Output;
use crate::cli::common::running::{RestartWait, request_failure};
use crate::cli::common::script::{is_interactive, remaining_wait};
use crate::cli::common::values::parse_height;
use crate::cli::run::reload::reload;
use crate::cli::{Failure, Outcome, note};
use crate::types::Height;

/// The advice to print if the running cosigner does not finish a `begin`.
const NO_REPLY_ADVICE: &str = "The approval may still have been recorded, so run this command \
    again. Do not start the old signer unless `cosigner approve --withdraw` says that you may";

#[derive(Debug, clap::Args)]
pub(in crate::cli) struct RepeatArgs {
    /// Without a state or height, lift only the pause, suspension or handover at this height. A
    /// script needs this if it has used the same command for the chain before
    #[arg(long, value_name = "H", value_parser = parse_height)]
    stopped_at: Option<Height>,
}

impl RepeatArgs {
    pub(super) fn stopped_at(&self, names_state: bool) -> Result<Option<i64>, Failure> {
        if names_state && self.stopped_at.is_some() {
            return Err(Failure::usage("--stopped-at applies only without a state or height"));
        }
        Ok(self.stopped_at.map(Height::get))
    }
}

pub(in crate::cli) struct Client<'c> {
    pub(in crate::cli) home: &'c Home,
    /// Whether to answer the prompts without asking.
    pub(in crate::cli) yes: bool,
    /// Where an export writes its state.
    pub(in crate::cli) out: Option<&'c Output<'c>>,
}

impl<'c> Client<'c> {
    /// A script is not prompted: running the command counts as the confirmation.
    pub(in crate::cli) fn new(home: &'c Home) -> Self {
        Self { home, yes: !is_interactive(), out: None }
    }

    /// Runs a command, and prints its result.
    pub(in crate::cli) fn run(&self, request: Request) -> Result<Outcome, Failure> {
        match self.send(request)? {
            Conclusion::Unchanged(text) => Outcome::Unchanged.report(&text),
            Conclusion::Changed(text) | Conclusion::PartlyRemoved(text) => {
                Outcome::Changed.report(&text)
            }
            Conclusion::Pending(text) => Outcome::Pending.report(&text),
            Conclusion::Exported { .. } => Err(unexpected_reply()),
        }
    }

    pub(super) fn send(&self, request: Request) -> Result<Conclusion, Failure> {
        let is_removal = matches!(
            request.command,
            Command::Remove | Command::FinishRemoval | Command::Approve(ChainAction::Remove)
        );
        let conclusion = self.follow(Request { is_interactive: is_interactive(), ..request })?;

        // The removal has already requested a reload. This call waits for it to finish.
        if is_removal && matches!(conclusion, Conclusion::Changed(_)) {
            reload(self.home, Reload::Asked)?;
        }
        Ok(conclusion)
    }

    /// Sends the request again whenever the cosigner restarts, as any command can cause.
    fn follow(&self, mut request: Request) -> Result<Conclusion, Failure> {
        let mut confirmed = Vec::new();
        let mut restart = RestartWait::default();
        loop {
            request.wait = remaining_wait();
            let error = match ControlCall::send(self.home, &request) {
                Ok(mut call) => loop {
                    let checkpoint = request.checkpoint.get_or_insert_default();
                    match call.next(REPLY_TIMEOUT) {
                        Ok(Progress::Heartbeat) => {}
                        Ok(Progress::Note(text)) => note(format_args!("{text}")),
                        Ok(Progress::Checkpoint(next)) => *checkpoint = next,
                        Ok(Progress::Prompt(prompt)) => {
                            // If the answer is lost, the next read fails too.
                            let _ = call.answer(self.answer(prompt, &mut confirmed)?);
                        }
                        Ok(Progress::Finished(result)) => return Ok(result?),
                        Err(error) => break error,
                    }
                    restart = RestartWait::default();
                },
                Err(error) => error,
            };
            if !restart.wait_after(&error) {
                return Err(self.failure(&request, error));
            }
        }
    }

    /// `confirmed` keeps the operator from being asked twice.
    fn answer(&self, prompt: Prompt, confirmed: &mut Vec<Prompt>) -> Result<bool, Failure> {
        match &prompt {
            Prompt::HasState(state) => {
                let out = self.out.ok_or_else(unexpected_reply)?;
                return has_state(&out.destination(), state.as_ref());
            }
            _ if confirmed.contains(&prompt) => return Ok(true),
            Prompt::Approve(action) => confirm(self.home, action, self.yes)?,
            Prompt::Confirm(question) => ask_operator(question, self.yes)?,
        }
        confirmed.push(prompt);
        Ok(true)
    }

    fn failure(&self, request: &Request, error: CallError) -> Failure {
        let was_sent = request.checkpoint.is_some() && matches!(error, CallError::NoAnswer(..));
        let failure = request_failure(self.home, error, "Check its log");
        if was_sent && matches!(request.command, Command::Begin(_)) {
            return Failure::failed(format!("{}. {NO_REPLY_ADVICE}", failure.message));
        }
        failure
    }
}

pub(super) fn unexpected_reply() -> Failure {
    Failure::failed("the running cosigner has sent a reply that does not match this command")
}
