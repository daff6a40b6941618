//! Supplies what the chain check, Raft and the nodes' RPCs know about the validator's votes.

use std::time::Duration;

use cosigner_core::types::{ChainId, Height, Hrs};
use cosigner_engine::call::CallError;
use cosigner_engine::chain::RpcUrls;
use cosigner_engine::custody::Bytes;
use cosigner_engine::key_state::{ChainFacts, ChainRpc, VoteEvidence, not_served};
use cosigner_net::rpc::ChainReader;

use super::RunningHost;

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
