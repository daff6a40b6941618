//! Approves and applies a pause, resume, export or removal.
//!
//! The cosigner that receives the last approval asks all holders to apply the proposal. They do not
//! trust that call: each holder collects the approvals itself. A cosigner that is offline at that
//! time learns the key's new state from its peers.

use cosigner_core::types::{ChainId, Height};
use cosigner_core::watermark::ledger::Occasion;
use futures_util::future::join;

use super::{KeyKeeper, lock};
use crate::call::CallError;
use crate::custody::{Action, ChainAction, ChainProposal, HolderReports, Pending};
use crate::key_state::calls::{ApplyProposal, OpenProposals, OpenRenames};
use crate::log::{info, warn};
use crate::signing::KeyCommand;

impl KeyKeeper {
    /// Stores the approval. If it is the last one needed, all holders apply the proposal.
    /// A resume lifts only the stops in `occasion`, which defaults to the current ones.
    pub async fn approve(
        &self,
        proposal: &ChainProposal,
        occasion: Option<Occasion>,
    ) -> Result<(), CallError> {
        let current = Occasion::from_record(&self.record(&proposal.chain).await?);
        lock(&self.proposals).approve(
            proposal.clone(),
            occasion.unwrap_or(current),
            self.host.now(),
        );
        lock(&self.completions).approve(&proposal.chain, proposal.action.into(), self.host.now());
        info!(chain = %proposal.chain, action = ?proposal.action, "approved a chain action");

        let _permit = self.nested_calls.acquire().await;
        let holders = self.reports(&proposal.chain).await?;
        if !holders.is_agreed(proposal) {
            return Ok(());
        }

        let call = ApplyProposal(proposal.clone(), holders.default_ceiling());
        self.apply_on_all(&call, &holders).await?;

        // A holder that has first applied a simultaneous command's higher ceiling now has a later
        // number than the rest. If it missed the `resume`, it would stay paused. Applying the pause
        // again gives that number to all holders.
        if proposal.action == ChainAction::Pause(None) && !holders.is_one_report_enough() {
            self.apply_on_all(&call, &holders).await?;
        }
        Ok(())
    }

    async fn apply_on_all(
        &self,
        call: &ApplyProposal,
        holders: &HolderReports,
    ) -> Result<(), CallError> {
        // A holder that has not answered would only hold up the command.
        let others = self.ask_all(holders.members(|_| true), call);
        join(self.apply(call), others).await.0
    }

    pub(super) async fn apply(
        &self,
        ApplyProposal(proposal, default_ceiling): &ApplyProposal,
    ) -> Result<(), CallError> {
        // Read the record before the approvals, so that the engine can tell if they are outdated.
        let own = self.record(&proposal.chain).await?;
        let (ledger, occasion) = (own.ledger(), Occasion::from_record(&own));

        let height = |height: i64| Height::new(height).map_err(CallError::rejected);
        let command = match proposal.action {
            ChainAction::Pause(at) => Some(KeyCommand::Pause {
                ceiling: height(at.unwrap_or(*default_ceiling))?,
                after: ledger.pauses.lifted,
            }),
            ChainAction::Resume(above) => {
                Some(KeyCommand::Unpause { above: above.map(height).transpose()?, occasion })
            }
            ChainAction::Export => Some(KeyCommand::HandOver { after: ledger.handovers.lifted }),
            // A standalone signer has nobody to tell, and may turn out to need its last chain.
            ChainAction::Remove if self.host.peers().is_empty() => None,
            // The settings are edited in a separate step, because their reload would discard the
            // approvals that peers are still collecting.
            ChainAction::Remove => Some(KeyCommand::Remove { after: ledger.handovers.lifted }),
        };

        let applying = self.applying.lock().await;
        let holders = self.reports(&proposal.chain).await?;
        if !lock(&self.proposals).take(proposal, &holders, self.host.now()) {
            return Ok(());
        }

        warn!(chain = %proposal.chain, action = ?proposal.action,
            "applying an approved chain action");
        let Some(command) = command else { return Ok(()) };
        let queued = self.host.queue(&proposal.chain, command);
        drop(applying);

        match queued.await {
            // The operator's command explains a refusal from the reports of all holders.
            Ok(_) | Err(CallError::Rejected(_)) => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// The last proposal that this process has executed for a chain.
    pub(in crate::key_state) fn last_applied(&self, chain: &ChainId) -> Option<ChainProposal> {
        lock(&self.proposals).applied(chain).cloned()
    }

    /// The proposals that are waiting for approvals on the peers.
    pub async fn proposed_actions(&self) -> Vec<Pending> {
        let (proposals, renames) = join(
            self.ask_all(self.host.peers(), &OpenProposals),
            self.ask_all(self.host.peers(), &OpenRenames),
        )
        .await;
        let proposals = proposals.into_iter().flat_map(|(member, open)| {
            open.into_iter().map(move |proposal| (member, Action::Chain(proposal)))
        });
        let renames = renames.into_iter().flat_map(|(member, open)| {
            open.into_iter().map(move |rename| (member, Action::Rename(rename)))
        });
        Pending::from_approvals(proposals.chain(renames))
    }
}
