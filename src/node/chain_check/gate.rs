//! Holds back a node's signing requests until the initial chain check has ended. That check
//! searches the chain for votes that another signer has made with the same key.
//!
//! Requests for the public key pass, because the RPC often belongs to the same node, which starts
//! only after it has the key.

use std::time::Duration;

use tokio::sync::mpsc::UnboundedSender;
use tokio::sync::watch;
use tokio::time::timeout;

use super::WatchedChain;
use crate::node::runtime::event::Event;
use crate::node::runtime::peer_calls;
use crate::signing::Verdict;
use crate::types::Height;

/// A node drops a signer that is silent for 5 s.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);

pub(super) struct Gate(watch::Sender<State>);

#[derive(Clone, Copy, Default)]
struct State {
    is_open: bool,
    /// An initial check has succeeded, here or on a peer that vouches for it.
    is_checked: bool,
    /// A node has asked for a signature while the gate was closed.
    is_requested: bool,
    /// The key has voted at this height, but the cosigners have no record of that vote. Requests
    /// for this height are refused even when the gate is open.
    held: Option<Height>,
}

impl Gate {
    pub(super) fn new(is_closed: bool) -> Self {
        Self(watch::Sender::new(State { is_open: !is_closed, ..State::default() }))
    }

    pub(super) fn open_checked(&self) {
        self.0.send_modify(|state| *state = State { is_open: true, is_checked: true, ..*state });
    }

    pub(super) fn hold(&self, height: Height) {
        self.0.send_modify(|state| state.held = state.held.max(Some(height)));
    }

    /// Opens the gate without a successful check. Returns whether it was closed.
    pub(super) fn open_unchecked(&self) -> bool {
        self.0.send_if_modified(|state| !std::mem::replace(&mut state.is_open, true))
    }

    pub(super) fn is_checked(&self) -> bool {
        self.0.borrow().is_checked
    }

    pub(super) fn is_waiting(&self) -> bool {
        !self.0.borrow().is_open
    }

    pub(super) fn is_requested(&self) -> bool {
        self.0.borrow().is_requested
    }

    pub(super) fn held(&self) -> Option<Height> {
        self.0.borrow().held
    }

    pub(super) async fn first_request(&self) {
        // The sender is `self`, so the channel stays open.
        let _ = self.0.subscribe().wait_for(|state| state.is_requested).await;
    }

    /// Returns whether the gate has opened in time.
    async fn wait(&self) -> bool {
        self.0.send_if_modified(|state| !std::mem::replace(&mut state.is_requested, true));
        let mut state = self.0.subscribe();
        timeout(REQUEST_TIMEOUT, state.wait_for(|state| state.is_open)).await.is_ok()
    }
}

impl WatchedChain {
    /// Lets a request for a vote or a proposal pass, or returns the answer for the node.
    pub(in crate::node) async fn admit(
        &self,
        height: Height,
        events: &UnboundedSender<Event>,
    ) -> Result<(), Verdict> {
        // Requests for an inactive key pass, so that the engine denies them with the real reason.
        if self.gate.is_waiting() && !self.is_inactive(events).await && !self.gate.wait().await {
            let reason = self
                .observations()
                .unchecked
                .clone()
                .unwrap_or_else(|| "it is still in progress".to_owned());
            return Err(Verdict::NotNow(format!(
                "the chain check has not succeeded yet: {reason}"
            )));
        }

        if self.gate.held() == Some(height) {
            return Err(Verdict::GivenUp(format!(
                "not signing at height {height}: the key has already voted at this height, but the \
                 cosigners have no record of that vote. See `cosigner status`"
            )));
        }
        Ok(())
    }

    async fn is_inactive(&self, events: &UnboundedSender<Event>) -> bool {
        let Ok(status) = peer_calls::status(events).await else { return false };
        let record = status.snapshot.chains.get(&self.id).and_then(|chain| chain.record.as_ref());
        // During state recovery, a cosigner forwards requests regardless of its own record.
        status.snapshot.recovery.is_none()
            && record.is_some_and(|record| !record.state().is_active())
    }
}
