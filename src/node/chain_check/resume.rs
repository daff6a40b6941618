//! `cosigner resume` in the running process: resumes a suspended key on all cosigners that hold it.
//! The chain check suspends a key when a block has a vote from it that the cosigners did not sign.
//!
//! One operator's request is enough, because it lifts only a suspension by the chain check. It
//! activates no key that is staged or handed over, and the check continues above the new watermark.

use std::collections::BTreeMap;

use tracing::warn;

use super::calls::ResumeKey;
use super::{ChainChecker, WatchedChain};
use crate::call::CallError;
use crate::node::control::{KeyReport, KeyReports, Resume};
use crate::node::runtime::key_commands::queue;
use crate::node::runtime::peer_calls::not_served;
use crate::signing::{CommandError, KeyCommand};
use crate::types::Height;
use crate::watermark::Record;

impl ChainChecker {
    pub(in crate::node) async fn resume_on_all(
        &self,
        Resume { chain: id, above }: Resume,
    ) -> Result<KeyReports, CallError> {
        let served = self.chains.get(&id).zip(self.snapshot(&id).await);
        let (chain, (_, own)) = served.ok_or_else(|| not_served(&id))?;

        let own_report = match self.resume(chain, above).await {
            Err(CallError::NotReady) => None,
            result => Some(result?),
        };
        let mut reports = self.peers.ask_all(own.holders.clone(), &ResumeKey(id, above)).await;
        let mut holders: BTreeMap<_, _> =
            own.holders.into_iter().map(|member| (member, reports.remove(&member))).collect();
        holders.insert(self.me, own_report);

        let threshold = own.threshold.map_or(u16::MAX, |threshold| threshold.t());
        Ok(KeyReports { threshold, holders: holders.into_iter().collect() })
    }

    /// Resumes the key here if a height is given, and reports its state afterwards. Fails if the
    /// write fails.
    pub(super) async fn resume(
        &self,
        chain: &WatchedChain,
        above: Option<i64>,
    ) -> Result<KeyReport, CallError> {
        if self.snapshot(&chain.id).await.is_some_and(|(_, own)| own.stopped) {
            return Err(CallError::failed(CommandError::NotWritten));
        }
        let before = self.report(chain).await.ok_or(CallError::NotReady)?;
        let Some(above) = above.and_then(|above| Height::new(above).ok()) else {
            return Ok(before);
        };
        let resumed = queue(&self.events, &chain.id, KeyCommand::Resume(above)).durable().await;
        let after = match resumed {
            // The operator's command explains a refusal from the reports of all holders.
            Err(CallError::Rejected(_)) => before,
            resumed => chain.report(&resumed?),
        };
        if after.is_active {
            chain.observations().foreign.clear_through(above);
        }
        if after.is_active && !before.is_active {
            warn!(chain = %chain.id, %above, "resumed the suspended key");
        }
        Ok(after)
    }

    /// Reports the state of the key. `None` until the disk is proven to be current.
    pub(super) async fn report(&self, chain: &WatchedChain) -> Option<KeyReport> {
        let (engine, own) = self.snapshot(&chain.id).await?;
        let record = own.record.filter(|_| engine.recovery.is_none())?;
        Some(chain.report(&record))
    }
}

impl WatchedChain {
    fn report(&self, record: &Record) -> KeyReport {
        let sightings = self.sightings.borrow();
        KeyReport {
            is_active: record.state().is_active(),
            suspended_at: record.suspended_at().map(Height::get),
            height: record.hrs().map(|hrs| hrs.height.get()),
            seen_height: sightings.highest().map(|hrs| hrs.height.get()),
            double_sign_height: sightings.double_sign_height().map(Height::get),
        }
    }
}
