//! Carries Raft messages as opaque bytes on separate connections, so that a signature never waits
//! behind a long log entry or snapshot. History queries and all other calls between cosigners use
//! the same connections.

use std::collections::BTreeMap;
use std::future::Future;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use cosigner_core::types::{Member, MemberId, Refusal};
use prost::bytes::Bytes;
use tonic::transport::Channel;
use tonic::{Code, Request, Response, Status};

use super::close_reason::describe;
use super::dial::Dialer;
use super::refusal;
use super::release::UnsupportedRelease;
use super::setup::{Setup, SetupError};
use super::wire::{MAX_MESSAGE_BYTES, PeerClient, RaftCall, RaftReply};

/// The maximum payload size. The remaining bytes of a message are reserved for its framing.
pub const MAX_RAFT_BYTES: usize = MAX_MESSAGE_BYTES - 256;

/// Answers the Raft messages of peers. It is called on the signing runtime, so it passes each
/// message on to Raft's own runtime.
pub trait RaftHandler: Clone + Send + Sync + 'static {
    /// Answers one message. `from` is identified by its certificate. The future is dropped if the
    /// caller's deadline passes.
    fn handle(&self, from: MemberId, payload: Vec<u8>) -> impl Future<Output = Vec<u8>> + Send;

    /// Answers a query about the history of votes.
    fn history(&self, question: Vec<u8>) -> impl Future<Output = Vec<u8>> + Send;

    /// Answers any other call from `from`, such as a step of creating shares. The reply may be
    /// secret, so this module never copies it.
    fn call_peer(&self, from: MemberId, call: Vec<u8>) -> impl Future<Output = Bytes> + Send;
}

/// Makes Raft calls to the peers. Cheap to clone.
///
/// The first call to a peer opens the connection. The connection belongs to the runtime of that
/// call, and ends with that runtime.
#[derive(Clone)]
pub struct RaftChannels {
    setup: Arc<Setup>,
    clients: Arc<Mutex<Clients>>,
}

/// The client for each peer, with the member list entry that it was created from.
type Clients = BTreeMap<MemberId, (Member, PeerClient<Channel>)>;

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RaftCallError {
    #[error("the member list has no other cosigner with ID {0}")]
    UnknownMember(MemberId),
    #[error("cosigner {to} did not respond within {} ms", deadline.as_millis())]
    Deadline { to: MemberId, deadline: Duration },
    #[error("the message has {bytes} bytes, but the limit is {MAX_RAFT_BYTES}")]
    TooLong { bytes: usize },
    #[error(transparent)]
    Release(UnsupportedRelease),
    /// The peer refused the call because it exceeds a limit.
    #[error("cosigner {to} refused the request: {reason}")]
    Refused { to: MemberId, reason: String },
    /// The peer has a different member list or protocol version.
    #[error("cosigner {to} refused the request: {reason}")]
    OtherList { to: MemberId, reason: String },
    #[error("cosigner {to} cannot be reached: {reason}")]
    Unreachable { to: MemberId, reason: String },
}

impl RaftChannels {
    /// Creates the channels without connecting. The first call to a peer connects to it.
    pub fn new(setup: Arc<Setup>) -> Result<Self, SetupError> {
        setup.check()?;
        Ok(Self { setup, clients: Arc::default() })
    }

    /// Channels to the same peers that open new connections, and close them when they are dropped.
    #[must_use]
    pub fn with_own_connections(&self) -> Self {
        Self { setup: Arc::clone(&self.setup), clients: Arc::default() }
    }

    /// The IDs of all members except this cosigner.
    pub fn others(&self) -> Vec<MemberId> {
        let cluster = self.setup.cluster.borrow();
        cluster.members().keys().copied().filter(|member| *member != self.setup.me).collect()
    }

    /// Sends a Raft message, which the peer answers with [`RaftHandler::handle`].
    pub async fn call(
        &self,
        to: MemberId,
        payload: Vec<u8>,
        deadline: Duration,
    ) -> Result<Vec<u8>, RaftCallError> {
        let (mut client, request) = self.request(to, payload, deadline)?;
        await_reply(to, deadline, client.raft(request)).await.map(Vec::from)
    }

    /// Sends a history query, which the peer answers with [`RaftHandler::history`].
    pub async fn history(
        &self,
        to: MemberId,
        question: Vec<u8>,
        deadline: Duration,
    ) -> Result<Vec<u8>, RaftCallError> {
        let (mut client, request) = self.request(to, question, deadline)?;
        await_reply(to, deadline, client.history(request)).await.map(Vec::from)
    }

    /// Sends a call, which the peer answers with [`RaftHandler::call_peer`].
    pub async fn call_peer(
        &self,
        to: MemberId,
        call: Vec<u8>,
        deadline: Duration,
    ) -> Result<Bytes, RaftCallError> {
        let (mut client, request) = self.request(to, call, deadline)?;
        await_reply(to, deadline, client.custody(request)).await
    }

    /// Explains a failed call to a peer, if either side refuses the other's certificate.
    pub async fn refusal(&self, to: MemberId) -> Option<Refusal> {
        refusal::find(&self.setup, to).await
    }

    /// The peer's release, if it is being refused as too old.
    pub fn unsupported_release(&self, peer: MemberId) -> Option<UnsupportedRelease> {
        self.setup.unsupported.get(peer, Instant::now())
    }

    fn request(
        &self,
        to: MemberId,
        payload: Vec<u8>,
        deadline: Duration,
    ) -> Result<(PeerClient<Channel>, Request<RaftCall>), RaftCallError> {
        if let Some(release) = self.unsupported_release(to) {
            return Err(RaftCallError::Release(release));
        }
        if payload.len() > MAX_RAFT_BYTES {
            return Err(RaftCallError::TooLong { bytes: payload.len() });
        }

        let hello = &self.setup.hello;
        let protocol = hello.protocol;
        let members = hello.members_hash.0.to_vec();
        let mut request = Request::new(RaftCall { protocol, members, payload });
        // The peer enforces the same deadline.
        request.set_timeout(deadline);
        Ok((self.client(to)?, request))
    }

    /// Returns the cached client, or creates one if the peer is new or its list entry has changed.
    fn client(&self, to: MemberId) -> Result<PeerClient<Channel>, RaftCallError> {
        let member = self.setup.listed(to).ok_or(RaftCallError::UnknownMember(to))?;
        let mut clients = self.clients.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some((known, client)) = clients.get(&to)
            && *known == member
        {
            return Ok(client.clone());
        }

        let dialer = Dialer::new(&self.setup, &member)
            .map_err(|error| RaftCallError::Unreachable { to, reason: error.to_string() })?;
        let client = dialer.lazy_client();
        clients.insert(to, (member, client.clone()));
        Ok(client)
    }
}

async fn await_reply(
    to: MemberId,
    deadline: Duration,
    call: impl Future<Output = Result<Response<RaftReply>, Status>>,
) -> Result<Bytes, RaftCallError> {
    match tokio::time::timeout(deadline, call).await {
        Ok(Ok(reply)) => Ok(reply.into_inner().payload),
        Ok(Err(status)) => Err(match status.code() {
            // tonic has its own timer, which reports a timeout as a cancellation.
            Code::DeadlineExceeded | Code::Cancelled => RaftCallError::Deadline { to, deadline },
            Code::FailedPrecondition => RaftCallError::OtherList { to, reason: describe(&status) },
            Code::OutOfRange | Code::ResourceExhausted => {
                RaftCallError::Refused { to, reason: describe(&status) }
            }
            _ => RaftCallError::Unreachable { to, reason: describe(&status) },
        }),
        Err(_) => Err(RaftCallError::Deadline { to, deadline }),
    }
}
