//! Comments out a chain's tables in `cosigner.toml`. If it was renamed, its nodes pass to the new
//! ID.

use cosigner_core::types::ChainId;
use cosigner_engine::call::CallError;
use cosigner_engine::log::info;
use cosigner_home::Home;
use cosigner_home::config::{
    ConfigError, Overrides, Settings, validator_table, with_tables, without_chain,
};
use zeroize::Zeroizing;

use super::RunningHost;
use crate::control::Reload;

impl RunningHost {
    pub(super) async fn remove_and_reload(&self, chain: &ChainId) -> Result<(), CallError> {
        // The reload would also apply what this cosigner's operator is still editing.
        if self.reloader.has_unrequested_edits(chain).await {
            return Err(CallError::rejected(
                "its cosigner.toml has changes that are not reloaded yet",
            ));
        }

        let node_tables = self.settings().await.and_then(|own| self.nodes_for_new_id(&own, chain));
        let removed = chain.clone();
        let edit = move |home: &Home, current: &str| {
            let next = settings_without(home, current, &removed, node_tables)?;
            home.note_removed_chain(&removed).map_err(|error| {
                CallError::failed(format!("cannot record the removal: {error}"))
            })?;
            Ok(Some(next))
        };
        self.reloader.edit_settings(edit).await?;
        info!(%chain, "removed the chain from cosigner.toml");

        match self.reloader.request(Reload::Asked).await {
            // Peers see this error, and the reason may include the output of a PKCS#11 module.
            Err(_) => Err(CallError::rejected(
                "cosigner.toml was updated, but the reload failed. Run `cosigner reload` to see why",
            )),
            Ok(_) => Ok(()),
        }
    }

    /// The new ID of a renamed chain: the next chain in the settings with the same key and
    /// `first_id`, and no nodes.
    pub(super) fn successor_in<'s>(
        &self,
        settings: &'s Settings,
        old: &ChainId,
    ) -> Option<&'s ChainId> {
        let key = self.keys.get(old)?;
        let has_nodes =
            |chain: &ChainId| settings.validators.iter().any(|node| node.chain == *chain);
        let mut chains = settings.chains.iter();
        let first_id = &chains.find(|chain| chain.id == *old)?.first_id;
        let mut later = chains.filter(|chain| chain.first_id == *first_id).map(|chain| &chain.id);
        later.find(|chain| self.keys.get(chain) == Some(key) && !has_nodes(chain))
    }

    /// The `[[validator]]` tables that pass the nodes of `removed` to its new ID. The nodes move
    /// only now, because a node accepts only one signer.
    fn nodes_for_new_id(&self, settings: &Settings, removed: &ChainId) -> Option<String> {
        let new_id = self.successor_in(settings, removed)?;
        let nodes = settings.validators.iter().filter(|node| node.chain == *removed);
        let tables = nodes.map(|node| validator_table(new_id, &node.address));
        Some(tables.collect::<String>()).filter(|tables| !tables.is_empty())
    }
}

fn settings_without(
    home: &Home,
    current: &str,
    chain: &ChainId,
    node_tables: Option<String>,
) -> Result<Zeroizing<String>, CallError> {
    let next = without_chain(current, chain)
        .ok_or_else(|| CallError::failed("cannot identify the chain's tables in cosigner.toml"))?;
    let next = node_tables.map(|tables| with_tables(&next, &tables)).unwrap_or(next);

    match home.settings_in(&next, &Overrides::default()) {
        Err(ConfigError::NoChain { .. }) => Err(CallError::rejected(
            "a standalone signer cannot run without a chain. Run `cosigner chain export` if you \
             have not done so yet, then stop and disable the service",
        )),
        Err(error) => Err(error.into()),
        Ok(_) => Ok(next),
    }
}
