//! Removes a chain from `cosigner.toml`, and reloads. The chain's share and watermark are kept.
//!
//! Each *holder* (a cosigner that signs with the chain's key) decides for itself. It requires
//! either the operators' approvals, or that the key is *handed over*: deactivated for another
//! signer's use.

use std::time::Instant;

use tokio::task::spawn_blocking;
use tracing::info;

use super::{APPLY_TIMEOUT, ActionCall, ChainActions};
use crate::config::{ConfigError, Overrides, without_chain};
use crate::fs::replace;
use crate::home::Home;
use crate::node::control::ControlReply;
use crate::node::control::Reload;
use crate::types::{ChainId, MemberId};
use crate::watermark::KeyState;

impl ChainActions {
    /// Returns each holder with the error that kept it from removing the chain, if any.
    pub(super) async fn remove_on_all(
        &self,
        chain: &ChainId,
    ) -> Result<Vec<(MemberId, Option<String>)>, String> {
        let holders = self.snapshot(chain).await?.holders;
        let call = ActionCall::RemoveChain(chain.clone());
        let answers = self.ask::<Result<(), String>>(&holders, &call, APPLY_TIMEOUT).await;
        let mut errors: Vec<_> =
            answers.into_iter().map(|(member, answer)| (member, answer.flatten().err())).collect();

        // Remove the chain here last, because the reload ends this process.
        errors.push((self.me, self.remove(chain).await.err()));
        errors.sort();
        Ok(errors)
    }

    /// Removes the chain on this cosigner. A handed-over key signs nothing, so removing its chain
    /// needs no approvals.
    pub(super) async fn remove(&self, chain: &ChainId) -> Result<(), String> {
        // This lock also keeps two removals from editing the file at the same time.
        let _applying = self.applying.lock().await;
        let record = self.snapshot(chain).await?.record;
        let is_handed_over = record.is_some_and(|record| record.state() == KeyState::HandedOver);
        let is_approved = self.approvals().take_removal(chain, Instant::now());
        if !is_handed_over && !is_approved {
            return Err("its key is not handed over, and the removal is not approved".to_owned());
        }

        // The reload would also apply what this cosigner's operator is still editing.
        if self.reloader.has_unrequested_edits(chain).await {
            return Err("its cosigner.toml has changes that are not reloaded yet".to_owned());
        }

        let home = self.home.clone();
        let removed_chain = chain.clone();
        let edit = spawn_blocking(move || remove_from_settings(&home, &removed_chain));
        edit.await.map_err(|error| error.to_string())??;
        info!(%chain, "removed the chain from cosigner.toml");

        match self.reloader.request(Reload::Asked).await {
            ControlReply::Rejected { why: reason } => {
                Err(format!("cosigner.toml was updated, but the reload failed: {reason}"))
            }
            _ => Ok(()),
        }
    }
}

fn remove_from_settings(home: &Home, chain: &ChainId) -> Result<(), String> {
    let path = home.cosigner_toml();
    let current = home.settings_text().map_err(|error| error.to_string())?;
    let next = without_chain(&current, chain)
        .ok_or("cannot identify the chain's tables in cosigner.toml")?;

    match home.settings_in(&next, &Overrides::default()) {
        Err(ConfigError::NoChain { .. }) => Err(
            "a standalone signer cannot run without a chain. Run `cosigner chain export` if you \
             have not done so yet, then `systemctl disable --now cosigner`"
                .to_owned(),
        ),
        Err(error) => Err(error.to_string()),
        Ok(_) => {
            replace(&path, next.as_bytes()).map_err(|error| format!("{}: {error}", path.display()))
        }
    }
}
