//! Collects each cosigner's report on a chain's key, such as its state, watermark and approvals,
//! for the `cosigner chain` commands. A report shows only what is durable, because an operator may
//! start another signer on its basis (I2).

use std::collections::BTreeSet;
use std::time::Instant;

use tokio::task::spawn_blocking;
use tokio::time::timeout;

use super::{ChainActions, REPORT_TIMEOUT, ReportKey, first_uses};
use crate::call::CallError;
use crate::custody::{ChainAction, ChainProposal, HolderReport, HolderReports, Vault as _};
use crate::fs::sync;
use crate::home::SeenVotesFile;
use crate::node::runtime::key_commands::queue;
use crate::node::runtime::peer_calls::proven_chains;
use crate::signing::{ChainSnapshot, KeyCommand};
use crate::types::{ChainId, Height, MemberId, SetupHash, Threshold};
use crate::watermark::{KeyState, Record, file_name, peek};

/// The part of a report that the record supplies.
fn report_of(record: &Record, setup: Option<SetupHash>) -> HolderReport {
    let ledger = record.ledger();
    HolderReport {
        state: record.state().into(),
        ceiling: record.configured_ceiling().map(Height::get),
        watermark: record.hrs(),
        seen: None,
        setup: setup.map(|setup| setup.0),
        may_begin: false,
        approved: None,
        applied: None,
        suspended_at: record.suspended_at().map(Height::get),
        handover_epoch: record.epochs().handover.0,
        first_uses: first_uses::spent(record),
        is_resuming: ledger.pauses.is_lifting(),
        is_activating: ledger.is_awaiting_activation(),
    }
}

impl ChainActions {
    /// Collects the reports of all holders, including this cosigner.
    pub(super) async fn reports(&self, chain: &ChainId) -> Result<HolderReports, CallError> {
        let (holders, threshold) = match self.snapshot(chain).await {
            Ok(ChainSnapshot { holders, threshold, .. }) => (holders, threshold),
            Err(error) => self.exported(chain).await.ok_or(error)?.1,
        };

        let call = ReportKey(chain.clone());
        let others = self.peers.ask_all(holders.clone(), &call);
        let (own_report, mut reports) = tokio::join!(self.report(chain), others);
        reports.extend(own_report.map(|report| (self.me, report)));

        let holders = holders.iter().map(|member| (*member, reports.remove(member))).collect();
        Ok(HolderReports { threshold: threshold.map_or(u16::MAX, Threshold::t), holders })
    }

    /// This cosigner's report. Applying a proposal drops its approval, so a report that is read at
    /// the same time could show neither. In that case, the report is read again.
    pub(super) async fn report(&self, chain: &ChainId) -> Option<HolderReport> {
        let applied = || self.approvals().applied(chain).map(|proposal| proposal.id);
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
        let may_begin = self.activations.may_begin(chain).await;
        let Ok(own) = self.snapshot(chain).await else {
            return self.exported(chain).await.map(|(report, _)| report);
        };

        self.import_first_uses().await.ok()?;
        let read = queue(&self.events, chain, KeyCommand::Read).durable();
        let record = timeout(REPORT_TIMEOUT, read).await.ok()?.ok()?;

        let approved = self.approvals().approved(chain, Instant::now()).cloned();
        let occasion = self.occasions().get(chain).copied().unwrap_or_default();
        let is_current = |proposal: &ChainProposal| {
            !matches!(proposal.action, ChainAction::Resume(_)) || occasion.permits_resume(&record)
        };

        Some(HolderReport {
            seen: self.checker.highest_seen(chain),
            may_begin: may_begin && !record.state().is_active(),
            approved: approved.filter(is_current),
            applied,
            ..report_of(&record, own.settled_setup)
        })
    }

    /// The report on a chain that was exported and then removed here, with the holders and their
    /// threshold. The same export may still be collecting the final state on another cosigner.
    async fn exported(&self, chain: &ChainId) -> Option<(HolderReport, Holders)> {
        if proven_chains(&self.events).await.ok()?.contains_key(chain) {
            return None;
        }
        let local = self.shares.as_ref()?.vault().local_state(chain).await.ok()?;
        let key = local.cluster.keys().get(chain)?;
        let members = local.cluster.signers();
        let majority = Threshold::majority(u16::try_from(members.len()).ok()?).ok();
        let is_settled = local.is_settled && local.held.len() <= 1;
        let setup = local.cluster.key_hash(chain).filter(|_| is_settled);

        let (home, name, id) = (self.home.clone(), chain.clone(), key.public_key.id());
        let read = spawn_blocking(move || {
            let record = peek(&home.watermarks(), &name, &id).ok()?.record;
            sync(&home.watermarks().join(file_name(&name, &id))).ok()?;
            let seen = SeenVotesFile::new(&home, &name, &id).read(Some(&record)).ok()?.highest();
            let is_handed_over = record.state() == KeyState::HandedOver;

            is_handed_over.then(|| HolderReport { seen, ..report_of(&record, setup) })
        });
        Some((read.await.ok()??, (members, key.threshold.or(majority))))
    }
}

type Holders = (BTreeSet<MemberId>, Option<Threshold>);
