//! Validates requests before they reach openraft. openraft adds to indices without
//! overflow checks, and unwraps fields that an honest peer always sends. A malicious peer could
//! otherwise crash this process.

use std::cmp::Ordering;
use std::collections::BTreeSet;

use openraft::raft::AppendEntriesRequest;
use openraft::{EmptyNode, EntryPayload};

use super::RaftId;
use super::request::Request;
use super::types::{LogId, TypeConfig};

/// No real log reaches this index, which would take 89,000 years at 100 entries per second.
const MAX_INDEX: u64 = 1 << 48;

/// Returns the reason why a request must not reach openraft, if there is one. `applied` is the
/// newest locally applied entry, which a legitimate leader never contradicts.
pub(super) fn find_violation(request: &Request, applied: Option<LogId>) -> Option<&'static str> {
    let term = request.term();
    let is_impossible = |id: &LogId| id.index > MAX_INDEX || id.leader_id.term > term;

    // Only an elected leader's vote is committed.
    let is_from_candidate = matches!(request, Request::Vote(_) | Request::PreVote(_));
    if request.vote().is_committed() == is_from_candidate {
        return Some("a request that does not match its role");
    }

    match request {
        Request::Append(rpc) => {
            if rpc.prev_log_id.iter().chain(&rpc.leader_commit).any(is_impossible) {
                return Some("an invalid log ID");
            }
            find_entries_violation(rpc, applied, is_impossible)
        }
        Request::Vote(rpc) | Request::PreVote(rpc) => rpc
            .last_log_id
            .is_some_and(|id| id.index > MAX_INDEX)
            .then_some("a log index that is too high"),
        Request::Snapshot { meta, .. } => {
            if meta.last_log_id.iter().chain(meta.last_membership.log_id()).any(is_impossible) {
                return Some("an invalid log ID");
            }
            let members = meta.last_membership.membership();
            (meta.last_log_id.is_some() && !is_valid_membership(members))
                .then_some("an invalid Raft membership")
        }
        Request::Transfer(_) => None,
    }
}

/// Checks that the entries agree with the applied log, are consecutive, never decrease in term, and
/// contain only valid memberships.
fn find_entries_violation(
    rpc: &AppendEntriesRequest<TypeConfig>,
    applied: Option<LogId>,
    is_impossible: impl Fn(&LogId) -> bool,
) -> Option<&'static str> {
    for id in rpc.prev_log_id.iter().chain(rpc.entries.iter().map(|entry| &entry.log_id)) {
        let contradicts = |applied: LogId| match id.index.cmp(&applied.index) {
            Ordering::Less => id.leader_id > applied.leader_id,
            Ordering::Equal => *id != applied,
            Ordering::Greater => id.leader_id < applied.leader_id,
        };
        if applied.is_some_and(contradicts) {
            return Some("an entry that conflicts with the applied log");
        }
    }

    let mut last = rpc.prev_log_id;
    for entry in &rpc.entries {
        let id = entry.log_id;
        let next = last.map_or(0, |last| last.index.saturating_add(1));
        if is_impossible(&id)
            || id.index != next
            || last.is_some_and(|last| id.leader_id < last.leader_id)
        {
            return Some("entries out of order");
        }

        if let EntryPayload::Membership(members) = &entry.payload
            && !is_valid_membership(members)
        {
            return Some("an invalid Raft membership");
        }
        last = Some(id);
    }

    None
}

/// Whether every part of the joint configuration has voters, every voter is among openraft's
/// `nodes`, and all of these have valid Raft IDs.
fn is_valid_membership(members: &openraft::Membership<u64, EmptyNode>) -> bool {
    let parts = members.get_joint_config();
    let nodes: BTreeSet<u64> = members.nodes().map(|(id, _)| *id).collect();
    !parts.is_empty()
        && parts.iter().all(|part| !part.is_empty() && part.is_subset(&nodes))
        && nodes.iter().all(|id| RaftId::from_number(*id).is_ok())
}

/// For tests/fuzz: checks that accepted requests and replies round-trip, and that openraft can add
/// to the index of every entry that reaches it.
#[cfg(fuzzing)]
pub(crate) fn fuzz_raft(json: &[u8]) {
    crate::fuzz::parse::<super::request::RaftReply>(json);
    let Some(request) = crate::fuzz::parse::<Request>(json) else { return };

    let is_accepted = find_violation(&request, None).is_none();
    if let Request::Append(rpc) = &request {
        // Having applied an entry can only make the check stricter.
        let applied = rpc.leader_commit;
        assert!(is_accepted || find_violation(&request, applied).is_some());
        assert!(!is_accepted || rpc.entries.iter().all(|entry| entry.log_id.index <= MAX_INDEX));
    }
}
