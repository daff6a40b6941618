//! Holds back a node's signing requests until the initial chain check has ended. That check
//! searches the chain for votes that another signer has made with the same key. Each activation
//! of the key closes the gate again.
//!
//! Requests for the public key pass, because the RPC often belongs to the same node, which starts
//! only after it has the key.

use std::time::Duration;

use cosigner_core::provenance::FirstCheck;
use cosigner_core::types::Height;
use cosigner_core::watermark::Record;
use cosigner_engine::signing::SignVerdict;
use futures_util::stream::{FuturesUnordered, StreamExt as _};
use tokio::sync::watch;
use tokio::time::timeout;

use super::WatchedChain;
use crate::runtime::peer_calls;

/// A node drops a signer that is silent for 5 s.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);

pub(super) struct Gate {
    /// Without an enforced check, the gate is always open.
    can_close: bool,
    state: watch::Sender<State>,
}

#[derive(Clone, Default)]
struct State {
    /// The key's watermark record, as of the last change of its state or ceiling.
    record: Option<Record>,
    is_open: bool,
    /// An initial check has succeeded, here or on a peer that vouches for it.
    first_check: FirstCheck,
    /// A node has asked for a signature while the gate was closed.
    is_requested: bool,
    /// The key has voted at this height, but the cosigners have no record of that vote. Requests
    /// for this height are refused even when the gate is open.
    held: Option<Height>,
}

impl State {
    /// Whether a check that began with the record `began` still counts: the key is active, and has
    /// not been activated again or had its ceiling removed since.
    fn is_current(&self, began: &Record) -> bool {
        let check = FirstCheck(Some(began.epochs()));
        let is_current = |record: &Record| record.state().is_active() && check.is_valid_for(record);
        self.record.as_ref().is_some_and(is_current)
    }

    fn is_suspended(&self) -> bool {
        self.record.as_ref().and_then(Record::suspended_at).is_some()
    }
}

/// Waits for changes in the state of any key.
pub(crate) struct KeyChanges(Vec<watch::Receiver<State>>);

impl KeyChanges {
    pub(super) fn new<'g>(gates: impl Iterator<Item = &'g Gate>) -> Self {
        Self(gates.map(|gate| gate.state.subscribe()).collect())
    }

    pub(crate) async fn next(&mut self) {
        let mut changes: FuturesUnordered<_> =
            self.0.iter_mut().map(watch::Receiver::changed).collect();
        if !matches!(changes.next().await, Some(Ok(()))) {
            std::future::pending().await
        }
    }
}

impl Gate {
    pub(super) fn new(is_closed: bool) -> Self {
        let state = State { is_open: !is_closed, ..State::default() };
        Self { can_close: is_closed, state: watch::Sender::new(state) }
    }

    /// Closes the gate if the last check no longer counts. Returns whether the state or the limits
    /// of the key have changed, which a vote never does.
    pub(super) fn note_record(&self, record: &Record) -> bool {
        self.state.send_if_modified(|state| {
            let limits = |record: &Record| (record.state(), record.epochs());
            if state.record.as_ref().map(limits) == Some(limits(record)) {
                return false;
            }

            let previous = state.record.replace(record.clone());
            if previous.is_some_and(|previous| !state.is_current(&previous)) {
                state.is_open = !self.can_close;
                state.first_check = FirstCheck::default();
            }
            true
        })
    }

    pub(super) fn record(&self) -> Option<Record> {
        self.state.borrow().record.clone()
    }

    pub(super) fn is_suspended(&self) -> bool {
        self.state.borrow().is_suspended()
    }

    /// Waits until the key is active, and returns its record.
    pub(super) async fn active_record(&self) -> Option<Record> {
        let is_active =
            |state: &State| state.record.as_ref().is_some_and(|own| state.is_current(own));
        self.state.subscribe().wait_for(is_active).await.ok()?.record.clone()
    }

    /// Waits until a check that began with this record no longer counts.
    pub(super) async fn expired(&self, began: &Record) {
        // The sender is `self`, so the channel stays open.
        let _ = self.state.subscribe().wait_for(|state| !state.is_current(began)).await;
    }

    /// Opens the gate after a successful check, unless that check no longer counts.
    pub(super) fn open_checked(&self, began: &Record) {
        self.state.send_modify(|state| {
            if state.is_current(began) {
                state.first_check = FirstCheck(Some(began.epochs()));
                state.is_open = true;
                state.is_requested = false;
            }
        });
    }

    pub(super) fn first_check(&self) -> FirstCheck {
        self.state.borrow().first_check
    }

    pub(super) fn hold(&self, height: Height) {
        self.state.send_modify(|state| state.held = state.held.max(Some(height)));
    }

    /// Opens the gate without a successful check. Returns whether it was closed.
    pub(super) fn open_unchecked(&self) -> bool {
        self.state.send_if_modified(|state| !std::mem::replace(&mut state.is_open, true))
    }

    pub(super) fn is_checked(&self) -> bool {
        self.first_check() != FirstCheck::default()
    }

    pub(super) fn is_waiting(&self) -> bool {
        !self.state.borrow().is_open
    }

    pub(super) fn is_requested(&self) -> bool {
        self.state.borrow().is_requested
    }

    pub(super) fn held(&self) -> Option<Height> {
        self.state.borrow().held
    }

    pub(super) async fn first_request(&self) {
        // The sender is `self`, so the channel stays open.
        let _ = self.state.subscribe().wait_for(|state| state.is_requested).await;
    }

    /// Returns whether the gate has opened in time, or the check has suspended the key.
    async fn wait(&self) -> bool {
        self.state.send_if_modified(|state| !std::mem::replace(&mut state.is_requested, true));
        let mut state = self.state.subscribe();
        timeout(REQUEST_TIMEOUT, state.wait_for(|state| state.is_open || state.is_suspended()))
            .await
            .is_ok()
    }
}

impl WatchedChain {
    /// Lets a request for a vote or a proposal pass, or returns the answer for the node.
    pub(crate) async fn admit(&self, height: Height) -> Result<(), SignVerdict> {
        // Requests for an inactive key pass, so that the engine denies them with the real reason.
        if self.gate.is_waiting() && !self.is_inactive().await && !self.gate.wait().await {
            let reason = self
                .observations()
                .unchecked
                .clone()
                .unwrap_or_else(|| "it is still in progress".to_owned());
            return Err(SignVerdict::NotNow(format!(
                "the chain check has not succeeded yet: {reason}"
            )));
        }

        if self.gate.held() == Some(height) {
            return Err(SignVerdict::GivenUp(format!(
                "not signing at height {height}: the key has already voted at this height, but the \
                 cosigners have no record of that vote. See `cosigner status`"
            )));
        }
        Ok(())
    }

    async fn is_inactive(&self) -> bool {
        let Ok(status) = peer_calls::status(&self.events).await else { return false };
        let record = status.snapshot.chains.get(&self.id).and_then(|chain| chain.record.as_ref());
        // During state recovery, a cosigner forwards requests regardless of its own record.
        status.snapshot.recovery.is_none()
            && record.is_some_and(|record| !record.state().is_active())
    }
}
