//! Removes a chain from `cosigner.toml`, and reloads. The chain's share and watermark are kept. If
//! the chain was renamed, its nodes pass to the new ID.
//!
//! Each cosigner that holds the key decides for itself. It requires either the operators'
//! approvals, or that the key is handed over. The last cosigner that has a chain needs only its own
//! operator's command.

use std::time::{Duration, Instant};

use futures_util::future::join_all;
use tokio::task::spawn_blocking;
use tokio::time::sleep;
use tracing::info;

use super::{APPLY_TIMEOUT, ChainActions, RemoveHere};
use crate::call::CallError;
use crate::config::{
    ConfigError, Overrides, Settings, validator_table, with_tables, without_chain,
};
use crate::fs::replace;
use crate::home::Home;
use crate::node::control::{Reload, RemoveChain};
use crate::node::runtime::peer_calls;
use crate::types::{ChainId, MemberId};
use crate::watermark::KeyState;

const RETRY_INTERVAL: Duration = Duration::from_millis(100);

impl ChainActions {
    /// Returns each holder with the error that kept it from removing the chain, if any.
    pub(in crate::node) async fn remove_on_all(
        &self,
        RemoveChain(chain): RemoveChain,
    ) -> Result<Vec<(MemberId, Option<String>)>, CallError> {
        let call = RemoveHere(chain);
        // A peer may be restarting, because the same command on another cosigner was faster.
        let started = Instant::now();
        let ask = async |member| loop {
            match self.peers.ask(member, &call).await {
                Err(CallError::NoAnswer(..) | CallError::NotReady)
                    if started.elapsed() < APPLY_TIMEOUT =>
                {
                    sleep(RETRY_INTERVAL).await;
                }
                result => break (member, result),
            }
        };
        let mut results = join_all(self.peers.others().into_iter().map(ask)).await;

        // Remove the chain here last, because the reload ends this process.
        let is_last = results.iter().all(|(_, result)| *result == Ok(Ok(())));
        results.push((self.me, self.try_to_remove(&call.0, is_last).await));
        if self.reloader.is_restarting() && !results.iter().all(|(_, result)| *result == Ok(Ok(())))
        {
            return Err(peer_calls::stopping());
        }
        results.sort_by_key(|(member, _)| *member);
        let error = |result: Result<Result<(), String>, CallError>| {
            result.map_or_else(|error| Some(error.to_string()), Result::err)
        };
        Ok(results.into_iter().map(|(member, result)| (member, error(result))).collect())
    }

    pub(in crate::node) async fn remove_here(
        &self,
        RemoveHere(chain): RemoveHere,
    ) -> Result<Result<(), String>, CallError> {
        self.try_to_remove(&chain, false).await
    }

    async fn try_to_remove(
        &self,
        chain: &ChainId,
        is_last: bool,
    ) -> Result<Result<(), String>, CallError> {
        match self.remove(chain, is_last).await {
            Err(_) if self.reloader.is_restarting() => Err(CallError::NotReady),
            result => Ok(result.map_err(|error| error.to_string())),
        }
    }

    /// Removes the chain on this cosigner. A handed-over key signs nothing, so removing its chain
    /// needs no approvals. Neither does a chain that no peer has any more (`is_last`).
    async fn remove(&self, chain: &ChainId, is_last: bool) -> Result<(), CallError> {
        // This lock also keeps two removals from editing the file at the same time.
        let _applying = self.applying.lock().await;
        let home = self.home.clone();
        let settings = spawn_blocking(move || home.settings(&Overrides::default())).await?;
        let node_tables = settings.as_ref().ok().and_then(|own| self.nodes_for_new_id(own, chain));
        let is_configured =
            !settings.is_ok_and(|settings| settings.chains.iter().all(|known| known.id != *chain));
        let is_served = peer_calls::status(&self.events).await?.snapshot.chains.contains_key(chain);
        if !is_configured && (!is_served || self.reloader.is_pending()) {
            return Ok(());
        }

        let record = self.snapshot(chain).await?.record;
        let is_handed_over = record.is_some_and(|record| record.state() == KeyState::HandedOver);
        let is_approved = self.approvals().take_removal(chain, Instant::now());
        if !is_handed_over && !is_approved && !is_last {
            return Err(CallError::rejected(
                "its key is not handed over, and the removal is not approved",
            ));
        }

        // The reload would also apply what this cosigner's operator is still editing.
        if self.reloader.has_unrequested_edits(chain).await {
            return Err(CallError::rejected(
                "its cosigner.toml has changes that are not reloaded yet",
            ));
        }

        let home = self.home.clone();
        let removed_chain = chain.clone();
        let edit = spawn_blocking(move || remove_from_settings(&home, &removed_chain, node_tables));
        edit.await??;
        info!(%chain, "removed the chain from cosigner.toml");

        match self.reloader.request(Reload::Asked).await {
            Err(reason) => Err(CallError::Rejected(format!(
                "cosigner.toml was updated, but the reload failed: {reason}"
            ))),
            Ok(_) => Ok(()),
        }
    }

    /// Returns the `[[validator]]` tables that pass the nodes of `removed` to its new ID after a
    /// rename. That is the next chain in the settings with the same key and no nodes. The nodes
    /// move only now, because a node accepts only one signer.
    fn nodes_for_new_id(&self, settings: &Settings, removed: &ChainId) -> Option<String> {
        let key = self.activations.key_id(removed)?;
        let nodes_of = |chain: &ChainId| -> Vec<_> {
            settings.validators.iter().filter(|node| node.chain == *chain).collect()
        };
        let chains = settings.chains.iter().map(|chain| &chain.id);
        let mut later = chains.skip_while(|chain| *chain != removed).skip(1);
        let new_id = later.find(|chain| {
            self.activations.key_id(chain) == Some(key) && nodes_of(chain).is_empty()
        })?;

        let tables =
            nodes_of(removed).into_iter().map(|node| validator_table(new_id, &node.address));
        Some(tables.collect::<String>()).filter(|tables| !tables.is_empty())
    }
}

fn remove_from_settings(
    home: &Home,
    chain: &ChainId,
    node_tables: Option<String>,
) -> Result<(), CallError> {
    let path = home.cosigner_toml();
    let current = home.settings_text()?;
    let next = without_chain(&current, chain)
        .ok_or_else(|| CallError::failed("cannot identify the chain's tables in cosigner.toml"))?;
    let next = node_tables.map(|tables| with_tables(&next, &tables)).unwrap_or(next);

    match home.settings_in(&next, &Overrides::default()) {
        Err(ConfigError::NoChain { .. }) => Err(CallError::rejected(
            "a standalone signer cannot run without a chain. Run `cosigner chain export` if you \
             have not done so yet, then `systemctl disable --now cosigner`",
        )),
        Err(error) => Err(error.into()),
        Ok(_) => replace(&path, next.as_bytes())
            .map_err(|error| CallError::Failed(format!("{}: {error}", path.display()))),
    }
}
