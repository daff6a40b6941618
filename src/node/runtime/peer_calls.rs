//! Calls to peers over Raft's connections, for creating shares and for other cluster operations.
//!
//! Each call names the incarnations of the caller and the receiver. An *incarnation* is a numbered
//! identity that a cosigner renews whenever its disk may be stale. A higher one *supersedes* all
//! lower ones. The receiver refuses the call if either knows that the other has been superseded
//! (I8). This cannot detect a newer process that neither of them has heard of.

use std::time::Duration;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::sync::mpsc::UnboundedSender;
use tokio::sync::oneshot;

use crate::custody::{Call, CallReply, Peers};
use crate::node::runtime::event::{EngineStatus, Event};
use crate::peer::{RaftCallError, RaftChannels};
use crate::signing::Snapshot;
use crate::types::{Incarnation, MemberId};

/// How long a peer may take for one step, in which it writes to its disk and calls all other
/// cosigners.
const STEP_TIMEOUT: Duration = Duration::from_secs(20);

pub(in crate::node) const STOPPING: &str = "this cosigner is stopping";

/// Makes calls to the peers.
#[derive(Clone)]
pub(in crate::node) struct PeerCaller {
    pub(in crate::node) channels: RaftChannels,
    pub(in crate::node) events: UnboundedSender<Event>,
}

/// A call, with the incarnations of both processes (I8). A superseded process may neither call nor
/// answer, because its disk lacks what has been signed since.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(in crate::node) struct Envelope<C> {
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
    fn new(call: C, to: MemberId, caller: &Snapshot) -> Self {
        let known = caller.incarnations.get(&to).copied();
        Self { call, by: to_wire(caller.incarnation), to: known.map(to_wire) }
    }

    pub(in crate::node) fn map<D>(self, convert: impl FnOnce(C) -> D) -> Envelope<D> {
        Envelope { call: convert(self.call), by: self.by, to: self.to }
    }

    /// Returns the call, unless either process knows that the other is superseded.
    pub(in crate::node) fn open(self, from: MemberId, own: &Snapshot) -> Result<C, String> {
        let latest = own.incarnations.get(&from).copied().map(to_wire);
        if latest > Some(self.by) {
            return Err("the calling cosigner has been superseded by a newer process".to_owned());
        }
        if self.to > Some(to_wire(own.incarnation)) {
            return Err("the called cosigner has been superseded by a newer process".to_owned());
        }
        Ok(self.call)
    }
}

impl Peers for PeerCaller {
    async fn call(&self, to: MemberId, call: &Call) -> Result<CallReply, String> {
        self.ask(to, call, STEP_TIMEOUT).await
    }
}

/// Why a call has no answer. The text completes a sentence that starts with the cosigner that was
/// called.
#[derive(Debug, thiserror::Error)]
pub(in crate::node) enum CallError {
    #[error("is running a release that does not support this request")]
    UnknownCall,
    #[error("{0}")]
    NoAnswer(String),
}

impl PeerCaller {
    /// Like [`Self::try_ask`], for callers that only display the error.
    pub(in crate::node) async fn ask<R: DeserializeOwned>(
        &self,
        to: MemberId,
        call: &(impl Serialize + Sync),
        limit: Duration,
    ) -> Result<R, String> {
        self.try_ask(to, call, limit).await.map_err(|error| error.to_string())
    }

    /// Calls another cosigner, and waits at most `limit` for its answer.
    pub(in crate::node) async fn try_ask<R: DeserializeOwned>(
        &self,
        to: MemberId,
        call: &(impl Serialize + Sync),
        limit: Duration,
    ) -> Result<R, CallError> {
        let own = status(&self.events)
            .await
            .map_err(|reason| CallError::NoAnswer(format!("was not asked, because {reason}")))?
            .snapshot;
        let call = serde_json::to_vec(&Envelope::new(call, to, &own))
            .map_err(|error| CallError::NoAnswer(error.to_string()))?;

        let reply = self.channels.make_shares(to, call, limit).await.map_err(|error| {
            CallError::NoAnswer(match error {
                RaftCallError::UnknownCall { .. } => return CallError::UnknownCall,
                RaftCallError::Deadline { .. } => format!("did not answer within {limit:?}"),
                RaftCallError::Unreachable { reason, .. } => format!("cannot be reached: {reason}"),
                RaftCallError::Refused { reason, .. } => format!("refused: {reason}"),
                other => other.to_string(),
            })
        })?;

        let problem =
            if reply.is_empty() { "is starting or stopping" } else { "sent a malformed answer" };
        serde_json::from_slice(&reply).map_err(|_| CallError::NoAnswer(problem.to_owned()))
    }
}

/// Queries the signing engine. Fails if it has stopped.
pub(in crate::node) async fn status(
    events: &UnboundedSender<Event>,
) -> Result<EngineStatus, String> {
    let (reply, status) = oneshot::channel();
    let sent = events.send(Event::EngineStatus(reply)).is_ok();
    status.await.ok().filter(|_| sent).ok_or_else(|| STOPPING.to_owned())
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    #[test]
    fn calls_from_or_to_a_superseded_process_are_refused() {
        let id = |member| MemberId::new(member).unwrap();
        let incarnation = |number| Incarnation { number, id: [7; 16] };
        // Takes the cosigner's own incarnation, and one known `(member ID, incarnation)`.
        let snapshot_with = |own, other: (u64, u64)| Snapshot {
            reachable: BTreeMap::new(),
            incarnation: incarnation(own),
            incarnations: BTreeMap::from([(id(other.0), incarnation(other.1))]),
            recovery: None,
            quorum_shortfall: None,
            faults: BTreeMap::new(),
            chains: BTreeMap::new(),
            unserved: Vec::new(),
        };

        // Cosigner 1, in its second incarnation, calls cosigner 2, in its third.
        let opened = |caller: Snapshot, receiver: Snapshot| {
            let sent = serde_json::to_vec(&Envelope::new("call", id(2), &caller)).unwrap();
            serde_json::from_slice::<Envelope<String>>(&sent).unwrap().open(id(1), &receiver)
        };

        assert_eq!(
            opened(snapshot_with(2, (2, 3)), snapshot_with(3, (1, 2))),
            Ok("call".to_owned())
        );
        assert_eq!(
            opened(snapshot_with(2, (3, 9)), snapshot_with(3, (3, 9))),
            Ok("call".to_owned()),
            "unknown incarnations must be accepted"
        );

        let reason = opened(snapshot_with(2, (2, 3)), snapshot_with(3, (1, 4))).unwrap_err();
        assert!(reason.contains("the calling cosigner"), "{reason}");
        let reason = opened(snapshot_with(2, (2, 4)), snapshot_with(3, (1, 2))).unwrap_err();
        assert!(reason.contains("the called cosigner"), "{reason}");
    }
}
