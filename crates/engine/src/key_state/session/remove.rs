//! `chain remove`: removes a chain from the settings of all running cosigners.

use cosigner_core::fs::shell_quote;
use cosigner_core::types::members_and_verb;

use super::{Result, Session};
use crate::call::CallError;
use crate::custody::{ChainAction, HolderReport, HolderState};
use crate::key_state::CommandFailure::Failed;
use crate::key_state::Conclusion::{self, Changed, PartlyRemoved, Pending};

const MANUAL_REMOVAL: &str =
    "delete its [[chain]] and [[validator]] tables from cosigner.toml and run `cosigner reload`";

impl Session<'_> {
    pub(super) async fn remove(&self) -> Result<Conclusion> {
        let agreement = self.agree_on_removal().await;
        // The same command on another cosigner may have removed the chain here meanwhile.
        if self.keeper.host.is_configured(self.chain).await
            && let Some(waiting) = agreement?
        {
            return Ok(Pending(waiting));
        }
        self.finish_removal().await
    }

    /// Collects the approvals that the removal needs. Returns a message if some are missing.
    async fn agree_on_removal(&self) -> Result<Option<String>> {
        let (chain, before) = (self.chain, self.holders().await?);
        let is_exported = before.reports().all(|report| report.state == HolderState::HandedOver);
        let is_stopped = before.reports().all(|report| report.state == HolderState::LeftOut);
        let was_agreed = is_stopped && self.acted_before_restart();
        if is_exported || was_agreed || !self.keeper.host.is_configured(chain).await {
            return Ok(None);
        }

        // A cosigner that has removed the chain does not report on it, so it looks unreachable.
        let answers = before.reports().count();
        // Too few cosigners report on the chain to approve its removal. If only one reports, or
        // none signs with it, try without approvals. Each cosigner checks whether it may comply.
        if answers < before.threshold.into()
            && (answers == 1 || !before.reports().any(HolderReport::is_active))
        {
            return self.confirm_action(ChainAction::Remove).await.map(|()| None);
        }
        if answers < before.threshold.into() {
            return Err(Failed(format!(
                "{} not responding for chain {chain}, so too few cosigners can approve. Nothing \
                 was changed. To remove the chain manually on each cosigner, {MANUAL_REMOVAL}",
                members_and_verb(&before.unreachable(), "is", "are")
            )));
        }

        self.confirm_action(ChainAction::Remove).await?;
        let mut approved = self.approve(ChainAction::Remove, None).await?;
        Ok(if approved.wait().await? { None } else { Some(approved.waiting_message()) })
    }

    /// Has every cosigner remove the chain. Those that are offline do not make this fail, unless
    /// the chain could still sign.
    pub(super) async fn finish_removal(&self) -> Result<Conclusion> {
        let chain = self.chain;
        let results = self.keeper.remove_on_all(chain.clone()).await?.into_iter();
        let errors: Vec<_> = results.filter_map(|(member, error)| Some((member, error?))).collect();
        if errors.is_empty() {
            return Ok(Changed(format!(
                "chain {chain} was removed from all cosigners. They reload one at a time\n"
            )));
        }

        let unanswered =
            errors.iter().filter(|(_, error)| matches!(error, CallError::NoAnswer(..)));
        let offline: Vec<_> = unanswered.map(|(member, _)| *member).collect();
        if offline.len() == errors.len() && !self.keeper.may_still_sign(chain, &offline).await? {
            return Ok(PartlyRemoved(format!(
                "chain {chain} cannot sign, and was removed from all online cosigners. Each \
                 reloads as soon as the others can sign without it: see `cosigner status`\n\
                 {} offline. If a cosigner still lists the chain once it is back, \
                 run `cosigner chain remove --chain-id {}` there\n",
                members_and_verb(&offline, "is", "are"),
                shell_quote(chain)
            )));
        }

        let lines: String = errors
            .iter()
            .map(|(member, error)| format!("\n  cosigner {member}: {error}"))
            .collect();
        Err(Failed(format!(
            "some cosigners may still be serving chain {chain}:{lines}\nOn each cosigner that \
             still lists the chain, run this command again, or {MANUAL_REMOVAL}"
        )))
    }
}
