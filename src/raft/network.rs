//! Sends Raft messages to peers. The transport sees each request and response as an opaque payload.

use std::time::Duration;

use futures_util::future::BoxFuture;
use openraft::error::{
    Fatal, NetworkError, RPCError, ReplicationClosed, StreamingError, Unreachable,
};
use openraft::network::{Backoff, RPCOption};
use openraft::raft::{
    AppendEntriesRequest, AppendEntriesResponse, SnapshotResponse, VoteRequest, VoteResponse,
};
use openraft::{EmptyNode, OptionalSend, RaftNetwork, RaftNetworkFactory};
use serde::{Deserialize, Serialize};

use super::request::Request;
use super::types::{LogId, Snapshot, TypeConfig, Vote};
use super::{RaftId, RaftIdError, validate};
use crate::types::MemberId;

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
#[serde(bound = "")]
pub(super) struct Message {
    pub(super) to: u64,
    pub(super) request: Request,
}

/// The most that one message may raise the term. Real elections would need centuries to get this
/// far. Without the limit, a malicious peer could exhaust the term counter and stop Raft on the
/// other cosigners.
pub(super) const MAX_TERM_JUMP: u64 = 1 << 32;

#[derive(Serialize, Deserialize)]
pub(super) enum RaftReply {
    Append(AppendEntriesResponse<u64>),
    Vote(VoteResponse<u64>),
    Snapshot(SnapshotResponse<u64>),
    /// Accepts a request to stand for election.
    Stands,
    Refused(String),
}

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

impl RaftReply {
    /// The term to which this reply would raise the local term, or 0 if the reply carries none.
    fn term(&self) -> u64 {
        match self {
            Self::Append(AppendEntriesResponse::HigherVote(vote)) => vote.leader_id.term,
            Self::Vote(response) => response.vote.leader_id.term,
            Self::Snapshot(response) => response.vote.leader_id.term,
            Self::Append(_) | Self::Stands | Self::Refused(_) => 0,
        }
    }
}

/// Sends a request directly, bypassing openraft. The arguments are the receiver, the request and
/// the timeout.
pub(super) type RequestSender = Box<
    dyn Fn(RaftId, Request, Duration) -> BoxFuture<'static, Result<RaftReply, CallError>>
        + Send
        + Sync,
>;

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
        Box::new(move |to: RaftId, request: Request, deadline: Duration| {
            let client = network.client(Ok(to));
            Box::pin(async move { client.call(request, &RPCOption::new(deadline), Some).await })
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
    async fn call<R>(
        &self,
        request: Request,
        option: &RPCOption,
        extract_response: impl FnOnce(RaftReply) -> Option<R>,
    ) -> Result<R, CallError> {
        let id = self.to?;
        let to = id.member();
        let deadline = option.hard_ttl();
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

/// Converts a failed call to an openraft error. After a timeout, openraft may retry immediately
/// because it has already waited. After any other failure it backs off, so that it does not call an
/// offline peer in a tight loop.
fn to_rpc_error<E: std::error::Error>(error: &CallError) -> RPCError<u64, EmptyNode, E> {
    match error {
        CallError::Transport(TransportError::Deadline { .. }) => NetworkError::new(error).into(),
        _ => Unreachable::new(error).into(),
    }
}

type RpcError<E> = RPCError<u64, EmptyNode, openraft::error::RaftError<u64, E>>;
type Never = openraft::error::Infallible;

impl<T: Transport> RaftNetwork<TypeConfig> for PeerClient<T> {
    async fn append_entries(
        &mut self,
        rpc: AppendEntriesRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<AppendEntriesResponse<u64>, RpcError<Never>> {
        let prev = rpc.prev_log_id;
        let ids: Vec<LogId> = rpc.entries.iter().map(|entry| entry.log_id).collect();
        let request = Request::Append(rpc);

        let extract_response = |reply| match reply {
            RaftReply::Append(response)
                if validate::is_valid_append_response(&response, prev, &ids) =>
            {
                Some(response)
            }
            _ => None,
        };

        self.call(request, &option, extract_response).await.map_err(|error| to_rpc_error(&error))
    }

    async fn vote(
        &mut self,
        rpc: VoteRequest<u64>,
        option: RPCOption,
    ) -> Result<VoteResponse<u64>, RpcError<Never>> {
        let request = Request::Vote(rpc);
        let extract_response =
            |reply| if let RaftReply::Vote(response) = reply { Some(response) } else { None };
        self.call(request, &option, extract_response).await.map_err(|error| to_rpc_error(&error))
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: Snapshot,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        option: RPCOption,
    ) -> Result<SnapshotResponse<u64>, StreamingError<TypeConfig, Fatal<u64>>> {
        let request = Request::Snapshot { vote, meta: snapshot.meta, contents: *snapshot.snapshot };
        let extract_response =
            |reply| if let RaftReply::Snapshot(response) = reply { Some(response) } else { None };

        tokio::select! {
            closed = cancel => Err(closed.into()),
            answer = self.call(request, &option, extract_response) => {
                answer.map_err(|error| Unreachable::new(&error).into())
            }
        }
    }

    fn backoff(&self) -> Backoff {
        Backoff::new(std::iter::repeat(self.retry_delay))
    }
}
