//! Collects each cosigner's report on a chain's key, such as its state, watermark and approvals,
//! for the `cosigner chain` commands. A report shows only what is durable, because an operator may
//! start another signer on its basis (I2).

use cosigner_core::types::{ChainId, Height, SetupHash, Threshold};
use cosigner_core::watermark::Record;
use cosigner_core::watermark::ledger::HandoverPosition;
use futures_util::future::join;

use super::{KeyKeeper, first_uses, lock, within};
use crate::call::CallError;
use crate::custody::{Bytes, HolderReport, HolderReports, HolderState};
use crate::key_state::ExportedKey;
use crate::key_state::calls::{REPORT_TIMEOUT, ReportKey};
use crate::signing::{ChainSnapshot, KeyCommand};

/// The part of a report that the record supplies.
fn report_of(record: &Record, setup: Option<SetupHash>) -> HolderReport {
    let (ledger, handover) = (record.ledger(), HandoverPosition::from_record(record));
    HolderReport {
        state: record.recovery_stop().map_or(record.state().into(), |_| HolderState::Recovered),
        ceiling: record.configured_ceiling().map(Height::get),
        watermark: record.hrs(),
        seen: None,
        setup: setup.map(|setup| setup.0),
        may_begin: false,
        approved: None,
        applied: None,
        suspended_at: record.suspended_at().map(Height::get),
        handover_epoch: handover.epoch,
        handover_rank: handover.rank,
        first_uses: first_uses::spent(record),
        is_resuming: ledger.pauses.is_lifting(),
        is_activating: ledger.is_awaiting_activation(),
        is_pause_unapproved: false,
    }
}

impl KeyKeeper {
    /// Collects the reports for a command. An approval that would change nothing is dropped, so
    /// that it cannot count later.
    pub async fn survey(&self, chain: &ChainId) -> Result<HolderReports, CallError> {
        let holders = self.reports(chain).await?;
        lock(&self.proposals).drop_if_reached(chain, &holders, self.host.now());
        Ok(holders)
    }

    /// The sign bytes and signature that Raft replicated last. They are not verified.
    pub fn last_signature(&self, chain: &ChainId) -> Option<(Bytes, Bytes)> {
        self.host.last_signature(chain)
    }

    /// Collects the reports of all holders, including this cosigner.
    pub(super) async fn reports(&self, chain: &ChainId) -> Result<HolderReports, CallError> {
        let (holders, threshold) = match self.chain(chain).await {
            Ok(ChainSnapshot { holders, threshold, .. }) => (holders, threshold),
            Err(error) => {
                self.exported(chain).await.map(|key| (key.holders, key.threshold)).ok_or(error)?
            }
        };

        let call = ReportKey(chain.clone());
        let others = self.ask_all(holders.clone(), &call);
        let (own_report, mut reports) = join(self.report(chain), others).await;
        reports.extend(own_report.map(|report| (self.me, report)));

        let holders = holders.iter().map(|member| (*member, reports.remove(member))).collect();
        Ok(HolderReports { threshold: threshold.map_or(u16::MAX, Threshold::t), holders })
    }

    /// This cosigner's report. Applying a proposal drops its approval, so a report that is read at
    /// the same time could show neither. In that case, the report is read again.
    pub(super) async fn report(&self, chain: &ChainId) -> Option<HolderReport> {
        let applied = || self.last_applied(chain).map(|proposal| proposal.id);
        loop {
            let before = applied();
            let report = self.read_report(chain, before).await;
            if applied() == before {
                return report;
            }
        }
    }

    async fn read_report(&self, chain: &ChainId, applied: Option<u64>) -> Option<HolderReport> {
        // Read this before the record. If the approval has just been used, the record then shows
        // the key as active.
        let may_begin = self.may_begin(chain).await;
        let Ok(own) = self.chain(chain).await else {
            let ExportedKey { record, seen, settled_setup, .. } = self.exported(chain).await?;
            return Some(HolderReport { seen, ..report_of(&record, settled_setup) });
        };

        self.import_first_uses().await.ok()?;
        let read = self.host.queue(chain, KeyCommand::Read);
        let record = within(&*self.host, REPORT_TIMEOUT, read).await?.ok()?;

        let mut proposals = lock(&self.proposals);
        proposals.drop_if_outdated(chain, &record);
        Some(HolderReport {
            seen: self.host.evidence(chain).highest,
            may_begin: may_begin && !record.state().is_active(),
            approved: proposals.approved(chain, self.host.now()).cloned(),
            applied,
            is_pause_unapproved: record.configured_ceiling().is_some()
                && !own.threshold.is_some_and(|it| record.is_pause_approved(it)),
            ..report_of(&record, own.settled_setup)
        })
    }

    /// The key of a chain that was exported and then removed here. The same export may still be
    /// collecting the final state on another cosigner.
    async fn exported(&self, chain: &ChainId) -> Option<ExportedKey> {
        if self.chains().await.ok()?.contains_key(chain) {
            return None;
        }
        self.host.exported_key(chain).await
    }
}
