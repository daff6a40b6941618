//! The view of leadership for the other modules.

use openraft::error::Fatal;
use openraft::{EmptyNode, RaftMetrics, ServerState};
use tokio::sync::watch;

use super::RaftId;
use crate::types::MemberId;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    Leader,
    /// It follows, or waits for a leader.
    Follower,
    /// It stands for election.
    Candidate,
    /// It receives the log, but does not vote.
    Learner,
}

/// The leader, as far as this member knows. Order and speed depend on it, safety does not.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Leadership {
    pub term: u64,
    pub leader: Option<MemberId>,
    pub role: Role,
    /// Why Raft has stopped at this member. Only a restart of the process starts it again.
    pub failed: Option<String>,
}

/// Raft's counters at this member. Indices of log entries begin at 0; `None` if there is no such
/// entry yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RaftStatus {
    pub term: u64,
    pub last_log: Option<u64>,
    pub applied: Option<u64>,
    /// Whether this member votes in elections, and no change of the voters is under way.
    pub is_voter: bool,
    /// Newest entry that the snapshot covers.
    pub snapshot: Option<u64>,
    /// Newest entry that was removed from the log.
    pub purged: Option<u64>,
}

pub(super) type Metrics = RaftMetrics<u64, EmptyNode>;

impl Role {
    /// The name in the logs and the status.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Leader => "leader",
            Self::Follower => "follower",
            Self::Candidate => "candidate",
            Self::Learner => "learner",
        }
    }
}

impl Leadership {
    pub fn is_leader(&self) -> bool {
        self.role == Role::Leader
    }

    fn of(metrics: &Metrics) -> Self {
        let stopped = metrics.running_state.as_ref().err();
        let role = match metrics.state {
            _ if stopped.is_some() => Role::Learner,
            ServerState::Leader => Role::Leader,
            ServerState::Candidate => Role::Candidate,
            ServerState::Follower => Role::Follower,
            ServerState::Learner | ServerState::Shutdown => Role::Learner,
        };
        let leader = metrics.current_leader.filter(|_| stopped.is_none());
        Self {
            term: metrics.current_term,
            leader: leader.and_then(member),
            role,
            failed: stopped
                .filter(|fatal| !matches!(fatal, Fatal::Stopped))
                .map(ToString::to_string),
        }
    }
}

impl RaftStatus {
    pub(super) fn of(metrics: &Metrics) -> Self {
        Self {
            term: metrics.current_term,
            last_log: metrics.last_log_index,
            applied: metrics.last_applied.map(|id| id.index),
            is_voter: matches!(
                metrics.membership_config.membership().get_joint_config().as_slice(),
                [voters] if voters.contains(&metrics.id)
            ),
            snapshot: metrics.snapshot.map(|id| id.index),
            purged: metrics.purged.map(|id| id.index),
        }
    }
}

pub(super) fn member(id: u64) -> Option<MemberId> {
    RaftId::from_number(id).ok().map(RaftId::member)
}

/// Follows openraft's metrics as long as it runs, and reports each change of leadership.
pub(super) fn follow(mut metrics: watch::Receiver<Metrics>) -> watch::Receiver<Leadership> {
    let first = Leadership::of(&metrics.borrow_and_update());
    let (sender, leadership) = watch::channel(first);
    tokio::spawn(async move {
        let mut running = true;
        while running {
            running = metrics.changed().await.is_ok();
            let mut now = Leadership::of(&metrics.borrow_and_update());
            if !running && now.leader.is_some() {
                // The metrics ended without an error, so openraft's task has panicked.
                now.leader = None;
                now.role = Role::Learner;
                now.failed = Some("the Raft task crashed".to_owned());
            }
            sender.send_if_modified(|before| {
                let changed = *before != now;
                *before = now;
                changed
            });
        }
    });
    leadership
}
