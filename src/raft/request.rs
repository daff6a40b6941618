//! What one member asks another one for Raft.

use openraft::raft::{AppendEntriesRequest, VoteRequest};
use serde::{Deserialize, Serialize};

use super::Settled;
use super::leadership::member;
use super::types::{SnapshotMeta, TypeConfig, Vote};
use crate::types::MemberId;

/// A request to a member. With `Stand` the leader of this vote asks the receiver to stand for
/// election at once.
#[derive(Serialize, Deserialize)]
#[serde(bound = "")]
pub(super) enum Request {
    Append(AppendEntriesRequest<TypeConfig>),
    Vote(VoteRequest<u64>),
    Snapshot { vote: Vote, meta: SnapshotMeta, contents: Vec<Settled> },
    Stand(Vote),
}

impl Request {
    pub(super) fn vote(&self) -> &Vote {
        match self {
            Self::Append(rpc) => &rpc.vote,
            Self::Vote(rpc) => &rpc.vote,
            Self::Snapshot { vote, .. } | Self::Stand(vote) => vote,
        }
    }

    /// The member that the message claims to come from.
    pub(super) fn sender(&self) -> Option<MemberId> {
        member(self.vote().leader_id.node_id)
    }

    pub(super) fn term(&self) -> u64 {
        self.vote().leader_id.term
    }
}
