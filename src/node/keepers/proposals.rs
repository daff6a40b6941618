//! Lists, withdraws and reports proposals of all kinds, by combining what each keeper holds. A
//! proposal is an action that the operators of several cosigners must approve. `custody::proposal`
//! names the kinds.

use crate::call::CallError;
use crate::custody::{Action, Pending};
use crate::fs::shell_quote;
use crate::node::control::{Caller, Withdrawal};
use crate::node::keepers::Keepers;
use crate::ops::PendingAction;

impl Keepers {
    /// What this cosigner's operator could approve.
    pub(in crate::node) async fn proposals(&self) -> Result<Vec<Pending>, CallError> {
        let changes = async {
            match &self.changes {
                Some(changes) => changes.proposals().await,
                None => Vec::new(),
            }
        };
        let all = tokio::join!(self.begins.proposals(), changes, self.actions.proposals());
        Ok([all.0, all.1, all.2].concat())
    }

    /// What this cosigner's operator has approved, and is still unfinished.
    fn approvals(&self) -> Vec<Action> {
        let change = self.changes.as_ref().and_then(|changes| changes.change());
        // A membership change includes its reshares.
        let shares = self.shares.iter().filter(|_| change.is_none());
        let reshares: Vec<_> = shares.flat_map(|shares| shares.maker.approved_reshares()).collect();

        let mut all = self.begins.approvals();
        all.extend(change.map(Action::Membership));
        all.extend(self.actions.open());
        all.extend(reshares.into_iter().map(Action::Reshare));
        all
    }

    /// Withdraws all of this cosigner's approvals.
    pub(in crate::node) async fn withdraw(
        &self,
        caller: &Caller<'_>,
    ) -> Result<Withdrawal, CallError> {
        let mut withdrawn = self.approvals();
        self.actions.withdraw();
        let mut withdrawal = self.begins.withdraw(caller).await;
        if let Some(changes) = &self.changes {
            changes.withdraw().await?;
        }
        self.shares.iter().for_each(|shares| shares.maker.clear_approvals());

        // A key may have been activated since `approvals` was read. Only `begins` knows which
        // activations it has really withdrawn, so its list replaces those entries.
        withdrawn.retain(|action| !matches!(action, Action::Activate(..)));
        withdrawal.withdrawn.extend(withdrawn);
        Ok(withdrawal)
    }

    /// The status entries of this cosigner's approvals. A membership change reports its progress in
    /// a released field of its own.
    pub(in crate::node) fn pending_approvals(&self) -> Vec<PendingAction> {
        let entry = |action: Action| {
            let command = match action {
                Action::Membership(_) => return None,
                Action::Reshare(_) => "the same command".to_owned(),
                Action::Activate(..) | Action::Chain(_) | Action::Rename(_) => {
                    format!("`cosigner approve --chain-id {}`", shell_quote(action.chain()?))
                }
            };
            Some(PendingAction {
                chain_id: action.chain().map(ToString::to_string),
                text: format!("{action} is waiting for approvals"),
                remedy: format!(
                    "run {command} on the other cosigners. If enough have approved, check the log. \
                     To cancel, run `cosigner approve --withdraw` on each cosigner that approved it"
                ),
            })
        };
        self.approvals().into_iter().filter_map(entry).collect()
    }
}
