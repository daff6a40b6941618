//! Keeps a repeated or delayed `begin` or `resume` from lifting a later stop than it was meant for.
//!
//! A command may lift only the stops that were in the ledger when it started. A command line
//! without a state or height looks the same for every stop, so it is also bound to its first use.
//! For another stop, it needs `--stopped-at` or the operator's confirmation (`custody::repeat`).

use std::time::Duration;

use cosigner_core::watermark::Record;
use cosigner_core::watermark::ledger::Occasion;

use super::chain_checks::Rpc;
use super::{Result, Session};
use crate::custody::{FirstUse, Form, HolderReports, RepeatError, check_repeat};
use crate::key_state::CommandFailure::{Failed, Refused};
use crate::key_state::{Checkpoint, Prompt};

/// How often a command that is waiting for blocks looks at the other cosigners.
const WATCH_INTERVAL: Duration = Duration::from_millis(500);

/// The stops that one run of a command may lift.
pub(super) struct Scope<'s> {
    session: &'s Session<'s>,
    form: Form,
    pub(super) occasion: Occasion,
    pub(super) was_suspended: bool,
    first_use: Option<FirstUse>,
}

impl Session<'_> {
    /// The scope of a `resume` that names its height, or that approves another one.
    pub(super) async fn current_scope(&self) -> Result<Scope<'_>> {
        Ok(self.scope(Form::Resume).await?.0)
    }

    /// The scope of a command line that names no state. Refuses one that may be a repetition.
    pub(super) async fn first_use_scope(&self, form: Form) -> Result<Scope<'_>> {
        let (mut scope, holders) = self.scope(form).await?;
        let (chain, is_interactive) = (self.chain, self.request.is_interactive);
        let confirm = |question| self.confirm(Prompt::Confirm(question));
        let refusal = |error| format!("chain {chain}: {error}. Nothing was changed");

        match check_repeat(&holders, form, self.request.stopped_at, self.keeper.host.wall()) {
            Ok(first_use) => scope.first_use = Some(first_use),
            Err(RepeatError::Repeated(stop)) if is_interactive => {
                confirm(format!("Chain {chain} is {stop}. Let it sign again?")).await?;
            }
            Err(error @ RepeatError::SeveralStops) if is_interactive => {
                confirm(format!("Chain {chain}: {error}.\nContinue without a height?")).await?;
            }
            Err(error @ RepeatError::TooFewAnswers) => return Err(Failed(refusal(error))),
            Err(error) => return Err(Refused(refusal(error))),
        }
        Ok(scope)
    }

    /// The scope of a `begin --recovery`, or `None` without that flag. Refuses a `begin` that does
    /// not name the key's cluster recovery.
    pub(super) fn recovery_scope(&self, own: &Record) -> Result<Option<Scope<'_>>> {
        let refuse =
            |reason| Refused(format!("chain {}: {reason}. Nothing was changed", self.chain));
        let Some(id) = self.request.recovery_id else {
            let reason = "a cluster recovery has stopped the key, so only `cosigner begin --recovery \
                          ID` can activate it. `cosigner status` shows the command";
            return own.recovery_stop().map_or(Ok(None), |_| Err(refuse(reason)));
        };

        let named = Occasion::from_recovery_id(own, id).filter(|named| named.permits_begin(own));
        let named = named.ok_or_else(|| {
            refuse("--recovery does not name the key's current stop. See `cosigner status`")
        })?;
        let (occasion, was_suspended) = self.bind(named, false);
        let form = Form::BeginFromChain;
        Ok(Some(Scope { session: self, form, occasion, was_suspended, first_use: None }))
    }

    /// Ties the command to the current stops, unless an attempt before a restart has seen others.
    pub(super) fn bind(&self, current: Occasion, is_suspended: bool) -> (Occasion, bool) {
        let first = self.request.checkpoint.unwrap_or_default();
        let occasion = first.occasion.unwrap_or(current);
        let was_suspended = first.was_suspended || is_suspended;
        self.save(|next| *next = Checkpoint { occasion: Some(occasion), was_suspended, ..*next });
        (occasion, was_suspended)
    }

    async fn scope(&self, form: Form) -> Result<(Scope<'_>, HolderReports)> {
        // Read the record first, so that the reports show every stop in the scope.
        let mut current = Occasion::from_record(&self.keeper.record(self.chain).await?);
        let holders = self.holders().await?;
        let suspension = holders.reports().filter_map(|report| report.suspended_at).max();
        current.suspension = current.suspension.max(suspension.unwrap_or(0));

        let (occasion, was_suspended) = self.bind(current, suspension.is_some());
        Ok((Scope { session: self, form, occasion, was_suspended, first_use: None }, holders))
    }
}

impl Scope<'_> {
    /// Records the first use of the command line. Call this before the command takes effect, and
    /// also if there is nothing left to lift. Fails if the key was stopped again.
    pub(super) async fn commit(&self) -> Result<()> {
        let Session { keeper, chain, .. } = *self.session;
        self.check().await?;
        if let Some(first_use) = self.first_use {
            keeper.record_first_use(chain.clone(), first_use).await?;
        }
        Ok(())
    }

    async fn check(&self) -> Result<()> {
        let Session { keeper, chain, .. } = *self.session;
        if self.occasion.permits(self.form, &keeper.record(chain).await?) {
            return Ok(());
        }
        Err(Refused(format!(
            "chain {chain} was stopped again after this command started. Nothing was changed"
        )))
    }

    /// Waits for blocks without the validator's vote, and returns the height above which to sign.
    /// Returns `None` if the same command on other cosigners has lifted the stop first.
    pub(super) async fn wait_until_unused(
        &self,
        rpc: &Rpc,
        is_lifted: impl Fn(&HolderReports) -> bool + Sync,
    ) -> Result<Option<i64>> {
        let session = self.session;
        let is_overtaken = || async {
            self.check().await?;
            Result::Ok(is_lifted(&session.holders().await?))
        };
        let until_overtaken = async {
            while !session.is_overdue() {
                if is_overtaken().await? {
                    return Ok(());
                }
                session.sleep(WATCH_INTERVAL).await?;
            }
            Err(Failed(
                "--wait expired before the chain showed that no other signer is voting. Nothing \
                 was changed"
                    .into(),
            ))
        };

        let note = |text: String| session.note(text);
        let latest = tokio::select! {
            biased;
            latest = rpc.reader.quiet_height(&note) => Some(latest.map_err(|error| rpc.failure(error))?),
            overtaken = until_overtaken => overtaken.map(|()| None)?,
        };
        match latest {
            // Add one for the height that is being decided, and one in case the node is a block
            // behind.
            Some(latest) if !is_overtaken().await? => Ok(Some(latest.saturating_add(2))),
            _ => self.commit().await.map(|()| None),
        }
    }
}
