//! The handle through which other modules use this cosigner's Raft instance.

mod change;
mod leader_transfer;

use std::collections::BTreeSet;
use std::fmt::Display;
use std::sync::Arc;

use cosigner_core::types::{ChainId, Hrs, KeyId, MemberId};
use cosigner_engine::protocol::SettledSignature;
use cosigner_home::store::Store;
use openraft::async_runtime::WatchReceiver as _;
use openraft::raft::AppendError;
use tokio::sync::{Mutex, watch};

use super::id::{first_voters, raft_generation_of};
use super::leadership::{self, Leadership, Metrics, RaftStatus};
use super::log_store::LogStore;
use super::network::{MAX_TERM_JUMP, Message, Network, RequestSender};
use super::request::{AppendReply, RaftReply, Request};
use super::state_machine::{StateMachine, StateView};
use super::timing::REPLICATION_TIMEOUT;
use super::types::{Snapshot, TypeConfig, Vote};
use super::{RaftError, RaftId, SignatureBatch, Timing, Transport, validate};
use change::convert_write_error;

/// The Raft generation of all members of a new cluster. Only members of this generation may create
/// the cluster. A member of a later generation must be added by its peers.
pub const FIRST_GENERATION: u64 = 1;

/// This cosigner's Raft instance. Clones share the instance.
#[derive(Clone)]
pub struct Raft {
    pub(super) shared: Arc<SharedState>,
}

pub(super) struct SharedState {
    pub(super) id: RaftId,
    pub(super) core: openraft::Raft<TypeConfig, StateMachine>,
    pub(super) send_request: RequestSender,
    log: LogStore,
    view: StateView,
    pub(super) leadership: watch::Receiver<Leadership>,
    pub(super) timing: Timing,
    /// Held during a leadership transfer. An operator's transfer may coincide with an automatic one.
    transfer_turn: Mutex<()>,
}

impl Raft {
    /// Starts Raft on the caller's runtime. With a new store, every member creates the same cluster
    /// from `members`, so the start order does not matter.
    ///
    /// # Errors
    /// Fails if the store is unreadable or was not initialized by [`super::create_state`], if `me`
    /// is not in `members`, or if the timing is invalid.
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
        let network = Network { transport, retry_delay: timing.retry_delay() };
        let send_request = network.request_sender();

        let (uncovered_sender, uncovered) = watch::channel(0);
        let machine = StateMachine::open(store.clone(), uncovered_sender).map_err(stopped_error)?;
        let mut log = LogStore::open(store, uncovered).map_err(stopped_error)?;
        let view = machine.view.clone();

        if raft_generation == FIRST_GENERATION {
            log.create_cluster(first_voters(members)?).await.map_err(stopped_error)?;
        }

        let core = openraft::Raft::new(id.number(), config, network, log.clone(), machine)
            .await
            .map_err(stopped_error)?;
        // The metrics are empty until openraft's task has answered something.
        core.is_initialized().await.map_err(stopped_error)?;

        // The peers may be waiting for this member to form a majority. Stand for election at once.
        // If they already have a leader, the pre-vote fails and that leader stays.
        let with_pre_vote = true;
        core.trigger().elect(with_pre_vote).await.map_err(stopped_error)?;

        let leadership = leadership::watch_leadership(core.metrics(), timing.election_max);
        let shared = SharedState {
            id,
            core,
            send_request,
            log,
            view,
            leadership,
            timing,
            transfer_turn: Mutex::default(),
        };
        Ok(Self { shared: Arc::new(shared) })
    }

    /// Handles a peer's payload and returns the response. `from` is the peer that the connection
    /// authenticated. A payload that claims a different sender is refused.
    pub async fn handle(&self, from: MemberId, payload: Vec<u8>) -> Vec<u8> {
        let reply = match serde_json::from_slice::<Message>(&payload) {
            Ok(message) => self.handle_message(from, message).await,
            Err(error) => RaftReply::Refused(format!("not a Raft message: {error}")),
        };

        // Encoding a reply of numbers and strings cannot fail. The peer would reject an empty
        // reply.
        serde_json::to_vec(&reply).unwrap_or_default()
    }

    async fn handle_message(&self, from: MemberId, Message { to, request }: Message) -> RaftReply {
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

        let request_term = request.term();
        let term = self.status().term;
        if request_term.saturating_sub(term) > MAX_TERM_JUMP {
            return RaftReply::Refused(format!(
                "term {request_term} is too far ahead of the current term {term}"
            ));
        }

        let metrics = self.metrics();
        // Do not compare a previous leader's entries with the applied log. openraft responds to
        // that leader with the current vote.
        let applied = if *request.vote() >= metrics.vote { metrics.last_applied } else { None };
        if let Some(violation) = validate::find_violation(&request, applied) {
            return RaftReply::Refused(format!("cosigner {from} sent {violation}"));
        }

        self.pass_to_core(request, metrics.vote).await
    }

    /// Passes a validated request to openraft. `current` is this cosigner's vote.
    async fn pass_to_core(&self, request: Request, current: Vote) -> RaftReply {
        let core = &self.shared.core;
        let transfer = match request {
            Request::Append(rpc) => {
                return to_reply(core.append_entries(rpc).await, |result| {
                    RaftReply::Append(match result {
                        Ok(_) => AppendReply::Success,
                        Err(AppendError::Conflict { .. }) => AppendReply::Conflict,
                        Err(AppendError::HigherVote(vote)) => AppendReply::HigherVote(vote),
                    })
                });
            }
            Request::Vote(rpc) => return to_reply(core.vote(rpc).await, RaftReply::Vote),
            Request::PreVote(rpc) => {
                // A peer that has just started should not wait an interval to learn who leads. Only
                // a leader sends this heartbeat. If Raft has stopped, the pre-vote reports that.
                let _ = core.trigger().heartbeat().await;
                return to_reply(core.pre_vote(rpc).await, RaftReply::Vote);
            }
            Request::Snapshot { vote, meta, contents } => {
                let snapshot = Snapshot { meta, snapshot: contents };
                let installed = core.install_full_snapshot(vote, snapshot).await;
                return to_reply(installed, RaftReply::Snapshot);
            }
            Request::Transfer(rpc) => rpc,
        };

        let from = *transfer.from_leader();
        if from != current {
            return RaftReply::Refused(format!(
                "the request is from {from}, but the receiver's current leader is {current}"
            ));
        }
        let handled = core.handle_transfer_leader(transfer).await;
        to_reply(handled, |accepted| to_reply(accepted, |()| RaftReply::Stands))
    }

    fn metrics(&self) -> Metrics {
        self.shared.core.metrics().borrow_watched().clone()
    }

    /// Reports the current leader and every change. The channel closes when Raft stops on this
    /// cosigner, and its last value contains the reason.
    pub fn leadership(&self) -> watch::Receiver<Leadership> {
        self.shared.leadership.clone()
    }

    /// Stores signatures in the logs of a majority. The leader calls this after the replies have
    /// been sent. Dropping the future does not remove an entry.
    ///
    /// # Errors
    /// - [`RaftError::Entry`] if a signature is invalid. The valid ones are still stored.
    /// - [`RaftError::Deadline`] if a majority did not store an entry in time.
    /// - [`RaftError::NotLeader`], [`RaftError::SteppingDown`] or [`RaftError::Stopped`].
    pub async fn replicate(&self, signatures: Vec<SettledSignature>) -> Result<(), RaftError> {
        let mut validation_result = Ok(());
        let is_valid = |settled: &SettledSignature| match settled.hrs() {
            Ok(_) => true,
            Err(error) => {
                validation_result = Err(error.into());
                false
            }
        };
        let valid: Vec<SettledSignature> = signatures.into_iter().filter(is_valid).collect();
        if !valid.is_empty() {
            self.check_may_write()?;
        }

        let waited = REPLICATION_TIMEOUT;
        for entry in SignatureBatch::pack(valid) {
            tokio::time::timeout(waited, self.shared.core.client_write(entry))
                .await
                .map_err(|_| RaftError::Deadline { waited })?
                .map_err(convert_write_error)?;
        }

        validation_result
    }

    /// Returns the newest locally applied signature, unless it is below `from`. The result is only
    /// a hint, so verify it before use.
    pub fn settled(
        &self,
        chain: &ChainId,
        key: &KeyId,
        from: Option<Hrs>,
    ) -> Option<SettledSignature> {
        self.shared.view.settled(chain, key, from)
    }

    /// Term and log positions, for metrics and status.
    pub fn status(&self) -> RaftStatus {
        RaftStatus::from_metrics(&self.shared.core.metrics().borrow_watched())
    }

    /// Stops Raft on this cosigner. The next start reapplies everything that has been applied.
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
    pub(super) fn metrics_for_test(&self) -> leadership::MetricsReceiver {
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

pub(super) fn stopped_error(error: impl Display) -> RaftError {
    RaftError::Stopped(error.to_string())
}

fn to_reply<R, E: Display>(result: Result<R, E>, wrap: impl FnOnce(R) -> RaftReply) -> RaftReply {
    match result {
        Ok(response) => wrap(response),
        Err(error) => RaftReply::Refused(error.to_string()),
    }
}
