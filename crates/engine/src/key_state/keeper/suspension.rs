//! Resumes a suspended key on all cosigners that hold it. The chain check suspends a key when a
//! block has a vote from it that the cosigners did not sign.
//!
//! One operator's request is enough, because it lifts only a suspension by the chain check. It
//! activates no key that is staged or handed over, and the check continues above the new watermark.

use cosigner_core::types::{ChainId, Height, MemberId};
use serde::{Deserialize, Serialize};

use super::{KeyKeeper, not_served, required_approvals};
use crate::call::CallError;
use crate::key_state::calls::{KeyReport, ResumeKey};
use crate::log::warn;
use crate::signing::{CommandError, KeyCommand};

/// The state of a chain's key on all its holders.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyReports {
    pub threshold: u16,
    /// `None` for a holder that has not answered.
    pub holders: Vec<(MemberId, Option<KeyReport>)>,
}

impl KeyKeeper {
    /// Without a height, this only collects the reports.
    pub async fn lift_suspension_on_all(
        &self,
        chain: &ChainId,
        above: Option<i64>,
    ) -> Result<KeyReports, CallError> {
        let own =
            self.host.snapshot().await?.chains.remove(chain).ok_or_else(|| not_served(chain))?;
        let call = || ResumeKey(chain.clone(), above);

        let own_report = match self.lift_suspension(call()).await {
            Err(CallError::NotReady) => None,
            result => Some(result?),
        };
        let mut reports = self.ask_all(own.holders.clone(), &call()).await;
        reports.extend(own_report.map(|report| (self.me, report)));

        let holders = own.holders.iter().map(|member| (*member, reports.remove(member))).collect();
        Ok(KeyReports { threshold: required_approvals(&own), holders })
    }

    /// Returns the state of the key afterwards. Fails if the write fails.
    pub(super) async fn lift_suspension(
        &self,
        ResumeKey(chain, above): ResumeKey,
    ) -> Result<KeyReport, CallError> {
        let own = self.chain(&chain).await.map_err(|_| CallError::NotReady)?;
        if own.stopped {
            return Err(CallError::failed(CommandError::NotWritten));
        }
        let report = |record| KeyReport::new(&record, &self.host.evidence(&chain));
        let before = report(own.record.ok_or(CallError::NotReady)?);
        let Some(above) = above.and_then(|above| Height::new(above).ok()) else {
            return Ok(before);
        };

        let after = match self.host.queue(&chain, KeyCommand::Resume(above)).await {
            // The operator's command explains a refusal from the reports of all holders.
            Err(CallError::Rejected(_)) => before,
            resumed => report(resumed?),
        };
        if after.is_active {
            self.host.dismiss_foreign_votes(&chain, above);
        }
        if after.is_active && !before.is_active {
            warn!(%chain, %above, "resumed the suspended key");
        }
        Ok(after)
    }
}
