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
use crate::custody::{CallReply, SecretJson};
use crate::types::MemberId;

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

impl Answerer {
    pub(super) async fn answer(&self, from: MemberId, call: &[u8]) -> SecretJson {
        if call == WELCOME {
            return SecretJson::of(&self.changes.welcome(from).await, b"");
        }
        if let Ok(call) = self.open::<ChangeCall>(from, call).await {
            return SecretJson::of(&self.changes.answer(from, call).await, b"");
        }
        if let Ok(call) = self.open::<BeginCall>(from, call).await {
            return SecretJson::of(&self.begins.answer(call).await, b"");
        }
        if let Ok(call) = self.open::<CheckCall>(from, call).await {
            return SecretJson::of(&self.checker.answer(call).await, b"");
        }
        if let Ok(call) = self.open::<ActionCall>(from, call).await {
            return self.actions.answer(call).await;
        }
        if let Ok(call) = self.open::<ReloadCall>(from, call).await {
            return SecretJson::of(&self.reloader.answer(call).await, b"");
        }
        let reply = match self.open(from, call).await {
            Ok(call) => self.maker.answer(from, call).await,
            Err(why) => CallReply::Refused(why),
        };
        SecretJson::of(&reply, b"")
    }

    async fn open<C: DeserializeOwned>(&self, from: MemberId, call: &[u8]) -> Result<C, String> {
        let envelope = serde_json::from_slice::<Envelope<C>>(call);
        let envelope = envelope.map_err(|why| format!("it does not know this step: {why}"))?;
        envelope.open(from, &self.maker.vault().status().await?.snapshot)
    }
}
