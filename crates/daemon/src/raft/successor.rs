//! Finds the members that can take over leadership.

use cosigner_core::types::MemberId;

use super::leadership::Metrics;
use super::types::LogId;
use super::{RaftError, RaftId};

/// Returns the voters that may take over from this leader. If `to` is given, it is the only
/// candidate.
pub(super) fn candidates(
    metrics: &Metrics,
    to: Option<MemberId>,
) -> Result<Vec<RaftId>, RaftError> {
    let voters = metrics.membership_config.voter_ids();
    let mut voters: Vec<RaftId> = voters.filter_map(|id| RaftId::from_number(id).ok()).collect();
    if let Some(member) = to
        && !voters.iter().any(|voter| voter.member() == member)
    {
        let names: Vec<String> = voters.iter().map(|voter| voter.member().to_string()).collect();
        return Err(RaftError::NotAVoter { member, voters: names.join(", ") });
    }

    voters.retain(|voter| {
        voter.number() != metrics.id && to.is_none_or(|member| voter.member() == member)
    });
    Ok(voters)
}

/// Returns how many of this leader's log entries `member` is missing, or 0 if this cosigner is no
/// longer the leader. A member with missing entries would not be elected.
pub(super) fn missing_entries(metrics: &Metrics, member: RaftId) -> u64 {
    if metrics.replication.is_none() {
        return 0;
    }

    let log_length = |last: Option<u64>| last.map_or(0, |index| index.saturating_add(1));
    let member_last_index = last_replicated_entry(metrics, member).map(|id| id.index);
    log_length(metrics.last_log_index).saturating_sub(log_length(member_last_index))
}

/// The newest entry that a member is known to have stored.
fn last_replicated_entry(metrics: &Metrics, member: RaftId) -> Option<LogId> {
    metrics.replication.as_ref()?.get(&member.number()).copied().flatten()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::sync::Arc;

    use openraft::testing::log_id;
    use openraft::{Membership, StoredMembership};

    use super::*;
    use crate::raft::types::TypeConfig;

    fn id(member: u64) -> RaftId {
        RaftId::new(MemberId::new(member).unwrap(), 1).unwrap()
    }

    /// Metrics of leader 1, which has entries 0 to 9. `logs` gives the last index of members 2 to
    /// 4.
    fn metrics(logs: [Option<u64>; 3]) -> Metrics {
        let log_id_at = |index| log_id::<TypeConfig>(1, id(1).number(), index);
        let voters: BTreeSet<u64> = (1..=4).map(|member| id(member).number()).collect();

        let mut metrics = Metrics::new_initial(id(1).number());
        metrics.membership_config =
            Arc::new(StoredMembership::new(None, Membership::new_with_defaults(vec![voters], [])));
        metrics.last_log_index = Some(9);

        let others =
            (2..).zip(logs).map(|(member, last)| (id(member).number(), last.map(log_id_at)));
        metrics.replication = Some(others.chain([(id(1).number(), Some(log_id_at(9)))]).collect());
        metrics
    }

    #[test]
    fn candidates_exclude_the_leader_and_may_be_behind() {
        let metrics = metrics([None, Some(7), Some(9)]);
        assert_eq!(candidates(&metrics, None).unwrap(), [id(2), id(3), id(4)]);
        assert_eq!([2, 3, 4].map(|member| missing_entries(&metrics, id(member))), [10, 2, 0]);
    }

    #[test]
    fn named_successor_is_the_only_candidate_and_must_be_a_voter() {
        let metrics = metrics([Some(9); 3]);
        assert_eq!(candidates(&metrics, Some(id(3).member())).unwrap(), [id(3)]);
        let refused = candidates(&metrics, Some(id(5).member())).unwrap_err();
        let RaftError::NotAVoter { member, voters } = &refused else { panic!("{refused}") };
        assert_eq!((*member, voters.as_str()), (id(5).member(), "1, 2, 3, 4"));
    }
}
