//! The steps of making shares that other members ask this one for.

use std::sync::{Arc, OnceLock};

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::share_calls::Envelope;
use super::share_maker::ShareMaker;
use crate::custody::{Call, CallReply, SecretJson};
use crate::types::MemberId;

/// The steps that other members ask for.
pub(super) struct ShareCalls {
    /// There as soon as this node can make shares.
    maker: OnceLock<Arc<ShareMaker>>,
    turns: Arc<Semaphore>,
}

/// How many steps are done at the same time. Each of 14 others may wait for one that waits for all others.
const TURNS: usize = 64;

impl Default for ShareCalls {
    fn default() -> Self {
        Self { maker: OnceLock::new(), turns: Arc::new(Semaphore::new(TURNS)) }
    }
}

impl ShareCalls {
    pub(super) fn begin(&self, maker: Arc<ShareMaker>) {
        // Once in a process.
        let _ = self.maker.set(maker);
    }

    /// Waits until one more step may be done. However many calls a member makes, those that wait end with its patience.
    pub(super) async fn turn(&self) -> Option<(Arc<ShareMaker>, OwnedSemaphorePermit)> {
        let maker = Arc::clone(self.maker.get()?);
        Some((maker, Arc::clone(&self.turns).acquire_owned().await.ok()?))
    }
}

pub(super) async fn answer(maker: &ShareMaker, from: MemberId, call: &[u8]) -> SecretJson {
    let opened = match serde_json::from_slice::<Envelope<Call>>(call) {
        Ok(envelope) => {
            let status = maker.vault().status().await;
            status.and_then(|status| envelope.open(from, &status.snapshot))
        }
        Err(why) => Err(format!("it does not know this step: {why}")),
    };
    let reply = match opened {
        Ok(call) => maker.answer(from, call).await,
        Err(why) => CallReply::Refused(why),
    };
    SecretJson::of(&reply, b"")
}
