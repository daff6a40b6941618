//! `cosigner chain pause`, `resume`, `export` and `remove` in the running process. Each is a
//! proposal, which needs approvals from the operators of the cosigners that hold the key. A pause
//! sets a ceiling, and an export hands the key over.
//!
//! The cosigner that receives the last approval asks all holders to apply the proposal. They do not
//! trust that call: each holder collects the approvals itself, and [`ChainApprovals`] decides. A
//! cosigner that is offline at that time learns the key's new state from its peers.
//!
//! `cosigner chain rename` works in the same way, but has rules of its own: see `rename`.

mod first_uses;
mod removal;
mod rename;
mod reports;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use cosigner_core::participant::KeyCommand;
use serde::{Deserialize, Serialize};
use tokio::sync::mpsc::UnboundedSender;
use tokio::sync::{OnceCell, watch};
use tracing::{info, warn};

use crate::call::CallError;
use crate::custody::{
    Action, Bytes, ChainAction, ChainApprovals, ChainProposal, FirstUse, HolderReport, Pending,
    RenameApprovals,
};
use crate::home::Home;
use crate::node::chain_check::ChainChecker;
use crate::node::chains::KeyFacts;
use crate::node::control::ChainReports;
use crate::node::key_state::activation::BeginKeeper;
use crate::node::lifecycle::reload::Reloader;
use crate::node::runtime::event::EngineEvent;
use crate::node::runtime::key_commands::queue;
use crate::node::runtime::peer_calls::{PeerCaller, peer_call, proven_chain};
use crate::node::shares::maker::ShareMaker;
use crate::raft::Raft;
use crate::rollback::Watermarks;
use crate::signing::ChainSnapshot;
use crate::types::{ChainId, Height, MemberId};
use crate::watermark::ledger::Occasion;
pub(in crate::node) use rename::{ApplyRename, OpenRenames, ReportRename};

/// How long a cosigner may take to report its state, which it must first write to disk.
const REPORT_TIMEOUT: Duration = Duration::from_secs(2);
/// Longer, because a cosigner collects the reports of all holders before it applies a proposal.
const APPLY_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Serialize, Deserialize)]
pub(in crate::node) struct ReportKey(ChainId);
peer_call!(ReportKey: "report_key" => HolderReport, REPORT_TIMEOUT);

#[derive(Serialize, Deserialize)]
pub(in crate::node) struct OpenProposals;
peer_call!(OpenProposals: "open_proposals" => Vec<ChainProposal>, REPORT_TIMEOUT);

/// Carries the default ceiling for a pause without a height, so that all holders set the same
/// ceiling.
#[derive(Serialize, Deserialize)]
pub(in crate::node) struct ApplyProposal(ChainProposal, i64);
peer_call!(ApplyProposal: "apply_proposal" => bool, APPLY_TIMEOUT);

#[derive(Serialize, Deserialize)]
pub(in crate::node) struct RemoveHere(ChainId);
peer_call!(RemoveHere: "remove_chain" => Result<(), String>, APPLY_TIMEOUT);

#[derive(Serialize, Deserialize)]
pub(in crate::node) struct StoreFirstUse(ChainId, FirstUse);
peer_call!(StoreFirstUse: "store_first_use" => bool, REPORT_TIMEOUT);

pub(in crate::node) struct ChainActions {
    me: MemberId,
    home: Home,
    watermarks: Watermarks,
    events: UnboundedSender<EngineEvent>,
    peers: PeerCaller,
    reloader: Reloader,
    activations: Arc<BeginKeeper>,
    checker: Arc<ChainChecker>,
    /// `None` for a standalone signer.
    shares: Option<Arc<ShareMaker>>,
    approvals: Mutex<ChainApprovals>,
    /// For each chain, the stops that the operator saw at the last approval.
    occasions: Mutex<BTreeMap<ChainId, Occasion>>,
    imported_first_uses: OnceCell<()>,
    renames: Mutex<RenameApprovals>,
    /// Held from collecting approvals until the engine has the command, so that an earlier proposal
    /// cannot overtake a later one.
    applying: tokio::sync::Mutex<()>,
}

impl ChainActions {
    pub(in crate::node) fn new(
        home: &Home,
        watermarks: &Watermarks,
        peers: &PeerCaller,
        reloader: &Reloader,
        activations: &Arc<BeginKeeper>,
        checker: &Arc<ChainChecker>,
        shares: Option<Arc<ShareMaker>>,
    ) -> Self {
        Self {
            me: peers.me,
            home: home.clone(),
            watermarks: watermarks.clone(),
            events: peers.events.clone(),
            peers: peers.clone(),
            reloader: reloader.clone(),
            activations: Arc::clone(activations),
            checker: Arc::clone(checker),
            shares,
            approvals: Mutex::default(),
            occasions: Mutex::default(),
            imported_first_uses: OnceCell::new(),
            renames: Mutex::default(),
            applying: tokio::sync::Mutex::default(),
        }
    }

    pub(in crate::node) async fn report_key(
        &self,
        ReportKey(chain): ReportKey,
    ) -> Result<HolderReport, CallError> {
        self.report(&chain).await.ok_or(CallError::NotReady)
    }

    pub(in crate::node) async fn open_proposals(
        &self,
        _: OpenProposals,
    ) -> Result<Vec<ChainProposal>, CallError> {
        Ok(self.approvals().open(Instant::now()))
    }

    pub(in crate::node) async fn apply_proposal(
        &self,
        ApplyProposal(proposal, ceiling): ApplyProposal,
    ) -> Result<bool, CallError> {
        Ok(self.apply(&proposal, ceiling).await.is_ok())
    }

    pub(in crate::node) fn withdraw(&self) {
        self.approvals().withdraw(Instant::now());
        *self.renames() = RenameApprovals::default();
    }

    /// This cosigner's approvals that are waiting for other operators.
    pub(in crate::node) fn open(&self) -> Vec<Action> {
        let proposals = self.approvals().open(Instant::now()).into_iter().map(Action::Chain);
        let renames = self.renames().open(Instant::now()).into_iter().map(Action::Rename);
        proposals.chain(renames).collect()
    }

    /// Stores the approval. If it is the last one needed, all holders apply the proposal.
    pub(in crate::node) async fn approve(&self, proposal: &ChainProposal) -> Result<(), CallError> {
        let own = self.snapshot(&proposal.chain).await?.record.ok_or(CallError::NotReady)?;
        self.occasions().insert(proposal.chain.clone(), Occasion::from_record(&own));
        self.approvals().approve(proposal.clone(), Instant::now());
        info!(chain = %proposal.chain, action = ?proposal.action, "approved a chain action");

        let holders = self.reports(&proposal.chain).await?;
        if !holders.is_agreed(proposal) {
            return Ok(());
        }

        let ceiling = holders.default_ceiling();
        let call = ApplyProposal(proposal.clone(), ceiling);
        let members: Vec<_> = holders.holders.iter().map(|(member, _)| *member).collect();

        let others = self.peers.ask_all(members, &call);
        tokio::join!(self.apply(proposal, ceiling), others).0
    }

    async fn apply(&self, proposal: &ChainProposal, default_ceiling: i64) -> Result<(), CallError> {
        // Read the record before the approvals, so that the engine can tell if they are outdated.
        let own = self.snapshot(&proposal.chain).await?.record.ok_or(CallError::NotReady)?;
        let (ledger, occasion) = (own.ledger(), Occasion::from_record(&own));

        let height = |height: i64| Height::new(height).map_err(CallError::rejected);
        let command = match proposal.action {
            ChainAction::Pause(at) => Some(KeyCommand::Pause {
                ceiling: height(at.unwrap_or(default_ceiling))?,
                after: ledger.pauses.lifted,
            }),
            ChainAction::Resume(above) => {
                Some(KeyCommand::Unpause { above: above.map(height).transpose()?, occasion })
            }
            ChainAction::Export => Some(KeyCommand::HandOver { after: ledger.handovers.lifted }),
            // Removal is a separate step, because its reload would discard the approvals that peers
            // are still collecting.
            ChainAction::Remove => None,
        };

        let applying = self.applying.lock().await;
        let holders = self.reports(&proposal.chain).await?;
        if !self.approvals().take(proposal, &holders, Instant::now()) {
            return Ok(());
        }

        warn!(chain = %proposal.chain, action = ?proposal.action,
            "applying an approved chain action");
        let Some(command) = command else { return Ok(()) };
        let queued = queue(&self.events, &proposal.chain, command);
        drop(applying);

        match queued.durable().await {
            // The operator's command explains a refusal from the reports of all holders.
            Ok(_) | Err(CallError::Rejected(_)) => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// The proposals that are waiting for approvals on the peers.
    pub(in crate::node) async fn proposals(&self) -> Vec<Pending> {
        let (proposals, renames) = tokio::join!(
            self.peers.ask_all(self.peers.others(), &OpenProposals),
            self.peers.ask_all(self.peers.others(), &OpenRenames)
        );
        let proposals = proposals.into_iter().flat_map(|(member, open)| {
            open.into_iter().map(move |proposal| (member, Action::Chain(proposal)))
        });
        let renames = renames.into_iter().flat_map(|(member, open)| {
            open.into_iter().map(move |rename| (member, Action::Rename(rename)))
        });
        Pending::from_approvals(proposals.chain(renames))
    }

    /// Collects the holders' reports, and adds the newest signature that Raft has replicated.
    pub(in crate::node) async fn full_reports(
        &self,
        chain: ChainId,
        raft: &watch::Receiver<Option<Raft>>,
        chains: &BTreeMap<ChainId, KeyFacts>,
    ) -> Result<ChainReports, CallError> {
        let holders = self.reports(&chain).await?;
        self.approvals().drop_if_reached(&chain, &holders, Instant::now());

        let raft = raft.borrow().clone();
        let replicated = raft
            .zip(chains.get(&chain))
            .and_then(|(raft, key)| raft.settled(&chain, &key.public_key.id(), None));
        let last_signed = replicated
            .map(|signed| (Bytes(signed.sign_bytes), Bytes(signed.signature.as_bytes().to_vec())));
        Ok(ChainReports { holders, last_signed })
    }

    /// Returns a snapshot of the chain. Fails unless the disk is proven to be current (I8).
    async fn snapshot(&self, chain: &ChainId) -> Result<ChainSnapshot, CallError> {
        proven_chain(&self.events, chain).await
    }

    fn occasions(&self) -> MutexGuard<'_, BTreeMap<ChainId, Occasion>> {
        self.occasions.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn approvals(&self) -> MutexGuard<'_, ChainApprovals> {
        self.approvals.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
