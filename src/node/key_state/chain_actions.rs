//! `cosigner chain pause`, `resume`, `export` and `remove` in the running process. Each is a
//! *proposal*, which needs approvals from the operators of the key's *holders* (the cosigners that
//! sign with it). A pause sets a *ceiling*, the highest height that may be signed. An export *hands
//! over* the key: it stays inactive here, so that another signer can use it.
//!
//! The cosigner that receives the last approval asks all holders to apply the proposal. They do not
//! trust that call: each holder collects the approvals itself, and [`ChainApprovals`] decides. A
//! cosigner that is offline at that time misses the proposal, and the command names it.

mod removal;

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use cosigner_core::participant::KeyCommand;
use futures_util::future::join_all;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::sync::mpsc::UnboundedSender;
use tokio::sync::oneshot;
use tokio::time::timeout;
use tracing::{info, warn};

use crate::custody::{
    Bytes, ChainAction, ChainApprovals, ChainProposal, HolderReport, HolderReports, SecretJson,
};
use crate::home::Home;
use crate::node::chain_check::ChainChecker;
use crate::node::chains::KeyFacts;
use crate::node::control::ControlReply;
use crate::node::control::{ChainReply, ChainRequest};
use crate::node::key_state::activation::BeginKeeper;
use crate::node::lifecycle::reload::Reloader;
use crate::node::runtime::event::Event;
use crate::node::runtime::peer_calls::{self, PeerCaller};
use crate::ops::PendingAction;
use crate::raft::Raft;
use crate::signing::{ChainSnapshot, Input};
use crate::types::{ChainId, Height, MemberId};
use std::collections::BTreeMap;
use tokio::sync::watch;

/// How long a cosigner may take to report its state, which it must first write to disk.
const REPORT_TIMEOUT: Duration = Duration::from_secs(2);
/// Longer, because a cosigner collects the reports of all holders before it applies a proposal.
const APPLY_TIMEOUT: Duration = Duration::from_secs(5);

/// A call between cosigners. Older releases refuse these calls.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(in crate::node) enum ActionCall {
    ReportKey(ChainId),
    OpenProposals,
    /// Carries the default ceiling for a pause without a height, so that all holders set the same
    /// ceiling.
    ApplyProposal(ChainProposal, i64),
    RemoveChain(ChainId),
}

pub(in crate::node) struct ChainActions {
    me: MemberId,
    home: Home,
    events: UnboundedSender<Event>,
    /// `None` for a standalone signer.
    others: Option<PeerCaller>,
    reloader: Reloader,
    activations: Arc<BeginKeeper>,
    checker: Arc<ChainChecker>,
    approvals: Mutex<ChainApprovals>,
    /// Held from collecting approvals until the engine has the command, so that an earlier proposal
    /// cannot overtake a later one.
    applying: tokio::sync::Mutex<()>,
}

impl ChainActions {
    pub(in crate::node) fn new(
        me: MemberId,
        home: &Home,
        events: &UnboundedSender<Event>,
        others: Option<PeerCaller>,
        reloader: &Reloader,
        activations: &Arc<BeginKeeper>,
        checker: &Arc<ChainChecker>,
    ) -> Self {
        Self {
            me,
            home: home.clone(),
            events: events.clone(),
            others,
            reloader: reloader.clone(),
            activations: Arc::clone(activations),
            checker: Arc::clone(checker),
            approvals: Mutex::default(),
            applying: tokio::sync::Mutex::default(),
        }
    }

    pub(in crate::node) async fn request(
        &self,
        request: ChainRequest,
        raft: &watch::Receiver<Option<Raft>>,
        chains: &BTreeMap<ChainId, KeyFacts>,
    ) -> ControlReply {
        let reply = match request {
            ChainRequest::Report(chain) => self.reports_with_signature(&chain, raft, chains).await,
            ChainRequest::Proposals => Ok(ChainReply::Proposals(self.proposals().await)),
            ChainRequest::Approve(proposal) => match self.approve(&proposal).await {
                Ok(()) => self.reports_with_signature(&proposal.chain, raft, chains).await,
                Err(reason) => Err(reason),
            },
            ChainRequest::Withdraw => {
                Ok(ChainReply::Proposals(self.approvals().withdraw(Instant::now())))
            }
            ChainRequest::Remove(chain) => {
                self.remove_on_all(&chain).await.map(ChainReply::Removed)
            }
        };
        reply.map_or_else(|reason| ControlReply::Rejected { why: reason }, ControlReply::Chain)
    }

    pub(in crate::node) async fn answer(&self, call: ActionCall) -> SecretJson {
        match call {
            ActionCall::ReportKey(chain) => SecretJson::encode(&self.report(&chain).await, b""),
            ActionCall::OpenProposals => {
                SecretJson::encode(&self.approvals().open(Instant::now()), b"")
            }
            ActionCall::ApplyProposal(proposal, ceiling) => {
                SecretJson::encode(&self.apply(&proposal, ceiling).await.is_ok(), b"")
            }
            ActionCall::RemoveChain(chain) => SecretJson::encode(&self.remove(&chain).await, b""),
        }
    }

    pub(in crate::node) fn pending(&self) -> Vec<PendingAction> {
        let pending = |ChainProposal { chain, action, .. }| {
            let command = match action {
                ChainAction::Pause(_) => "pause",
                ChainAction::Resume(_) => "resume",
                ChainAction::Export => "export",
                ChainAction::Remove => "remove",
            };
            PendingAction {
                chain_id: Some(chain.to_string()),
                text: format!(
                    "`cosigner chain {command}` of chain {chain} is waiting for approvals"
                ),
                remedy: "run `cosigner approve` on the other cosigners. To cancel, run `cosigner \
                     approve --withdraw` on the cosigner that approved it"
                    .to_owned(),
            }
        };

        self.approvals().open(Instant::now()).into_iter().map(pending).collect()
    }

    /// Stores the approval. If it is the last one needed, all holders apply the proposal.
    async fn approve(&self, proposal: &ChainProposal) -> Result<(), String> {
        self.snapshot(&proposal.chain).await?;
        self.approvals().approve(proposal.clone(), Instant::now());
        info!(chain = %proposal.chain, action = ?proposal.action, "approved a chain action");

        let holders = self.reports(&proposal.chain).await?;
        if !holders.is_agreed(proposal) {
            return Ok(());
        }

        // Allow one more height, because it may begin before all holders have the ceiling.
        let ceiling = holders.highest().map_or(0, |hrs| hrs.height.get()).saturating_add(1);
        let call = ActionCall::ApplyProposal(proposal.clone(), ceiling);
        let members = holders.holders.iter().map(|(member, _)| *member).collect();

        let others = self.ask::<bool>(&members, &call, APPLY_TIMEOUT);
        tokio::join!(self.apply(proposal, ceiling), others).0
    }

    async fn apply(&self, proposal: &ChainProposal, default_ceiling: i64) -> Result<(), String> {
        let height = |height: i64| Height::new(height).map_err(|error| error.to_string());
        let command = match proposal.action {
            ChainAction::Pause(at) => {
                Some(KeyCommand::Pause(height(at.unwrap_or(default_ceiling))?))
            }
            ChainAction::Resume(above) => {
                Some(KeyCommand::Unpause { above: above.map(height).transpose()? })
            }
            ChainAction::Export => Some(KeyCommand::HandOver),
            // Removal is a separate step, because its reload would discard the approvals that peers
            // are still collecting.
            ChainAction::Remove => None,
        };

        let _applying = self.applying.lock().await;
        let holders = self.reports(&proposal.chain).await?;
        if !self.approvals().take(proposal, &holders, Instant::now()) {
            return Ok(());
        }

        warn!(chain = %proposal.chain, action = ?proposal.action,
            "applying an approved chain action");
        if let Some(command) = command {
            // The send fails only if this process is stopping. The next report then shows that the
            // command was not applied.
            let _ = self.events.send(Event::Input(Input::Command(proposal.chain.clone(), command)));
        }
        Ok(())
    }

    /// The proposals that are waiting for approvals on the peers.
    async fn proposals(&self) -> Vec<ChainProposal> {
        let members = self.others.iter().flat_map(|others| others.channels.others()).collect();
        let answers = self
            .ask::<Vec<ChainProposal>>(&members, &ActionCall::OpenProposals, REPORT_TIMEOUT)
            .await;
        answers.into_iter().flat_map(|(_, open)| open.unwrap_or_default()).collect()
    }

    /// Collects the holders' reports, and adds the newest signature that Raft has replicated.
    async fn reports_with_signature(
        &self,
        chain: &ChainId,
        raft: &watch::Receiver<Option<Raft>>,
        chains: &BTreeMap<ChainId, KeyFacts>,
    ) -> Result<ChainReply, String> {
        let holders = self.reports(chain).await?;

        let raft = raft.borrow().clone();
        let replicated = raft
            .zip(chains.get(chain))
            .and_then(|(raft, key)| raft.settled(chain, &key.public_key.id(), None));
        let last_signed = replicated
            .map(|signed| (Bytes(signed.sign_bytes), Bytes(signed.signature.as_bytes().to_vec())));
        Ok(ChainReply::Reports { holders, last_signed })
    }

    /// Collects the reports of all holders, including this cosigner.
    async fn reports(&self, chain: &ChainId) -> Result<HolderReports, String> {
        let own = self.snapshot(chain).await?;
        let call = ActionCall::ReportKey(chain.clone());
        let others = self.ask::<Option<HolderReport>>(&own.holders, &call, REPORT_TIMEOUT);
        let (own_report, others) = tokio::join!(self.report(chain), others);

        let others = others.into_iter().map(|(member, report)| (member, report.ok().flatten()));
        let own_report = own.holders.contains(&self.me).then_some((self.me, own_report));
        let mut holders: Vec<_> = others.chain(own_report).collect();
        holders.sort_by_key(|(member, _)| *member);
        Ok(HolderReports {
            threshold: own.threshold.map_or(u16::MAX, |threshold| threshold.t()),
            holders,
        })
    }

    /// Reports only durable state, because another signer may be started on the basis of this
    /// report (I2).
    async fn report(&self, chain: &ChainId) -> Option<HolderReport> {
        // Read both before the record, so that the record already reflects their effects.
        let applied = self.approvals().applied(chain).map(|proposal| proposal.id);
        let may_begin = self.activations.may_begin(chain).await;
        let own = self.snapshot(chain).await.ok()?;

        let (done, written) = oneshot::channel();
        self.events.send(Event::Flush(chain.clone(), done)).ok()?;
        timeout(REPORT_TIMEOUT, written).await.ok()?.ok()?;
        // `stopped` means that a watermark write has failed, so the record may not be on disk.
        if self.snapshot(chain).await.ok()?.stopped {
            return None;
        }

        let record = own.record?;
        Some(HolderReport {
            state: record.state().into(),
            ceiling: record.configured_ceiling().map(Height::get),
            watermark: record.hrs(),
            seen: self.checker.highest_seen(chain),
            setup: own.settled_setup.map(|setup| setup.0),
            may_begin: may_begin && !record.state().is_active(),
            approved: self.approvals().approved(chain, Instant::now()).cloned(),
            applied,
        })
    }

    /// Returns a snapshot of the chain. Fails unless the disk is proven to be current (I8).
    async fn snapshot(&self, chain: &ChainId) -> Result<ChainSnapshot, String> {
        let mut snapshot = peer_calls::status(&self.events).await?.snapshot;
        if snapshot.recovery.is_some() {
            return Err(
                "this cosigner is still in state recovery. See `cosigner status`".to_owned()
            );
        }

        snapshot
            .chains
            .remove(chain)
            .ok_or_else(|| format!("this cosigner does not serve chain {chain}"))
    }

    /// Calls all `members` except this cosigner concurrently.
    async fn ask<R: DeserializeOwned>(
        &self,
        members: &BTreeSet<MemberId>,
        call: &ActionCall,
        call_timeout: Duration,
    ) -> Vec<(MemberId, Result<R, String>)> {
        let Some(others) = &self.others else { return Vec::new() };
        let ask = async |member: MemberId| (member, others.ask(member, call, call_timeout).await);
        join_all(members.iter().copied().filter(|member| *member != self.me).map(ask)).await
    }

    fn approvals(&self) -> MutexGuard<'_, ChainApprovals> {
        self.approvals.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
