//! Checks messages and answers before openraft sees them. openraft adds to indices unchecked, and
//! unwraps fields that an honest peer always sends: a malicious member could otherwise end this
//! process.

use std::cmp::Ordering;
use std::collections::BTreeSet;

use openraft::raft::{AppendEntriesRequest, AppendEntriesResponse};
use openraft::{EmptyNode, EntryPayload};

use super::RaftId;
use super::request::Request;
use super::types::{LogId, TypeConfig};

/// No log reaches this index: it takes 89 000 years at 100 entries a second.
const MAX_INDEX: u64 = 1 << 48;

/// Returns why a request must not reach openraft. `applied` is the newest entry that was applied
/// here, which a legitimate leader never contradicts.
pub(super) fn fault(request: &Request, applied: Option<LogId>) -> Option<&'static str> {
    let term = request.term();
    let is_impossible = |id: &LogId| id.index > MAX_INDEX || id.leader_id.term > term;
    match request {
        Request::Append(rpc) => {
            if rpc.prev_log_id.iter().chain(&rpc.leader_commit).any(is_impossible) {
                return Some("an invalid log ID");
            }
            entries_fault(rpc, applied, is_impossible)
        }
        Request::Vote(rpc) => rpc
            .last_log_id
            .is_some_and(|id| id.index > MAX_INDEX)
            .then_some("a log index that is too high"),
        Request::Snapshot { meta, .. } => {
            if meta.last_log_id.iter().chain(meta.last_membership.log_id()).any(is_impossible) {
                return Some("an invalid log ID");
            }
            let members = meta.last_membership.membership();
            (meta.last_log_id.is_some() && !is_membership(members))
                .then_some("an invalid Raft membership")
        }
        Request::Stand(_) => None,
    }
}

/// Checks that entries follow each other without a gap, and that their terms never fall.
fn entries_fault(
    rpc: &AppendEntriesRequest<TypeConfig>,
    applied: Option<LogId>,
    is_impossible: impl Fn(&LogId) -> bool,
) -> Option<&'static str> {
    let mut last = rpc.prev_log_id;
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
            && !is_membership(members)
        {
            return Some("an invalid Raft membership");
        }
        last = Some(id);
    }
    None
}

/// Whether each part of the membership has voters, and all of them are valid members with a node.
fn is_membership(members: &openraft::Membership<u64, EmptyNode>) -> bool {
    let parts = members.get_joint_config();
    let nodes: BTreeSet<u64> = members.nodes().map(|(id, _)| *id).collect();
    !parts.is_empty()
        && parts.iter().all(|part| !part.is_empty() && part.is_subset(&nodes))
        && nodes.iter().all(|id| RaftId::from_number(*id).is_ok())
}

/// Whether an answer matches a request with these log ids. `prev` is the id before its entries.
pub(super) fn is_answer_to(
    answer: &AppendEntriesResponse<u64>,
    prev: Option<LogId>,
    ids: &[LogId],
) -> bool {
    match answer {
        AppendEntriesResponse::Success | AppendEntriesResponse::HigherVote(_) => true,
        AppendEntriesResponse::Conflict => prev.is_some(),
        AppendEntriesResponse::PartialSuccess(upto) => {
            *upto == prev || upto.is_some_and(|upto| ids.contains(&upto))
        }
    }
}
