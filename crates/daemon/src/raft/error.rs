//! The errors that Raft reports to other modules.

use std::time::Duration;

use cosigner_core::types::MemberId;
use cosigner_engine::protocol::SettledError;
use cosigner_home::store::StoreError;

use super::{RaftIdError, Timing};

/// The reason why Raft failed to start or refused a request. No signature depends on Raft.
#[derive(Clone, Debug, thiserror::Error)]
pub enum RaftError {
    #[error(
        "the Raft state has no generation number. It is damaged, or was not created by `cosigner`"
    )]
    NoState,
    #[error("the Raft state is already initialized, with generation {raft_generation}")]
    StateExists { raft_generation: u64 },
    #[error("cosigner {me} is not in the member list")]
    NotAMember { me: MemberId },
    /// With these settings, elections would never start or never finish.
    #[error(
        "invalid Raft timing (heartbeat {:?}, election timeout {:?} to {:?}, snapshot every {} \
         entries). Raft requires heartbeat < minimum election timeout < maximum election timeout, \
         in whole milliseconds, and at least 1 entry between snapshots",
        .0.heartbeat, .0.election_min, .0.election_max, .0.snapshot_after
    )]
    Timing(Timing),
    #[error(transparent)]
    Id(#[from] RaftIdError),
    #[error(transparent)]
    Store(#[from] StoreError),
    /// Every cosigner would ignore the entry.
    #[error(transparent)]
    Entry(#[from] SettledError),
    #[error(
        "this cosigner is not the leader{}",
        leader.map_or_else(String::new, |leader| format!(" (the leader is cosigner {leader})"))
    )]
    NotLeader { leader: Option<MemberId> },
    /// No majority stored the entry in time. It may still be stored later.
    #[error("the Raft entry did not reach a majority within {waited:?}")]
    Deadline { waited: Duration },
    #[error(
        "cosigner {member} is already voting with Raft generation {known}, which is newer than \
         {raft_generation}"
    )]
    OldGeneration {
        member: MemberId,
        raft_generation: u64,
        /// The generation in which the member is voting.
        known: u64,
    },
    #[error("cannot change the Raft voters right now: {0}. Try again")]
    Membership(String),
    #[error(
        "cosigner {member} cannot become the leader because it is not a Raft voter (voters: \
         {voters})"
    )]
    NotAVoter {
        member: MemberId,
        /// The voters, separated by commas.
        voters: String,
    },
    #[error("no other cosigner can take over, so this cosigner remains the leader: {reasons}")]
    NoSuccessor { reasons: String },
    #[error("this cosigner is transferring leadership")]
    SteppingDown,
    #[error(
        "no other cosigner took over within {waited:?}. Check the current leader with `cosigner \
         status`, then try again"
    )]
    TransferTimeout { waited: Duration },
    #[error("Raft has stopped on this cosigner: {0}")]
    Stopped(String),
}
