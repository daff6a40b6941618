//! `cosigner begin` in the running process: activates a staged key once its old signer has stopped.
//!
//! Once the local operator has approved the old signer's [last state](LastSigned), the
//! [`BeginKeeper`] polls the other cosigners that hold the key. [`ApprovedStates`] decides whether
//! enough of them agree, and the keeper then has the engine store the approval and that state (I2).
//!
//! The keeper cannot prove that the old signer has stopped. It relies on the operators' approvals,
//! and on a search of the chain for later votes if the command supplied an RPC. Approvals are kept
//! only in memory.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use serde::{Deserialize, Serialize};
use tokio::sync::mpsc::UnboundedSender;
use tokio::sync::{Mutex, Notify, watch};
use tokio::time::sleep;
use tracing::{error, info, warn};

use crate::call::CallError;
use crate::custody::{
    AbortCheck, Action, ApprovedStates, BeginReplies, BeginReply, LastSigned, LateState, Pending,
};
use crate::node::chain_check::ChainChecker;
use crate::node::control::{
    Activation, ActivationProgress, ApproveActivation, Caller, Changed, WatchCutover, Withdrawal,
};
use crate::node::key_state::cutover_watch::{CutoverWatch, SearchOutcome};
use crate::node::runtime::event::EngineEvent;
use crate::node::runtime::key_commands::queue;
use crate::node::runtime::peer_calls::{PeerCaller, peer_call, proven_chain, proven_chains, query};
use crate::signing::{ChainSnapshot, InitialChainState, KeyCommand};
use crate::types::{ChainId, KeyId, MemberId, PublicKey, Threshold};
use crate::watermark::{KeyUse, Record};

/// How often the peers are polled while an approval is pending.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// How long a peer may take to answer.
const PEER_TIMEOUT: Duration = Duration::from_secs(1);

/// How long the nodes stay undialled after an activation, so that the remaining peers can follow. A
/// peer releases no shares until it has followed.
const FOLLOW_TIMEOUT: Duration = Duration::from_secs(3);

/// Asks a peer how far it has come with activating a chain's key.
#[derive(Serialize, Deserialize)]
pub(in crate::node) struct HasBegunSince(ChainId);
peer_call!(HasBegunSince: "has_begun_since" => BeginReply, PEER_TIMEOUT);

pub(in crate::node) struct BeginKeeper {
    me: MemberId,
    keys: BTreeMap<ChainId, KeyId>,
    public_keys: BTreeMap<ChainId, PublicKey>,
    /// A search holds the lock of its chain's watch, but not of the map.
    watches: Mutex<BTreeMap<ChainId, Arc<Mutex<CutoverWatch>>>>,
    events: UnboundedSender<EngineEvent>,
    checker: Arc<ChainChecker>,
    peers: PeerCaller,
    /// Locked until an activation has been sent to the engine. A withdrawal therefore either
    /// prevents the activation or sees it.
    approved: Mutex<ApprovedStates>,
    /// The highest [`Caller::number`] of a withdrawal. Used only under the lock of `approved`.
    withdrawn_by: AtomicU64,
    approval_added: Notify,
    /// A copy of the unused approvals, which the status reads without waiting for `approved`.
    approved_inactive: watch::Sender<Vec<Action>>,
    /// The chains whose nodes are not dialled yet, because a node could accept this cosigner in
    /// place of the old signer.
    pub(in crate::node) not_dialled: watch::Sender<BTreeSet<ChainId>>,
}

fn is_inactive(chain: &ChainSnapshot) -> bool {
    chain.record.as_ref().is_some_and(|record| !record.state().is_active())
}

/// The threshold. If it is unknown, no number of approvals is enough.
fn required_approvals(chain: &ChainSnapshot) -> u16 {
    chain.threshold.map_or(u16::MAX, Threshold::t)
}

impl BeginKeeper {
    pub(in crate::node) fn start<'s>(
        chains: impl Iterator<Item = &'s InitialChainState> + Clone,
        checker: &Arc<ChainChecker>,
        peers: &PeerCaller,
    ) -> Arc<Self> {
        let may_not_dial = |record: &Record| !record.state().permits(KeyUse::Dial);
        let undialled_chains =
            chains.clone().filter(|chain| chain.record.as_ref().is_some_and(may_not_dial));
        let undialled_chains: BTreeSet<ChainId> =
            undialled_chains.map(|chain| chain.key.chain.clone()).collect();
        for chain in &undialled_chains {
            info!(%chain,
                "the key is staged: not connecting to the chain's nodes until `cosigner begin` \
                 activates it");
        }

        let keeper = Arc::new(Self {
            me: peers.me,
            public_keys: chains
                .clone()
                .map(|chain| (chain.key.chain.clone(), chain.key.public_key.clone()))
                .collect(),
            watches: Mutex::default(),
            keys: chains.map(|chain| (chain.key.chain.clone(), chain.key.id)).collect(),
            events: peers.events.clone(),
            checker: Arc::clone(checker),
            peers: peers.clone(),
            approved: Mutex::default(),
            withdrawn_by: AtomicU64::new(0),
            approval_added: Notify::new(),
            approved_inactive: watch::Sender::default(),
            not_dialled: watch::Sender::new(undialled_chains),
        });

        tokio::spawn(Arc::clone(&keeper).run());
        keeper
    }

    async fn run(self: Arc<Self>) {
        let mut activated_at = BTreeMap::new();
        let mut key_changes = self.checker.key_changes();
        loop {
            let Ok(chains) = proven_chains(&self.events).await else {
                sleep(POLL_INTERVAL).await;
                continue;
            };

            for (chain, own) in &chains {
                if is_inactive(own) {
                    self.try_activate(chain, own).await;
                    continue;
                }

                // A key that was activated by following peers may be below the approved state (I2).
                if let Some(last) = self.approved.lock().await.note_activated(chain) {
                    // A failed write stops the chain here, so the reply is not needed.
                    drop(queue(&self.events, chain, KeyCommand::Raise(last)));
                }

                if self.not_dialled.borrow().contains(chain) {
                    let since = *activated_at.entry(chain.clone()).or_insert_with(Instant::now);
                    let all_are_signing = self.ask_holders(chain, own).await.are_all_signing();
                    if all_are_signing || since.elapsed() >= FOLLOW_TIMEOUT {
                        info!(%chain, "the key is active: connecting to the chain's nodes");
                        self.not_dialled
                            .send_modify(|undialled_chains| drop(undialled_chains.take(chain)));
                    }
                }
            }

            self.approved_inactive.send_replace(self.approved.lock().await.actions());

            let is_active =
                |chain: &ChainId| chains.get(chain).is_some_and(|own| !is_inactive(own));
            let needs_polling = !self.approved_inactive.borrow().is_empty()
                || self.not_dialled.borrow().iter().any(is_active);
            tokio::select! {
                () = self.approval_added.notified() => {}
                () = key_changes.next() => {}
                () = sleep(POLL_INTERVAL), if needs_polling => {}
            }
        }
    }

    pub(super) fn key_id(&self, chain: &ChainId) -> Option<KeyId> {
        self.keys.get(chain).copied()
    }

    /// Whether an approval can still activate the key. If not, any activation has already been sent
    /// to the engine.
    pub(in crate::node) async fn may_begin(&self, chain: &ChainId) -> bool {
        self.approved.lock().await.unused(chain).is_some()
    }

    pub(in crate::node) fn approvals(&self) -> Vec<Action> {
        self.approved_inactive.borrow().clone()
    }

    /// Has the engine store the local approval, once enough holders have approved the same state.
    async fn try_activate(&self, chain: &ChainId, own: &ChainSnapshot) {
        let Some(record) = &own.record else { return };
        self.approved.lock().await.drop_if_outdated(chain, record);
        if !self.may_begin(chain).await {
            return;
        }

        let replies = self.ask_holders(chain, own).await;
        let active =
            self.keys.get(chain).map(|key| replies.records(chain, key)).unwrap_or_default();
        let is_clear = self.is_chain_clear(chain, own, &replies).await;

        let approved = self.approved.lock().await;
        let agreed = approved.agreed(chain, Some(record), &replies, required_approvals(own));
        if let Some(last) = agreed.filter(|_| is_clear) {
            // The next round reads the result, and repeats a command that was refused.
            drop(queue(
                &self.events,
                chain,
                KeyCommand::Begin { last, active, occasion: approved.occasion(chain) },
            ));
        }
    }

    /// Whether the search for votes after the approved state permits an activation now. A later
    /// vote withdraws the approval.
    async fn is_chain_clear(
        &self,
        chain: &ChainId,
        own: &ChainSnapshot,
        replies: &BeginReplies,
    ) -> bool {
        let needed = required_approvals(own);
        let (last, is_agreed) = {
            let approved = self.approved.lock().await;
            let Some(last) = approved.unused(chain) else { return false };
            (last.hrs, approved.agreed(chain, own.record.as_ref(), replies, needed).is_some())
        };

        // Without an RPC, the approvals alone decide.
        let watch = self.watches.lock().await.get(chain).cloned();
        let Some(watch) = watch else { return true };

        // Once a threshold of peers are signing, later votes are theirs.
        if replies.is_threshold_signing(needed) {
            return true;
        }

        let mut watch = watch.lock().await;
        // Always search just before an activation. Until then, search only at intervals.
        if !is_agreed && !watch.is_due() {
            return false;
        }

        let search = watch.search(last).await;
        let was_failing =
            std::mem::replace(&mut watch.is_failing, matches!(search, SearchOutcome::Failed(_)));
        match search {
            SearchOutcome::Clear => return true,
            SearchOutcome::NoNode(reason) => {
                if is_agreed {
                    warn!(%chain, why = reason,
                        "activating the key without checking the chain for later votes: no node in \
                         `rpc` is running");
                }
                return true;
            }
            SearchOutcome::Found(later)
                if self.approved.lock().await.withdraw_below(chain, later) =>
            {
                error!(
                    %chain, %last, %later,
                    "approval withdrawn: the old signer voted after the approved state. Stop it \
                     permanently, then run `cosigner begin` again"
                )
            }
            SearchOutcome::Failed(reason) if !was_failing => warn!(
                %chain, why = reason,
                "cannot check the chain for later votes, so the key is not activated yet. See \
                 `cosigner begin --help`"
            ),
            SearchOutcome::Found(_) | SearchOutcome::Failed(_) => {}
        }
        false
    }

    /// Sets the RPC that is searched for later votes. `None` ends the search.
    pub(in crate::node) async fn watch(
        &self,
        WatchCutover(chain, rpc): WatchCutover,
    ) -> Result<Changed, CallError> {
        let watch = rpc.zip(self.public_keys.get(&chain));
        let watch = watch.map(|(rpc, key)| CutoverWatch::new(&rpc, &chain, key));
        let watch = watch.transpose().map_err(CallError::Rejected)?;

        let mut watches = self.watches.lock().await;
        match watch {
            Some(watch) => watches.insert(chain, Arc::new(Mutex::new(watch))),
            None => watches.remove(&chain),
        };
        Ok(Changed { changed: true })
    }

    pub(in crate::node) async fn has_begun_since(
        &self,
        HasBegunSince(chain): HasBegunSince,
    ) -> Result<BeginReply, CallError> {
        self.own_reply(&chain).await.ok_or(CallError::NotReady)
    }

    async fn own_reply(&self, chain: &ChainId) -> Option<BeginReply> {
        // Lock before reading the record. During an activation, the reply then shows either the
        // approval or the active key.
        let approved = self.approved.lock().await;
        let own = query(&self.events, |reply| EngineEvent::ProvenKey(chain.clone(), reply))
            .await
            .ok()??;
        Some(approved.reply(chain, *self.keys.get(chain)?, own.record, own.is_signing))
    }

    /// The highest state that a peer has approved, for each key that is inactive here.
    pub(in crate::node) async fn proposals(&self) -> Vec<Pending> {
        let proposal = async |(chain, own): (ChainId, ChainSnapshot)| {
            let replies = self.ask_holders(&chain, &own).await;
            let last = replies.highest_approved(own.record.as_ref())?.clone();
            let ActivationProgress { chain, last, by, unresponsive, .. } =
                self.activation_progress(chain, last, &own, &replies);
            Some(Pending { action: Action::Activate(chain, last), by, unresponsive, problem: None })
        };
        let mut chains = proven_chains(&self.events).await.unwrap_or_default();
        chains.retain(|_, own| is_inactive(own));
        join_all(chains.into_iter().map(proposal)).await.into_iter().flatten().collect()
    }

    /// Records the local operator's approval of `last` as the old signer's final state.
    pub(in crate::node) async fn approve(
        &self,
        ApproveActivation(chain, last): ApproveActivation,
        caller: &Caller<'_>,
    ) -> Result<Activation, CallError> {
        let replies = self.ask_holders(&chain, &self.chain(&chain).await?).await;
        let given = last.hrs;

        // The key may have been activated while the peers were being asked, so read its state
        // again. The keeper cannot activate it while this lock is held.
        let mut approved = self.approved.lock().await;
        let own = self.chain(&chain).await?;
        if !is_inactive(&own) {
            drop(approved);
            return self.raise(chain, last, &own, &replies).await;
        }

        // I2: refuse a request whose command has exited, or that is older than a withdrawal. The
        // operator may since have been told that the old signer can resume.
        //
        // The exception is a chain that already has an approval here. While that exists, no
        // cosigner reports that the old signer can resume, and the approval must still be raised to
        // the later state.
        let is_abandoned =
            caller.has_ended() || caller.number < self.withdrawn_by.load(Ordering::Relaxed);
        if is_abandoned && !approved.chains().contains(&chain) {
            let reason = "the command exited or the approval was withdrawn before this cosigner processed \
                 it";
            warn!(%chain, last = %given, "the old signer's state was not approved: {reason}");
            return Err(CallError::Rejected(format!("{given} is not approved: {reason}")));
        }

        let is_threshold_signing = replies.is_threshold_signing(required_approvals(&own));
        // Check the blocks seen earlier, because the node that served them may have been the old
        // signer, and may have stopped.
        if let Some(height) =
            self.checker.vote_after(&chain, given).filter(|_| !is_threshold_signing)
        {
            return Err(CallError::Rejected(format!(
                "{given} is not approved: the cosigners have seen a vote from this validator in \
                 block {height}. Stop the old signer permanently, then copy its state again"
            )));
        }

        let last = approved
            .approve(&chain, last, own.record.as_ref(), &replies, required_approvals(&own))
            .map_err(|error| CallError::Rejected(format!("{given} is not approved: {error}")))?;
        info!(%chain, last = %last.hrs, "approved the old signer's state");
        self.approval_added.notify_one();

        let mut progress = self.activation_progress(chain, last, &own, &replies);
        progress.by.push(self.me);
        progress.by.sort_unstable();
        Ok(Activation::InProgress(progress))
    }

    /// Handles a state that arrives after the key was activated here, and raises the watermark if
    /// necessary.
    async fn raise(
        &self,
        chain: ChainId,
        last: LastSigned,
        own: &ChainSnapshot,
        replies: &BeginReplies,
    ) -> Result<Activation, CallError> {
        let (command, is_raised) = match own
            .record
            .as_ref()
            .map(|own| LateState::classify(&chain, &last, own))
        {
            // The watermark already protects this state.
            Some(LateState::Covered) => (KeyCommand::Read, false),
            Some(LateState::Raises(mark)) => (KeyCommand::Raise(mark), true),
            Some(LateState::Doubtful) | None => {
                return Err(CallError::Rejected(format!(
                    "the key of chain {chain} is already active on this cosigner, with a watermark \
                     below {}. If the old signer has signed since the activation, stop it and all \
                     cosigners. Then run `cosigner state import` or `cosigner state raise` on each \
                     cosigner",
                    last.hrs
                )));
            }
        };

        // A raise that exists only in the engine's memory would be lost with this process (I2).
        let written = queue(&self.events, &chain, command).durable().await;
        if let Err(error) = written {
            return Err(CallError::Rejected(format!(
                "this cosigner would forget {}: {error}. Keep the validator's node stopped until \
                 you have submitted this state again",
                last.hrs
            )));
        }

        if is_raised {
            warn!(%chain, last = %last.hrs,
                "raised the watermark: the key had been activated below a state of its old signer");
        }

        let progress =
            ActivationProgress { is_raised, ..self.activation_progress(chain, last, own, replies) };
        Ok(if progress.is_late() {
            Activation::InProgress(progress)
        } else {
            Activation::Unneeded(Changed { changed: false })
        })
    }

    /// Summarises the peers' progress with the state `last`.
    fn activation_progress(
        &self,
        chain: ChainId,
        last: LastSigned,
        own: &ChainSnapshot,
        replies: &BeginReplies,
    ) -> ActivationProgress {
        let by = replies.supporters(&last);
        let needed = required_approvals(own);
        let others = own.holders.iter().copied().filter(|member| *member != self.me);
        let unresponsive = others.filter(|member| !replies.0.contains_key(member)).collect();
        let is_threshold_signing = replies.is_threshold_signing(needed);
        let below = replies.active_below(&last.mark(&chain));
        ActivationProgress {
            chain,
            last,
            by,
            needed,
            is_threshold_signing,
            unresponsive,
            below,
            is_raised: false,
        }
    }

    /// Withdraws the approvals of keys that are still inactive here. Only then does it check
    /// whether each old signer may resume.
    pub(in crate::node) async fn withdraw(&self, caller: &Caller<'_>) -> Withdrawal {
        let mut approved = self.approved.lock().await;
        self.withdrawn_by.fetch_max(caller.number, Ordering::Relaxed);

        let chains = proven_chains(&self.events).await.unwrap_or_default();
        let is_active = |chain: &ChainId| chains.get(chain).is_some_and(|own| !is_inactive(own));
        let mut cutover_chains = approved.chains();
        cutover_chains.extend(self.keys.keys().filter(|chain| !is_active(chain)).cloned());
        let withdrawn = approved.withdraw(is_active);
        self.approved_inactive.send_replace(approved.actions());
        drop(approved);

        let check_abort = async |chain: &ChainId| {
            (chain.clone(), self.check_abort(chain, chains.get(chain)).await)
        };
        let abort_checks = join_all(self.keys.keys().map(check_abort)).await.into_iter().collect();
        Withdrawal { withdrawn, concerned: cutover_chains, abort_checks }
    }

    /// Asks the holders whether the chain's old signer may resume.
    async fn check_abort(&self, chain: &ChainId, own: Option<&ChainSnapshot>) -> AbortCheck {
        let mut replies = match own.filter(|own| is_inactive(own)) {
            Some(own) => self.ask_holders(chain, own).await,
            None => BeginReplies(BTreeMap::new()),
        };
        let own_reply = self.own_reply(chain).await;
        replies.0.extend(own_reply.map(|reply| (self.me, reply)));
        let holders = own.into_iter().flat_map(|own| own.holders.iter().copied());
        replies.abort_check(&holders.chain([self.me]).collect())
    }

    async fn chain(&self, chain: &ChainId) -> Result<ChainSnapshot, CallError> {
        proven_chain(&self.events, chain).await
    }

    /// Asks the other holders of the chain's key for their progress. Omits holders that do not
    /// answer.
    async fn ask_holders(&self, chain: &ChainId, own: &ChainSnapshot) -> BeginReplies {
        let holders = own.holders.iter().copied();
        BeginReplies(self.peers.ask_all(holders, &HasBegunSince(chain.clone())).await)
    }
}
