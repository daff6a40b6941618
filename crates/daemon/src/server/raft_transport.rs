//! Connects Raft to the peers. Calls go out on Raft's own channels, and come in through the peer
//! service. The same service carries queries for the history and the status, and the calls that
//! `peer_dispatch` answers.

use std::sync::Arc;
use std::time::Duration;

use cosigner_core::types::MemberId;
use cosigner_engine::history::HistoryQuery;
use cosigner_net::peer::{RaftCallError, RaftChannels, RaftHandler};
use prost::Message as _;
use prost::bytes::Bytes;
use tokio::runtime::Handle;
use tokio::sync::watch;

use crate::raft::{Raft, Transport, TransportError};
use crate::server::peer_dispatch::PeerCalls;
use crate::status::explainer::HistoryResponder;

/// Limits a question about the history, which holds only a chain ID and a few numbers.
const MAX_QUESTION_BYTES: usize = 1024;

/// Handles the peers' calls. They arrive on the signing runtime and are handled on the background
/// runtime.
#[derive(Clone)]
pub(crate) struct IncomingCalls {
    pub(crate) raft: watch::Receiver<Option<Raft>>,
    pub(crate) background: Handle,
    pub(crate) memory: HistoryResponder,
    /// Admits all other calls from peers, once startup has created the components that answer them.
    pub(crate) shares: Arc<PeerCalls>,
}

impl Transport for RaftChannels {
    async fn call(
        &self,
        to: MemberId,
        payload: Vec<u8>,
        deadline: Duration,
    ) -> Result<Vec<u8>, TransportError> {
        Self::call(self, to, payload, deadline).await.map_err(|error| match error {
            RaftCallError::Deadline { to, deadline } => TransportError::Deadline { to, deadline },
            other => TransportError::Unreachable { to, reason: other.to_string() },
        })
    }
}

impl RaftHandler for IncomingCalls {
    /// Answers with no bytes, which is not a valid Raft message, if Raft has not started.
    async fn handle(&self, from: MemberId, payload: Vec<u8>) -> Vec<u8> {
        let raft = self.raft.borrow().clone();
        let Some(raft) = raft else { return Vec::new() };
        let handled = self.background.spawn(async move { raft.handle(from, payload).await });
        handled.await.unwrap_or_default()
    }

    /// Answers a malformed question with no bytes, which decode as an empty history.
    async fn history(&self, question: Vec<u8>) -> Vec<u8> {
        if question.len() > MAX_QUESTION_BYTES {
            return Vec::new();
        }
        match HistoryQuery::decode(question.as_slice()) {
            // `present` asks for the current status instead of past votes.
            Ok(question) if question.present => self.memory.live_report(question.only_recent).await,
            Ok(question) => self.memory.answer(question).await.encode_to_vec(),
            Err(_) => Vec::new(),
        }
    }

    /// Answers with no bytes, which is not a valid reply, while this cosigner is starting or
    /// stopping. A step that has begun continues even if the caller disconnects.
    async fn call_peer(&self, from: MemberId, call: Vec<u8>) -> Bytes {
        let Some((dispatcher, permit)) = self.shares.acquire().await else { return Bytes::new() };
        let task = self.background.spawn(async move {
            let reply = dispatcher.answer(from, &call).await;
            drop(permit);
            Bytes::from_owner(reply)
        });
        task.await.unwrap_or_default()
    }
}
