//! Activates a staged key once its old signer has stopped.
//!
//! Once the local operator has approved the old signer's [last state](LastSigned), the
//! keeper polls the other cosigners that hold the key. [`ApprovedStates`] decides whether
//! enough of them agree, and the keeper then has the engine store the approval and that state (I2).
//!
//! The keeper cannot prove that the old signer has stopped. It relies on the operators' approvals,
//! and on a search of the chain for later votes if the command supplied an RPC.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use cosigner_core::types::{ChainId, MemberId};
use cosigner_core::watermark::ledger::Occasion;
use futures_util::future::join_all;

use super::{KeyKeeper, is_inactive, lock, required_approvals};
use crate::call::CallError;
use crate::custody::{Action, BeginReplies, BeginReply, Goal, LastSigned, LateState, Pending};
use crate::key_state::Requester;
use crate::key_state::calls::ReportActivation;
use crate::log::{info, warn};
use crate::signing::{ChainSnapshot, CommandError, KeyCommand};

/// How often the peers are polled while an approval is pending.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// How long the nodes stay undialled after an activation, so that the remaining peers can follow. A
/// peer releases no shares until it has followed.
const FOLLOW_TIMEOUT: Duration = Duration::from_secs(3);

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Activation {
    InProgress(ActivationProgress),
    /// There is nothing to activate.
    Unneeded {
        changed: bool,
    },
}

/// The activation progress of a chain's key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ActivationProgress {
    pub chain: ChainId,
    pub last: LastSigned,
    /// The cosigners that have approved this state, or are already signing.
    pub by: Vec<MemberId>,
    /// The threshold.
    pub needed: u16,
    /// Whether a threshold of peers are already signing.
    pub is_threshold_signing: bool,
    /// The holders that have not answered. They may know of a later state.
    pub unresponsive: Vec<MemberId>,
    /// The peers that activated the key below this state.
    pub below: Vec<MemberId>,
    /// Whether this cosigner also activated the key below this state, and has now raised its
    /// watermark.
    pub is_raised: bool,
}

impl ActivationProgress {
    /// Whether any cosigner activated the key below this state.
    pub const fn is_late(&self) -> bool {
        self.is_raised || !self.below.is_empty()
    }
}

impl KeyKeeper {
    /// Acts on approved activations. It polls only while one is in progress.
    pub async fn run(self: Arc<Self>) {
        let mut activated_at = BTreeMap::new();
        loop {
            let Ok(chains) = self.import_first_uses().await.and(self.chains().await) else {
                self.host.sleep(POLL_INTERVAL).await;
                continue;
            };

            for (chain, own) in &chains {
                if is_inactive(own) {
                    self.try_activate(chain, own).await;
                } else {
                    let since = *activated_at.entry(chain.clone()).or_insert(self.host.now());
                    self.finish_activation(chain, own, since).await;
                }
            }

            let open = self.activations.lock().await.actions();
            let is_active =
                |chain: &ChainId| chains.get(chain).is_some_and(|own| !is_inactive(own));
            let needs_polling = !open.is_empty() || self.not_dialled.borrow().iter().any(is_active);
            *lock(&self.open_activations) = open;
            tokio::select! {
                biased;
                () = self.activation_approved.notified() => {}
                () = self.host.key_change() => {}
                () = self.host.sleep(POLL_INTERVAL), if needs_polling => {}
            }
        }
    }

    async fn finish_activation(&self, chain: &ChainId, own: &ChainSnapshot, activated_at: Instant) {
        // A key that was activated by following peers may be below the approved state (I2).
        if let Some(last) = self.activations.lock().await.note_activated(chain) {
            // A failed write stops the chain here, so the reply is not needed.
            drop(self.host.queue(chain, KeyCommand::Raise(last)));
        }

        if !self.not_dialled.borrow().contains(chain) {
            return;
        }
        let all_are_signing = self.ask_holders(chain, own).await.are_all_signing();
        if all_are_signing || self.elapsed(activated_at) >= FOLLOW_TIMEOUT {
            info!(%chain, "the key is active: connecting to the chain's nodes");
            self.not_dialled.send_modify(|chains| drop(chains.take(chain)));
        }
    }

    /// The highest state that a peer has approved, for each key that is inactive here.
    pub async fn proposed_activations(&self) -> Vec<Pending> {
        let mut chains = self.chains().await.unwrap_or_default();
        chains.retain(|_, own| is_inactive(own));

        let all = join_all(chains.keys().map(|chain| self.proposed_activation(chain))).await;
        let pending = |ActivationProgress { chain, last, by, unresponsive, .. }| Pending {
            action: Action::Activate(chain, last),
            by,
            unresponsive,
            problem: None,
        };
        all.into_iter().flatten().map(pending).collect()
    }

    /// The highest state that a peer has approved, if the key is inactive here.
    pub(in crate::key_state) async fn proposed_activation(
        &self,
        chain: &ChainId,
    ) -> Option<ActivationProgress> {
        let own = self.chain(chain).await.ok().filter(is_inactive)?;
        let replies = self.ask_holders(chain, &own).await;
        let last = replies.highest_approved(own.record.as_ref())?.clone();
        Some(self.activation_progress(chain.clone(), last, &own, &replies))
    }

    /// Whether an approval can still activate the key. If not, any activation has already been sent
    /// to the engine.
    pub(super) async fn may_begin(&self, chain: &ChainId) -> bool {
        self.activations.lock().await.unused(chain).is_some()
    }

    /// Has the engine store the local approval, once enough holders have approved the same state.
    async fn try_activate(&self, chain: &ChainId, own: &ChainSnapshot) {
        let Some(record) = &own.record else { return };
        self.activations.lock().await.drop_if_outdated(chain, record);
        if !self.may_begin(chain).await {
            return;
        }

        let replies = self.ask_holders(chain, own).await;
        let active = self.key_id(chain).map(|key| replies.records(chain, &key)).unwrap_or_default();
        let is_clear = self.is_chain_clear(chain, own, &replies).await;

        let approved = self.activations.lock().await;
        let agreed = approved.agreed(
            chain,
            Some(record),
            &replies,
            required_approvals(own),
            self.checked_height(chain),
        );
        if let Some(last) = agreed.filter(|_| is_clear) {
            // The next round reads the result, and repeats a command that was refused.
            drop(self.host.queue(
                chain,
                KeyCommand::Begin { last, active, occasion: approved.occasion(chain) },
            ));
        }
    }

    pub(super) async fn own_reply(&self, chain: ChainId) -> Result<BeginReply, CallError> {
        // Lock before reading the record. During an activation, the reply then shows either the
        // approval or the active key.
        let approved = self.activations.lock().await;
        let own = self.host.proven_key(&chain).await;
        let (own, key) = own.zip(self.key_id(&chain)).ok_or(CallError::NotReady)?;
        Ok(approved.reply(&chain, key, own.record, own.is_signing))
    }

    /// Records the local operator's approval of `last` as the old signer's final state. If
    /// `occasion` is given, it must name the key's stops.
    pub async fn approve_activation(
        &self,
        chain: ChainId,
        last: LastSigned,
        occasion: Option<Occasion>,
        requester: &dyn Requester,
    ) -> Result<Activation, CallError> {
        let replies = self.ask_holders(&chain, &self.chain(&chain).await?).await;
        let given = last.hrs;

        // The key may have been activated while the peers were being asked, so read its state
        // again. The keeper cannot activate it while this lock is held.
        let mut approved = self.activations.lock().await;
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
        if self.is_abandoned(requester) && !approved.chains().contains(&chain) {
            let reason = "the command exited or the approval was withdrawn before this cosigner processed \
                 it";
            warn!(%chain, last = %given, "the old signer's state was not approved: {reason}");
            return Err(CallError::Rejected(format!("{given} is not approved: {reason}")));
        }

        let occasion =
            occasion.or(own.record.as_ref().map(Occasion::from_record)).unwrap_or_default();
        if own.record.as_ref().is_some_and(|own| !occasion.permits_begin(own)) {
            return Err(CallError::Rejected(format!(
                "{given} is not approved: {}",
                CommandError::Outdated
            )));
        }

        let is_threshold_signing = replies.is_threshold_signing(required_approvals(&own));
        // Check the blocks seen earlier, because the node that served them may have been the old
        // signer, and may have stopped.
        if let Some(height) = self.host.vote_after(&chain, given).filter(|_| !is_threshold_signing)
        {
            return Err(CallError::Rejected(format!(
                "{given} is not approved: the cosigners have seen a vote from this validator in \
                 block {height}. Stop the old signer permanently, then copy its state again"
            )));
        }

        let last = approved
            .approve(
                &chain,
                last,
                occasion,
                own.record.as_ref(),
                &replies,
                required_approvals(&own),
            )
            .map_err(|error| CallError::Rejected(format!("{given} is not approved: {error}")))?;
        info!(%chain, last = %last.hrs, "approved the old signer's state");
        lock(&self.completions).approve(&chain, Goal::Active, self.host.now());
        self.activation_approved.notify_one();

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
        let (command, is_raised) =
            match own.record.as_ref().map(|own| LateState::classify(&chain, &last, own)) {
                // The watermark already protects this state.
                Some(LateState::Covered) => (KeyCommand::Read, false),
                Some(LateState::Raises(mark)) => (KeyCommand::Raise(mark), true),
                Some(LateState::Doubtful) | None => {
                    return Err(CallError::Rejected(format!(
                        "the key of chain {chain} is already active on this cosigner, with a \
                         watermark below {}. If the old signer has signed since the activation, \
                         stop it and all cosigners. Then run `cosigner state import` on each \
                         cosigner, or raise its watermark",
                        last.hrs
                    )));
                }
            };

        // A raise that exists only in the engine's memory would be lost with this process (I2).
        let written = self.host.queue(&chain, command).await;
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
            Activation::Unneeded { changed: false }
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
        let is_recovered = own.record.as_ref().is_some_and(|own| own.recovery_stop().is_some());
        let by = if is_recovered {
            replies.approvers_near(&last, self.checked_height(&chain))
        } else {
            replies.supporters(&last)
        };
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

    /// Asks the other holders of the chain's key for their progress. Omits holders that do not
    /// answer.
    pub(super) async fn ask_holders(&self, chain: &ChainId, own: &ChainSnapshot) -> BeginReplies {
        let call = ReportActivation(chain.clone());
        BeginReplies(self.ask_all(own.holders.clone(), &call).await)
    }
}
