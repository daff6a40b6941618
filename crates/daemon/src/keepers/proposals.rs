//! Lists, withdraws and reports proposals of all kinds, by combining what each keeper holds. A
//! proposal is an action that the operators of several cosigners must approve. `custody::proposal`
//! names the kinds.

use cosigner_core::fs::shell_quote;
use cosigner_core::types::ChainId;
use cosigner_engine::call::CallError;
use cosigner_engine::custody::{Action, Goal, Pending};
use cosigner_engine::key_state::Withdrawal;
use cosigner_monitor::PendingAction;

use crate::control::Caller;
use crate::keepers::Keepers;

impl Keepers {
    /// What this cosigner's operator could approve.
    pub(crate) async fn proposals(&self) -> Result<Vec<Pending>, CallError> {
        let changes = async {
            match &self.changes {
                Some(changes) => changes.proposals().await,
                None => Vec::new(),
            }
        };
        let (activations, changes, actions) =
            tokio::join!(self.keys.proposed_activations(), changes, self.keys.proposed_actions());
        // `approve` offers the first one.
        Ok([activations, changes, actions].concat())
    }

    /// The action that has just completed without this cosigner's approval, unless a proposal is
    /// pending by now, here or on a peer.
    pub(crate) async fn missed(
        &self,
        chain: Option<ChainId>,
    ) -> Result<Option<(ChainId, Goal)>, CallError> {
        let Some(missed) = self.keys.missed_action(chain.as_ref()).await else { return Ok(None) };
        let others = self.proposals().await?.into_iter().map(|pending| pending.action);
        let mut pending = others.chain(self.keys.open_approvals()).chain(self.cluster_approvals());
        let is_pending = pending.any(|action| chain.is_none() || action.chain() == chain.as_ref());
        Ok((!is_pending).then_some(missed))
    }

    /// The unfinished membership change and reshares that this cosigner's operator has approved.
    fn cluster_approvals(&self) -> Vec<Action> {
        let change = self.changes.as_ref().and_then(|changes| changes.change());
        // A membership change includes its reshares.
        let shares = self.shares.iter().filter(|_| change.is_none());
        let reshares: Vec<_> = shares.flat_map(|shares| shares.maker.approved_reshares()).collect();

        change
            .map(Action::Membership)
            .into_iter()
            .chain(reshares.into_iter().map(Action::Reshare))
            .collect()
    }

    /// Withdraws all of this cosigner's approvals.
    pub(crate) async fn withdraw(&self, caller: &Caller<'_>) -> Result<Withdrawal, CallError> {
        let withdrawn = self.cluster_approvals();
        let mut withdrawal = self.keys.withdraw(caller).await;
        if let Some(changes) = &self.changes {
            changes.withdraw().await?;
        }
        self.shares.iter().for_each(|shares| shares.maker.clear_approvals());

        withdrawal.withdrawn.extend(withdrawn);
        Ok(withdrawal)
    }

    /// The status entries of this cosigner's approvals. A membership change reports its progress in
    /// a released field of its own.
    pub(crate) fn pending_approvals(
        &self,
        is_recovered: impl Fn(&ChainId) -> bool,
    ) -> Vec<PendingAction> {
        let entry = |action: Action| {
            let command = match action {
                Action::Membership(_) => return None,
                Action::Reshare(_) => "the same command".to_owned(),
                // `approve` names no recovery ID.
                Action::Activate(ref chain, _) if is_recovered(chain) => {
                    "the same command".to_owned()
                }
                Action::Activate(..) | Action::Chain(_) | Action::Rename(_) => {
                    format!("`cosigner approve --chain-id {}`", shell_quote(action.chain()?))
                }
            };
            Some(PendingAction {
                chain_id: action.chain().map(ToString::to_string),
                text: format!("{action} is waiting for approvals"),
                remedy: format!(
                    "run {command} on the other cosigners, or check the log if enough have. To \
                     cancel, approve with `--withdraw` on each cosigner that approved it"
                ),
            })
        };
        self.keys
            .open_approvals()
            .into_iter()
            .chain(self.cluster_approvals())
            .filter_map(entry)
            .collect()
    }
}
