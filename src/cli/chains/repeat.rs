//! Applies `custody::repeat` to a `begin` or `resume` that names no state.

use super::chain::proposal::{POLL_INTERVAL, reports};
use crate::cli::Failure;
use crate::cli::common::approval::ask_operator;
use crate::cli::common::rpc::{ChainRpc, run_requests};
use crate::cli::common::script::is_interactive;
use crate::cli::common::values::{now, parse_height};
use crate::custody::{FirstUse, Form, RepeatError, check_repeat};
use crate::home::{Home, write_first_use};
use crate::types::{ChainId, Height, KeyId, PublicKey};
use crate::watermark::{KeyState, peek};

#[derive(Debug, clap::Args)]
pub(in crate::cli) struct RepeatArgs {
    /// Without a state or height, lift only the pause, suspension or handover at this height. A
    /// script needs this if it has used the same command for the chain before
    #[arg(long, value_name = "H", value_parser = parse_height)]
    stopped_at: Option<Height>,
}

/// A command that may lift the current stop.
pub(in crate::cli) struct Occasion<'a> {
    home: &'a Home,
    chain: &'a ChainId,
    key: KeyId,
    /// `None` if the command names a state.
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
        let mut occasion = Occasion { home, chain, key: key.id(), first_use: None };
        let Some(form) = form else {
            let needless = Failure::usage("--stopped-at applies only without a state or height");
            return if self.stopped_at.is_some() { Err(needless) } else { Ok(occasion) };
        };

        let (holders, _) = reports(home, chain)?;
        let refusal = |error| format!("chain {chain}: {error}. Nothing was changed");
        match check_repeat(&holders, form, self.stopped_at.map(Height::get), now()) {
            Ok(first_use) => occasion.first_use = Some(first_use),
            Err(RepeatError::Repeated(stop)) if is_interactive() => {
                ask_operator(&format!("Chain {chain} is {stop}. Do you mean to end that?"), false)?;
            }
            Err(error @ RepeatError::SeveralStops) if is_interactive() => {
                ask_operator(&format!("Chain {chain}: {error}, or continue. Continue?"), false)?;
            }
            Err(error @ RepeatError::TooFewAnswers) => return Err(Failure::failed(refusal(error))),
            Err(error) => return Err(Failure::refused(refusal(error))),
        }
        Ok(occasion)
    }
}

impl Occasion<'_> {
    /// Call this before the command takes effect, and also if its goal already holds.
    pub(in crate::cli) fn record(&self) -> Result<(), Failure> {
        let Some(first_use) = &self.first_use else { return Ok(()) };
        write_first_use(self.home, self.chain, &self.key, first_use)
            .map_err(Failure::could_not("write to", &self.home.state()))
    }

    /// Waits for blocks without the validator's vote. Returns `None` if the key starts signing here
    /// meanwhile, because the same command on other cosigners was faster.
    pub(in crate::cli) fn wait_until_unused(
        &self,
        rpc: &ChainRpc,
    ) -> Result<Option<Height>, Failure> {
        let is_signing = || {
            let stored = peek(&self.home.watermarks(), self.chain, &self.key);
            stored.is_ok_and(|stored| stored.record.state() == KeyState::Active)
        };
        let was_signing = is_signing();
        let has_started = || !was_signing && is_signing();
        let until_started = async {
            while !has_started() {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        };

        let height = run_requests(async {
            tokio::select! {
                height = rpc.wait_until_unused() => height.map(Some),
                () = until_started => Ok(None),
            }
        });
        if has_started() { self.record().map(|()| None) } else { height }
    }
}
