//! Timeouts of heartbeats and elections, and the size of the log.

use std::time::Duration;

use openraft::{Config, SnapshotPolicy};

use super::RaftError;

/// The maximum number of entries in one append request. Even with the longest entries, a request
/// stays far below gRPC's limit of 4 MiB.
const MAX_PAYLOAD_ENTRIES: u64 = 64;
/// How long a peer may take to answer any request. This covers opening the connection at a round
/// trip of 400 ms, and a slow disk. Dead connections are detected sooner, by their keepalive.
pub(super) const CALL_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a majority may take to store an entry or a change of voters.
pub(super) const REPLICATION_TIMEOUT: Duration = Duration::from_secs(10);

/// Raft's timeouts and sizes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Timing {
    /// The interval between a leader's heartbeats. A follower gets at most one per round trip.
    pub heartbeat: Duration,
    /// The minimum election timeout. A follower stands for election after the lease plus a random
    /// election timeout.
    pub election_min: Duration,
    /// The maximum election timeout. It is also the leader's lease: a follower votes for no other
    /// candidate for this long after the leader's last message.
    pub election_max: Duration,
    /// The number of log entries that triggers a snapshot. Entries stay in memory, and each one
    /// holds the newest signatures of all chains, like a snapshot.
    pub snapshot_after: u64,
    /// How many entries stay in the log after a snapshot, for followers that are a little behind.
    pub keep_entries: u64,
}

impl Default for Timing {
    /// Settings for round trips of up to 400 ms. A lost leader is replaced 2.25 to 3 s after its last
    /// message, and no signature waits for that.
    ///
    /// The leader counts its lease from when it sent the last acknowledged heartbeat. The lease must
    /// therefore outlast one interval, one round trip, and TCP's retransmission of a lost packet
    /// (600 ms at that distance). Peers on the previous release have the same lease.
    fn default() -> Self {
        Self {
            heartbeat: Duration::from_millis(400),
            election_min: Duration::from_millis(750),
            election_max: Duration::from_millis(1500),
            snapshot_after: 500,
            keep_entries: 100,
        }
    }
}

impl Timing {
    /// The delay before entries are sent again to an unreachable peer.
    pub(super) fn retry_delay(&self) -> Duration {
        self.heartbeat / 4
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
            install_snapshot_timeout: millis(CALL_TIMEOUT)?,
            max_payload_entries: MAX_PAYLOAD_ENTRIES,
            snapshot_policy: SnapshotPolicy::LogsSinceLast(self.snapshot_after),
            max_in_snapshot_log_to_keep: self.keep_entries,
            // How far a member may lag when it becomes a voter. This must exceed the number of
            // entries between two snapshots, because the member may have received the older one.
            replication_lag_threshold: self
                .snapshot_after
                .saturating_mul(2)
                .saturating_add(self.keep_entries),
            // A member raises the term only if a majority has also lost the leader.
            enable_pre_vote: Some(true),
            // A previous leader would otherwise stand without a pre-vote when it restarts.
            enable_leader_restore: Some(false),
            // A restored disk loses acknowledged entries, which must not crash the leader. Safety
            // does not depend on the log.
            allow_log_reversion: Some(true),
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
        let late = Timing { heartbeat: Duration::from_millis(750), ..Timing::default() };
        assert!(matches!(late.config(), Err(RaftError::Timing { .. })));
        let equal = Timing { election_min: Duration::from_millis(1500), ..Timing::default() };
        assert!(matches!(equal.config(), Err(RaftError::Timing { .. })));
        let never = Timing { heartbeat: Duration::from_micros(900), ..Timing::default() };
        assert!(matches!(never.config(), Err(RaftError::Timing { .. })));
        let endless = Timing { snapshot_after: 0, ..Timing::default() };
        assert!(matches!(endless.config(), Err(RaftError::Timing { .. })));
    }
}
