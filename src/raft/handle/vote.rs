//! Answers vote requests, including those of earlier releases.
//!
//! An earlier release has no pre-vote and short timeouts. Once it has lost the leader, it raises its
//! term faster than this release holds elections. If its log is behind, it cannot win either, and its
//! term deposes every new leader. A cosigner with a longer log ends that by standing in the next term.

use std::sync::atomic::Ordering;

use openraft::raft::VoteRequest;

use super::{Raft, to_reply};
use crate::raft::request::RaftReply;
use crate::raft::types::{LogId, TypeConfig, Vote};

impl Raft {
    pub(super) async fn answer_pre_vote(&self, rpc: VoteRequest<TypeConfig>) -> RaftReply {
        self.shared.pre_vote_term.store(rpc.vote.leader_id.term, Ordering::Relaxed);
        to_reply(self.shared.core.pre_vote(rpc).await, RaftReply::Vote)
    }

    /// `current` is this cosigner's vote.
    pub(super) async fn answer_vote(
        &self,
        mut rpc: VoteRequest<TypeConfig>,
        current: Vote,
    ) -> RaftReply {
        let (candidate, candidate_log) = (rpc.vote, rpc.last_log_id);

        // A successor that runs an earlier release does not mark its vote request as part of a
        // leadership transfer. Add the mark, so that the leader's lease does not block the vote.
        if self.shared.transfers.is_successor(candidate.leader_id.node_id, current.leader_id.term) {
            rpc.leadership_transfer_from = Some(current);
        }
        let has_skipped_pre_vote = rpc.leadership_transfer_from.is_none()
            && candidate.leader_id.term != self.shared.pre_vote_term.load(Ordering::Relaxed);

        let response = self.shared.core.vote(rpc).await;
        if let Ok(own) = &response
            && has_skipped_pre_vote
            && candidate_log < own.last_log_id
        {
            self.stand_after(candidate, own.last_log_id).await;
        }
        to_reply(response, RaftReply::Vote)
    }

    /// Stands for election in the term after the candidate's, unless a leader's lease is running.
    async fn stand_after(&self, candidate: Vote, own_log: Option<LogId>) {
        // openraft adopts a candidate's term only by granting the vote. The candidate never learns of
        // this grant, so it cannot win with it.
        let adopted = self.shared.core.vote(VoteRequest::new(candidate, own_log)).await;
        if adopted.is_ok_and(|response| response.vote_granted) {
            let with_pre_vote = false;
            // This fails only if Raft has stopped, which `leadership` reports.
            let _ = self.shared.core.trigger().elect(with_pre_vote).await;
        }
    }
}
