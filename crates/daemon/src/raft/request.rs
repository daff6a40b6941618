//! The Raft requests and replies between cosigners. Their JSON forms are shared with the previous
//! release.

use cosigner_core::types::MemberId;
use cosigner_engine::protocol::SettledSignature;
use openraft::raft::{
    AppendEntriesRequest, SnapshotResponse, TransferLeaderRequest, VoteRequest, VoteResponse,
};
use serde::{Deserialize, Serialize};

use super::leadership::member_from_raft_id;
use super::types::{SnapshotMeta, TypeConfig, Vote};

#[derive(Serialize, Deserialize)]
pub(super) enum Request {
    Append(AppendEntriesRequest<TypeConfig>),
    Vote(VoteRequest<TypeConfig>),
    /// Asks whether the receiver would grant this vote. It changes nothing.
    PreVote(VoteRequest<TypeConfig>),
    Snapshot {
        vote: Vote,
        meta: SnapshotMeta,
        contents: Vec<SettledSignature>,
    },
    /// Ends the leader's lease, and names the successor that stands for election immediately.
    Transfer(TransferLeaderRequest<TypeConfig>),
}

#[derive(Serialize, Deserialize)]
pub(super) enum RaftReply {
    Append(AppendReply),
    Vote(VoteResponse<TypeConfig>),
    Snapshot(SnapshotResponse<TypeConfig>),
    /// Accepts `Transfer`.
    Stands,
    Refused(String),
}

#[derive(Serialize, Deserialize)]
pub(super) enum AppendReply {
    /// All entries are stored.
    Success,
    /// The receiver does not have the entry that precedes them.
    Conflict,
    HigherVote(Vote),
}

impl RaftReply {
    /// The term to which this reply would raise the local term, or 0 if the reply carries none.
    pub(super) fn term(&self) -> u64 {
        match self {
            Self::Append(AppendReply::HigherVote(vote)) => vote.leader_id.term,
            Self::Vote(response) => response.vote.leader_id.term,
            Self::Snapshot(response) => response.vote.leader_id.term,
            Self::Append(_) | Self::Stands | Self::Refused(_) => 0,
        }
    }
}

impl Request {
    pub(super) fn vote(&self) -> &Vote {
        match self {
            Self::Append(rpc) => &rpc.vote,
            Self::Vote(rpc) | Self::PreVote(rpc) => &rpc.vote,
            Self::Transfer(rpc) => rpc.from_leader(),
            Self::Snapshot { vote, .. } => vote,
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
