//! Adds a chain's key under a new chain ID, as a staged key. The old ID is removed separately.
//! `custody::rename` has the rules.

use std::time::Duration;

use cosigner_core::added_key::AddedBy;
use cosigner_core::types::Threshold;
use futures_util::future::join;

use super::{KeyKeeper, lock, required_approvals};
use crate::call::CallError;
use crate::custody::{
    ApprovedRename, Rename, RenameApprovals, RenameProgress, RenameReply, RenameReport, RenameStage,
};
use crate::key_state::RenamePlan;
use crate::key_state::calls::{ApplyRename, ReportRename};
use crate::log::{debug, info};

impl KeyKeeper {
    pub async fn approve_rename(&self, approval: ApprovedRename) -> Result<(), CallError> {
        let rename = &approval.rename;
        if self.rename_report(rename).await?.0.stage < RenameStage::Added {
            info!(chain = %rename.from, to = %rename.to, "approved a rename");
            lock(&self.renames).approve(approval, self.host.now());
        }
        Ok(())
    }

    /// The approvals to pass to the next process, because each rename reloads the cosigners.
    pub fn rename_approvals(&self) -> Vec<(ApprovedRename, Duration)> {
        lock(&self.renames).remaining(self.host.now())
    }

    pub fn restore_rename_approvals(&self, approvals: Vec<(ApprovedRename, Duration)>) {
        *lock(&self.renames) = RenameApprovals::from_remaining(approvals, self.host.now());
    }

    /// Takes the next step of renames that this cosigner has missed. The list is only a hint: each
    /// step needs the reports of a threshold of peers.
    pub async fn catch_up(&self, missed: Vec<Rename>) {
        let Ok(_running) = self.catching_up.try_lock() else { return };
        for rename in missed {
            let result = if self.keys.contains_key(&rename.to) {
                self.follow_removal(&rename).await
            } else {
                self.follow_rename(&rename).await
            };
            if let Err(error) = result {
                debug!(chain = %rename.from, %error, "cannot catch up on a rename yet");
            }
        }
    }

    async fn follow_rename(&self, rename: &Rename) -> Result<(), CallError> {
        if self.apply_rename(ApplyRename(rename.clone())).await? {
            self.host.serve_new_chains().await;
        }
        Ok(())
    }

    /// Removes the old ID once a threshold of peers serve only the new one. The old ID cannot sign
    /// without them, and would keep the nodes from the new one.
    async fn follow_removal(&self, Rename { from, to }: &Rename) -> Result<(), CallError> {
        // An operator may be adding the old ID again, one cosigner at a time. So act only if this
        // process has seen the old ID stop, or the new one begin.
        let has_begun =
            self.inactive_at_start.contains(to) && self.record(to).await?.state().is_active();
        if self.inactive_at_start.contains(from) && !has_begun {
            return Ok(());
        }

        let _applying = self.applying.lock().await;
        let needed = required_approvals(&self.chain(from).await?);
        let peers = self.host.snapshot().await?.reachable.into_values();
        let moved = peers.filter(|peer| {
            peer.state_current && peer.unserved.contains(from) && !peer.unserved.contains(to)
        });

        if moved.count() >= needed.into() && self.host.successor(from).await.as_ref() == Some(to) {
            self.stop_and_remove(from).await?;
        }
        Ok(())
    }

    /// Once the rename is agreed, has all cosigners add the new ID and reload. Returns the progress
    /// from before this step, with the step's errors.
    pub async fn advance_rename(
        &self,
        rename: Rename,
    ) -> Result<Option<RenameProgress>, CallError> {
        let mut progress = match self.rename_progress(&rename).await {
            Err(CallError::NotReady) => return Ok(None),
            progress => progress?,
        };
        if !progress.is_agreed() || progress.is_finished() {
            return Ok(Some(progress));
        }

        let _permit = self.nested_calls.acquire().await;
        let call = ApplyRename(rename.clone());
        let others = self.ask_each(progress.lacking().collect(), &call);
        let (own, others) = join(self.add_if_agreed(&rename, &progress), others).await;
        for (member, result) in others.into_iter().chain([(self.me, own)]) {
            let reply = progress.replies.iter_mut().find(|(known, _)| *known == member);
            if let (Some((_, reply)), Err(error)) = (reply, result) {
                *reply = reply_for(error);
            }
        }

        // Reload only now, because a restarting cosigner cannot report to its peers.
        self.host.serve_new_chains().await;
        Ok(Some(progress))
    }

    /// Returns whether this call has added the new ID.
    pub(super) async fn apply_rename(
        &self,
        ApplyRename(rename): ApplyRename,
    ) -> Result<bool, CallError> {
        self.add_if_agreed(&rename, &self.rename_progress(&rename).await?).await
    }

    /// `progress` must be what this cosigner has collected itself.
    async fn add_if_agreed(
        &self,
        rename: &Rename,
        progress: &RenameProgress,
    ) -> Result<bool, CallError> {
        if !progress.is_agreed() || progress.own.stage >= RenameStage::Added {
            return Ok(false);
        }

        let _applying = self.applying.lock().await;
        if !self.host.add_renamed(rename, progress.own.setup, progress.added_by()).await? {
            return Ok(false);
        }
        lock(&self.renames).remove(rename);
        info!(chain = %rename.from, to = %rename.to, "added the key under a new chain ID");
        Ok(true)
    }

    async fn rename_progress(&self, rename: &Rename) -> Result<RenameProgress, CallError> {
        let (own, threshold) = self.rename_report(rename).await?;
        let call = ReportRename(rename.clone());
        let others = self.ask_each(self.host.peers(), &call).await;

        let all = others.into_iter().chain([(self.me, Ok(own))]);
        let mut replies: Vec<_> = all
            .map(|(member, reply)| (member, reply.map_or_else(reply_for, RenameReply::Report)))
            .collect();
        replies.sort_by_key(|(member, _)| *member);
        Ok(RenameProgress { threshold: threshold.t(), own, replies })
    }

    pub(super) async fn rename_report(
        &self,
        rename: &Rename,
    ) -> Result<(RenameReport, Threshold), CallError> {
        // I8: a restored disk may have forgotten the new ID's watermark, or a reshare.
        let snapshot = self.host.snapshot().await?;
        if snapshot.recovery.is_some() || self.host.is_restarting() {
            return Err(CallError::NotReady);
        }

        // Read the approval first, because it is dropped after the settings are written.
        let approval = lock(&self.renames).get(rename, self.host.now());
        let by = AddedBy::Operator(approval.as_ref().and_then(|own| own.origin));
        let RenamePlan { is_added, threshold, setup, origin } =
            self.host.plan_rename(rename, by).await?;
        let stage = match (is_added, snapshot.chains.contains_key(&rename.to)) {
            (true, true) => RenameStage::Served,
            (true, false) => RenameStage::Added,
            // Its watermark file is still open for signing.
            (false, true) => {
                return Err(CallError::Rejected(format!(
                    "chain {} was removed from cosigner.toml, but is still being served. Run \
                     `cosigner reload` first",
                    rename.to
                )));
            }
            (false, false) if approval.is_some() => RenameStage::Approved,
            (false, false) => RenameStage::NotApproved,
        };

        let origin = origin.ok().flatten().filter(|_| stage >= RenameStage::Approved);
        Ok((RenameReport { stage, setup, origin }, threshold))
    }
}

fn reply_for(error: CallError) -> RenameReply {
    match error {
        CallError::NotReady | CallError::NoAnswer(..) => RenameReply::Unavailable,
        error => RenameReply::Refused(error.to_string()),
    }
}
