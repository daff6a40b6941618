//! Converts openraft's metrics to the leadership and status that other modules see.

use std::time::Duration;

use cosigner_core::types::MemberId;
use openraft::async_runtime::WatchReceiver as _;
use openraft::errors::Fatal;
use openraft::type_config::alias::WatchReceiverOf;
use openraft::{Instant as _, RaftMetrics, ServerState};
use tokio::sync::watch;
use tokio::time::timeout;

use super::RaftId;
use super::types::TypeConfig;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    Leader,
    /// Follows a leader, or is waiting for one.
    Follower,
    /// Is standing for election.
    Candidate,
    /// Receives the log, but does not vote.
    Learner,
}

/// This cosigner's view of the leader. It affects ordering and speed, but never safety.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Leadership {
    pub term: u64,
    pub leader: Option<MemberId>,
    pub role: Role,
    /// The error that stopped Raft on this cosigner. Only a process restart starts Raft again.
    pub failed: Option<String>,
}

/// This cosigner's Raft counters. Log indices start at 0, and are `None` if there is no such entry
/// yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RaftStatus {
    pub term: u64,
    pub last_log: Option<u64>,
    pub applied: Option<u64>,
    /// Whether this cosigner is a voter and no change of voters is in progress.
    pub is_voter: bool,
    /// Newest entry that the snapshot covers.
    pub snapshot: Option<u64>,
    /// Newest entry that was removed from the log.
    pub purged: Option<u64>,
}

pub(super) type Metrics = RaftMetrics<TypeConfig>;
pub(super) type MetricsReceiver = WatchReceiverOf<TypeConfig, Metrics>;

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

    /// Reports no leader if this cosigner has not heard from the leader for `lease`. openraft
    /// itself keeps naming that leader until a majority is ready to elect another.
    fn from_metrics(metrics: &Metrics, lease: Duration) -> Self {
        let fatal_error = metrics.running_state.as_ref().err();
        let role = match metrics.state {
            _ if fatal_error.is_some() => Role::Learner,
            ServerState::Leader => Role::Leader,
            ServerState::Candidate => Role::Candidate,
            ServerState::Follower => Role::Follower,
            ServerState::Learner | ServerState::Shutdown => Role::Learner,
        };
        let is_in_contact = role == Role::Leader
            || metrics.last_leader_contact.is_some_and(|at| at.into_inner().elapsed() < lease);
        let leader = metrics.current_leader.filter(|_| fatal_error.is_none() && is_in_contact);

        Self {
            term: metrics.current_term,
            leader: leader.and_then(member_from_raft_id),
            role,
            failed: fatal_error
                .filter(|fatal| !matches!(fatal, Fatal::Stopped))
                .map(ToString::to_string),
        }
    }
}

impl RaftStatus {
    pub(super) fn from_metrics(metrics: &Metrics) -> Self {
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

pub(super) fn member_from_raft_id(id: u64) -> Option<MemberId> {
    RaftId::from_number(id).ok().map(RaftId::member)
}

/// Watches openraft's metrics until it stops, and reports each change of leadership.
pub(super) fn watch_leadership(
    mut metrics: MetricsReceiver,
    lease: Duration,
) -> watch::Receiver<Leadership> {
    let initial = Leadership::from_metrics(&metrics.borrow_and_update(), lease);
    let (sender, leadership) = watch::channel(initial);

    tokio::spawn(async move {
        let mut running = true;
        while running {
            // Also wake up periodically, because no metric changes when the lease expires.
            running = timeout(lease / 4, metrics.changed()).await.unwrap_or(Ok(())).is_ok();
            let mut current = Leadership::from_metrics(&metrics.borrow_and_update(), lease);
            if !running && current.leader.is_some() {
                // The metrics ended without an error, so openraft's task has panicked.
                current.leader = None;
                current.role = Role::Learner;
                current.failed = Some("the Raft task crashed".to_owned());
            }

            sender.send_if_modified(|previous| {
                let changed = *previous != current;
                *previous = current;
                changed
            });
        }
    });

    leadership
}
