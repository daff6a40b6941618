//! Transfers leadership on purpose.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use openraft::raft::{AppendEntriesRequest, AppendEntriesResponse};
use tokio::time::{Instant, sleep_until, timeout};
use tracing::warn;

use super::{Shared, stopped};
use crate::raft::network::{CallError, RaftReply};
use crate::raft::request::Request;
use crate::raft::successor::{candidates, missing_entries};
use crate::raft::types::Vote;
use crate::raft::{Raft, RaftError, RaftId};
use crate::types::MemberId;

/// A leader stays the leader if no successor is elected within this many times the longest election
/// timeout.
const ELECTION_TIMEOUTS: u32 = 4;

/// Stops this leader's heartbeats until it is dropped. Each heartbeat would keep the others from
/// voting for a successor.
struct Silence(Arc<Shared>);

impl Silence {
    /// Returns `None` if the heartbeats are already stopped.
    fn begin(shared: &Arc<Shared>) -> Option<Self> {
        if shared.stepping_down.swap(true, Ordering::SeqCst) {
            return None;
        }
        shared.core.runtime_config().heartbeat(false);
        Some(Self(Arc::clone(shared)))
    }
}

impl Drop for Silence {
    fn drop(&mut self) {
        self.0.core.runtime_config().heartbeat(true);
        self.0.stepping_down.store(false, Ordering::SeqCst);
    }
}

impl Raft {
    /// Gives up leadership, for a leader whose disk or backend is worse than the others'. Its
    /// heartbeats stop, and another member is elected after about two longest election timeouts.
    /// Nothing is replicated meanwhile. If no other member is elected, this one stays the leader.
    /// Does nothing at a follower.
    pub fn step_down(&self) {
        if !self.shared.leadership.borrow().is_leader() {
            return;
        }
        let Some(silence) = Silence::begin(&self.shared) else { return };
        let raft = self.clone();
        // `leadership` reports the new leader.
        tokio::spawn(async move { drop(raft.wait_for_successor(silence).await) });
    }

    /// Transfers leadership to `to`, or else to the member with the newest log that answers. Call
    /// this at the leader. Returns the new leader, which may be another member if the chosen one
    /// was not elected. Does nothing if `to` already leads.
    ///
    /// After one last heartbeat this member is silent. The successor is asked to stand for election
    /// as soon as the others may vote again, and before one of them stands by itself.
    /// This member stays the leader after [`RaftError::NotAVoter`], [`RaftError::NoSuccessor`],
    /// [`RaftError::Behind`], and [`RaftError::NotSucceeded`] unless another one is elected later. Other errors are
    /// [`RaftError::NotLeader`], [`RaftError::SteppingDown`] and [`RaftError::Stopped`].
    pub async fn hand_over(&self, to: Option<MemberId>) -> Result<MemberId, RaftError> {
        let known = self.shared.leadership.borrow().clone();
        if let Some(leader) = known.leader.filter(|leader| to == Some(*leader)) {
            return Ok(leader);
        }
        if !known.is_leader() {
            return Err(RaftError::NotLeader { leader: known.leader });
        }
        // Check this before calling a member: during another transfer a call would delay the
        // election.
        self.check_may_write()?;
        let successor = self.choose_successor(to).await?;
        // If this future is dropped, the heartbeats continue.
        let silence = Silence::begin(&self.shared).ok_or(RaftError::SteppingDown)?;
        self.shared.core.trigger().heartbeat().await.map_err(stopped)?;
        let stands_at = Instant::now() + self.shared.timing.until_stand();
        self.wait_for_log(successor).await?;
        sleep_until(stands_at).await;
        self.ask_to_stand(successor).await;
        self.wait_for_successor(silence).await
    }

    /// Refuses writes while leadership is given up: a new entry would keep the others from voting
    /// for a successor.
    pub(super) fn check_may_write(&self) -> Result<(), RaftError> {
        if self.shared.stepping_down.load(Ordering::SeqCst) {
            return Err(RaftError::SteppingDown);
        }
        Ok(())
    }

    /// Chooses the first member that may take over and answers as a follower of this leader.
    async fn choose_successor(&self, to: Option<MemberId>) -> Result<RaftId, RaftError> {
        let metrics = self.shared.core.metrics().borrow().clone();
        let mut reasons = Vec::new();
        for id in candidates(&metrics, to)? {
            match self.ask(id, heartbeat(metrics.vote)).await {
                Ok(RaftReply::Append(AppendEntriesResponse::Success)) => return Ok(id),
                Ok(_) => reasons
                    .push(format!("cosigner {} is following a different leader", id.member())),
                // A node in state recovery has not started Raft, and answers with no bytes.
                Err(CallError::Encoding(_)) => {
                    reasons.push(format!(
                        "cosigner {} is not taking part in elections yet",
                        id.member()
                    ));
                }
                Err(why) => reasons.push(why.to_string()),
            }
        }
        Err(RaftError::NoSuccessor { reasons: reasons.join("; ") })
    }

    /// Waits until the successor has the whole log, because a member that is behind is not elected.
    /// Gives up before the others may vote again.
    async fn wait_for_log(&self, successor: RaftId) -> Result<(), RaftError> {
        let mut metrics = self.shared.core.metrics();
        let whole = metrics.wait_for(|now| missing_entries(now, successor) == 0);
        if timeout(self.shared.timing.election_max, whole).await.is_ok() {
            return Ok(());
        }
        let entries = missing_entries(&metrics.borrow(), successor);
        Err(RaftError::Behind { member: successor.member(), entries })
    }

    /// Asks the successor to stand for election. If it does not, another member does a little
    /// later.
    async fn ask_to_stand(&self, successor: RaftId) {
        let vote = self.shared.core.metrics().borrow().vote;
        if let Err(why) = self.ask(successor, Request::Stand(vote)).await {
            warn!(%why,
                "the chosen successor did not start an election. Any other cosigner may become the \
                 leader");
        }
    }

    async fn wait_for_successor(&self, silence: Silence) -> Result<MemberId, RaftError> {
        let waited = self.shared.timing.election_max.saturating_mul(ELECTION_TIMEOUTS);
        let mut leadership = self.leadership();
        let next = async {
            leadership.wait_for(|now| !now.is_leader()).await?;
            // Resume the heartbeats: this member may be elected again, and would need them.
            drop(silence);
            leadership.wait_for(|now| now.leader.is_some()).await.map(|now| now.leader)
        };
        match timeout(waited, next).await {
            Ok(Ok(Some(leader))) if leader != self.shared.id.member() => Ok(leader),
            Ok(Err(_)) => Err(stopped("it was shut down during the leadership transfer")),
            Ok(Ok(_)) | Err(_) => Err(RaftError::NotSucceeded { waited }),
        }
    }

    async fn ask(&self, to: RaftId, request: Request) -> Result<RaftReply, CallError> {
        (self.shared.caller)(to, request, self.shared.timing.election_min).await
    }
}

/// An empty heartbeat of this leader.
fn heartbeat(vote: Vote) -> Request {
    let entries = Vec::new();
    Request::Append(AppendEntriesRequest { vote, prev_log_id: None, entries, leader_commit: None })
}
