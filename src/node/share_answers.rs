//! What other members ask this one for: steps of making shares, and how far it is with a change, a begin or a reload.

use std::sync::{Arc, OnceLock};

use serde::de::DeserializeOwned;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::begin_keeper::{BeginCall, BeginKeeper};
use super::chain_actions::{ActionCall, ChainActions};
use super::chain_check::{ChainChecker, CheckCall};
use super::change_keeper::{ChangeCall, ChangeKeeper, WELCOME};
use super::reload::{ReloadCall, Reloader};
use super::share_calls::Envelope;
use super::share_maker::ShareMaker;
use crate::custody::{Call, CallReply, SecretJson};
use crate::types::MemberId;
use crate::wire_text;

/// The steps that other members ask for.
pub(super) struct ShareCalls {
    /// There as soon as this node can make shares.
    maker: OnceLock<Answerer>,
    turns: Arc<Semaphore>,
}

/// Does the steps.
#[derive(Clone)]
pub(super) struct Answerer {
    pub(super) maker: Arc<ShareMaker>,
    pub(super) reloader: Reloader,
    pub(super) changes: Arc<ChangeKeeper>,
    pub(super) begins: Arc<BeginKeeper>,
    pub(super) checker: Arc<ChainChecker>,
    pub(super) actions: Arc<ChainActions>,
}

/// How many steps are done at the same time. Each of 14 others may wait for one that waits for all others.
const TURNS: usize = 64;

impl Default for ShareCalls {
    fn default() -> Self {
        Self { maker: OnceLock::new(), turns: Arc::new(Semaphore::new(TURNS)) }
    }
}

impl ShareCalls {
    pub(super) fn begin(&self, answerer: Answerer) {
        // Once in a process.
        let _ = self.maker.set(answerer);
    }

    /// Waits until one more step may be done. However many calls a member makes, those that wait end with its patience.
    pub(super) async fn turn(&self) -> Option<(Answerer, OwnedSemaphorePermit)> {
        let maker = self.maker.get()?.clone();
        Some((maker, Arc::clone(&self.turns).acquire_owned().await.ok()?))
    }
}

/// Any call that another cosigner can make. On the wire, only the names of the inner variants tell them apart.
enum PeerCall {
    Change(ChangeCall),
    Begin(BeginCall),
    Check(CheckCall),
    Action(ActionCall),
    Reload(ReloadCall),
    Shares(Call),
}

impl PeerCall {
    /// `#[serde(untagged)]` would buffer the call, and leave copies of its secrets that are not wiped.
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

impl Answerer {
    pub(super) async fn answer(&self, from: MemberId, call: &[u8]) -> SecretJson {
        if call == WELCOME {
            return SecretJson::of(&self.changes.welcome(from).await, b"");
        }

        match self.open(from, call).await {
            Ok(PeerCall::Change(call)) => {
                SecretJson::of(&self.changes.answer(from, call).await, b"")
            }
            Ok(PeerCall::Begin(call)) => SecretJson::of(&self.begins.answer(call).await, b""),
            Ok(PeerCall::Check(call)) => SecretJson::of(&self.checker.answer(call).await, b""),
            Ok(PeerCall::Action(call)) => self.actions.answer(call).await,
            Ok(PeerCall::Reload(call)) => SecretJson::of(&self.reloader.answer(call).await, b""),
            Ok(PeerCall::Shares(call)) => SecretJson::of(&self.maker.answer(from, call).await, b""),
            Err(refusal) => SecretJson::of(&CallReply::Refused(refusal), b""),
        }
    }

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

    /// If it were, a superseded caller would be told that this cosigner runs an earlier release.
    #[test]
    fn the_callers_incarnation_is_not_judged_while_parsing() {
        let envelope = parse(&json!({ "address": "10.0.0.1:2222" })).unwrap();

        envelope.map(|call| assert!(matches!(call, PeerCall::Change(ChangeCall::Address(_)))));
    }

    #[test]
    fn a_call_of_a_later_release_is_not_parsed() {
        assert!(parse(&json!({ "not_invented_yet": 1 })).is_err());
    }
}
