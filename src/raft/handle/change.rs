//! Changes the voters.

use std::collections::BTreeSet;

use openraft::EmptyNode;
use openraft::error::{ClientWriteError, RaftError as CoreError};

use super::stopped;
use crate::raft::leadership::member;
use crate::raft::{Raft, RaftError, RaftId};
use crate::types::MemberId;

impl Raft {
    /// Makes a re-added member a voter under its new id. Its old id, whose state was lost, never
    /// votes again. Call this at the leader, with the Raft generation that the member itself
    /// reports. It may be repeated after a failure, and does nothing if the member already votes.
    /// Fails with [`RaftError::NotLeader`]; [`RaftError::SteppingDown`]; [`RaftError::OldGeneration`] if a later generation of
    /// the member votes already; [`RaftError::Deadline`] if the member or a majority did not follow in time.
    pub async fn admit(&self, who: MemberId, raft_generation: u64) -> Result<(), RaftError> {
        let id = RaftId::new(who, raft_generation)?;
        let voters: BTreeSet<u64> =
            self.shared.core.metrics().borrow().membership_config.voter_ids().collect();
        let known = voters.iter().filter_map(|voter| RaftId::from_number(*voter).ok());
        if let Some(later) = known.filter(|known| known.member() == who).max()
            && later.raft_generation() > raft_generation
        {
            return Err(RaftError::OldGeneration {
                member: who,
                raft_generation,
                known: later.raft_generation(),
            });
        }
        let mut wanted: BTreeSet<u64> =
            voters.iter().copied().filter(|voter| member(*voter) != Some(who)).collect();
        wanted.insert(id.number());
        if wanted == voters {
            return Ok(());
        }
        self.check_may_write()?;
        let waited = self.shared.timing.replicate_deadline();
        tokio::time::timeout(waited, self.change(id.number(), wanted))
            .await
            .map_err(|_| RaftError::Deadline { waited })?
    }

    /// Lets nobody vote who is no member any more. Call this at the leader; it does nothing if there is none.
    pub async fn dismiss(&self, members: &BTreeSet<MemberId>) -> Result<(), RaftError> {
        let voters: BTreeSet<u64> =
            self.shared.core.metrics().borrow().membership_config.voter_ids().collect();
        let is_member = |voter: &u64| member(*voter).is_none_or(|voter| members.contains(&voter));
        let wanted: BTreeSet<u64> = voters.iter().copied().filter(is_member).collect();
        if wanted == voters {
            return Ok(());
        }
        self.check_may_write()?;
        let waited = self.shared.timing.replicate_deadline();
        let changed = self.shared.core.change_membership(wanted, false);
        let changed = tokio::time::timeout(waited, changed).await;
        changed.map_err(|_| RaftError::Deadline { waited })?.map(drop).map_err(refused)
    }

    async fn change(&self, id: u64, voters: BTreeSet<u64>) -> Result<(), RaftError> {
        let core = &self.shared.core;
        // The member must have the log before its vote counts.
        core.add_learner(id, EmptyNode::default(), true).await.map_err(refused)?;
        core.change_membership(voters, false).await.map_err(refused)?;
        Ok(())
    }
}

/// Converts openraft's answer to a write.
pub(super) fn refused(error: CoreError<u64, ClientWriteError<u64, EmptyNode>>) -> RaftError {
    match error {
        CoreError::APIError(ClientWriteError::ForwardToLeader(to)) => {
            RaftError::NotLeader { leader: to.leader_id.and_then(member) }
        }
        CoreError::APIError(ClientWriteError::ChangeMembershipError(error)) => {
            RaftError::Membership(error.to_string())
        }
        CoreError::Fatal(error) => stopped(error),
    }
}
