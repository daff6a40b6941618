//! Connects Raft to the other members: calls go out on its own channels and come in through the
//! peers' service.

use std::sync::Arc;
use std::time::Duration;

use prost::Message as _;
use prost::bytes::Bytes;
use tokio::runtime::Handle;
use tokio::sync::watch;

use super::explainer::Memory;
use super::share_answers::ShareCalls;
use crate::history::Question;
use crate::peer::{RaftCallError, RaftChannels, RaftHandler};
use crate::raft::{Raft, Transport, TransportError};
use crate::types::MemberId;

/// Longest question about the history, in bytes: a chain id and a few numbers.
const MOST_QUESTION_BYTES: usize = 1024;

/// The other members' calls to Raft. They arrive on the signing runtime and are handled on the
/// background runtime.
#[derive(Clone)]
pub(super) struct Incoming {
    pub(super) raft: watch::Receiver<Option<Raft>>,
    pub(super) background: Handle,
    pub(super) memory: Memory,
    /// There as soon as this node can make shares.
    pub(super) shares: Arc<ShareCalls>,
}

impl Transport for RaftChannels {
    async fn call(
        &self,
        to: MemberId,
        payload: Vec<u8>,
        deadline: Duration,
    ) -> Result<Vec<u8>, TransportError> {
        Self::call(self, to, payload, deadline).await.map_err(|why| match why {
            RaftCallError::Deadline { to, deadline } => TransportError::Deadline { to, deadline },
            other => TransportError::Unreachable { to, reason: other.to_string() },
        })
    }
}

impl RaftHandler for Incoming {
    /// Answers with no bytes, which is not a valid Raft message, if Raft has not started.
    async fn handle(&self, from: MemberId, payload: Vec<u8>) -> Vec<u8> {
        let raft = self.raft.borrow().clone();
        let Some(raft) = raft else { return Vec::new() };
        let handled = self.background.spawn(async move { raft.handle(from, payload).await });
        handled.await.unwrap_or_default()
    }

    /// Answers a malformed question with no bytes, which is an empty memory.
    async fn remembered(&self, question: Vec<u8>) -> Vec<u8> {
        if question.len() > MOST_QUESTION_BYTES {
            return Vec::new();
        }
        match Question::decode(question.as_slice()) {
            Ok(question) if question.present => self.memory.present(question.only_recent).await,
            Ok(question) => self.memory.answer(question).await.encode_to_vec(),
            Err(_) => Vec::new(),
        }
    }

    /// Answers with no bytes, which is no reply, while this node starts or stops. What was begun goes on
    /// if the caller leaves.
    async fn make_shares(&self, from: MemberId, call: Vec<u8>) -> Bytes {
        let Some((maker, turn)) = self.shares.turn().await else { return Bytes::new() };
        let made = self.background.spawn(async move {
            let reply = maker.answer(from, &call).await;
            drop(turn);
            Bytes::from_owner(reply)
        });
        made.await.unwrap_or_default()
    }
}
