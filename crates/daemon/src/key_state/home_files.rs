//! Reads and edits the home directory for the commands.

use async_trait::async_trait;
use cosigner_core::added_key::AddedBy;
use cosigner_core::fs::sync;
use cosigner_core::types::{ChainId, Threshold};
use cosigner_core::watermark::ledger::Binding;
use cosigner_core::watermark::{KeyState, Record, file_name, peek};
use cosigner_engine::call::CallError;
use cosigner_engine::custody::{Form, Rename, ShareStore as _};
use cosigner_engine::key_state::{ExportedKey, HomeFiles, RenamePlan};
use cosigner_home::config::{Overrides, Settings};
use cosigner_home::directory::SeenVotesFile;
use tokio::task::spawn_blocking;

use super::{RunningHost, legacy};
use crate::runtime::blocking::run_blocking;

impl RunningHost {
    /// The settings in the file, which may not be reloaded yet.
    pub(super) async fn settings(&self) -> Option<Settings> {
        let home = self.home.clone();
        spawn_blocking(move || home.settings(&Overrides::default()).ok()).await.ok()?
    }
}

#[async_trait]
impl HomeFiles for RunningHost {
    async fn is_configured(&self, chain: &ChainId) -> bool {
        self.settings().await.is_none_or(|own| own.chains.iter().any(|known| known.id == *chain))
    }

    async fn successor(&self, chain: &ChainId) -> Option<ChainId> {
        self.successor_in(&self.settings().await?, chain).cloned()
    }

    async fn remove_chain(&self, chain: &ChainId) -> Result<(), CallError> {
        self.remove_and_reload(chain).await
    }

    async fn exported_key(&self, chain: &ChainId) -> Option<ExportedKey> {
        let local = self.shares.as_ref()?.share_store().local_state(chain).await.ok()?;
        let key = local.cluster.keys().get(chain)?;
        let holders = local.cluster.signers();
        let majority = Threshold::majority(u16::try_from(holders.len()).ok()?).ok();
        let is_settled = local.is_settled && local.held.len() <= 1;
        let settled_setup = local.cluster.key_hash(chain).filter(|_| is_settled);

        let (home, name, id) = (self.home.clone(), chain.clone(), key.public_key.id());
        let read = spawn_blocking(move || {
            let record = peek(&home.watermarks(), &name, &id).ok()?.record;
            sync(&home.watermarks().join(file_name(&name, &id))).ok()?;
            let seen = SeenVotesFile::new(&home, &name, &id).read(Some(&record)).ok()?.highest();
            (record.state() == KeyState::HandedOver).then_some((record, seen))
        });
        let (record, seen) = read.await.ok()??;

        let (public_key, threshold) = (key.public_key.clone(), key.threshold.or(majority));
        Some(ExportedKey { public_key, record, seen, settled_setup, holders, threshold })
    }

    async fn plan_rename(&self, rename: &Rename, by: AddedBy) -> Result<RenamePlan, CallError> {
        Ok(self.plan(rename, by).await?.0)
    }

    async fn add_renamed(
        &self,
        rename: &Rename,
        setup: [u8; 32],
        by: AddedBy,
    ) -> Result<bool, CallError> {
        let (plan, key) = self.plan(rename, by).await?;
        if plan.is_added || plan.setup != setup {
            return Ok(false);
        }
        self.add_new_id(rename, key, by).await.map(|()| true)
    }

    async fn serve_new_chains(&self) {
        self.reloader.ask_all_to_serve().await;
    }

    fn is_reload_pending(&self) -> bool {
        self.reloader.is_pending()
    }

    fn is_restarting(&self) -> bool {
        self.reloader.is_restarting()
    }

    async fn legacy_first_uses(
        &self,
        chain: &ChainId,
        own: Record,
    ) -> Result<Vec<(Form, Binding)>, CallError> {
        let (home, key, chain) = (self.home.clone(), self.key_id(chain)?, chain.clone());
        run_blocking(move || Ok(legacy::read_first_uses(&home, &chain, &key, &own))).await
    }
}
