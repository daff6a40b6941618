//! Connects [`crate::key_state`] to the engine, the peers, the chain check and the home directory.

mod chain_facts;
mod home_files;
pub mod legacy;
mod removal;
mod rename;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use async_trait::async_trait;
use futures_util::future::BoxFuture;
use serde_json::Value;
use tokio::sync::{Mutex, watch};

use crate::call::CallError;
use crate::home::Home;
use crate::key_state::{Host, ProvenKey, not_served};
use crate::node::chain_check::{ChainChecker, KeyChanges};
use crate::node::clock::wall;
use crate::node::lifecycle::reload::Reloader;
use crate::node::runtime::event::EngineEvent;
use crate::node::runtime::key_commands::queue;
use crate::node::runtime::peer_calls::{PeerCaller, query, status};
use crate::node::shares::maker::ShareMaker;
use crate::raft::Raft;
use crate::rollback::Watermarks;
use crate::signing::{KeyCommand, Snapshot};
use crate::types::{ChainId, KeyId, MemberId, PublicKey, UnixMillis};
use crate::watermark::Record;

pub(super) struct RunningHost {
    pub(super) home: Home,
    pub(super) watermarks: Watermarks,
    pub(super) keys: BTreeMap<ChainId, PublicKey>,
    pub(super) peers: PeerCaller,
    pub(super) raft: watch::Receiver<Option<Raft>>,
    pub(super) reloader: Reloader,
    pub(super) checker: Arc<ChainChecker>,
    pub(super) key_changes: Mutex<KeyChanges>,
    /// `None` for a standalone signer.
    pub(super) shares: Option<Arc<ShareMaker>>,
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
