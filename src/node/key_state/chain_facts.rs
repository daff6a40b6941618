//! Supplies what the chain check, Raft and the nodes' RPCs know about the validator's votes.

use std::time::Duration;

use async_trait::async_trait;

use super::RunningHost;
use crate::call::CallError;
use crate::custody::Bytes;
use crate::key_state::{ChainFacts, ChainRpc, VoteEvidence, not_served};
use crate::rpc::{ChainReader, NodeStatus, RpcError, RpcUrls, Search, most_current};
use crate::types::{ChainId, Height, Hrs};

impl ChainFacts for RunningHost {
    fn evidence(&self, chain: &ChainId) -> VoteEvidence {
        self.checker.evidence(chain)
    }

    fn vote_after(&self, chain: &ChainId, last: Hrs) -> Option<i64> {
        self.checker.vote_after(chain, last)
    }

    fn dismiss_foreign_votes(&self, chain: &ChainId, through: Height) {
        self.checker.dismiss_foreign_votes(chain, through);
    }

    fn last_signature(&self, chain: &ChainId) -> Option<(Bytes, Bytes)> {
        let raft = self.raft.borrow().clone()?;
        let signed = raft.settled(chain, &self.key_id(chain).ok()?, None)?;
        Some((Bytes(signed.sign_bytes), Bytes(signed.signature.as_bytes().to_vec())))
    }

    fn rpc(
        &self,
        chain: &ChainId,
        urls: &RpcUrls,
        retry_timeout: Duration,
    ) -> Result<Box<dyn ChainRpc>, CallError> {
        let key = self.keys.get(chain).ok_or_else(|| not_served(chain))?;
        Ok(Box::new(ChainReader::new(urls, retry_timeout, chain, key).map_err(CallError::Failed)?))
    }
}

#[async_trait]
impl ChainRpc for ChainReader {
    async fn status(&self) -> Result<NodeStatus, RpcError> {
        let statuses = self.ask_nodes(|node| async { node.status }).await?;
        most_current(statuses, |status| status.latest, |_| true)
    }

    async fn vote_after(&self, last: Hrs, searched: i64) -> Result<Search, RpcError> {
        Self::vote_after(self, last, searched).await
    }

    async fn quiet_height(&self, note: &(dyn Fn(String) + Sync)) -> Result<i64, RpcError> {
        Self::quiet_height(self, note).await
    }
}
