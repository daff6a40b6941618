//! Writes the files of a renamed chain.
//!
//! A cosigner writes the new ID's watermark, its share, `cluster.toml` and `cosigner.toml`, in that
//! order. Until the last write, a restart does not load the new ID, and an interrupted rename can
//! be repeated.

use cosigner_core::added_key::{AddedBy, Admission};
use cosigner_core::types::{ChainId, ClusterKey, KeyId, Threshold};
use cosigner_core::watermark::{Fault, Record, peek};
use cosigner_engine::call::CallError;
use cosigner_engine::custody::{LocalKeyState, Rename, ShareStore as _};
use cosigner_engine::key_state::{RenamePlan, not_served};
use cosigner_home::Home;
use cosigner_home::addition::Arrival;
use cosigner_home::config::{Overrides, commented_out_chains, copy_of_chain, with_tables};
use zeroize::Zeroizing;

use super::RunningHost;
use crate::clock::wall;
use crate::runtime::blocking::run_blocking;

pub(super) enum NewKey {
    /// The new ID's entry in the member list.
    InCluster(ClusterKey),
    Standalone(KeyId),
}

impl NewKey {
    fn id(&self) -> KeyId {
        match self {
            Self::InCluster(key) => key.public_key.id(),
            Self::Standalone(key) => *key,
        }
    }
}

impl RunningHost {
    pub(super) async fn plan(
        &self,
        rename: &Rename,
        by: AddedBy,
    ) -> Result<(RenamePlan, NewKey), CallError> {
        let is_added = self.is_added(rename).await?;
        let (key, threshold, setup) = match &self.shares {
            Some(shares) => {
                let state_of = |chain| shares.share_store().local_state(chain);
                let states = [state_of(&rename.from).await?, state_of(&rename.to).await?];
                let (key, threshold, setup) = renamed_key(states, rename, is_added)?;
                (NewKey::InCluster(key), threshold, setup)
            }
            None => (self.standalone_key(rename, is_added)?, Threshold::STANDALONE, [0; 32]),
        };

        let (home, Rename { from, to }, id) = (self.home.clone(), rename.clone(), key.id());
        let admit = move || {
            let arrival = Arrival { renamed_from: Some(&from), ..Arrival::running(&to, id, by) };
            Ok(arrival.admit(&home).map(Admission::origin).map_err(|error| error.to_string()))
        };
        let origin = run_blocking(admit).await?;
        Ok((RenamePlan { is_added, threshold, setup, origin }, key))
    }

    pub(super) async fn add_new_id(
        &self,
        rename: &Rename,
        key: NewKey,
        by: AddedBy,
    ) -> Result<(), CallError> {
        match key {
            NewKey::InCluster(key) => {
                let shares = self.shares.as_ref().ok_or(CallError::NotReady)?;
                shares.share_store().copy_key(&rename.from, key, by).await?;
            }
            NewKey::Standalone(key) => self.stage_standalone(&rename.to, key, by).await?,
        }

        let (overrides, rename) = (self.reloader.overrides(), rename.clone());
        let edit =
            move |home: &Home, text: &str| settings_after_rename(home, text, &overrides, &rename);
        self.reloader.edit_settings(edit).await.map(drop)
    }

    /// Whether `cosigner.toml` has the new ID. Fails if it cannot be added.
    async fn is_added(&self, rename: &Rename) -> Result<bool, CallError> {
        let (home, overrides, owned) =
            (self.home.clone(), self.reloader.overrides(), rename.clone());
        let edit = move || settings_after_rename(&home, &home.settings_text()?, &overrides, &owned);
        let is_added = run_blocking(edit).await?.is_none();

        // The reload would also apply what this cosigner's operator is still editing.
        if !is_added && self.reloader.has_unrequested_edits(&rename.to).await {
            return Err(CallError::rejected(
                "cosigner.toml has changes that are not reloaded yet. Run `cosigner reload` first",
            ));
        }
        Ok(is_added)
    }

    fn standalone_key(&self, rename: &Rename, is_added: bool) -> Result<NewKey, CallError> {
        let Rename { from, to } = rename;
        let key = self.key_id(to).or_else(|_| self.key_id(from))?;

        // A standalone signer knows the key of a removed chain only from its watermark.
        let has_key = |chain| peek(&self.home.watermarks(), chain, &key).is_ok();
        if is_added && !(has_key(from) && has_key(to)) {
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
    async fn stage_standalone(
        &self,
        chain: &ChainId,
        key: KeyId,
        by: AddedBy,
    ) -> Result<(), CallError> {
        let (home, watermarks, chain) = (self.home.clone(), self.watermarks.clone(), chain.clone());
        let stage = move || match peek(&home.watermarks(), &chain, &key) {
            Err(error) if matches!(error.fault, Fault::Missing) => {
                let was_removed = commented_out_chains(&home.settings_text()?).contains(&chain);
                let staged = if was_removed { Record::staged } else { Record::staged_at_genesis };
                let admission = Arrival::running(&chain, key, by).admit(&home)?;
                Ok(watermarks.create(
                    &chain,
                    &key,
                    &admission.first_record(staged(wall()), wall()),
                )?)
            }
            existing => existing.map(drop).map_err(CallError::from),
        };
        run_blocking(stage).await
    }
}

/// The `current` text of `cosigner.toml` with the new ID, or `None` if it already has it.
pub fn settings_after_rename(
    home: &Home,
    current: &str,
    overrides: &Overrides,
    Rename { from, to }: &Rename,
) -> Result<Option<Zeroizing<String>>, CallError> {
    if home.settings_in(current, &Overrides::default())?.chains.iter().any(|own| own.id == *to) {
        return Ok(None);
    }

    let table = copy_of_chain(current, from, to).ok_or_else(|| {
        CallError::Rejected(format!(
            "cosigner.toml has no chain {from}. If it was removed, restore its [[chain]] table and \
             reload. That does not activate its key"
        ))
    })?;
    let next = with_tables(current, &table);
    match home.settings_in(&next, overrides) {
        Ok(_) => Ok(Some(next)),
        Err(error) => Err(CallError::Rejected(format!("cannot add chain {to}: {error}"))),
    }
}

/// The new ID's entry in the member list, with its threshold and hash. An ID that had this key
/// before keeps its own shares.
pub fn renamed_key(
    [old, new]: [LocalKeyState; 2],
    rename: &Rename,
    is_added: bool,
) -> Result<(ClusterKey, Threshold, [u8; 32]), CallError> {
    let Rename { from, to } = rename;
    let list = &new.cluster;
    let old_key = list.keys().get(from).ok_or_else(|| not_served(from))?;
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
    let is_changing = !has_all_members || !is_settled;
    if is_changing && !is_added {
        return Err(CallError::rejected(
            "a reshare or membership change has not finished. See `cosigner status`",
        ));
    }

    let majority = || Threshold::majority(u16::try_from(list.members().len()).ok()?).ok();
    let threshold = key.threshold.or_else(majority);
    let setup = list.with_key(key.clone())?.key_hash(to);
    let (threshold, setup) = threshold.zip(setup).ok_or(CallError::NotReady)?;
    Ok((key, threshold, setup.0))
}

fn different_key_error(Rename { from, to }: &Rename) -> CallError {
    CallError::Rejected(format!("chain {to} already exists, and does not have the key of {from}"))
}
