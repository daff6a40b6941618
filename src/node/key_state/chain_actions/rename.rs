//! `cosigner chain rename` in the running process: adds a chain's key under a new chain ID, as a
//! staged key. The old ID is removed separately. `custody::rename` has the rules.
//!
//! A cosigner writes the new ID's watermark, its share, `cluster.toml` and `cosigner.toml`, in that
//! order. Until the last write, a restart does not load the new ID, and an interrupted rename can
//! be repeated.

use std::sync::{MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use futures_util::StreamExt as _;
use serde::{Deserialize, Serialize};
use tokio::task::spawn_blocking;
use tracing::info;
use zeroize::Zeroizing;

use super::{ChainActions, REPORT_TIMEOUT};
use crate::call::CallError;
use crate::config::{Overrides, commented_out_chains, copy_of_chain, with_tables};
use crate::custody::{
    Rename, RenameApprovals, RenameProgress, RenameReply, RenameReport, RenameStage, Vault as _,
};
use crate::fs::replace;
use crate::home::Home;
use crate::node::clock::wall;
use crate::node::control::{AdvanceRename, ApproveRename, Changed};
use crate::node::runtime::peer_calls::{self, peer_call};
use crate::node::shares::maker::HomeVault;
use crate::types::{ChainId, ClusterKey, KeyId, Threshold};
use crate::watermark::{Fault, Record, peek};

/// A cosigner collects all reports, and then makes several synchronous writes.
const ADD_TIMEOUT: Duration = Duration::from_secs(8);

#[derive(Serialize, Deserialize)]
pub(in crate::node) struct ReportRename(Rename);
peer_call!(ReportRename: "report_rename" => RenameReport, REPORT_TIMEOUT);

#[derive(Serialize, Deserialize)]
pub(in crate::node) struct OpenRenames;
peer_call!(OpenRenames: "open_renames" => Vec<Rename>, REPORT_TIMEOUT);

/// Asks the receiver to add the new ID, if it finds the rename agreed.
#[derive(Serialize, Deserialize)]
pub(in crate::node) struct ApplyRename(Rename);
peer_call!(ApplyRename: "apply_rename" => bool, ADD_TIMEOUT);

/// What a rename means for this cosigner.
struct Plan {
    report: RenameReport,
    threshold: Threshold,
    key: NewKey,
    /// `cosigner.toml` with the new ID, or `None` if the file already has it.
    settings: Option<Zeroizing<String>>,
}

enum NewKey {
    /// The new ID's entry in the member list.
    InCluster(ClusterKey),
    Standalone(KeyId),
}

impl ChainActions {
    pub(in crate::node) async fn approve_rename(
        &self,
        ApproveRename(rename): ApproveRename,
    ) -> Result<Changed, CallError> {
        let changed = self.plan(&rename).await?.settings.is_some();
        if changed {
            info!(chain = %rename.from, to = %rename.to, "approved a rename");
            self.renames().approve(rename, Instant::now());
        }
        Ok(Changed { changed })
    }

    /// Once the rename is agreed, has all cosigners add the new ID and reload. Returns the progress
    /// from before this step, with the step's errors.
    pub(in crate::node) async fn advance_rename(
        &self,
        AdvanceRename(rename): AdvanceRename,
    ) -> Result<Option<RenameProgress>, CallError> {
        let mut progress = match self.rename_progress(&rename).await {
            Err(CallError::NotReady) => return Ok(None),
            progress => progress?,
        };
        if !progress.is_agreed() || progress.is_finished() {
            return Ok(Some(progress));
        }

        let call = ApplyRename(rename.clone());
        let others = self.peers.ask_each(progress.lacking(), &call).collect::<Vec<_>>();
        let (own, others) = tokio::join!(self.add_if_agreed(&rename, &progress), others);
        for (member, result) in others.into_iter().chain([(self.me, own)]) {
            let reply = progress.replies.iter_mut().find(|(known, _)| *known == member);
            if let (Some((_, reply)), Err(error)) = (reply, result) {
                *reply = reply_for(error);
            }
        }

        // Reload only now, because a restarting cosigner cannot report to its peers.
        self.reloader.ask_all_to_serve().await;
        Ok(Some(progress))
    }

    pub(in crate::node) async fn report_rename(
        &self,
        ReportRename(rename): ReportRename,
    ) -> Result<RenameReport, CallError> {
        Ok(self.plan(&rename).await?.report)
    }

    pub(in crate::node) async fn open_renames(
        &self,
        _: OpenRenames,
    ) -> Result<Vec<Rename>, CallError> {
        Ok(self.renames().open(Instant::now()))
    }

    /// Returns whether this call has added the new ID.
    pub(in crate::node) async fn apply_rename(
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

        // This lock also keeps a removal from editing the file at the same time.
        let _applying = self.applying.lock().await;
        let Plan { report, key, settings, .. } = self.plan(rename).await?;
        if settings.is_none() || report.setup != progress.own.setup {
            return Ok(false);
        }

        match key {
            NewKey::InCluster(key) => {
                let shares = self.shares.as_ref().ok_or(CallError::NotReady)?;
                shares.vault().copy_key(&rename.from, key).await?;
            }
            NewKey::Standalone(key) => self.stage_standalone(&rename.to, key).await?,
        }

        // Read the file again, because an import may have added a chain during the writes.
        if let Some(settings) = self.settings_after(rename).await? {
            let path = self.home.cosigner_toml();
            let write = move || {
                replace(&path, settings.as_bytes())
                    .map_err(|error| CallError::Failed(format!("{}: {error}", path.display())))
            };
            spawn_blocking(write).await??;
        }
        self.renames().remove(rename);
        info!(chain = %rename.from, to = %rename.to, "added the key under a new chain ID");
        Ok(true)
    }

    async fn rename_progress(&self, rename: &Rename) -> Result<RenameProgress, CallError> {
        let Plan { report: own, threshold, .. } = self.plan(rename).await?;
        let call = ReportRename(rename.clone());
        let others = self.peers.ask_each(self.peers.others(), &call).collect::<Vec<_>>().await;

        let all = others.into_iter().chain([(self.me, Ok(own))]);
        let mut replies: Vec<_> = all
            .map(|(member, reply)| (member, reply.map_or_else(reply_for, RenameReply::Report)))
            .collect();
        replies.sort_by_key(|(member, _)| *member);
        Ok(RenameProgress { threshold: threshold.t(), own, replies })
    }

    /// Runs every check, and writes nothing.
    async fn plan(&self, rename: &Rename) -> Result<Plan, CallError> {
        // I8: a restored disk may have forgotten the new ID's watermark, or a reshare.
        let snapshot = peer_calls::status(&self.events).await?.snapshot;
        if snapshot.recovery.is_some() || self.reloader.is_restarting() {
            return Err(CallError::NotReady);
        }

        // Read the approval first, because it is dropped after the settings are written.
        let is_approved = self.renames().open(Instant::now()).contains(rename);
        let settings = self.settings_after(rename).await?;
        let stage = match (&settings, snapshot.chains.contains_key(&rename.to)) {
            (None, true) => RenameStage::Served,
            (None, false) => RenameStage::Added,
            // Its watermark file is still open for signing.
            (Some(_), true) => {
                return Err(CallError::Rejected(format!(
                    "chain {} was removed from cosigner.toml, but is still being served. Run \
                     `cosigner reload` first",
                    rename.to
                )));
            }
            (Some(_), false) if is_approved => RenameStage::Approved,
            (Some(_), false) => RenameStage::NotApproved,
        };

        let (key, threshold, setup) = match &self.shares {
            Some(shares) => key_in_cluster(shares.vault(), rename, stage).await?,
            None => (self.standalone_key(rename, stage)?, Threshold::STANDALONE, [0; 32]),
        };
        Ok(Plan { report: RenameReport { stage, setup }, threshold, key, settings })
    }

    /// `cosigner.toml` with the new ID, or `None` if the file already has it.
    async fn settings_after(
        &self,
        rename: &Rename,
    ) -> Result<Option<Zeroizing<String>>, CallError> {
        let (home, overrides, owned) =
            (self.home.clone(), self.reloader.overrides(), rename.clone());
        let settings = spawn_blocking(move || settings_after(&home, &overrides, &owned)).await??;

        // The reload would also apply what this cosigner's operator is still editing.
        if settings.is_some() && self.reloader.has_unrequested_edits(&rename.to).await {
            return Err(CallError::rejected(
                "cosigner.toml has changes that are not reloaded yet. Run `cosigner reload` first",
            ));
        }
        Ok(settings)
    }

    fn standalone_key(&self, rename: &Rename, stage: RenameStage) -> Result<NewKey, CallError> {
        let Rename { from, to } = rename;
        let key = self.activations.key_id(to).or_else(|| self.activations.key_id(from));
        let key = key.ok_or_else(|| peer_calls::not_served(from))?;

        // A standalone signer knows the key of a removed chain only from its watermark.
        let has_key = |chain| peek(&self.home.watermarks(), chain, &key).is_ok();
        if stage >= RenameStage::Added && !(has_key(from) && has_key(to)) {
            return Err(different_key_error(rename));
        }
        Ok(NewKey::Standalone(key))
    }

    /// Creates a standalone signer's watermark for the new ID. If the ID was used before, its
    /// existing watermark is kept (I2). That watermark became inactive when the signer started
    /// without the chain.
    ///
    /// A backup has no watermark of a removed chain. After a restore, only the commented-out table
    /// in the settings shows that the ID was used before, and so must not start from height 0.
    async fn stage_standalone(&self, chain: &ChainId, key: KeyId) -> Result<(), CallError> {
        let (home, watermarks, chain) = (self.home.clone(), self.watermarks.clone(), chain.clone());
        let stage = move || match peek(&home.watermarks(), &chain, &key) {
            Err(error) if matches!(error.fault, Fault::Missing) => {
                let was_removed = commented_out_chains(&home.settings_text()?).contains(&chain);
                let staged = if was_removed { Record::staged } else { Record::staged_at_genesis };
                Ok(watermarks.create(&chain, &key, &staged(wall()))?)
            }
            existing => existing.map(drop).map_err(CallError::from),
        };
        spawn_blocking(stage).await?
    }

    pub(super) fn renames(&self) -> MutexGuard<'_, RenameApprovals> {
        self.renames.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn reply_for(error: CallError) -> RenameReply {
    match error {
        CallError::NotReady | CallError::NoAnswer(..) => RenameReply::Unavailable,
        error => RenameReply::Refused(error.to_string()),
    }
}

fn settings_after(
    home: &Home,
    overrides: &Overrides,
    Rename { from, to }: &Rename,
) -> Result<Option<Zeroizing<String>>, CallError> {
    let current = home.settings_text()?;
    if home.settings_in(&current, &Overrides::default())?.chains.iter().any(|own| own.id == *to) {
        return Ok(None);
    }

    let table = copy_of_chain(&current, from, to).ok_or_else(|| {
        CallError::Rejected(format!(
            "cosigner.toml has no chain {from}. If it was removed, restore its [[chain]] table and \
             reload. That does not activate its key"
        ))
    })?;
    let next = with_tables(&current, &table);
    match home.settings_in(&next, overrides) {
        Ok(_) => Ok(Some(next)),
        Err(error) => Err(CallError::Rejected(format!("cannot add chain {to}: {error}"))),
    }
}

/// The new ID's entry in the member list, with its threshold and hash. An ID that had this key
/// before keeps its own shares.
async fn key_in_cluster(
    vault: &HomeVault,
    rename: &Rename,
    stage: RenameStage,
) -> Result<(NewKey, Threshold, [u8; 32]), CallError> {
    let Rename { from, to } = rename;
    let (old, new) = (vault.local_state(from).await?, vault.local_state(to).await?);
    let list = &new.cluster;
    let old_key = list.keys().get(from).ok_or_else(|| peer_calls::not_served(from))?;
    let copy = || ClusterKey { chain: to.clone(), ..old_key.clone() };
    let key = list.keys().get(to).cloned().unwrap_or_else(copy);
    if key.public_key != old_key.public_key
        || key.threshold.is_some() != old_key.threshold.is_some()
    {
        return Err(different_key_error(rename));
    }

    let has_all_members =
        key.threshold.is_none() || key.verifying_shares.keys().eq(list.members().keys());
    let is_settled = [&old, &new].iter().all(|local| local.is_settled && local.held.len() <= 1);
    if stage < RenameStage::Added && !(has_all_members && is_settled) {
        return Err(CallError::rejected(
            "a reshare or membership change has not finished. See `cosigner status`",
        ));
    }

    let majority = || Threshold::majority(u16::try_from(list.members().len()).ok()?).ok();
    let threshold = key.threshold.or_else(majority);
    let setup = list.with_key(key.clone())?.key_hash(to);
    let (threshold, setup) = threshold.zip(setup).ok_or(CallError::NotReady)?;
    Ok((NewKey::InCluster(key), threshold, setup.0))
}

fn different_key_error(Rename { from, to }: &Rename) -> CallError {
    CallError::Rejected(format!("chain {to} already exists, and does not have the key of {from}"))
}
