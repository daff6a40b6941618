//! Dispatches the peers' calls: steps of creating shares, membership changes, key activation, chain
//! checks, chain actions and reloads.

use std::sync::{Arc, OnceLock};

use serde::de::DeserializeOwned;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::custody::{Call, CallReply, SecretJson};
use crate::node::chain_check::{ChainChecker, CheckCall};
use crate::node::key_state::activation::{BeginCall, BeginKeeper};
use crate::node::key_state::chain_actions::{ActionCall, ChainActions};
use crate::node::lifecycle::reload::{ReloadCall, Reloader};
use crate::node::membership::changes::{ChangeCall, ChangeKeeper, WELCOME};
use crate::node::runtime::peer_calls::Envelope;
use crate::node::shares::maker::ShareMaker;
use crate::types::MemberId;
use crate::wire_text;

/// Admits the peers' calls, and limits how many run at once.
pub(in crate::node) struct ShareCalls {
    /// Set as soon as this cosigner can create shares.
    dispatcher: OnceLock<CallDispatcher>,
    permits: Arc<Semaphore>,
}

/// Passes each call to the component that answers it.
#[derive(Clone)]
pub(in crate::node) struct CallDispatcher {
    pub(in crate::node) maker: Arc<ShareMaker>,
    pub(in crate::node) reloader: Reloader,
    pub(in crate::node) changes: Arc<ChangeKeeper>,
    pub(in crate::node) begins: Arc<BeginKeeper>,
    pub(in crate::node) checker: Arc<ChainChecker>,
    pub(in crate::node) actions: Arc<ChainActions>,
}

/// Leaves room for nested calls: each of up to 14 peers may be waiting for a call that itself calls
/// all other cosigners.
const MAX_CONCURRENT_CALLS: usize = 64;

impl Default for ShareCalls {
    fn default() -> Self {
        Self {
            dispatcher: OnceLock::new(),
            permits: Arc::new(Semaphore::new(MAX_CONCURRENT_CALLS)),
        }
    }
}

impl ShareCalls {
    pub(in crate::node) fn set_dispatcher(&self, dispatcher: CallDispatcher) {
        // This is called only once in a process.
        let _ = self.dispatcher.set(dispatcher);
    }

    /// Waits for a permit to run one more call. Returns `None` until the dispatcher is set. Queued
    /// calls are cancelled when the caller times out.
    pub(in crate::node) async fn acquire(&self) -> Option<(CallDispatcher, OwnedSemaphorePermit)> {
        let dispatcher = self.dispatcher.get()?.clone();
        Some((dispatcher, Arc::clone(&self.permits).acquire_owned().await.ok()?))
    }
}

/// Any call that a peer can make. On the wire, only the names of the inner variants distinguish
/// them.
enum PeerCall {
    Change(ChangeCall),
    Begin(BeginCall),
    Check(CheckCall),
    Action(ActionCall),
    Reload(ReloadCall),
    Shares(Call),
}

impl PeerCall {
    /// `#[serde(untagged)]` would buffer the call, and leave unwiped copies of its secrets.
    fn parse(bytes: &[u8]) -> serde_json::Result<Envelope<Self>> {
        fn parse_as<C: DeserializeOwned>(
            bytes: &[u8],
            variant: fn(C) -> PeerCall,
        ) -> serde_json::Result<Envelope<PeerCall>> {
            serde_json::from_slice::<Envelope<C>>(bytes).map(|envelope| envelope.map(variant))
        }

        parse_as(bytes, Self::Change)
            .or_else(|_| parse_as(bytes, Self::Begin))
            .or_else(|_| parse_as(bytes, Self::Check))
            .or_else(|_| parse_as(bytes, Self::Action))
            .or_else(|_| parse_as(bytes, Self::Reload))
            .or_else(|_| parse_as(bytes, Self::Shares))
    }
}

impl CallDispatcher {
    pub(in crate::node) async fn answer(&self, from: MemberId, call: &[u8]) -> SecretJson {
        if call == WELCOME {
            return SecretJson::encode(&self.changes.welcome(from).await, b"");
        }

        match self.open(from, call).await {
            Ok(PeerCall::Change(call)) => {
                SecretJson::encode(&self.changes.answer(from, call).await, b"")
            }
            Ok(PeerCall::Begin(call)) => SecretJson::encode(&self.begins.answer(call).await, b""),
            Ok(PeerCall::Check(call)) => SecretJson::encode(&self.checker.answer(call).await, b""),
            Ok(PeerCall::Action(call)) => self.actions.answer(call).await,
            Ok(PeerCall::Reload(call)) => {
                SecretJson::encode(&self.reloader.answer(call).await, b"")
            }
            Ok(PeerCall::Shares(call)) => {
                SecretJson::encode(&self.maker.answer(from, call).await, b"")
            }
            Err(refusal) => SecretJson::encode(&CallReply::Refused(refusal), b""),
        }
    }

    /// Parses a call. Refuses it if either process is known to be superseded by a newer copy of the
    /// same cosigner (a later *incarnation*).
    async fn open(&self, from: MemberId, call: &[u8]) -> Result<PeerCall, String> {
        let envelope = PeerCall::parse(call).map_err(|error| wire_text::unknown_call(&error))?;
        envelope.open(from, &self.maker.vault().status().await?.snapshot)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn parse(call: &Value) -> serde_json::Result<Envelope<PeerCall>> {
        let incarnation = json!([1, vec![0; 16]]);
        PeerCall::parse(json!({ "call": call, "by": incarnation }).to_string().as_bytes())
    }

    /// Otherwise, a superseded caller would be informed that this cosigner runs an older release.
    #[test]
    fn parsing_a_call_does_not_check_the_callers_incarnation() {
        let envelope = parse(&json!({ "address": "10.0.0.1:2222" })).unwrap();

        envelope.map(|call| assert!(matches!(call, PeerCall::Change(ChangeCall::Address(_)))));
    }

    #[test]
    fn unknown_call_from_a_later_release_fails_to_parse() {
        assert!(parse(&json!({ "not_invented_yet": 1 })).is_err());
    }
}
