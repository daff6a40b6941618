//! Planned transfers of leadership.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use openraft::raft::{AppendEntriesRequest, AppendEntriesResponse};
use tokio::time::{Instant, sleep_until, timeout};
use tracing::warn;

use super::{SharedState, stopped_error};
use crate::raft::network::{CallError, RaftReply};
use crate::raft::request::Request;
use crate::raft::successor::{candidates, missing_entries};
use crate::raft::types::Vote;
use crate::raft::{Raft, RaftError, RaftId};
use crate::types::MemberId;

/// How long a leader waits for a successor, in multiples of the maximum election timeout. If none
/// is elected by then, it remains the leader.
const TRANSFER_TIMEOUT_FACTOR: u32 = 4;

/// A guard that pauses this leader's heartbeats until it is dropped. Each heartbeat would keep the
/// followers from voting for a successor.
struct HeartbeatPause(Arc<SharedState>);

impl HeartbeatPause {
    /// Returns `None` if the heartbeats are already paused.
    fn try_new(shared: &Arc<SharedState>) -> Option<Self> {
        if shared.stepping_down.swap(true, Ordering::SeqCst) {
            return None;
        }
        shared.core.runtime_config().heartbeat(false);
        Some(Self(Arc::clone(shared)))
    }
}

impl Drop for HeartbeatPause {
    fn drop(&mut self) {
        self.0.core.runtime_config().heartbeat(true);
        self.0.stepping_down.store(false, Ordering::SeqCst);
    }
}

impl Raft {
    /// Gives up leadership. This is meant for a leader whose disk or backend is worse than its
    /// peers'.
    ///
    /// The heartbeats stop, and a peer is elected after about twice the maximum election timeout.
    /// Nothing is replicated meanwhile. If no peer is elected, this cosigner remains the leader.
    /// Does nothing on a follower.
    pub fn step_down(&self) {
        if !self.shared.leadership.borrow().is_leader() {
            return;
        }

        let Some(pause) = HeartbeatPause::try_new(&self.shared) else { return };
        let raft = self.clone();
        // The result is not needed, because `leadership` reports the new leader.
        tokio::spawn(async move { drop(raft.wait_for_successor(pause).await) });
    }

    /// Transfers leadership to `to`, or by default to the responsive peer with the newest log.
    ///
    /// Call this on the leader. Returns the new leader, which may be a different peer if the chosen
    /// one was not elected. Does nothing if `to` is already the leader.
    ///
    /// The leader sends one last heartbeat and then pauses. It asks the successor to stand for
    /// election once the followers may vote again, but before any of them starts its own election.
    ///
    /// # Errors
    /// This cosigner remains the leader after [`RaftError::NotAVoter`], [`RaftError::NoSuccessor`]
    /// and [`RaftError::Behind`]. The same holds after [`RaftError::TransferTimeout`], unless a
    /// peer is elected later. The other errors are [`RaftError::NotLeader`],
    /// [`RaftError::SteppingDown`] and [`RaftError::Stopped`].
    pub async fn transfer_leadership(&self, to: Option<MemberId>) -> Result<MemberId, RaftError> {
        let leadership = self.shared.leadership.borrow().clone();
        if let Some(leader) = leadership.leader.filter(|leader| to == Some(*leader)) {
            return Ok(leader);
        }
        if !leadership.is_leader() {
            return Err(RaftError::NotLeader { leader: leadership.leader });
        }

        // Check this before calling a peer, because a call during another transfer would delay that
        // election.
        self.check_may_write()?;
        let successor = self.choose_successor(to).await?;

        // If this future is dropped, the heartbeats resume.
        let pause = HeartbeatPause::try_new(&self.shared).ok_or(RaftError::SteppingDown)?;
        self.shared.core.trigger().heartbeat().await.map_err(stopped_error)?;
        let election_at = Instant::now() + self.shared.timing.successor_election_delay();
        self.wait_for_log(successor).await?;

        sleep_until(election_at).await;
        self.ask_to_stand(successor).await;
        self.wait_for_successor(pause).await
    }

    /// Refuses writes while the leader is stepping down, because a new entry would keep the
    /// followers from voting for a successor.
    pub(super) fn check_may_write(&self) -> Result<(), RaftError> {
        if self.shared.stepping_down.load(Ordering::SeqCst) {
            return Err(RaftError::SteppingDown);
        }
        Ok(())
    }

    /// Chooses the first candidate that responds as a follower of this leader.
    async fn choose_successor(&self, to: Option<MemberId>) -> Result<RaftId, RaftError> {
        let metrics = self.shared.core.metrics().borrow().clone();
        let mut reasons = Vec::new();
        for id in candidates(&metrics, to)? {
            match self.call_peer(id, heartbeat(metrics.vote)).await {
                Ok(RaftReply::Append(AppendEntriesResponse::Success)) => return Ok(id),
                Ok(_) => reasons
                    .push(format!("cosigner {} is following a different leader", id.member())),
                // A cosigner in state recovery has not started Raft, and sends an empty response.
                Err(CallError::Encoding(_)) => {
                    reasons.push(format!(
                        "cosigner {} is not taking part in elections yet",
                        id.member()
                    ));
                }
                Err(error) => reasons.push(error.to_string()),
            }
        }

        Err(RaftError::NoSuccessor { reasons: reasons.join("; ") })
    }

    /// Waits until the successor has the whole log, because a member that is behind is not elected.
    /// Times out before the followers may vote again.
    async fn wait_for_log(&self, successor: RaftId) -> Result<(), RaftError> {
        let mut metrics = self.shared.core.metrics();
        let caught_up = metrics.wait_for(|current| missing_entries(current, successor) == 0);
        if timeout(self.shared.timing.election_max, caught_up).await.is_ok() {
            return Ok(());
        }

        let entries = missing_entries(&metrics.borrow(), successor);
        Err(RaftError::Behind { member: successor.member(), entries })
    }

    /// Asks the successor to stand for election. If it does not, another peer will shortly
    /// afterwards.
    async fn ask_to_stand(&self, successor: RaftId) {
        let vote = self.shared.core.metrics().borrow().vote;
        if let Err(error) = self.call_peer(successor, Request::Stand(vote)).await {
            warn!(why = %error,
                "the chosen successor did not start an election. Any other cosigner may become the \
                 leader");
        }
    }

    async fn wait_for_successor(&self, pause: HeartbeatPause) -> Result<MemberId, RaftError> {
        let waited = self.shared.timing.election_max.saturating_mul(TRANSFER_TIMEOUT_FACTOR);
        let mut leadership = self.leadership();
        let next_leader = async {
            leadership.wait_for(|state| !state.is_leader()).await?;
            // Resume the heartbeats, which this cosigner needs if it is elected again.
            drop(pause);
            leadership.wait_for(|state| state.leader.is_some()).await.map(|state| state.leader)
        };

        match timeout(waited, next_leader).await {
            Ok(Ok(Some(leader))) if leader != self.shared.id.member() => Ok(leader),
            Ok(Err(_)) => Err(stopped_error("it was shut down during the leadership transfer")),
            Ok(Ok(_)) | Err(_) => Err(RaftError::TransferTimeout { waited }),
        }
    }

    async fn call_peer(&self, to: RaftId, request: Request) -> Result<RaftReply, CallError> {
        (self.shared.send_request)(to, request, self.shared.timing.election_min).await
    }
}

/// Builds an empty append request with the leader's vote.
fn heartbeat(vote: Vote) -> Request {
    let entries = Vec::new();
    Request::Append(AppendEntriesRequest { vote, prev_log_id: None, entries, leader_commit: None })
}
