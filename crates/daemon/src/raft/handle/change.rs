//! Changes the set of Raft voters.

use std::collections::BTreeSet;

use cosigner_core::types::MemberId;
use openraft::EmptyNode;
use openraft::errors::{ClientWriteError, RaftError as CoreError};

use super::stopped_error;
use crate::raft::leadership::member_from_raft_id;
use crate::raft::timing::REPLICATION_TIMEOUT;
use crate::raft::types::TypeConfig;
use crate::raft::{Raft, RaftError, RaftId};

impl Raft {
    /// Makes a re-added member a voter under its new Raft ID. The previous ID, whose state was
    /// lost, never votes again.
    ///
    /// Call this on the leader, with the Raft generation that the member itself reports. It can be
    /// retried after a failure, and does nothing if the member is already a voter.
    ///
    /// # Errors
    /// - [`RaftError::OldGeneration`] if a later generation of the member is already a voter.
    /// - [`RaftError::Deadline`] if the member or a majority did not catch up in time.
    /// - [`RaftError::NotLeader`] or [`RaftError::SteppingDown`].
    pub async fn admit(&self, member_id: MemberId, raft_generation: u64) -> Result<(), RaftError> {
        let id = RaftId::new(member_id, raft_generation)?;
        let voters: BTreeSet<u64> = self.metrics().membership_config.voter_ids().collect();

        let known = voters.iter().filter_map(|voter| RaftId::from_number(*voter).ok());
        if let Some(newest) = known.filter(|known| known.member() == member_id).max()
            && newest.raft_generation() > raft_generation
        {
            return Err(RaftError::OldGeneration {
                member: member_id,
                raft_generation,
                known: newest.raft_generation(),
            });
        }

        let mut new_voters: BTreeSet<u64> = voters
            .iter()
            .copied()
            .filter(|voter| member_from_raft_id(*voter) != Some(member_id))
            .collect();
        new_voters.insert(id.number());
        if new_voters == voters {
            return Ok(());
        }

        self.check_may_write()?;
        let waited = REPLICATION_TIMEOUT;
        tokio::time::timeout(waited, self.add_voter(id.number(), new_voters))
            .await
            .map_err(|_| RaftError::Deadline { waited })?
    }

    /// Removes all voters that are not in `members`. Call this on the leader. Does nothing if there
    /// are no such voters.
    pub async fn remove_stale_voters(&self, members: &BTreeSet<MemberId>) -> Result<(), RaftError> {
        let voters: BTreeSet<u64> = self.metrics().membership_config.voter_ids().collect();
        let is_member =
            |voter: &u64| member_from_raft_id(*voter).is_none_or(|voter| members.contains(&voter));
        let new_voters: BTreeSet<u64> = voters.iter().copied().filter(is_member).collect();
        if new_voters == voters {
            return Ok(());
        }

        self.check_may_write()?;
        let waited = REPLICATION_TIMEOUT;
        let change = self.shared.core.change_membership(new_voters, false);
        let change = tokio::time::timeout(waited, change).await;
        change.map_err(|_| RaftError::Deadline { waited })?.map(drop).map_err(convert_write_error)
    }

    async fn add_voter(&self, id: u64, voters: BTreeSet<u64>) -> Result<(), RaftError> {
        let core = &self.shared.core;
        // The member must have the log before its vote counts.
        core.add_learner(id, EmptyNode::default(), true).await.map_err(convert_write_error)?;
        core.change_membership(voters, false).await.map_err(convert_write_error)?;
        Ok(())
    }
}

/// Converts the error of a failed openraft write.
pub(super) fn convert_write_error(
    error: CoreError<TypeConfig, ClientWriteError<TypeConfig>>,
) -> RaftError {
    match error {
        CoreError::APIError(
            ClientWriteError::ForwardToLeader(to) | ClientWriteError::LogEntryDiscarded(to),
        ) => RaftError::NotLeader { leader: to.leader_id.and_then(member_from_raft_id) },
        CoreError::APIError(error) => RaftError::Membership(error.to_string()),
        CoreError::Fatal(error) => stopped_error(error),
    }
}
