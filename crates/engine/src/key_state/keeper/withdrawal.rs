//! Withdraws the local operator's approvals, and checks whether a cutover can still be aborted.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering;

use cosigner_core::types::ChainId;
use futures_util::future::join_all;
use serde::{Deserialize, Serialize};

use super::{KeyKeeper, is_inactive, lock};
use crate::custody::{AbortCheck, Action, BeginReplies};
use crate::key_state::Requester;
use crate::signing::ChainSnapshot;

/// The result of a withdrawal.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Withdrawal {
    pub withdrawn: Vec<Action>,
    /// The chains whose keys are inactive here, or for which the local operator had approved a
    /// state.
    pub concerned: BTreeSet<ChainId>,
    /// For each served chain, whether its old signer may resume.
    pub abort_checks: BTreeMap<ChainId, AbortCheck>,
}

impl Withdrawal {
    /// Whether the operator may have meant to abort the cutover of this chain.
    pub fn is_cutover(&self, chain: &ChainId) -> bool {
        // An operator who withdraws another kind of proposal is not aborting a finished cutover. So
        // ignore the chains whose key is already active on some cosigner.
        let is_activation = |action: &Action| matches!(action, Action::Activate(..));
        let is_other_kind = !self.withdrawn.is_empty() && !self.withdrawn.iter().any(is_activation);
        let is_active = self.abort_checks.get(chain).is_some_and(|check| !check.active.is_empty());
        self.concerned.contains(chain) && !(is_other_kind && is_active)
    }

    /// Whether the old signer of some cutover must not be started again.
    pub fn cannot_abort(&self) -> bool {
        self.abort_checks.iter().any(|(chain, check)| self.is_cutover(chain) && !check.is_safe())
    }
}

impl KeyKeeper {
    /// Whether a command has exited, or is older than a withdrawal. It must then approve nothing.
    pub(in crate::key_state) fn is_abandoned(&self, requester: &dyn Requester) -> bool {
        requester.has_ended() || requester.number() < self.withdrawn_by.load(Ordering::Relaxed)
    }

    pub(in crate::key_state) fn has_withdrawn(&self) -> bool {
        self.withdrawn_by.load(Ordering::Relaxed) > 0
    }

    /// Calls `cancel` if a withdrawal overtakes the command, before that withdrawal returns.
    pub(in crate::key_state) async fn on_withdrawal(
        &self,
        requester: &dyn Requester,
        cancel: impl FnOnce(),
    ) {
        loop {
            let mut withdrawal = lock(&self.running).subscribe();
            if !self.is_abandoned(requester) {
                // The sender outlives its receivers.
                let _ = withdrawal.changed().await;
            }
            if self.is_abandoned(requester) {
                return cancel();
            }
        }
    }

    /// Withdraws the approvals that have not taken effect here. Only then does it check whether
    /// each old signer may resume.
    pub async fn withdraw(&self, requester: &dyn Requester) -> Withdrawal {
        let mut approved = self.activations.lock().await;
        self.withdrawn_by.fetch_max(requester.number(), Ordering::Relaxed);
        let running = std::mem::take(&mut *lock(&self.running));
        running.send_replace(());
        running.closed().await;

        let chains = self.chains().await.unwrap_or_default();
        let is_active = |chain: &ChainId| chains.get(chain).is_some_and(|own| !is_inactive(own));
        let mut cutover_chains = approved.chains();
        cutover_chains.extend(self.keys.keys().filter(|chain| !is_active(chain)).cloned());
        let mut withdrawn = approved.withdraw(is_active);
        *lock(&self.open_activations) = approved.actions();
        drop(approved);

        let now = self.host.now();
        withdrawn.extend(lock(&self.proposals).withdraw(now).into_iter().map(Action::Chain));
        let renames = std::mem::take(&mut *lock(&self.renames));
        withdrawn.extend(renames.open(now).into_iter().map(Action::Rename));
        lock(&self.completions).withdraw();

        let check_abort = async |chain: &ChainId| {
            (chain.clone(), self.check_abort(chain, chains.get(chain)).await)
        };
        let abort_checks = join_all(self.keys.keys().map(check_abort)).await.into_iter().collect();
        Withdrawal { withdrawn, concerned: cutover_chains, abort_checks }
    }

    /// Asks the holders whether the chain's old signer may resume.
    async fn check_abort(&self, chain: &ChainId, own: Option<&ChainSnapshot>) -> AbortCheck {
        let mut replies = match own.filter(|own| is_inactive(own)) {
            Some(own) => self.ask_holders(chain, own).await,
            None => BeginReplies(BTreeMap::new()),
        };
        let own_reply = self.own_reply(chain.clone()).await.ok();
        replies.0.extend(own_reply.map(|reply| (self.me, reply)));
        let holders = own.into_iter().flat_map(|own| own.holders.iter().copied());
        replies.abort_check(&holders.chain([self.me]).collect())
    }
}
