//! Tells `approve --yes` whether an action has completed without this cosigner's approval.
//! `custody::completion` has the rules.

use std::time::Duration;

use cosigner_core::types::ChainId;
use serde::{Deserialize, Serialize};

use super::{KeyKeeper, lock};
use crate::call::CallError;
use crate::custody::{ApprovedRename, Goal, MissedAction};
use crate::key_state::calls::{ApplyRename, OpenProposals, RemoveHere};

/// How long the cosigners may take to follow an action, and to reload after it.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(8);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// What a keeper passes to the next process in a reload. Each entry has the time that it has left.
#[derive(Clone, Default, Serialize, Deserialize)]
pub struct KeeperHandoff {
    renames: Vec<(ApprovedRename, Duration)>,
    missed: Vec<(MissedAction, Duration)>,
}

impl KeyKeeper {
    pub fn handoff(&self) -> KeeperHandoff {
        let missed = lock(&self.completions).remaining(self.host.now());
        KeeperHandoff { renames: self.rename_approvals(), missed }
    }

    pub fn restore(&self, KeeperHandoff { renames, missed }: KeeperHandoff) {
        self.restore_rename_approvals(renames);
        lock(&self.completions).restore(missed, self.host.now());
    }

    /// The action that has just completed without this cosigner's approval, if its goal still
    /// holds. A peer that has gone offline since could be hiding a later proposal, so it must answer.
    pub async fn missed_action(&self, chain: Option<&ChainId>) -> Option<(ChainId, Goal)> {
        let started = self.host.now();
        while self.elapsed(started) < SETTLE_TIMEOUT {
            let is_current = self.chains().await.is_ok();
            let MissedAction { chain, goal, possible_proposers } =
                lock(&self.completions).missed(chain, self.host.now())?;
            let replies = self.ask_each(Vec::from_iter(possible_proposers), &OpenProposals).await;
            let have_all_answered = replies.iter().all(|(_, reply)| reply.is_ok());
            if is_current && have_all_answered && self.holds(&chain, &goal).await {
                return Some((chain, goal));
            }
            self.host.sleep(POLL_INTERVAL).await;
        }
        None
    }

    async fn holds(&self, chain: &ChainId, goal: &Goal) -> bool {
        match goal {
            Goal::Removed => {
                let is_active = self.record(chain).await.is_ok_and(|own| own.state().is_active());
                !is_active && !self.host.is_configured(chain).await
            }
            Goal::Renamed(to) => self.keys.contains_key(to) && self.host.is_configured(to).await,
            _ => self.reports(chain).await.is_ok_and(|holders| goal.is_shown_by(&holders, self.me)),
        }
    }

    /// A removal need not change the key's state, so it is noted here.
    pub(super) async fn remove_for_peer(
        &self,
        RemoveHere(chain): RemoveHere,
    ) -> Result<Result<(), String>, CallError> {
        let was_configured = self.host.is_configured(&chain).await;
        let result = self.try_to_remove(&chain, false).await?;
        if was_configured && result.is_ok() {
            lock(&self.completions).complete(&chain, Goal::Removed, self.host.now());
        }
        Ok(result)
    }

    /// A rename does not change the key's state, so it is noted here.
    pub(super) async fn rename_for_peer(&self, call: ApplyRename) -> Result<bool, CallError> {
        let (from, goal) = (call.0.from.clone(), Goal::Renamed(call.0.to.clone()));
        let is_approved = lock(&self.renames).get(&call.0, self.host.now()).is_some();
        let is_added = self.apply_rename(call).await?;
        if is_added && !is_approved {
            lock(&self.completions).complete(&from, goal, self.host.now());
        }
        Ok(is_added)
    }
}
