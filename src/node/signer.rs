//! Passes the requests of the validators' connections to the signing engine.

use std::collections::BTreeMap;
use std::sync::Arc;

use tokio::sync::mpsc::UnboundedSender;
use tokio::sync::oneshot;

use super::chains::KeyFacts;
use super::event::Event;
use crate::privval::{Dialect, RawMessage, SignRequest};
use crate::signing::{Input, RawVerdict, Verdict};
use crate::types::{ChainId, PublicKey};
use crate::validator::Sign;

const STOPPING: &str = "this cosigner is stopping";

/// Hands requests to the engine and waits for the verdict.
#[derive(Clone)]
pub(super) struct Signer {
    pub(super) events: UnboundedSender<Event>,
    pub(super) chains: Arc<BTreeMap<ChainId, KeyFacts>>,
}

impl Sign for Signer {
    fn public_key(&self, chain: &str) -> Option<PublicKey> {
        Some(self.chains.get(&ChainId::new(chain).ok()?)?.public_key.clone())
    }

    fn dialect(&self, chain: &ChainId) -> Dialect {
        self.chains.get(chain).map(|facts| facts.dialect).unwrap_or_default()
    }

    fn misfit(&self, chain: &ChainId, why: Option<String>) {
        // The receiver is gone if this cosigner is stopping.
        let _ = self.events.send(Event::Input(Input::Misfit { chain: chain.clone(), why }));
    }

    async fn sign(&self, chain: ChainId, request: SignRequest) -> Verdict {
        let (reply, verdict) = oneshot::channel();
        // If nobody takes the event, nobody replies either.
        let _ = self.events.send(Event::Sign(chain, request, reply));
        verdict.await.unwrap_or_else(|_| Verdict::NotNow(STOPPING.to_owned()))
    }

    async fn sign_raw(&self, chain: ChainId, message: RawMessage) -> RawVerdict {
        let (reply, verdict) = oneshot::channel();
        let _ = self.events.send(Event::SignRaw(chain, message, reply));
        verdict.await.unwrap_or_else(|_| RawVerdict::NotNow(STOPPING.to_owned()))
    }
}
