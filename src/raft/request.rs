//! The Raft requests that cosigners send to each other.

use openraft::raft::{AppendEntriesRequest, VoteRequest};
use serde::{Deserialize, Serialize};

use super::SettledSignature;
use super::leadership::member_from_raft_id;
use super::types::{SnapshotMeta, TypeConfig, Vote};
use crate::types::MemberId;

/// A request to a peer. `Stand` carries the leader's vote, and asks the receiver to stand for
/// election immediately.
#[derive(Serialize, Deserialize)]
#[serde(bound = "")]
pub(super) enum Request {
    Append(AppendEntriesRequest<TypeConfig>),
    Vote(VoteRequest<u64>),
    Snapshot { vote: Vote, meta: SnapshotMeta, contents: Vec<SettledSignature> },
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
        member_from_raft_id(self.vote().leader_id.node_id)
    }

    pub(super) fn term(&self) -> u64 {
        self.vote().leader_id.term
    }
}
