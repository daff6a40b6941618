//! The errors of Raft.

use std::time::Duration;

use super::{RaftIdError, SettledError, Timing};
use crate::store::StoreError;
use crate::types::MemberId;

/// Why Raft did not start, or refused a request. No signature depends on it.
#[derive(Clone, Debug, thiserror::Error)]
pub enum RaftError {
    #[error("the state has no Raft birth number: it was not made by `cosigner`, or it is damaged")]
    NoState,
    #[error("the state has been prepared for Raft already, with birth number {raft_generation}")]
    StateExists { raft_generation: u64 },
    #[error("member {me} is not in the member list")]
    NotAMember { me: MemberId },
    /// With such settings elections would never end, or never begin.
    #[error(
        "Raft needs heartbeat < shortest election timeout < longest, in whole milliseconds, and at \
         least 1 entry between snapshots; these are {:?}, {:?}, {:?} and {}",
        .0.heartbeat, .0.election_min, .0.election_max, .0.snapshot_after
    )]
    Timing(Timing),
    #[error(transparent)]
    Id(#[from] RaftIdError),
    #[error(transparent)]
    Store(#[from] StoreError),
    /// All members would ignore the entry.
    #[error(transparent)]
    Entry(#[from] SettledError),
    #[error("this member does not lead{}", leader.map_or_else(String::new, |leader| format!(", member {leader} does")))]
    NotLeader { leader: Option<MemberId> },
    /// No majority stored the entry in time. It may still be stored later.
    #[error("no majority stored the entry within {waited:?}")]
    Deadline { waited: Duration },
    #[error(
        "member {member} votes with birth number {known} already, {raft_generation} is an earlier one"
    )]
    OldGeneration {
        member: MemberId,
        raft_generation: u64,
        /// The generation in which it votes.
        known: u64,
    },
    #[error("Raft's voters cannot be changed now: {0}; try again")]
    Membership(String),
    #[error("there is no member {member} that could lead; these vote: {voters}")]
    NotAVoter {
        member: MemberId,
        /// The voters, separated by commas.
        voters: String,
    },
    #[error("no member can take over, so this one stays the leader: {reasons}")]
    NoSuccessor { reasons: String },
    #[error(
        "member {member} cannot take over yet, so this one stays the leader: {entries} entries of the log are missing there"
    )]
    Behind {
        member: MemberId,
        /// How many entries it did not receive in time.
        entries: u64,
    },
    #[error("this member is already giving up leadership: check in a moment which one leads")]
    SteppingDown,
    #[error(
        "no other member has taken over within {waited:?}: check which one leads now, and try again"
    )]
    NotSucceeded { waited: Duration },
    #[error("Raft has stopped at this member: {0}")]
    Stopped(String),
}
