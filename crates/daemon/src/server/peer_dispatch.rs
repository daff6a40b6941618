//! Passes each call from a peer to the component that answers it.

use std::sync::{Arc, OnceLock};

use cosigner_core::types::MemberId;
use cosigner_engine::call::{Call, CallError, Channel, Incoming};
use cosigner_engine::custody::SecretJson;
use cosigner_engine::key_state::KeyKeeper;
use serde_json::value::RawValue;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::chain_check::ChainChecker;
use crate::chain_check::calls::{Examine, ShowSightings, Testify, TestifyStep, Vouch};
use crate::lifecycle::reload::{Reloader, Serve, WantsTurn};
use crate::membership::changes::{ChangeKeeper, Leave, Moved, ShowProgress, WELCOME};
use crate::runtime::peer_calls::Envelope;
use crate::shares::announcement::AnnounceKey;
use crate::shares::requests::{IsLeading, ShareRequests};

/// Admits the peers' calls, and limits how many run at once.
pub(crate) struct PeerCalls {
    /// Set as soon as this cosigner can answer.
    dispatcher: OnceLock<CallDispatcher>,
    permits: Arc<Semaphore>,
}

#[derive(Clone)]
pub(crate) struct CallDispatcher {
    pub(crate) shares: Arc<ShareRequests>,
    pub(crate) reloader: Reloader,
    pub(crate) changes: Arc<ChangeKeeper>,
    pub(crate) keys: Arc<KeyKeeper>,
    pub(crate) checker: Arc<ChainChecker>,
}

/// Leaves room for nested calls: each of up to 14 peers may be waiting for a call that itself calls
/// all other cosigners.
const MAX_CONCURRENT_CALLS: usize = 64;

impl Default for PeerCalls {
    fn default() -> Self {
        Self {
            dispatcher: OnceLock::new(),
            permits: Arc::new(Semaphore::new(MAX_CONCURRENT_CALLS)),
        }
    }
}

impl PeerCalls {
    pub(crate) fn set_dispatcher(&self, dispatcher: CallDispatcher) {
        // This is called only once in a process.
        let _ = self.dispatcher.set(dispatcher);
    }

    /// Waits for a permit to run one more call. Returns `None` until the dispatcher is set. Queued
    /// calls are cancelled when the caller times out.
    pub(crate) async fn acquire(&self) -> Option<(CallDispatcher, OwnedSemaphorePermit)> {
        let dispatcher = self.dispatcher.get()?.clone();
        Some((dispatcher, Arc::clone(&self.permits).acquire_owned().await.ok()?))
    }
}

impl CallDispatcher {
    pub(crate) async fn answer(&self, from: MemberId, call: &[u8]) -> SecretJson {
        // A joining cosigner has no incarnation yet, so its request has no envelope.
        if call == WELCOME {
            return SecretJson::encode(&self.changes.welcome(from).await, b"");
        }

        let reply = self.dispatch(from, call).await;
        reply.unwrap_or_else(|error| SecretJson::encode(&Channel::Peer.encode_error(error), b""))
    }

    async fn dispatch(&self, from: MemberId, call: &[u8]) -> Result<SecretJson, CallError> {
        let Self { shares, reloader, changes, keys, checker } = self;
        let maker = &shares.maker;
        let envelope: Envelope<&RawValue> =
            serde_json::from_slice(call).map_err(|_| CallError::Unsupported)?;
        // Opening fails if either process has been superseded by a newer one.
        let call = Incoming(envelope.open(shares.peers.incarnations(from).await?)?);

        if let Some(reply) = keys.answer(call).await {
            return Ok(SecretJson::encode(&reply?, b""));
        }
        match call.tag(&[]).as_str() {
            Testify::TAG => reply(call, |call| checker.testify_to_vote(call)).await,
            TestifyStep::TAG => reply(call, |call| checker.testify_to_step(call)).await,
            Examine::TAG => reply(call, |call| checker.examine_for_peer(call)).await,
            ShowSightings::TAG => reply(call, |call| checker.show_sightings(call)).await,
            Vouch::TAG => reply(call, |call| checker.vouch(call)).await,

            ShowProgress::TAG => reply(call, |call| changes.show_progress(call)).await,
            Moved::TAG => reply(call, |call| changes.store_address(from, call)).await,
            Leave::TAG => reply(call, |call| changes.leave(call)).await,

            WantsTurn::TAG => reply(call, |call| reloader.wants_turn(call)).await,
            Serve::TAG => reply(call, |call| reloader.serve(call)).await,

            IsLeading::TAG => reply(call, |call| shares.is_leading(call)).await,
            AnnounceKey::TAG => {
                reply(call, |call: AnnounceKey| call.answer(shares.maker.share_store())).await
            }
            _ => {
                // Any other call must be a step of creating shares, which `custody` defines.
                let step =
                    serde_json::from_str(call.0.get()).map_err(|_| CallError::Unsupported)?;
                Ok(SecretJson::encode(&maker.answer(from, step).await, b""))
            }
        }
    }
}

async fn reply<C: Call, F: Future<Output = Result<C::Reply, CallError>>>(
    call: Incoming<'_>,
    answer: impl FnOnce(C) -> F,
) -> Result<SecretJson, CallError> {
    let reply = answer(call.parse()?).await;
    Ok(SecretJson::encode(&Channel::Peer.encode::<C>(&reply), b""))
}
