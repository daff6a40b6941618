//! Decides when `cosigner begin` activates a key that another signer has used. If the key started
//! below that signer's last signature, the validator could double-sign (I2). This module does no
//! I/O: `key_state` polls the peers and notifies the engine.
//!
//! 1. Each operator approves the old signer's [last signature](LastSigned) on their own cosigner
//!    ([`ApprovedStates::approve`]). `stale` rejects a state that is known to be outdated.
//! 2. The cosigners report their approvals and watermarks to each other ([`BeginReply`]).
//! 3. A cosigner stores the state that its own operator has approved, once a
//!    threshold of cosigners have approved the same state or are already signing
//!    ([`ApprovedStates::agreed`]).
//! 4. That approval enters the [ledger](cosigner_core::watermark::ledger). All cosigners activate
//!    the key once a threshold of them have stored one.
//!
//! A state that arrives after the activation can still raise the watermark ([`LateState`]). Before
//! the activation, [`AbortCheck`] says whether the old signer may be started again.
//!
//! An approved state is only the operators' claim. Nothing here can prove that the old signer has
//! stopped, or that it has signed nothing later.
//!
//! Invariant I2 is defined in `docs/internals/design.md`.

mod late_state;
mod replies;
mod stale;

use std::collections::{BTreeMap, BTreeSet};

pub use late_state::LateState;
pub use replies::{AbortCheck, BeginReplies, BeginReply};
pub use stale::StaleStateError;

use cosigner_core::types::{ChainId, Hrs, KeyId};
use cosigner_core::watermark::ledger::Occasion;
use cosigner_core::watermark::{Mark, Record, highest};

use super::{Action, LastSigned};

/// The old signers' states that the local operator has approved, by chain. They are kept only in
/// memory, so that a stale approval cannot reappear.
#[derive(Default)]
pub struct ApprovedStates(BTreeMap<ChainId, StateApproval>);

struct StateApproval {
    last: LastSigned,
    /// The stops that the operator has seen.
    occasion: Occasion,
    /// Whether the key has been activated here. Other operators are still shown the state, but this
    /// cosigner never activates the key with it again.
    is_used: bool,
}

impl ApprovedStates {
    /// Records that the old signer has stopped permanently after `last`. `own` is this cosigner's
    /// watermark record, whose stops `occasion` names. Returns the state that is now approved.
    ///
    /// The old signer may have had several machines, whose states arrive one by one, here or at a
    /// peer. Only the highest state counts. If two states differ at the same step, neither content
    /// may be signed again (I2).
    ///
    /// # Errors
    /// [`StaleStateError`], in which case nothing has changed.
    pub fn approve(
        &mut self,
        chain: &ChainId,
        last: LastSigned,
        occasion: Occasion,
        own: Option<&Record>,
        replies: &BeginReplies,
        threshold: u16,
    ) -> Result<LastSigned, StaleStateError> {
        let previous = self.unused(chain);
        stale::check_against_watermarks(&last, own, replies, threshold)?;
        stale::check_against_approvals(&last, previous, replies)?;

        let states = replies.approvals().map(|(_, state)| state).chain(previous).chain([&last]);
        let merged = highest(states.map(|state| Some(state.mark(chain))));
        let last = merged.map_or(last, |mark| LastSigned::from_mark(chain, &mark));

        self.0
            .insert(chain.clone(), StateApproval { last: last.clone(), occasion, is_used: false });
        Ok(last)
    }

    /// The mark at which to activate the key. It requires a local approval, a threshold of
    /// supporters including this cosigner, and no later approved state on any peer. `chain_height`
    /// is the height that the local command has read from the chain.
    pub fn agreed(
        &self,
        chain: &ChainId,
        own: Option<&Record>,
        replies: &BeginReplies,
        threshold: u16,
        chain_height: Option<i64>,
    ) -> Option<Mark> {
        let last = self.unused(chain)?;
        // After a cluster recovery, operators agree on its ID. Each reads a later height from the
        // chain, and the lifting carries the highest.
        if own.and_then(Record::recovery_stop).is_some() {
            let is_agreed =
                replies.approvers_near(last, chain_height).len() + 1 >= threshold.into();
            return is_agreed.then(|| last.mark(chain));
        }

        let supporters_with_self = replies.count_current_supporters(last, own) + 1;
        let has_quorum = supporters_with_self >= usize::from(threshold);
        let is_highest = replies.approval_above(last).is_none();

        (has_quorum && is_highest).then(|| last.mark(chain))
    }

    /// The stops that the approval for a chain may lift.
    pub fn occasion(&self, chain: &ChainId) -> Occasion {
        self.0.get(chain).map(|approval| approval.occasion).unwrap_or_default()
    }

    /// Drops the approval for a chain if the key has been stopped again since.
    pub fn drop_if_outdated(&mut self, chain: &ChainId, own: &Record) {
        if !self.occasion(chain).permits_begin(own) {
            self.0.remove(chain);
        }
    }

    /// The approved state, unless the key has already been activated here.
    pub fn unused(&self, chain: &ChainId) -> Option<&LastSigned> {
        self.0.get(chain).filter(|approval| !approval.is_used).map(|approval| &approval.last)
    }

    /// Records that the key is no longer staged. Returns the approved mark, only once, because a
    /// cosigner that followed its peers may still be below it (I2).
    #[must_use]
    pub fn note_activated(&mut self, chain: &ChainId) -> Option<Mark> {
        let approved = self.unused(chain).map(|last| last.mark(chain));
        self.0.entry(chain.clone()).and_modify(|approval| approval.is_used = true);
        approved
    }

    /// Builds the reply for a peer. `is_ready_to_sign` means that only the record could prevent
    /// this cosigner from signing.
    pub fn reply(
        &self,
        chain: &ChainId,
        key: KeyId,
        own: Record,
        is_ready_to_sign: bool,
    ) -> BeginReply {
        let is_signing =
            (is_ready_to_sign && own.state().is_active()) || replies::has_stored_approval(&own);
        let approval = self.0.get(chain).filter(|approval| {
            (is_signing || !approval.is_used) && approval.occasion.permits_begin(&own)
        });
        let approved = approval.map(|approval| approval.last.clone());

        BeginReply::new(chain, key, own, approved, is_signing)
    }

    /// The approvals that can still activate a key.
    pub fn actions(&self) -> Vec<Action> {
        let unused = self.0.iter().filter(|(_, approval)| !approval.is_used);
        unused
            .map(|(chain, approval)| Action::Activate(chain.clone(), approval.last.clone()))
            .collect()
    }

    /// Withdraws the approvals of chains that are not active here, and returns them.
    pub fn withdraw(&mut self, is_active: impl Fn(&ChainId) -> bool) -> Vec<Action> {
        let withdrawn = self.0.extract_if(.., |chain, _| !is_active(chain));
        withdrawn.map(|(chain, approval)| Action::Activate(chain, approval.last)).collect()
    }

    /// Withdraws an unused approval if the old signer has voted after it. Returns whether it was
    /// withdrawn.
    pub fn withdraw_below(&mut self, chain: &ChainId, vote: Hrs) -> bool {
        let is_stale = self.unused(chain).is_some_and(|last| last.hrs < vote);
        is_stale && self.0.remove(chain).is_some()
    }

    pub fn chains(&self) -> BTreeSet<ChainId> {
        self.0.keys().cloned().collect()
    }
}

#[cfg(test)]
mod tests;
