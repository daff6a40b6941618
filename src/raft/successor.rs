//! Finds the members that can take over leadership.

use std::cmp::Reverse;

use super::leadership::Metrics;
use super::types::LogId;
use super::{RaftError, RaftId};
use crate::types::MemberId;

/// Returns the members that may take over from this leader, the one with the newest log first; only
/// `to` if it is given.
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
    voters.sort_by_key(|voter| Reverse(last_log_of(metrics, *voter)));
    Ok(voters)
}

/// How many entries of this leader's log a member is missing. A member with missing entries would
/// not be elected. Returns 0 if this member no longer leads.
pub(super) fn missing_entries(metrics: &Metrics, member: RaftId) -> u64 {
    if metrics.replication.is_none() {
        return 0;
    }
    let entries = |last: Option<u64>| last.map_or(0, |index| index.saturating_add(1));
    let theirs = last_log_of(metrics, member).map(|id| id.index);
    entries(metrics.last_log_index).saturating_sub(entries(theirs))
}

/// The newest entry that a member is known to have stored.
fn last_log_of(metrics: &Metrics, member: RaftId) -> Option<LogId> {
    metrics.replication.as_ref()?.get(&member.number()).copied().flatten()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::sync::Arc;

    use openraft::{CommittedLeaderId, Membership, StoredMembership};

    use super::*;

    fn id(member: u64) -> RaftId {
        RaftId::new(MemberId::new(member).unwrap(), 1).unwrap()
    }

    /// Member 1 leads, with entries 0 to 9; the others have theirs up to these.
    fn metrics(logs: [Option<u64>; 3]) -> Metrics {
        let at = |index| LogId::new(CommittedLeaderId::new(1, id(1).number()), index);
        let voters: BTreeSet<u64> = (1..=4).map(|member| id(member).number()).collect();
        let mut metrics = Metrics::new_initial(id(1).number());
        metrics.membership_config =
            Arc::new(StoredMembership::new(None, Membership::new(vec![voters], ())));
        metrics.last_log_index = Some(9);
        let others = (2..).zip(logs).map(|(member, last)| (id(member).number(), last.map(at)));
        metrics.replication = Some(others.chain([(id(1).number(), Some(at(9)))]).collect());
        metrics
    }

    #[test]
    fn the_member_with_the_most_of_the_log_comes_first_and_the_leader_not_at_all() {
        let metrics = metrics([None, Some(7), Some(9)]);
        assert_eq!(candidates(&metrics, None).unwrap(), [id(4), id(3), id(2)]);
        assert_eq!([2, 3, 4].map(|member| missing_entries(&metrics, id(member))), [10, 2, 0]);
    }

    #[test]
    fn a_named_member_is_the_only_one_and_has_to_be_one_that_votes() {
        let metrics = metrics([Some(9); 3]);
        assert_eq!(candidates(&metrics, Some(id(3).member())).unwrap(), [id(3)]);
        let refused = candidates(&metrics, Some(id(5).member())).unwrap_err().to_string();
        assert!(
            refused.contains("cosigner 5 cannot become") && refused.contains("1, 2, 3, 4"),
            "{refused}"
        );
    }
}
