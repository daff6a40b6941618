//! `cosigner chain pause`, `resume`, `export` and `remove` in the running process.
//!
//! The cosigner that takes the last approval tells all holders to carry the proposal out. None takes
//! its word for that: each collects the approvals itself, and [`ChainApprovals`] decides. A cosigner
//! that is offline then misses the proposal, and the command names it.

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

use super::begin_keeper::BeginKeeper;
use super::control_socket::ControlReply;
use super::event::Event;
use super::reload::Reloader;
use super::share_calls::{self, OtherMembers};
use super::status_source::StatusSource;
use crate::custody::{
    Bytes, ChainAction, ChainApprovals, ChainProposal, HolderReport, HolderReports, SecretJson,
};
use crate::home::Home;
use crate::ops::PendingAction;
use crate::signing::{ChainSnapshot, Input};
use crate::types::{ChainId, Height, MemberId};

/// How long a cosigner may take to report its state, which it must have written.
const REPORT_TIMEOUT: Duration = Duration::from_secs(2);
/// A cosigner that carries out a proposal first collects the reports of all others.
const APPLY_TIMEOUT: Duration = Duration::from_secs(5);

/// What a command asks of its own cosigner.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum ChainRequest {
    Report(ChainId),
    /// The proposals that are waiting for approvals, on any cosigner.
    Proposals,
    Approve(ChainProposal),
    Withdraw,
    /// Take the chain out of the settings of all holders that may do so.
    Remove(ChainId),
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ChainReply {
    Reports {
        holders: HolderReports,
        /// The sign bytes and the signature that Raft has replicated last, not verified.
        last_signed: Option<(Bytes, Bytes)>,
    },
    Proposals(Vec<ChainProposal>),
    /// For each holder, why it has not removed the chain.
    Removed(Vec<(MemberId, Option<String>)>),
}

/// What cosigners ask each other. Earlier releases refuse these calls.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum ActionCall {
    ReportKey(ChainId),
    OpenProposals,
    /// With the ceiling for a pause that names none, so that all holders set the same.
    ApplyProposal(ChainProposal, i64),
    RemoveChain(ChainId),
}

pub(super) struct ChainActions {
    me: MemberId,
    home: Home,
    events: UnboundedSender<Event>,
    /// `None` for a standalone signer.
    others: Option<OtherMembers>,
    reloader: Reloader,
    begins: Arc<BeginKeeper>,
    approvals: Mutex<ChainApprovals>,
    /// Held from collecting approvals until the engine has the command, so that an earlier proposal
    /// cannot overtake a later one.
    applying: tokio::sync::Mutex<()>,
}

impl ChainActions {
    pub(super) fn new(
        me: MemberId,
        home: &Home,
        events: &UnboundedSender<Event>,
        others: Option<OtherMembers>,
        reloader: &Reloader,
        begins: &Arc<BeginKeeper>,
    ) -> Self {
        Self {
            me,
            home: home.clone(),
            events: events.clone(),
            others,
            reloader: reloader.clone(),
            begins: Arc::clone(begins),
            approvals: Mutex::default(),
            applying: tokio::sync::Mutex::default(),
        }
    }

    pub(super) async fn request(&self, request: ChainRequest, node: &StatusSource) -> ControlReply {
        let reply = match request {
            ChainRequest::Report(chain) => self.reports_with_signature(&chain, node).await,
            ChainRequest::Proposals => Ok(ChainReply::Proposals(self.proposals().await)),
            ChainRequest::Approve(proposal) => match self.approve(&proposal).await {
                Ok(()) => self.reports_with_signature(&proposal.chain, node).await,
                Err(why) => Err(why),
            },
            ChainRequest::Withdraw => {
                Ok(ChainReply::Proposals(self.approvals().withdraw(Instant::now())))
            }
            ChainRequest::Remove(chain) => {
                self.remove_on_all(&chain).await.map(ChainReply::Removed)
            }
        };
        reply.map_or_else(|why| ControlReply::Unfit { why }, ControlReply::Chain)
    }

    pub(super) async fn answer(&self, call: ActionCall) -> SecretJson {
        match call {
            ActionCall::ReportKey(chain) => SecretJson::of(&self.report(&chain).await, b""),
            ActionCall::OpenProposals => {
                SecretJson::of(&self.approvals().open(Instant::now()), b"")
            }
            ActionCall::ApplyProposal(proposal, ceiling) => {
                SecretJson::of(&self.apply(&proposal, ceiling).await.is_ok(), b"")
            }
            ActionCall::RemoveChain(chain) => SecretJson::of(&self.remove(&chain).await, b""),
        }
    }

    pub(super) fn pending(&self) -> Vec<PendingAction> {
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

    /// Stores the approval. If it is the last one, all holders carry the proposal out.
    async fn approve(&self, proposal: &ChainProposal) -> Result<(), String> {
        self.snapshot(&proposal.chain).await?;
        self.approvals().approve(proposal.clone(), Instant::now());
        info!(chain = %proposal.chain, action = ?proposal.action, "approved a chain action");

        let holders = self.reports(&proposal.chain).await?;
        if !holders.is_agreed(proposal) {
            return Ok(());
        }
        // The height after the current one may begin before all have the ceiling.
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
            // A reload would end the approvals that others are still collecting, so it comes later.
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
            // Nobody takes it if this process is stopping. The next report shows that.
            let _ = self.events.send(Event::Input(Input::Command(proposal.chain.clone(), command)));
        }
        Ok(())
    }

    async fn proposals(&self) -> Vec<ChainProposal> {
        let members = self.others.iter().flat_map(|others| others.channels.others()).collect();
        let answers = self
            .ask::<Vec<ChainProposal>>(&members, &ActionCall::OpenProposals, REPORT_TIMEOUT)
            .await;
        answers.into_iter().flat_map(|(_, open)| open.unwrap_or_default()).collect()
    }

    async fn reports_with_signature(
        &self,
        chain: &ChainId,
        node: &StatusSource,
    ) -> Result<ChainReply, String> {
        let holders = self.reports(chain).await?;
        let raft = node.raft.borrow().clone();
        let settled = raft
            .zip(node.chains.get(chain))
            .and_then(|(raft, key)| raft.settled(chain, &key.public_key.id(), None));
        let last_signed =
            settled.map(|it| (Bytes(it.sign_bytes), Bytes(it.signature.as_bytes().to_vec())));
        Ok(ChainReply::Reports { holders, last_signed })
    }

    /// The reports of all holders, this one included.
    async fn reports(&self, chain: &ChainId) -> Result<HolderReports, String> {
        let own = self.snapshot(chain).await?;
        let call = ActionCall::ReportKey(chain.clone());
        let others = self.ask::<Option<HolderReport>>(&own.holders, &call, REPORT_TIMEOUT);
        let (own_report, others) = tokio::join!(self.report(chain), others);

        let others = others.into_iter().map(|(member, report)| (member, report.ok().flatten()));
        let own_report = own.holders.contains(&self.me).then_some((self.me, own_report));
        let mut holders: Vec<_> = others.chain(own_report).collect();
        holders.sort_by_key(|(member, _)| *member);
        Ok(HolderReports { threshold: own.threshold.map_or(u16::MAX, |it| it.t()), holders })
    }

    /// Reports only what is on the disk: another signer may start because of it (I2).
    async fn report(&self, chain: &ChainId) -> Option<HolderReport> {
        // Both before the record, which then shows what they have led to.
        let applied = self.approvals().applied(chain).map(|proposal| proposal.id);
        let may_begin = self.begins.may_begin(chain).await;
        let own = self.snapshot(chain).await.ok()?;

        let (done, written) = oneshot::channel();
        self.events.send(Event::Flush(chain.clone(), done)).ok()?;
        timeout(REPORT_TIMEOUT, written).await.ok()?.ok()?;
        if self.snapshot(chain).await.ok()?.stopped {
            return None;
        }

        let record = own.record?;
        Some(HolderReport {
            state: record.state().into(),
            ceiling: record.set_ceiling().map(Height::get),
            watermark: record.hrs(),
            setup: own.settled_setup.map(|setup| setup.0),
            may_begin: may_begin && !record.state().is_active(),
            approved: self.approvals().approved(chain, Instant::now()).cloned(),
            applied,
        })
    }

    /// The chain on this cosigner, if its disk is known to be current (I8).
    async fn snapshot(&self, chain: &ChainId) -> Result<ChainSnapshot, String> {
        let mut snapshot = share_calls::status(&self.events).await?.snapshot;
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

    /// Calls these members, except this one, at the same time.
    async fn ask<R: DeserializeOwned>(
        &self,
        members: &BTreeSet<MemberId>,
        call: &ActionCall,
        limit: Duration,
    ) -> Vec<(MemberId, Result<R, String>)> {
        let Some(others) = &self.others else { return Vec::new() };
        let ask = async |member: MemberId| (member, others.ask(member, call, limit).await);
        join_all(members.iter().copied().filter(|member| *member != self.me).map(ask)).await
    }

    fn approvals(&self) -> MutexGuard<'_, ChainApprovals> {
        self.approvals.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
