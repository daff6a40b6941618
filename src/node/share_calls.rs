//! How members ask each other while they make shares: over Raft's connections.

use std::time::Duration;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::sync::mpsc::UnboundedSender;
use tokio::sync::oneshot;

use super::event::{EngineStatus, Event};
use crate::custody::{Call, CallReply, Peers};
use crate::peer::{RaftCallError, RaftChannels};
use crate::signing::Snapshot;
use crate::types::{Incarnation, MemberId};

/// How long a member may take for one step. It writes to its disk, and asks all others.
const STEP: Duration = Duration::from_secs(20);

pub(super) const STOPPING: &str = "this cosigner is stopping";

#[derive(Clone)]
pub(super) struct OtherMembers {
    pub(super) channels: RaftChannels,
    pub(super) events: UnboundedSender<Event>,
}

/// A call, and which processes are meant (I8). A superseded one neither asks nor answers: what others have signed since is not
/// on its disk.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Envelope<C> {
    call: C,
    by: Sent,
    /// The latest of the member asked, if the caller knows one.
    to: Option<Sent>,
}

/// An incarnation, as JSON has it.
type Sent = (u64, [u8; 16]);

const fn sent(incarnation: Incarnation) -> Sent {
    (incarnation.number, incarnation.id)
}

impl<C> Envelope<C> {
    fn new(call: C, to: MemberId, caller: &Snapshot) -> Self {
        let known = caller.incarnations.get(&to).copied();
        Self { call, by: sent(caller.incarnation), to: known.map(sent) }
    }

    pub(super) fn map<D>(self, convert: impl FnOnce(C) -> D) -> Envelope<D> {
        Envelope { call: convert(self.call), by: self.by, to: self.to }
    }

    /// The call, if neither process is superseded as far as both know.
    pub(super) fn open(self, from: MemberId, own: &Snapshot) -> Result<C, String> {
        let latest = own.incarnations.get(&from).copied().map(sent);
        if latest > Some(self.by) {
            return Err("the calling cosigner has been superseded by a newer process".to_owned());
        }
        if self.to > Some(sent(own.incarnation)) {
            return Err("the called cosigner has been superseded by a newer process".to_owned());
        }
        Ok(self.call)
    }
}

impl Peers for OtherMembers {
    async fn call(&self, to: MemberId, call: &Call) -> Result<CallReply, String> {
        self.ask(to, call, STEP).await
    }
}

/// Why a call has no answer. The text completes a sentence that starts with the cosigner that was called.
#[derive(Debug, thiserror::Error)]
pub(super) enum CallError {
    #[error("is running a release that does not support this request")]
    UnknownCall,
    #[error("{0}")]
    NoAnswer(String),
}

impl OtherMembers {
    /// Like [`Self::try_ask`], for callers that only display the error.
    pub(super) async fn ask<R: DeserializeOwned>(
        &self,
        to: MemberId,
        call: &(impl Serialize + Sync),
        limit: Duration,
    ) -> Result<R, String> {
        self.try_ask(to, call, limit).await.map_err(|error| error.to_string())
    }

    /// Calls another cosigner, and waits at most `limit` for its answer.
    pub(super) async fn try_ask<R: DeserializeOwned>(
        &self,
        to: MemberId,
        call: &(impl Serialize + Sync),
        limit: Duration,
    ) -> Result<R, CallError> {
        let own = status(&self.events)
            .await
            .map_err(|why| CallError::NoAnswer(format!("was not asked, because {why}")))?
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

pub(super) async fn status(events: &UnboundedSender<Event>) -> Result<EngineStatus, String> {
    let (reply, status) = oneshot::channel();
    let sent = events.send(Event::EngineStatus(reply)).is_ok();
    status.await.ok().filter(|_| sent).ok_or_else(|| STOPPING.to_owned())
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    #[test]
    fn a_superseded_process_neither_asks_nor_answers() {
        let id = |member| MemberId::new(member).unwrap();
        let begun = |number| Incarnation { number, id: [7; 16] };
        let knows = |own, other: (u64, u64)| Snapshot {
            reachable: BTreeMap::new(),
            incarnation: begun(own),
            incarnations: BTreeMap::from([(id(other.0), begun(other.1))]),
            recovery: None,
            hindrance: None,
            faults: BTreeMap::new(),
            chains: BTreeMap::new(),
            unserved: Vec::new(),
        };
        // Member 1 in its second incarnation asks member 2 in its third.
        let opened = |asker: Snapshot, asked: Snapshot| {
            let sent = serde_json::to_vec(&Envelope::new("call", id(2), &asker)).unwrap();
            serde_json::from_slice::<Envelope<String>>(&sent).unwrap().open(id(1), &asked)
        };
        assert_eq!(opened(knows(2, (2, 3)), knows(3, (1, 2))), Ok("call".to_owned()));
        assert_eq!(opened(knows(2, (3, 9)), knows(3, (3, 9))), Ok("call".to_owned()), "unknown");
        let why = opened(knows(2, (2, 3)), knows(3, (1, 4))).unwrap_err();
        assert!(why.contains("the calling cosigner"), "{why}");
        let why = opened(knows(2, (2, 4)), knows(3, (1, 2))).unwrap_err();
        assert!(why.contains("the called cosigner"), "{why}");
    }
}
