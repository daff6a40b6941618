//! The histories of all cosigners, as one of them has collected them.

use std::ops::RangeInclusive;

use serde::{Deserialize, Serialize};

use super::RecordedEvents;
use super::event::{HistoryEvent, ReplyEvent};

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct MemberHistory {
    pub member: u16,
    #[serde(flatten)]
    pub part: HistoryResponse,
}

impl MemberHistory {
    /// Replaces the events at `heights` with those of a more detailed answer.
    pub fn add_details(&mut self, heights: &RangeInclusive<i64>, details: HistoryResponse) {
        if let HistoryResponse::Remembered(summary) = &mut self.part
            && let HistoryResponse::Remembered(details) = details
        {
            summary.events.retain(|event| !heights.contains(&event.height));
            summary.events.extend(details.events);
        }
    }
}

/// The result of asking one cosigner for its history.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(untagged)]
pub enum HistoryResponse {
    Remembered(RecordedEvents),
    Unreachable { unreachable: String },
}

pub(super) fn unreachable_members(members: &[MemberHistory]) -> Vec<u16> {
    let unreachable = members
        .iter()
        .filter(|history| matches!(history.part, HistoryResponse::Unreachable { .. }));
    unreachable.map(|member| member.member).collect()
}

/// All events, each with the ID of the member that recorded it.
pub(super) fn events(members: &[MemberHistory]) -> impl Iterator<Item = (u16, &HistoryEvent)> {
    members.iter().flat_map(|member| {
        let events = match &member.part {
            HistoryResponse::Remembered(RecordedEvents { events, .. }) => events.as_slice(),
            HistoryResponse::Unreachable { .. } => &[],
        };
        events.iter().map(|event| (member.member, event))
    })
}

/// The replies to precommit requests, each with the ID of the member that sent it.
pub(super) fn precommits(
    members: &[MemberHistory],
) -> impl Iterator<Item = (u16, &HistoryEvent, &ReplyEvent)> {
    let precommits = events(members).filter(|(_, event)| event.step == 3);
    precommits.filter_map(|(member, event)| Some((member, event, event.answered()?)))
}

/// A reply to a node, with the ID of the member that sent it.
pub(super) type MemberReply<'m> = (u16, &'m HistoryEvent, &'m ReplyEvent);

/// Whether a vote could have been signed after the time `after` without appearing in any history.
/// Every participant records the vote, and a cluster needs at least two participants.
pub(super) fn may_be_forgotten(members: &[MemberHistory], after: Option<u64>) -> bool {
    let has_forgotten = |member: &&MemberHistory| match &member.part {
        HistoryResponse::Remembered(RecordedEvents { since, .. }) => {
            after.is_some_and(|after| *since > after)
        }
        HistoryResponse::Unreachable { .. } => true,
    };
    members.iter().filter(has_forgotten).count() >= members.len().min(2)
}
