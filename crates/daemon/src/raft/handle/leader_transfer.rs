//! Planned transfers of leadership. openraft carries out the transfer. This module first makes sure
//! that the successor can win, because a failed transfer costs an election.

use cosigner_core::types::MemberId;
use cosigner_engine::log::debug;
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use openraft::async_runtime::WatchReceiver as _;
use openraft::raft::AppendEntriesRequest;
use tokio::time::timeout;

use super::stopped_error;
use crate::raft::network::CallError;
use crate::raft::request::{AppendReply, RaftReply, Request};
use crate::raft::successor::{candidates, missing_entries};
use crate::raft::{Raft, RaftError, RaftId};

/// How long a leader waits for a successor, in multiples of the maximum election timeout. This
/// leaves time for an ordinary election if the chosen successor does not stand.
const TRANSFER_TIMEOUT_FACTOR: u32 = 3;

impl Raft {
    /// Starts [`Self::transfer_leadership`] in the background. [`Self::leadership`] reports the new
    /// leader.
    pub fn step_down(&self, to: Option<MemberId>) {
        let raft = self.clone();
        tokio::spawn(async move {
            if let Err(error) = raft.transfer_leadership(to).await {
                debug!(why = %error, "leadership was not transferred");
            }
        });
    }

    /// Transfers leadership to `to`, or by default to the first peer that responds and has the whole
    /// log, which is usually the nearest.
    ///
    /// Call this on the leader. Returns the new leader, which may be a different peer if the chosen
    /// one was not elected. Does nothing if `to` is already the leader.
    ///
    /// # Errors
    /// This cosigner remains the leader after [`RaftError::NotAVoter`] and
    /// [`RaftError::NoSuccessor`]. After [`RaftError::TransferTimeout`], it was elected again or
    /// there is no leader yet. The other errors are [`RaftError::NotLeader`] and
    /// [`RaftError::Stopped`].
    pub async fn transfer_leadership(&self, to: Option<MemberId>) -> Result<MemberId, RaftError> {
        let _turn = self.shared.transfer_turn.lock().await;
        let leadership = self.shared.leadership.borrow().clone();
        if let Some(leader) = leadership.leader.filter(|leader| to == Some(*leader)) {
            return Ok(leader);
        }
        if !leadership.is_leader() {
            return Err(RaftError::NotLeader { leader: leadership.leader });
        }

        let successor = self.choose_successor(to).await?.number();
        self.shared.core.trigger().transfer_leader(successor).await.map_err(stopped_error)?;
        self.wait_for_next_leader(leadership.term).await
    }

    /// Refuses writes during a transfer, because the successor needs the whole log.
    pub(super) fn check_may_write(&self) -> Result<(), RaftError> {
        self.shared.transfer_turn.try_lock().map(drop).map_err(|_| RaftError::SteppingDown)
    }

    async fn choose_successor(&self, to: Option<MemberId>) -> Result<RaftId, RaftError> {
        let candidates = candidates(&self.metrics(), to)?.into_iter();
        let mut checks: FuturesUnordered<_> =
            candidates.map(|id| async move { (id, self.find_obstacle(id).await) }).collect();

        let mut reasons = Vec::new();
        while let Some((id, obstacle)) = checks.next().await {
            let Some(reason) = obstacle else { return Ok(id) };
            reasons.push(reason);
        }
        Err(RaftError::NoSuccessor { reasons: reasons.join("; ") })
    }

    /// Explains why a member would not be elected. `None` if it responds as a follower of this
    /// leader and has the whole log.
    async fn find_obstacle(&self, id: RaftId) -> Option<String> {
        let member = id.member();
        let vote = self.metrics().vote;
        let entries = Vec::new();
        let heartbeat =
            AppendEntriesRequest { vote, prev_log_id: None, entries, leader_commit: None };

        match (self.shared.send_request)(id, Request::Append(heartbeat)).await {
            Ok(RaftReply::Append(AppendReply::Success)) => {}
            Ok(_) => return Some(format!("cosigner {member} is following a different leader")),
            // A cosigner in state recovery has not started Raft, and sends an empty response.
            Err(CallError::Encoding(_)) => {
                return Some(format!("cosigner {member} is not taking part in elections yet"));
            }
            Err(error) => return Some(error.to_string()),
        }

        let mut metrics = self.shared.core.metrics();
        let caught_up = async {
            while missing_entries(&metrics.borrow_and_update(), id) > 0 {
                if metrics.changed().await.is_err() {
                    break;
                }
            }
        };
        // `?` returns `None`, meaning no obstacle, if the member catches up in time.
        timeout(self.shared.timing.election_max, caught_up).await.err()?;

        let entries = missing_entries(&self.metrics(), id);
        Some(format!("cosigner {member} is {entries} Raft log entries behind"))
    }

    async fn wait_for_next_leader(&self, term: u64) -> Result<MemberId, RaftError> {
        let waited = self.shared.timing.election_max.saturating_mul(TRANSFER_TIMEOUT_FACTOR);
        let mut leadership = self.leadership();
        let next = leadership.wait_for(|state| state.term > term && state.leader.is_some());

        match timeout(waited, next).await.map(|state| state.map(|state| state.leader)) {
            Ok(Ok(Some(leader))) if leader != self.shared.id.member() => Ok(leader),
            Ok(Err(_)) => Err(stopped_error("it was shut down during the leadership transfer")),
            Ok(Ok(_)) | Err(_) => Err(RaftError::TransferTimeout { waited }),
        }
    }
}
