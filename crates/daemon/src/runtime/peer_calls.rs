//! Calls to peers over Raft's connections, for creating shares and for other cluster operations.
//!
//! Each call names the [incarnations](cosigner_core::types::Incarnation) of the caller and the
//! receiver. The receiver refuses the call if either knows that the other has been superseded (I8).
//! This cannot detect a newer process that neither of them has heard of.

use std::collections::BTreeMap;
use std::time::Duration;

use async_trait::async_trait;
use cosigner_core::types::{Incarnation, MemberId};
use cosigner_engine::call;
use cosigner_engine::call::{Call, CallError, PeerCall};
use cosigner_engine::custody::{self, CallReply, Peers};
use cosigner_net::peer::{RaftCallError, RaftChannels};
use futures_util::StreamExt as _;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use prost::bytes::Bytes;
use serde::{Deserialize, Serialize};
use tokio::sync::mpsc::UnboundedSender;
use tokio::sync::oneshot;

use crate::runtime::event::{EngineEvent, EngineStatus, KnownIncarnations};

/// How long a peer may take for one step of creating shares, in which it writes to its disk and
/// calls all other cosigners.
const STEP_TIMEOUT: Duration = Duration::from_secs(20);

/// The peers' replies to one call, in the order in which they arrive.
pub(crate) type Replies<'c, C> =
    FuturesUnordered<BoxFuture<'c, (MemberId, Result<<C as Call>::Reply, CallError>)>>;

/// Carries an encoded call to a peer, and its reply back.
#[async_trait]
pub(crate) trait PeerTransport: Clone + Send + Sync + 'static {
    async fn exchange(
        &self,
        to: MemberId,
        call: Vec<u8>,
        limit: Duration,
    ) -> Result<Bytes, CallError>;
}

#[async_trait]
impl PeerTransport for RaftChannels {
    async fn exchange(
        &self,
        to: MemberId,
        call: Vec<u8>,
        limit: Duration,
    ) -> Result<Bytes, CallError> {
        self.call_peer(to, call, limit).await.map_err(|error| {
            CallError::no_answer(match error {
                RaftCallError::Deadline { .. } => format!("did not answer within {limit:?}"),
                RaftCallError::Unreachable { reason, .. } => format!("cannot be reached: {reason}"),
                RaftCallError::Refused { reason, .. } => format!("refused: {reason}"),
                RaftCallError::Release(release) => format!("was not asked: {release}"),
                other => other.to_string(),
            })
        })
    }
}

/// Makes calls to the peers.
#[derive(Clone)]
pub(crate) struct PeerCaller<T = RaftChannels> {
    pub(crate) me: MemberId,
    /// `None` for a standalone signer, which has no peers.
    pub(crate) channels: Option<T>,
    pub(crate) events: UnboundedSender<EngineEvent>,
}

/// A call, with the incarnations of both processes (I8). A superseded process may neither call nor
/// answer, because its disk lacks what has been signed since.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Envelope<C> {
    call: C,
    /// The caller's incarnation.
    by: WireIncarnation,
    /// The receiver's latest incarnation, if the caller knows one.
    to: Option<WireIncarnation>,
}

/// An incarnation in its JSON form: the number and the ID.
type WireIncarnation = (u64, [u8; 16]);

const fn to_wire(incarnation: Incarnation) -> WireIncarnation {
    (incarnation.number, incarnation.id)
}

impl<C> Envelope<C> {
    fn new(call: C, known: KnownIncarnations) -> Self {
        Self { call, by: to_wire(known.own), to: known.peer.map(to_wire) }
    }

    /// Returns the call, unless either process knows that the other is superseded.
    pub(crate) fn open(self, known: KnownIncarnations) -> Result<C, CallError> {
        let latest = known.peer.map(to_wire);
        if latest > Some(self.by) {
            return Err(CallError::rejected(
                "the calling cosigner has been superseded by a newer process",
            ));
        }
        if self.to > Some(to_wire(known.own)) {
            return Err(CallError::rejected(
                "the called cosigner has been superseded by a newer process",
            ));
        }
        Ok(self.call)
    }
}

/// `custody` has its own messages, and must distinguish a refusal from a peer that is offline.
impl Peers for PeerCaller {
    async fn call(&self, to: MemberId, call: &custody::Call) -> Result<CallReply, CallError> {
        // Both cosigners' buffers keep a reply until its connection closes, and a dealer's parts
        // reveal the share that it has dealt.
        let mut caller = self.clone();
        if matches!(call, custody::Call::Part { .. }) {
            caller.channels = self.channels.as_ref().map(RaftChannels::with_own_connections);
        }

        let reply = caller.send(to, call, STEP_TIMEOUT).await?;
        serde_json::from_slice(&reply).map_err(|_| CallError::no_answer("sent a malformed answer"))
    }
}

impl PeerCaller {
    /// The other members of the cluster.
    pub(crate) fn others(&self) -> Vec<MemberId> {
        self.channels.iter().flat_map(RaftChannels::others).collect()
    }
}

impl<T: PeerTransport> PeerCaller<T> {
    pub(crate) async fn ask<C: PeerCall>(
        &self,
        to: MemberId,
        call: &C,
    ) -> Result<C::Reply, CallError> {
        call::decode_reply::<C>(&self.send(to, &call::encode(call), C::TIMEOUT).await?)
    }

    /// Calls these members concurrently, except this cosigner.
    pub(crate) fn ask_each<'c, C: PeerCall>(
        &'c self,
        members: impl IntoIterator<Item = MemberId>,
        call: &'c C,
    ) -> Replies<'c, C> {
        let ask = |member| -> BoxFuture<'c, _> {
            Box::pin(async move { (member, self.ask(member, call).await) })
        };
        members.into_iter().filter(|member| *member != self.me).map(ask).collect()
    }

    /// Like [`Self::ask_each`], but waits for all, and keeps only the members that reply.
    pub(crate) async fn ask_all<C: PeerCall>(
        &self,
        members: impl IntoIterator<Item = MemberId>,
        call: &C,
    ) -> BTreeMap<MemberId, C::Reply> {
        let results: Vec<_> = self.ask_each(members, call).collect().await;
        results.into_iter().filter_map(|(member, reply)| Some((member, reply.ok()?))).collect()
    }

    /// Asks the engine for each call, so that the answer reflects every event that is already queued.
    pub(crate) async fn incarnations(
        &self,
        peer: MemberId,
    ) -> Result<KnownIncarnations, CallError> {
        query(&self.events, |reply| EngineEvent::Incarnations(peer, reply)).await
    }

    pub(crate) async fn send(
        &self,
        to: MemberId,
        call: &(impl Serialize + Sync),
        limit: Duration,
    ) -> Result<Bytes, CallError> {
        let channels = self.channels.as_ref().ok_or_else(|| CallError::no_answer("is unknown"))?;
        let known = self
            .incarnations(to)
            .await
            .map_err(|error| CallError::no_answer(format!("was not asked, because {error}")))?;
        let call = serde_json::to_vec(&Envelope::new(call, known)).map_err(CallError::failed)?;

        let reply = channels.exchange(to, call, limit).await?;
        if reply.is_empty() {
            return Err(CallError::no_answer("is starting or stopping"));
        }
        Ok(reply)
    }
}

pub(crate) fn stopping() -> CallError {
    CallError::failed("this cosigner is stopping")
}

/// Queries the signing engine. Fails if it has stopped.
pub(crate) async fn query<T>(
    events: &UnboundedSender<EngineEvent>,
    event: impl FnOnce(oneshot::Sender<T>) -> EngineEvent,
) -> Result<T, CallError> {
    let (reply, answer) = oneshot::channel();
    events.send(event(reply)).map_err(|_| stopping())?;
    answer.await.map_err(|_| stopping())
}

/// Copies the state of all chains on the signing thread, so avoid it in frequent work.
pub(crate) async fn status(
    events: &UnboundedSender<EngineEvent>,
) -> Result<EngineStatus, CallError> {
    query(events, EngineEvent::EngineStatus).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn calls_from_or_to_a_superseded_process_are_refused() {
        let incarnation = |number| Incarnation { number, id: [7; 16] };
        let known = |own, peer: Option<u64>| KnownIncarnations {
            own: incarnation(own),
            peer: peer.map(incarnation),
        };

        // Cosigner 1, in its second incarnation, calls cosigner 2, in its third.
        let opened = |caller, receiver| {
            let sent = serde_json::to_vec(&Envelope::new("call", caller)).unwrap();
            serde_json::from_slice::<Envelope<String>>(&sent).unwrap().open(receiver)
        };

        assert_eq!(opened(known(2, Some(3)), known(3, Some(2))), Ok("call".to_owned()));
        assert_eq!(
            opened(known(2, None), known(3, None)),
            Ok("call".to_owned()),
            "unknown incarnations must be accepted"
        );

        let reason = opened(known(2, Some(3)), known(3, Some(4))).unwrap_err().to_string();
        assert!(reason.contains("the calling cosigner"), "{reason}");
        let reason = opened(known(2, Some(4)), known(3, Some(2))).unwrap_err().to_string();
        assert!(reason.contains("the called cosigner"), "{reason}");
    }
}
