//! Removes a chain from `cosigner.toml`, and reloads. The chain's share and watermark are kept. If
//! the chain was renamed, its nodes pass to the new ID.
//!
//! Each cosigner that holds the key decides for itself. It requires the operators' approvals, or
//! that the key is handed over or removed. Once a threshold of peers no longer have the chain, its
//! own operator's command is enough.

use std::time::Duration;

use cosigner_core::types::{ChainId, MemberId};
use cosigner_core::watermark::KeyState;
use futures_util::future::join_all;

use super::{KeyKeeper, lock, required_approvals};
use crate::call::CallError;
use crate::custody::HolderReport;
use crate::key_state::calls::{APPLY_TIMEOUT, RemoveHere, ReportKey};
use crate::signing::KeyCommand;

const RETRY_INTERVAL: Duration = Duration::from_millis(100);

impl KeyKeeper {
    /// Returns each holder with the error that kept it from removing the chain, if any.
    pub async fn remove_on_all(
        &self,
        chain: ChainId,
    ) -> Result<Vec<(MemberId, Option<CallError>)>, CallError> {
        let started = self.host.now();
        // The agreement may expire during the wait for an offline peer.
        let is_agreed = lock(&self.proposals).is_removal_agreed(&chain, started);
        let call = RemoveHere(chain);

        // A peer may be restarting, because the same command on another cosigner was faster.
        // One lost call can use up the timeout, so a peer that is connected by now gets more time.
        let timeout = async |member| match self.host.snapshot().await {
            Ok(own) if own.reachable.contains_key(&member) => 2 * APPLY_TIMEOUT,
            _ => APPLY_TIMEOUT,
        };
        let ask = async |member| loop {
            match self.ask(member, &call).await {
                Err(CallError::NoAnswer(..) | CallError::NotReady)
                    if self.elapsed(started) < timeout(member).await =>
                {
                    self.host.sleep(RETRY_INTERVAL).await;
                }
                result => break (member, result),
            }
        };
        let mut results = join_all(self.host.peers().into_iter().map(ask)).await;

        // Remove the chain here last, because the reload ends this process.
        let needed = self.chain(&call.0).await.map_or(u16::MAX, |own| required_approvals(&own));
        let removed = results.iter().filter(|(_, result)| *result == Ok(Ok(()))).count();
        let is_leftover = removed >= results.len().min(needed.into());
        results.push((self.me, self.try_to_remove(&call.0, is_agreed || is_leftover).await));
        if self.host.is_restarting() && !results.iter().all(|(_, result)| *result == Ok(Ok(()))) {
            return Err(CallError::failed("this cosigner is stopping"));
        }
        results.sort_by_key(|(member, _)| *member);
        let error = |result: Result<Result<(), String>, CallError>| {
            result.map_or_else(Some, |reply| reply.err().map(CallError::Rejected))
        };
        Ok(results.into_iter().map(|(member, result)| (member, error(result))).collect())
    }

    /// Whether the `offline` cosigners, together with those whose key is still active, could be a
    /// threshold. A removed chain's threshold is unknown, but each is a majority of the holders.
    pub(in crate::key_state) async fn may_still_sign(
        &self,
        chain: &ChainId,
        offline: &[MemberId],
    ) -> Result<bool, CallError> {
        let peers = self.host.peers();
        let chains = self.host.snapshot().await?.chains;
        let counts = chains.values().map(|own| own.holders.len()).filter(|count| *count > 0);
        let holders = counts.fold(peers.len() + 1, usize::min);

        let online = peers.into_iter().filter(|member| !offline.contains(member));
        let reports = self.ask_all(online, &ReportKey(chain.clone())).await.into_values();
        let active = reports.chain(self.report(chain).await).filter(HolderReport::is_active);
        Ok(2 * (offline.len() + active.count()) > holders)
    }

    pub(super) async fn try_to_remove(
        &self,
        chain: &ChainId,
        is_permitted: bool,
    ) -> Result<Result<(), String>, CallError> {
        match self.remove(chain, is_permitted).await {
            Err(_) if self.host.is_restarting() => Err(CallError::NotReady),
            result => Ok(result.map_err(|error| error.to_string())),
        }
    }

    /// Removes the chain on this cosigner. A handed-over key signs nothing, so removing its chain
    /// needs no approvals. With `is_permitted`, the caller has decided already.
    async fn remove(&self, chain: &ChainId, is_permitted: bool) -> Result<(), CallError> {
        let _applying = self.applying.lock().await;
        let is_configured = self.host.is_configured(chain).await;
        let is_served = self.host.snapshot().await?.chains.contains_key(chain);
        if !is_configured && (!is_served || self.host.is_reload_pending()) {
            return Ok(());
        }

        let record = self.chain(chain).await?.record;
        let is_handed_over = record
            .is_some_and(|record| record.state() == KeyState::HandedOver || record.is_removed());
        let is_approved = lock(&self.proposals).take_removal(chain, self.host.now());
        if !is_handed_over && !is_approved && !is_permitted {
            return Err(CallError::rejected(
                "its key is not handed over, and the removal is not approved",
            ));
        }

        self.stop_and_remove(chain).await
    }

    /// Stores the removal's stop, and only then edits the settings. A standalone signer has nobody
    /// to tell, and may turn out to need its last chain.
    pub(super) async fn stop_and_remove(&self, chain: &ChainId) -> Result<(), CallError> {
        if !self.host.peers().is_empty() {
            let after = self.record(chain).await?.ledger().handovers.lifted;
            self.host.queue(chain, KeyCommand::Remove { after }).await?;
        }
        self.host.remove_chain(chain).await
    }
}
