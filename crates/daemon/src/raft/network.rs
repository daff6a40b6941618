//! Sends Raft messages to peers. The transport sees each request and response as an opaque payload.

use std::time::Duration;

use cosigner_core::types::MemberId;
use futures_util::future::BoxFuture;
use openraft::errors::{NetworkError, RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{Backoff, RPCOption};
use openraft::raft::{
    AppendEntriesRequest, AppendError, AppendResult, SnapshotResponse, TransferLeaderRequest,
    TransferLeaderResponse, VoteRequest, VoteResponse,
};
use openraft::{EmptyNode, OptionalSend, RaftNetworkFactory, RaftNetworkV2};
use serde::{Deserialize, Serialize};

use super::request::{AppendReply, RaftReply, Request};
use super::timing::CALL_TIMEOUT;
use super::types::{LogId, Snapshot, SnapshotData, TypeConfig, Vote};
use super::{RaftId, RaftIdError};

/// Carries payloads to peers. The receiver passes each payload to [`super::Raft::handle`] with the
/// member ID from the sender's certificate, and returns the response.
pub trait Transport: Clone + Send + Sync + 'static {
    /// Sends a payload and waits at most `deadline` for the response.
    fn call(
        &self,
        to: MemberId,
        payload: Vec<u8>,
        deadline: Duration,
    ) -> impl Future<Output = Result<Vec<u8>, TransportError>> + Send;
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TransportError {
    #[error("cosigner {to} is unreachable: {reason}")]
    Unreachable { to: MemberId, reason: String },
    #[error("cosigner {to} did not respond within {deadline:?}")]
    Deadline { to: MemberId, deadline: Duration },
}

/// A request and the Raft ID of its receiver. A re-added member must not respond under its previous
/// Raft ID: its log would appear rolled back, and it could vote twice in one term.
#[derive(Serialize, Deserialize)]
pub(super) struct Message {
    pub(super) to: u64,
    pub(super) request: Request,
}

/// The most that one message may raise the term. Real elections would need centuries to get this
/// far. Without the limit, a malicious peer could exhaust the term counter and stop Raft on the
/// other cosigners.
pub(super) const MAX_TERM_JUMP: u64 = 1 << 32;

/// The cause of a failed call, before it is converted to an openraft error.
#[derive(Debug, thiserror::Error)]
pub(super) enum CallError {
    #[error("could not encode or decode a Raft message: {0}")]
    Encoding(#[from] serde_json::Error),
    #[error(transparent)]
    Transport(#[from] TransportError),
    #[error(transparent)]
    Id(#[from] RaftIdError),
    #[error("cosigner {to} refused the Raft message: {reason}")]
    Refused { to: MemberId, reason: String },
    #[error(
        "cosigner {to} responded with term {term}, too far ahead of the request's term {asked}"
    )]
    TermJump { to: MemberId, term: u64, asked: u64 },
    #[error("cosigner {to} sent a response that does not match the request")]
    MismatchedResponse { to: MemberId },
}

/// Sends a request directly, bypassing openraft.
pub(super) type RequestSender =
    Box<dyn Fn(RaftId, Request) -> BoxFuture<'static, Result<RaftReply, CallError>> + Send + Sync>;

/// Creates a [`PeerClient`] for each peer.
#[derive(Clone)]
pub(super) struct Network<T> {
    pub(super) transport: T,
    /// The delay before an unreachable peer is called again. It is shorter than the election
    /// timeout, so that a returning peer hears from the leader before it stands for election.
    pub(super) retry_delay: Duration,
}

pub(super) struct PeerClient<T> {
    transport: T,
    to: Result<RaftId, RaftIdError>,
    retry_delay: Duration,
}

impl<T: Transport> Network<T> {
    fn client(&self, to: Result<RaftId, RaftIdError>) -> PeerClient<T> {
        PeerClient { transport: self.transport.clone(), to, retry_delay: self.retry_delay }
    }

    pub(super) fn request_sender(&self) -> RequestSender {
        let network = self.clone();
        Box::new(move |to: RaftId, request: Request| {
            let client = network.client(Ok(to));
            Box::pin(async move { client.call(request, Some).await })
        })
    }
}

impl<T: Transport> RaftNetworkFactory<TypeConfig> for Network<T> {
    type Network = PeerClient<T>;

    async fn new_client(&mut self, target: u64, _node: &EmptyNode) -> PeerClient<T> {
        self.client(RaftId::from_number(target))
    }
}

impl<T: Transport> PeerClient<T> {
    /// Sends one request. The deadline is also enforced here in case the transport ignores it,
    /// because an unanswered call would stall replication to the peer.
    ///
    /// The deadline that openraft suggests is ignored: for an append, it is one heartbeat interval.
    async fn call<R>(
        &self,
        request: Request,
        extract_response: impl FnOnce(RaftReply) -> Option<R>,
    ) -> Result<R, CallError> {
        let id = self.to?;
        let to = id.member();
        let deadline = CALL_TIMEOUT;
        let request_term = request.term();

        let payload = serde_json::to_vec(&Message { to: id.number(), request })?;
        let response = tokio::time::timeout(deadline, self.transport.call(to, payload, deadline))
            .await
            .map_err(|_| TransportError::Deadline { to, deadline })??;

        match serde_json::from_slice(&response)? {
            RaftReply::Refused(reason) => Err(CallError::Refused { to, reason }),
            reply if reply.term().saturating_sub(request_term) > MAX_TERM_JUMP => {
                Err(CallError::TermJump { to, term: reply.term(), asked: request_term })
            }
            reply => extract_response(reply).ok_or(CallError::MismatchedResponse { to }),
        }
    }
}

/// After a timeout, openraft may retry immediately because it has already waited. After any other
/// failure it backs off, so that it does not call an offline peer in a tight loop.
impl From<CallError> for RPCError<TypeConfig> {
    fn from(error: CallError) -> Self {
        match error {
            CallError::Transport(TransportError::Deadline { .. }) => {
                NetworkError::new(&error).into()
            }
            _ => Unreachable::new(&error).into(),
        }
    }
}

/// Converts the reply to an append of the entries from after `prev` up to `last`. Returns `None` if
/// no honest peer would send it, because openraft could panic.
pub(super) fn append_result(
    reply: AppendReply,
    sent_by: Vote,
    prev: Option<LogId>,
    last: Option<LogId>,
) -> Option<AppendResult<TypeConfig>> {
    match reply {
        AppendReply::Success => Some(Ok(last)),
        AppendReply::Conflict => Some(Err(AppendError::Conflict { log_id: prev?, hint: None })),
        AppendReply::HigherVote(vote) => {
            (vote > sent_by).then_some(Err(AppendError::HigherVote(vote)))
        }
    }
}

fn vote_response(reply: RaftReply) -> Option<VoteResponse<TypeConfig>> {
    if let RaftReply::Vote(response) = reply { Some(response) } else { None }
}

impl<T: Transport> RaftNetworkV2<TypeConfig> for PeerClient<T> {
    type SnapshotData = SnapshotData;

    async fn append_entries(
        &mut self,
        rpc: AppendEntriesRequest<TypeConfig>,
        _: RPCOption,
    ) -> Result<AppendResult<TypeConfig>, RPCError<TypeConfig>> {
        let (vote, prev) = (rpc.vote, rpc.prev_log_id);
        let last = rpc.entries.last().map(|entry| entry.log_id).or(prev);
        let extract_response = |reply| match reply {
            RaftReply::Append(reply) => append_result(reply, vote, prev, last),
            _ => None,
        };
        Ok(self.call(Request::Append(rpc), extract_response).await?)
    }

    async fn vote(
        &mut self,
        rpc: VoteRequest<TypeConfig>,
        _: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        Ok(self.call(Request::Vote(rpc), vote_response).await?)
    }

    async fn pre_vote(
        &mut self,
        rpc: VoteRequest<TypeConfig>,
        _: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        Ok(self.call(Request::PreVote(rpc), vote_response).await?)
    }

    async fn transfer_leader(
        &mut self,
        rpc: TransferLeaderRequest<TypeConfig>,
        _: RPCOption,
    ) -> Result<TransferLeaderResponse<TypeConfig>, RPCError<TypeConfig>> {
        let accepted = |reply| matches!(reply, RaftReply::Stands).then_some(Ok(()));
        Ok(self.call(Request::Transfer(rpc), accepted).await?)
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: Snapshot,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        let request = Request::Snapshot { vote, meta: snapshot.meta, contents: snapshot.snapshot };
        let extract_response =
            |reply| if let RaftReply::Snapshot(response) = reply { Some(response) } else { None };

        tokio::select! {
            closed = cancel => Err(closed.into()),
            answer = self.call(request, extract_response) => {
                answer.map_err(|error| Unreachable::new(&error).into())
            }
        }
    }

    fn backoff(&self) -> Option<Backoff> {
        Some(Backoff::new(std::iter::repeat(self.retry_delay)))
    }
}
