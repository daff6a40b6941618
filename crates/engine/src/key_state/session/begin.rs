//! `begin`: activates a staged or handed-over key.
//!
//! The validator can double-sign if a key is activated from an outdated state. So the old signer's
//! [state](LastSigned) is checked against the chain, confirmed by the operator, and only then
//! approved. The keeper activates the key once the approvals reach the threshold.

use std::time::Duration;

use cosigner_core::fs::shell_quote;
use cosigner_core::types::{Height, MemberId, members_and_verb, name_members};
use cosigner_core::watermark::ledger::Occasion;
use cosigner_core::watermark::{InactiveReason, Record, is_floor};

use super::chain_checks::{Options, to_height};
use super::scope::Scope;
use super::{AGREEMENT_TIMEOUT, POLL_INTERVAL, Result, Session};
use crate::custody::{Action, Form, HolderReport, HolderReports, LastSigned, StaleStateError};
use crate::key_state::CommandFailure::{Refused, Usage};
use crate::key_state::Conclusion::{self, Changed, Pending, Unchanged};
use crate::key_state::{Activation, ActivationProgress, CutoverRpc, Prompt, StartingPoint};

impl Session<'_> {
    pub(super) async fn begin(&self, start: &StartingPoint) -> Result<Conclusion> {
        // The restart has dropped the approval, so an operator may have been told that the old
        // signer can start again (I2). Continue only with an active key, which may still be below
        // the state.
        if self.acted_before_restart()
            && let pending @ Pending(_) = self.wait_until_active(Changed).await?
        {
            return Ok(pending);
        }

        let own = self.keeper.record(self.chain).await?;
        let recovery = self.recovery_scope(&own)?;
        let (last, options) = match *start {
            StartingPoint::Chain => return self.begin_from_chain(recovery).await,
            StartingPoint::Files(ref last) | StartingPoint::Proposed(ref last) => {
                (last.clone(), Options::default())
            }
            // Height 0 says that the key has never signed, so the whole chain is searched.
            StartingPoint::Height { height, may_be_far_ahead } => (
                self.floor(height)?,
                Options { must_be_unreached: height != 0, allow_far_ahead: may_be_far_ahead },
            ),
        };
        let occasion = match recovery {
            Some(scope) => {
                self.check_recovered_height(&scope, &last).await.map(|()| scope.occasion)?
            }
            None => self.bind(Occasion::from_record(&own), false).0,
        };
        let watch = self.check_unless_over(&last, options).await?;

        if matches!(start, StartingPoint::Files(_)) && may_be_own_export(&last, &own) {
            let error = StaleStateError::OwnExport;
            return Err(Usage(format!("state {} was not approved: {error}", last.hrs)));
        }
        let is_scripted =
            matches!(start, StartingPoint::Height { .. }) && !self.request.is_interactive;
        if is_scripted && may_repeat_first_activation(&last, &own) {
            return Err(Refused(format!(
                "chain {} was removed after it had been activated from this height, so this \
                 command may be a repeat. If no other signer has used the key, run it in a \
                 terminal. Nothing was changed",
                self.chain
            )));
        }

        self.confirm_activation(&last).await?;
        match self.approve_state(&last, watch, occasion).await? {
            Activation::InProgress(progress) => self.await_activation(progress, None).await,
            Activation::Unneeded { .. } => self.wait_until_active(Unchanged).await,
        }
    }

    /// Nobody knows what a recovered key has signed, or who has it. Only new blocks show that the
    /// RPC is current, and that no other signer is voting.
    async fn check_recovered_height(&self, scope: &Scope<'_>, last: &LastSigned) -> Result<()> {
        let Some(rpc) = self.rpc()? else { return Ok(()) };
        let lowest = scope.wait_until_unused(&rpc, |holders| self.is_active_here(holders)).await?;
        match lowest.filter(|lowest| last.hrs.height.get() < *lowest) {
            Some(lowest) => Err(Refused(format!(
                "the key may have signed up to height {lowest}. Use --from-chain, or a greater \
                 --state-height. Nothing was changed"
            ))),
            None => Ok(()),
        }
    }

    /// Each operator's command reads its own height from the chain. All of them switch to the
    /// highest, so that their approvals match.
    async fn begin_from_chain(&self, recovery: Option<Scope<'_>>) -> Result<Conclusion> {
        let no_rpc = || Usage("--from-chain needs --rpc URL, or `rpc` in cosigner.toml".into());
        let rpc = self.rpc()?.ok_or_else(no_rpc)?;
        let scope = match recovery {
            Some(scope) => scope,
            None => self.first_use_scope(Form::BeginFromChain).await?,
        };
        if self.active_record().await.is_some() {
            scope.commit().await?;
            return self.wait_until_active(Unchanged).await;
        }

        let is_lifted = |holders: &HolderReports| self.is_active_here(holders);
        let Some(height) = scope.wait_until_unused(&rpc, is_lifted).await? else {
            return self.wait_until_active(Changed).await;
        };
        let floor = self.floor(height)?;
        let mut last = self.higher_floor(&floor).await.unwrap_or(floor);
        let mut watch = self.check_unless_over(&last, Options::default()).await?;
        self.confirm_activation(&last).await?;
        scope.commit().await?;

        loop {
            let failure = match self.approve_state(&last, watch, scope.occasion).await {
                Ok(Activation::InProgress(progress)) => {
                    return self.await_activation(progress, Some(scope.occasion)).await;
                }
                Ok(Activation::Unneeded { .. }) => return self.wait_until_active(Unchanged).await,
                Err(failure) => failure,
            };
            last = match self.higher_floor(&last).await {
                Some(higher) => higher,
                // The peers have activated the key at a lower height. That counts as success,
                // because a height from the chain is not a signature that the watermark must cover.
                None if self.active_record().await.is_some() => {
                    return self.wait_until_active(Changed).await;
                }
                None => return Err(failure),
            };
            watch = self.check_unless_over(&last, Options::default()).await?;
        }
    }

    fn floor(&self, height: i64) -> Result<LastSigned> {
        let height = if height == 0 { Height::GENESIS } else { to_height(height)? };
        let floor = Record::floor(height, self.keeper.host.wall());
        let last = floor.mark().map(|mark| LastSigned::from_mark(self.chain, mark));
        last.ok_or_else(|| Usage(format!("{height} is not a valid height")))
    }

    /// A height above `last` that another operator has approved.
    async fn higher_floor(&self, last: &LastSigned) -> Option<LastSigned> {
        let proposed = self.keeper.proposed_activation(self.chain).await?.last;
        (is_floor(proposed.hrs) && proposed.hrs > last.hrs).then_some(proposed)
    }

    /// Checks the state against the chain, unless the later votes there are the cluster's own.
    async fn check_unless_over(
        &self,
        last: &LastSigned,
        options: Options,
    ) -> Result<Option<CutoverRpc>> {
        let is_over = || async {
            self.is_active_above(last).await
                || self.holders().await.is_ok_and(|holders| {
                    holders.has_active_quorum() && holders.highest() >= Some(last.hrs)
                })
        };
        if self.request.rpc.is_some() && is_over().await {
            return Ok(None);
        }
        match self.check_state(last.hrs, options).await {
            Err(_) if is_over().await => Ok(None),
            result => result,
        }
    }

    async fn confirm_activation(&self, last: &LastSigned) -> Result<()> {
        if self.is_active_above(last).await {
            return Ok(());
        }
        self.warn_of_ceiling().await;
        self.confirm(Prompt::Approve(Action::Activate(self.chain.clone(), last.clone()))).await
    }

    async fn approve_state(
        &self,
        last: &LastSigned,
        watch: Option<CutoverRpc>,
        occasion: Occasion,
    ) -> Result<Activation> {
        // The keeper decides whether an abandoned command still counts.
        self.save(|checkpoint| checkpoint.has_acted = true);
        self.keeper.watch_cutover(self.chain, watch)?;

        let (chain, occasion) = (self.chain.clone(), Some(occasion));
        Ok(self.keeper.approve_activation(chain, last.clone(), occasion, self.operator).await?)
    }

    /// Reports whether the key is active or needs more approvals. `from_chain` has the stops that
    /// `--from-chain` may lift.
    async fn await_activation(
        &self,
        progress: ActivationProgress,
        from_chain: Option<Occasion>,
    ) -> Result<Conclusion> {
        if progress.is_late() {
            return conclude_late_state(progress);
        }
        let ActivationProgress { chain, mut last, by, needed, unresponsive, .. } = progress;
        let missing = usize::from(needed).saturating_sub(by.len());

        // Wait briefly if the approvals are complete, or if other operators may be running
        // `--from-chain` at the same moment.
        let is_imminent = missing == 0 || from_chain.is_some();
        let minimum = if is_imminent { AGREEMENT_TIMEOUT } else { Duration::ZERO };
        let (since, mut is_active) = (self.now(), false);
        while !self.has_waited(since, minimum) {
            is_active = self.is_activation_complete().await?;
            if is_active {
                break;
            }
            if let Some(occasion) = from_chain
                && let Some(higher) = self.higher_floor(&last).await
            {
                let watch = self.check_unless_over(&higher, Options::default()).await?;
                // If a still higher height arrives meanwhile, the next round approves that one.
                if self.approve_state(&higher, watch, occasion).await.is_ok() {
                    last = higher;
                }
            }
            self.sleep(POLL_INTERVAL).await?;
        }

        if let Some(warning) = unresponsive_warning(&unresponsive) {
            self.note(warning);
        }
        let subject = format!("the key of chain {chain}");
        let approve =
            if self.request.recovery_id.is_some() { "this command" } else { "`cosigner approve`" };
        let text = match missing {
            _ if is_active => {
                format!("approved, and {subject} is active. Start the node if it is not running\n")
            }
            0 => format!(
                "approved, and {subject} is being activated. Start the node if it is not running\n"
            ),
            1 => format!("approved. To activate {subject}, run {approve} on one more cosigner\n"),
            more => {
                format!("approved. To activate {subject}, run {approve} on {more} more cosigners\n")
            }
        };
        Ok(if is_active { Changed(text) } else { Pending(text) })
    }

    /// Concludes a command that has nothing left to approve.
    async fn wait_until_active(&self, done: fn(String) -> Conclusion) -> Result<Conclusion> {
        let since = self.now();
        while !self.is_activation_complete().await? {
            if self.has_waited(since, AGREEMENT_TIMEOUT) {
                return Ok(Pending(
                    "the key is already activated on this cosigner, but too few cosigners confirm \
                     that they can sign with it. See `cosigner status`\n"
                        .into(),
                ));
            }
            self.sleep(POLL_INTERVAL).await?;
        }
        Ok(done("the key is already active on this cosigner\n".into()))
    }

    /// Whether the key is active here and on a threshold of cosigners. Fails if this cosigner's
    /// approval is gone.
    async fn is_activation_complete(&self) -> Result<bool> {
        let holders = self.holders().await?;
        let has_no_approval = |report: &HolderReport| {
            !report.is_active() && !report.may_begin && !report.is_activating
        };
        if holders.members(has_no_approval).contains(&self.keeper.me) {
            return Err(Refused(
                "the approval was withdrawn or lost before the key became active. The cosigner \
                 withdraws it if the old signer votes again. See its log"
                    .into(),
            ));
        }
        Ok(self.is_active_here(&holders) && holders.has_active_quorum())
    }

    fn is_active_here(&self, holders: &HolderReports) -> bool {
        holders.members(HolderReport::is_active).contains(&self.keeper.me)
    }

    async fn is_active_above(&self, last: &LastSigned) -> bool {
        self.active_record().await.is_some_and(|own| own.hrs() >= Some(last.hrs))
    }

    async fn active_record(&self) -> Option<Record> {
        self.keeper.record(self.chain).await.ok().filter(|own| own.state().is_active())
    }

    /// Activating a key does not remove a ceiling that was set before its handover or suspension.
    pub(super) async fn warn_of_ceiling(&self) {
        let chain = self.chain;
        let own = self.keeper.record(chain).await.ok();
        if let Some(ceiling) = own.and_then(|own| own.configured_ceiling()) {
            self.note(format!(
                "WARNING: chain {chain} has a ceiling of {ceiling}, so votes above that height \
                 will be denied. To remove it, run `cosigner resume --chain-id {quoted_chain}` \
                 once the key is active",
                quoted_chain = shell_quote(&chain)
            ));
        }
    }
}

/// A key that is removed before its first vote looks staged again, so its watermark cannot show
/// that a height was used before.
fn may_repeat_first_activation(last: &LastSigned, own: &Record) -> bool {
    let handovers = own.ledger().handovers;
    let is_removed =
        handovers.lifted > 0 && own.ledger().inactive_since() > Some(handovers.approved);
    own.is_staged() && is_removed && own.hrs() >= Some(last.hrs)
}

/// Whether a state file only repeats the floor at which this cosigner was handed over.
fn may_be_own_export(last: &LastSigned, own: &Record) -> bool {
    own.inactive_reason() == Some(InactiveReason::HandedOver)
        && is_floor(last.hrs)
        && own.hrs() == Some(last.hrs)
}

/// Reports a state that was submitted after the key had been activated from an earlier one. Fails
/// as long as a peer may still have the earlier watermark.
fn conclude_late_state(progress: ActivationProgress) -> Result<Conclusion> {
    let ActivationProgress { chain, last, unresponsive, mut below, is_raised, .. } = progress;
    let text = format!(
        "chain {chain} was already activated from an earlier state. This cosigner no longer signs \
         anything before {}\n",
        last.hrs
    );

    // `below` lists the active peers whose watermark does not cover this state. An unresponsive
    // peer may be one of them.
    below.extend(unresponsive);
    below.sort_unstable();
    if below.is_empty() {
        return Ok(if is_raised { Changed(text) } else { Unchanged(text) });
    }
    Err(Refused(format!(
        "{text}{} can still double-sign at heights that the old signer has signed. Stop the node, \
         then run `cosigner begin` with this state there too",
        name_members(&below)
    )))
}

pub fn unresponsive_warning(unresponsive: &[MemberId]) -> Option<String> {
    (!unresponsive.is_empty()).then(|| {
        format!(
            "WARNING: {} not responding. If a later state was submitted there, this state is \
             outdated",
            members_and_verb(unresponsive, "is", "are")
        )
    })
}
