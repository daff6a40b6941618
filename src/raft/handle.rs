//! The interface to Raft at this member for the other modules.

mod change;
mod leader_transfer;

use std::collections::BTreeSet;
use std::fmt::Display;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use openraft::error::InitializeError;
use tokio::sync::watch;

use super::id::raft_generation_of;
use super::leadership::{self, Leadership, RaftStatus};
use super::log_store::LogStore;
use super::network::{Caller, MAX_TERM_JUMP, Message, Network, RaftReply};
use super::request::Request;
use super::state_machine::{StateMachine, View};
use super::types::{Snapshot, TypeConfig};
use super::{RaftError, RaftId, Settled, Signatures, Timing, Transport, validate};
use crate::store::Store;
use crate::types::{ChainId, Hrs, KeyId, MemberId};
use change::refused;

/// The Raft generation of all members of a new cluster. Only they may create the cluster. A member
/// of a later generation must be added by the others.
pub const FIRST_GENERATION: u64 = 1;

/// Raft at this member. Clones share the same instance.
#[derive(Clone)]
pub struct Raft {
    pub(super) shared: Arc<Shared>,
}

pub(super) struct Shared {
    pub(super) id: RaftId,
    pub(super) core: openraft::Raft<TypeConfig>,
    pub(super) caller: Caller,
    log: LogStore,
    view: View,
    pub(super) leadership: watch::Receiver<Leadership>,
    pub(super) timing: Timing,
    pub(super) stepping_down: AtomicBool,
}

impl Raft {
    /// Starts Raft on the runtime of the caller. With a new store, every member creates the same
    /// cluster of all `members`; it does not matter which one is first.
    /// Fails if the store was not prepared by [`super::create_state`] or cannot be read, this member is not one of `members`,
    /// or the timing is impossible.
    pub async fn start<T: Transport>(
        me: MemberId,
        members: &BTreeSet<MemberId>,
        store: Store,
        transport: T,
        timing: Timing,
    ) -> Result<Self, RaftError> {
        if !members.contains(&me) {
            return Err(RaftError::NotAMember { me });
        }
        let raft_generation = raft_generation_of(&store)?.ok_or(RaftError::NoState)?;
        let id = RaftId::new(me, raft_generation)?;
        let config = Arc::new(timing.config()?);
        let network = Network { transport, pause: timing.heartbeat };
        let caller = network.caller();
        let (uncovered_sender, uncovered) = watch::channel(0);
        let machine = StateMachine::open(store.clone(), uncovered_sender).map_err(stopped)?;
        let log = LogStore::open(store, uncovered).map_err(stopped)?;
        let view = machine.view.clone();
        let core = openraft::Raft::new(id.number(), config, network, log.clone(), machine)
            .await
            .map_err(stopped)?;
        if raft_generation == FIRST_GENERATION {
            create_cluster(&core, members).await?;
        }
        let leadership = leadership::follow(core.metrics());
        let shared = Shared {
            id,
            core,
            caller,
            log,
            view,
            leadership,
            timing,
            stepping_down: AtomicBool::new(false),
        };
        Ok(Self { shared: Arc::new(shared) })
    }

    /// Answers the payload of another member. `from` is the member that the connection has
    /// authenticated. A payload that claims another sender is refused.
    pub async fn handle(&self, from: MemberId, payload: Vec<u8>) -> Vec<u8> {
        let reply = match serde_json::from_slice::<Message>(&payload) {
            Ok(message) => self.answer(from, message).await,
            Err(error) => RaftReply::Refused(format!("not a Raft message: {error}")),
        };
        // A reply of numbers and texts can always be encoded. An empty one would be refused.
        serde_json::to_vec(&reply).unwrap_or_default()
    }

    async fn answer(&self, from: MemberId, Message { to, request }: Message) -> RaftReply {
        if request.sender() != Some(from) {
            return RaftReply::Refused(format!(
                "cosigner {from} sent a message that claims a different sender"
            ));
        }
        let me = self.shared.id.number();
        if to != me {
            return RaftReply::Refused(format!(
                "the message is for Raft ID {to:#x}, but the receiver is {me:#x}"
            ));
        }
        let (asked, term) = (request.term(), self.status().term);
        if asked.saturating_sub(term) > MAX_TERM_JUMP {
            return RaftReply::Refused(format!(
                "term {asked} is too far ahead of the current term {term}"
            ));
        }
        let core = &self.shared.core;
        let metrics = core.metrics().borrow().clone();
        // Do not check the entries of a former leader: openraft answers it with the current vote.
        let applied = metrics.last_applied.filter(|_| *request.vote() >= metrics.vote);
        if let Some(fault) = validate::fault(&request, applied) {
            return RaftReply::Refused(format!("cosigner {from} sent {fault}"));
        }
        match request {
            Request::Append(rpc) => reply(core.append_entries(rpc).await, RaftReply::Append),
            Request::Vote(rpc) => reply(core.vote(rpc).await, RaftReply::Vote),
            Request::Snapshot { vote, meta, contents } => {
                let snapshot = Snapshot { meta, snapshot: Box::new(contents) };
                reply(core.install_full_snapshot(vote, snapshot).await, RaftReply::Snapshot)
            }
            Request::Stand(vote) if vote.is_committed() && vote == metrics.vote => {
                reply(core.trigger().elect().await, |()| RaftReply::Stands)
            }
            Request::Stand(vote) => RaftReply::Refused(format!(
                "the request is from {vote}, but the receiver's current leader is {}",
                metrics.vote
            )),
        }
    }

    /// Reports the leader and each change. The channel closes when Raft stops at this member; its
    /// last value has the reason.
    pub fn leadership(&self) -> watch::Receiver<Leadership> {
        self.shared.leadership.clone()
    }

    /// Stores signatures in the log of a majority. The leader calls this after the replies
    /// were sent. Dropping the future does not remove an entry.
    /// Fails with [`RaftError::NotLeader`]; [`RaftError::SteppingDown`]; [`RaftError::Entry`] if members would ignore one, and
    /// then only the others are stored; [`RaftError::Deadline`] if no majority stored it in time; [`RaftError::Stopped`].
    pub async fn replicate(&self, signatures: Vec<Settled>) -> Result<(), RaftError> {
        let mut ignored = Ok(());
        let is_fit = |settled: &Settled| match settled.hrs() {
            Ok(_) => true,
            Err(why) => {
                ignored = Err(why.into());
                false
            }
        };
        let fit: Vec<Settled> = signatures.into_iter().filter(is_fit).collect();
        if !fit.is_empty() {
            self.check_may_write()?;
        }
        let waited = self.shared.timing.replicate_deadline();
        for entry in Signatures::packed(fit) {
            tokio::time::timeout(waited, self.shared.core.client_write(entry))
                .await
                .map_err(|_| RaftError::Deadline { waited })?
                .map_err(refused)?;
        }
        ignored
    }

    /// The newest settled signature that has been applied here, unless it is below `from`. A hint: verify it before use.
    pub fn settled(&self, chain: &ChainId, key: &KeyId, from: Option<Hrs>) -> Option<Settled> {
        self.shared.view.settled(chain, key, from)
    }

    /// Term and log positions, for metrics and status.
    pub fn status(&self) -> RaftStatus {
        RaftStatus::of(&self.shared.core.metrics().borrow())
    }

    /// Stops Raft at this member. What was applied is applied again at the next start.
    pub async fn shutdown(&self) {
        // The error means that openraft's task has panicked, which `leadership` has already
        // reported.
        let _ = self.shared.core.shutdown().await;
        // If this write fails, the next start applies the newest entries a moment later.
        let _ = self.shared.log.write_committed().await;
    }
}

#[cfg(test)]
impl Raft {
    pub(super) fn metrics_for_test(
        &self,
    ) -> watch::Receiver<openraft::RaftMetrics<u64, openraft::EmptyNode>> {
        self.shared.core.metrics()
    }

    pub(super) fn id(&self) -> MemberId {
        self.shared.id.member()
    }
}

impl std::fmt::Debug for Raft {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Raft").field("status", &self.status()).finish_non_exhaustive()
    }
}

/// Writes the first membership. All members write the same content at index 0 of term 0, so they
/// agree whichever of them is elected (openraft: "cluster formation").
async fn create_cluster(
    core: &openraft::Raft<TypeConfig>,
    members: &BTreeSet<MemberId>,
) -> Result<(), RaftError> {
    let mut ids = BTreeSet::new();
    for member in members {
        ids.insert(RaftId::new(*member, FIRST_GENERATION)?.number());
    }
    match core.initialize(ids).await {
        // "Not allowed" means that there already is a vote or a log, from an earlier start or a
        // faster member.
        Ok(()) | Err(openraft::error::RaftError::APIError(InitializeError::NotAllowed(_))) => {
            Ok(())
        }
        Err(error) => Err(stopped(error)),
    }
}

pub(super) fn stopped(error: impl Display) -> RaftError {
    RaftError::Stopped(error.to_string())
}

fn reply<R, E: Display>(result: Result<R, E>, wrap: impl FnOnce(R) -> RaftReply) -> RaftReply {
    match result {
        Ok(answer) => wrap(answer),
        Err(error) => RaftReply::Refused(error.to_string()),
    }
}
