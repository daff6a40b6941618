//! Timeouts of heartbeats and elections, and the size of the log.

use std::time::Duration;

use openraft::{Config, SnapshotPolicy};

use super::RaftError;

/// The maximum number of entries in one append request. Even with the longest entries, a request
/// stays far below gRPC's limit of 4 MiB.
const MAX_PAYLOAD_ENTRIES: u64 = 64;
/// The time allowed for sending and storing a snapshot.
const SNAPSHOT_TIMEOUT_MS: u64 = 3_000;
/// How long a majority may take to store an entry, in multiples of the maximum election timeout.
const REPLICATION_TIMEOUT_FACTOR: u32 = 10;

/// Raft's timeouts and sizes. An append must be answered within one heartbeat interval, including
/// the follower's fsync. Cosigners that are far apart need a longer interval than the default.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Timing {
    /// The interval between a leader's heartbeats.
    pub heartbeat: Duration,
    /// The minimum election timeout: the time without a heartbeat after which a member stands for
    /// election.
    pub election_min: Duration,
    /// The maximum election timeout. Followers also refuse to vote for another candidate for this
    /// long after the leader's last message.
    pub election_max: Duration,
    /// The number of log entries that triggers a snapshot. Entries stay in memory, and each one
    /// holds the newest signatures of all chains, like a snapshot.
    pub snapshot_after: u64,
    /// How many entries stay in the log after a snapshot, for followers that are a little behind.
    pub keep_entries: u64,
}

impl Default for Timing {
    /// Settings for cosigners in one region, which elect a new leader within 0.6 s.
    fn default() -> Self {
        Self {
            heartbeat: Duration::from_millis(50),
            election_min: Duration::from_millis(150),
            election_max: Duration::from_millis(300),
            snapshot_after: 500,
            keep_entries: 100,
        }
    }
}

impl Timing {
    /// How long to wait until a majority has stored an entry.
    pub(super) fn replication_timeout(&self) -> Duration {
        self.election_max.saturating_mul(REPLICATION_TIMEOUT_FACTOR)
    }

    /// The delay between the last heartbeat and the successor's election. Followers refuse to vote
    /// for `election_max`, and start no election of their own for a further `election_min`. The
    /// middle of that window leaves room for late messages on both sides.
    pub(super) fn successor_election_delay(&self) -> Duration {
        self.election_max.saturating_add(self.election_min / 2)
    }

    pub(super) fn config(&self) -> Result<Config, RaftError> {
        let invalid = || RaftError::Timing(*self);
        let millis =
            |duration: Duration| u64::try_from(duration.as_millis()).map_err(|_| invalid());

        let config = Config {
            cluster_name: "cosigner".to_owned(),
            heartbeat_interval: millis(self.heartbeat)?,
            election_timeout_min: millis(self.election_min)?,
            election_timeout_max: millis(self.election_max)?,
            install_snapshot_timeout: SNAPSHOT_TIMEOUT_MS,
            max_payload_entries: MAX_PAYLOAD_ENTRIES,
            snapshot_policy: SnapshotPolicy::LogsSinceLast(self.snapshot_after),
            max_in_snapshot_log_to_keep: self.keep_entries,
            // How far a member may lag when it becomes a voter. This must exceed the number of
            // entries between two snapshots, because the member may have received the older one.
            replication_lag_threshold: self
                .snapshot_after
                .saturating_mul(2)
                .saturating_add(self.keep_entries),
            ..Config::default()
        };

        if config.heartbeat_interval == 0 || self.snapshot_after == 0 {
            return Err(invalid());
        }
        config.validate().map_err(|_| invalid())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refuses_invalid_raft_timing() {
        assert!(Timing::default().config().is_ok());
        let late = Timing { heartbeat: Duration::from_millis(150), ..Timing::default() };
        assert!(matches!(late.config(), Err(RaftError::Timing { .. })));
        let equal = Timing { election_min: Duration::from_millis(300), ..Timing::default() };
        assert!(matches!(equal.config(), Err(RaftError::Timing { .. })));
        let never = Timing { heartbeat: Duration::from_micros(900), ..Timing::default() };
        assert!(matches!(never.config(), Err(RaftError::Timing { .. })));
        let endless = Timing { snapshot_after: 0, ..Timing::default() };
        assert!(matches!(endless.config(), Err(RaftError::Timing { .. })));
    }
}
