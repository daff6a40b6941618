//! Raft's messages. For the transport each is an opaque payload, with one payload as its answer.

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

/// Carries payloads to other members. The receiver passes each to [`super::Raft::handle`] with the
/// id of the sender, known by its certificate, and returns the answer.
pub trait Transport: Clone + Send + Sync + 'static {
    /// Sends a payload and waits for the answer, `deadline` at most.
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

/// A message and the Raft id of its receiver. A re-added member must not answer for its earlier
/// generation: its log would seem to have gone back, and it could vote twice in one term.
#[derive(Serialize, Deserialize)]
#[serde(bound = "")]
pub(super) struct Message {
    pub(super) to: u64,
    pub(super) request: Request,
}

/// How far one message may raise the term. Elections need centuries to get this far. A member that
/// invents terms could otherwise exhaust the number, and stop the others.
pub(super) const MAX_TERM_JUMP: u64 = 1 << 32;

#[derive(Serialize, Deserialize)]
pub(super) enum RaftReply {
    Append(AppendEntriesResponse<u64>),
    Vote(VoteResponse<u64>),
    Snapshot(SnapshotResponse<u64>),
    Stands,
    Refused(String),
}

/// Why a call failed, before it is converted to an error of openraft.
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
    OtherAnswer { to: MemberId },
}

impl RaftReply {
    /// The term that the answer would raise our own to.
    fn term(&self) -> u64 {
        match self {
            Self::Append(AppendEntriesResponse::HigherVote(vote)) => vote.leader_id.term,
            Self::Vote(answer) => answer.vote.leader_id.term,
            Self::Snapshot(answer) => answer.vote.leader_id.term,
            Self::Append(_) | Self::Stands | Self::Refused(_) => 0,
        }
    }
}

/// Sends requests of our own, besides openraft's: receiver, request and deadline.
pub(super) type Caller = Box<
    dyn Fn(RaftId, Request, Duration) -> BoxFuture<'static, Result<RaftReply, CallError>>
        + Send
        + Sync,
>;

/// Creates a [`PeerClient`] for each member.
#[derive(Clone)]
pub(super) struct Network<T> {
    pub(super) transport: T,
    /// Pause after a call to a member that is away. It is shorter than an election timeout, so that
    /// a member that returns hears from the leader before it stands for election.
    pub(super) pause: Duration,
}

pub(super) struct PeerClient<T> {
    transport: T,
    to: Result<RaftId, RaftIdError>,
    pause: Duration,
}

impl<T: Transport> Network<T> {
    fn client(&self, to: Result<RaftId, RaftIdError>) -> PeerClient<T> {
        PeerClient { transport: self.transport.clone(), to, pause: self.pause }
    }

    pub(super) fn caller(&self) -> Caller {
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
    /// Sends one request. The deadline is also enforced here, in case the transport does not: an
    /// unanswered call would stop the replication to this member.
    async fn call<R>(
        &self,
        request: Request,
        option: &RPCOption,
        expected: impl FnOnce(RaftReply) -> Option<R>,
    ) -> Result<R, CallError> {
        let id = self.to?;
        let to = id.member();
        let deadline = option.hard_ttl();
        let asked = request.term();
        let payload = serde_json::to_vec(&Message { to: id.number(), request })?;
        let answer = tokio::time::timeout(deadline, self.transport.call(to, payload, deadline))
            .await
            .map_err(|_| TransportError::Deadline { to, deadline })??;
        match serde_json::from_slice(&answer)? {
            RaftReply::Refused(reason) => Err(CallError::Refused { to, reason }),
            reply if reply.term().saturating_sub(asked) > MAX_TERM_JUMP => {
                Err(CallError::TermJump { to, term: reply.term(), asked })
            }
            reply => expected(reply).ok_or(CallError::OtherAnswer { to }),
        }
    }
}

/// Converts an error for openraft. After a timeout openraft may retry at once, because it has
/// waited already. After any other failure it pauses, so that it does not call a dead member in a
/// tight loop.
fn failed<E: std::error::Error>(error: &CallError) -> RPCError<u64, EmptyNode, E> {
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
        let expected = |reply| match reply {
            RaftReply::Append(answer) if validate::is_answer_to(&answer, prev, &ids) => {
                Some(answer)
            }
            _ => None,
        };
        self.call(request, &option, expected).await.map_err(|error| failed(&error))
    }

    async fn vote(
        &mut self,
        rpc: VoteRequest<u64>,
        option: RPCOption,
    ) -> Result<VoteResponse<u64>, RpcError<Never>> {
        let request = Request::Vote(rpc);
        let expected =
            |reply| if let RaftReply::Vote(answer) = reply { Some(answer) } else { None };
        self.call(request, &option, expected).await.map_err(|error| failed(&error))
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: Snapshot,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        option: RPCOption,
    ) -> Result<SnapshotResponse<u64>, StreamingError<TypeConfig, Fatal<u64>>> {
        let request = Request::Snapshot { vote, meta: snapshot.meta, contents: *snapshot.snapshot };
        let expected =
            |reply| if let RaftReply::Snapshot(answer) = reply { Some(answer) } else { None };
        tokio::select! {
            closed = cancel => Err(closed.into()),
            answer = self.call(request, &option, expected) => {
                answer.map_err(|error| Unreachable::new(&error).into())
            }
        }
    }

    fn backoff(&self) -> Backoff {
        Backoff::new(std::iter::repeat(self.pause))
    }
}
