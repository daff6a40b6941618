//! Keeps a repeated `begin` or `resume` from lifting a later stop (a pause, suspension or handover)
//! than the one that it was meant for.
//!
//! A command line without a state or height, such as `begin --from-chain`, looks the same for every
//! stop. The cosigner therefore records the stop for which it was first used. For another stop, it
//! needs `--stopped-at` or the operator's confirmation. The rules are in `custody::repeat`.

use std::time::Duration;

use super::chain::proposal::reports;
use crate::cli::Failure;
use crate::cli::common::approval::ask_operator;
use crate::cli::common::rpc::{ChainRpc, run_requests};
use crate::cli::common::running::ask;
use crate::cli::common::script::{is_interactive, is_overdue};
use crate::cli::common::values::{now, parse_height};
use crate::custody::{FirstUse, Form, HolderReports, RepeatError, StopProgress, check_repeat};
use crate::home::Home;
use crate::node::control::{RecordFirstUse, ReportChain};
use crate::types::{ChainId, Height, KeyId, PublicKey};
use crate::watermark::peek;

/// How often a waiting command looks at the other cosigners.
const WATCH_INTERVAL: Duration = Duration::from_millis(500);

#[derive(Debug, clap::Args)]
pub(in crate::cli) struct RepeatArgs {
    /// Without a state or height, lift only the pause, suspension or handover at this height. A
    /// script needs this if it has used the same command for the chain before
    #[arg(long, value_name = "H", value_parser = parse_height)]
    stopped_at: Option<Height>,
}

/// One run of a command that is allowed to lift the current stop.
pub(in crate::cli) struct Occasion<'a> {
    home: &'a Home,
    chain: &'a ChainId,
    key: KeyId,
    /// The kind of command line, and the holders' reports when it started. `None` if it names a
    /// state.
    start: Option<(Form, HolderReports)>,
    first_use: Option<FirstUse>,
}

impl RepeatArgs {
    /// Refuses a command that may be a repetition. `form` is `None` if it names a state.
    pub(in crate::cli) fn check<'a>(
        &self,
        home: &'a Home,
        (chain, key): (&'a ChainId, &PublicKey),
        form: Option<Form>,
    ) -> Result<Occasion<'a>, Failure> {
        let mut occasion = Occasion { home, chain, key: key.id(), start: None, first_use: None };
        let Some(form) = form else {
            let needless = Failure::usage("--stopped-at applies only without a state or height");
            return if self.stopped_at.is_some() { Err(needless) } else { Ok(occasion) };
        };

        let (holders, _) = reports(home, chain)?;
        let refusal = |error| format!("chain {chain}: {error}. Nothing was changed");
        match check_repeat(&holders, form, self.stopped_at.map(Height::get), now()) {
            Ok(first_use) => occasion.first_use = Some(first_use),
            Err(RepeatError::Repeated(stop)) if is_interactive() => {
                ask_operator(&format!("Chain {chain} is {stop}. Let it sign again?"), false)?;
            }
            Err(error @ RepeatError::SeveralStops) if is_interactive() => {
                ask_operator(
                    &format!("Chain {chain}: {error}.\nContinue without a height?"),
                    false,
                )?;
            }
            Err(error @ RepeatError::TooFewAnswers) => return Err(Failure::failed(refusal(error))),
            Err(error) => return Err(Failure::refused(refusal(error))),
        }
        Ok(Occasion { start: Some((form, holders)), ..occasion })
    }
}

impl Occasion<'_> {
    /// Has the running cosigner record the stop for which this command line is used. Call this
    /// before the command takes effect, and also if there is nothing left to lift.
    pub(in crate::cli) fn record(&self) -> Result<(), Failure> {
        let Some(first_use) = self.first_use else { return Ok(()) };
        ask(self.home, &RecordFirstUse(self.chain.clone(), first_use)).map(drop)
    }

    /// Waits for blocks without the validator's vote, and returns the height above which to sign.
    /// Returns `None` if the same command on other cosigners has lifted the stop first. Fails if
    /// another stop has begun meanwhile.
    pub(in crate::cli) fn wait_until_unused(
        &self,
        rpc: &ChainRpc,
    ) -> Result<Option<Height>, Failure> {
        let is_active = || {
            let stored = peek(&self.home.watermarks(), self.chain, &self.key);
            stored.is_ok_and(|stored| stored.record.state().is_active())
        };
        let was_active = is_active();
        let progress = async || match self.progress().await? {
            StopProgress::Same if !was_active && is_active() => Ok(StopProgress::Lifted),
            progress => Ok::<_, Failure>(progress),
        };

        let until_overtaken = async {
            while !is_overdue() {
                match progress().await {
                    // The cosigner may be restarting.
                    Ok(StopProgress::Same) | Err(_) => tokio::time::sleep(WATCH_INTERVAL).await,
                    Ok(progress) => return Ok((None, progress)),
                }
            }
            Err(Failure::failed(
                "--wait expired before the chain showed that no other signer is voting. Nothing was \
                 changed",
            ))
        };
        let (height, progress) = run_requests(async {
            tokio::select! {
                height = rpc.wait_until_unused() => Ok((Some(height?), progress().await?)),
                overtaken = until_overtaken => overtaken,
            }
        })?;

        match progress {
            StopProgress::Same => Ok(height),
            // A threshold of peers is signing again, so the blocks contain their votes. Activate
            // this cosigner above their highest watermark instead.
            StopProgress::TakenBack(signed) if !is_active() => {
                Height::new(signed).map(Some).map_err(Failure::failed)
            }
            StopProgress::Lifted | StopProgress::TakenBack(_) => self.record().map(|()| None),
            StopProgress::Replaced(stop) => Err(Failure::refused(format!(
                "chain {} is now {stop}, which it was not when this command started. Nothing was \
                 changed",
                self.chain
            ))),
        }
    }

    async fn progress(&self) -> Result<StopProgress, Failure> {
        let Some((form, before)) = &self.start else { return Ok(StopProgress::Same) };
        let (home, chain) = (self.home.clone(), self.chain.clone());
        let now = tokio::task::spawn_blocking(move || ask(&home, &ReportChain(chain)));
        let now = now.await.map_err(Failure::failed)??.holders;
        Ok(StopProgress::between(before, &now, *form))
    }
}
