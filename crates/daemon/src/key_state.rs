//! Connects [`cosigner_engine::key_state`] to the engine, the peers, the chain check and the home
//! directory.

mod chain_facts;
mod home_files;
mod legacy;
mod removal;
pub(crate) mod rename;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use async_trait::async_trait;
use cosigner_core::types::{ChainId, KeyId, MemberId, PublicKey, UnixMillis};
use cosigner_core::watermark::Record;
use cosigner_engine::call::CallError;
use cosigner_engine::key_state::{Host, ProvenKey, not_served};
use cosigner_engine::signing::{KeyCommand, Snapshot};
use cosigner_home::Home;
use cosigner_home::rollback::Watermarks;
use futures_util::future::BoxFuture;
use serde_json::Value;
use tokio::sync::{Mutex, watch};

use crate::chain_check::{ChainChecker, KeyChanges};
use crate::clock::wall;
use crate::lifecycle::reload::Reloader;
use crate::raft::Raft;
use crate::runtime::event::EngineEvent;
use crate::runtime::key_commands::queue;
use crate::runtime::peer_calls::{PeerCaller, query, status};
use crate::shares::maker::ShareMaker;

pub(crate) struct RunningHost {
    pub(crate) home: Home,
    pub(crate) watermarks: Watermarks,
    pub(crate) keys: BTreeMap<ChainId, PublicKey>,
    pub(crate) peers: PeerCaller,
    pub(crate) raft: watch::Receiver<Option<Raft>>,
    pub(crate) reloader: Reloader,
    pub(crate) checker: Arc<ChainChecker>,
    pub(crate) key_changes: Mutex<KeyChanges>,
    /// `None` for a standalone signer.
    pub(crate) shares: Option<Arc<ShareMaker>>,
}

impl RunningHost {
    fn key_id(&self, chain: &ChainId) -> Result<KeyId, CallError> {
        self.keys.get(chain).map(PublicKey::id).ok_or_else(|| not_served(chain))
    }
}

#[async_trait]
impl Host for RunningHost {
    fn now(&self) -> Instant {
        Instant::now()
    }

    fn wall(&self) -> UnixMillis {
        wall()
    }

    async fn sleep(&self, duration: Duration) {
        tokio::time::sleep(duration).await;
    }

    async fn snapshot(&self) -> Result<Snapshot, CallError> {
        Ok(status(&self.peers.events).await?.snapshot)
    }

    async fn proven_key(&self, chain: &ChainId) -> Option<ProvenKey> {
        query(&self.peers.events, |reply| EngineEvent::ProvenKey(chain.clone(), reply))
            .await
            .ok()?
    }

    async fn key_change(&self) {
        self.key_changes.lock().await.next().await;
    }

    fn queue(
        &self,
        chain: &ChainId,
        command: KeyCommand,
    ) -> BoxFuture<'static, Result<Record, CallError>> {
        Box::pin(queue(&self.peers.events, chain, command).durable())
    }

    fn peers(&self) -> Vec<MemberId> {
        self.peers.others()
    }

    async fn call(&self, to: MemberId, call: Value, limit: Duration) -> Result<Vec<u8>, CallError> {
        Ok(self.peers.send(to, &call, limit).await?.into())
    }
}
