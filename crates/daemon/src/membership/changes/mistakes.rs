//! Refuses valid membership changes that the operator cannot have meant.

use std::collections::BTreeMap;

use cosigner_core::types::{MemberId, members_and_verb};
use cosigner_engine::call::CallError;
use cosigner_engine::custody::{Change, Role};

use super::ChangeKeeper;
use super::calls::Progress;

impl ChangeKeeper {
    pub(crate) async fn check_mistakes(&self, change: &Change) -> Result<(), CallError> {
        let others = self.ask_all(None).await;
        self.check_replaced_members_are_offline(change, &others).await?;
        self.check_no_other_change(change, &others).await
    }

    /// Replacing a running cosigner while another is offline would stop signing.
    async fn check_replaced_members_are_offline(
        &self,
        change: &Change,
        others: &BTreeMap<MemberId, Progress>,
    ) -> Result<(), CallError> {
        let certificates = self.certificates();
        let replacements = change.machines.iter().filter(|machine| machine.role == Role::Replaces);
        let running: Vec<MemberId> = replacements
            .filter(|machine| !certificates.accepts(machine.member, machine.certificate))
            .map(|machine| machine.member)
            .filter(|member| others.contains_key(member))
            .collect();

        let is_needed = |member: &MemberId| {
            *member != self.context.me
                && !change.is_new(*member)
                && !change.leaving.contains(member)
        };
        let members = self.list().await?.members().keys().copied().collect::<Vec<_>>();
        let offline: Vec<MemberId> = members
            .into_iter()
            .filter(|member| is_needed(member) && !others.contains_key(member))
            .collect();

        if running.is_empty() || offline.is_empty() {
            return Ok(());
        }
        Err(CallError::Rejected(format!(
            "{} running, but {} offline. Check the member ID in --replace against `cosigner \
             status`",
            members_and_verb(&running, "is", "are"),
            members_and_verb(&offline, "is", "are"),
        )))
    }

    /// A second proposal would block `cosigner approve` for both.
    async fn check_no_other_change(
        &self,
        change: &Change,
        others: &BTreeMap<MemberId, Progress>,
    ) -> Result<(), CallError> {
        let approvals = others
            .iter()
            .filter_map(|(member, progress)| Some((*member, progress.approved.as_ref()?)));
        let approvals: Vec<(MemberId, &Change)> = approvals.collect();
        if approvals.iter().any(|(_, approved)| *approved == change) {
            return Ok(());
        }

        for (member, other) in approvals {
            // A malicious member must not be able to block its own removal.
            let is_dropped = change.leaving.contains(&member) || change.is_new(member);
            if !is_dropped
                && self.check(other).await.is_ok()
                && !self.progress(Some(other)).await.is_done
            {
                return Err(CallError::Rejected(format!(
                    "cosigner {member} has approved a different change, and only one can be \
                     pending at a time. Run `cosigner approve` to see it. To cancel it, run \
                     that command with --withdraw on cosigner {member}"
                )));
            }
        }
        Ok(())
    }
}
