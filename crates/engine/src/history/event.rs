//! Events, which record what a cosigner did for one vote or proposal.
//!
//! They are encoded as protocol buffers in memory and between cosigners, and as JSON for operators.

pub mod record;

use cosigner_core::types::{Round, printable};
use serde::{Deserialize, Serialize};

use super::verdict::VoteVerdict;
use crate::code_enum;

/// Limits the length of a stored explanation.
const MAX_TEXT_BYTES: usize = 400;

/// One event. Field numbers must never change, because peers may run different releases.
#[derive(Clone, PartialEq, prost::Message, Serialize, Deserialize)]
pub struct HistoryEvent {
    #[prost(int64, tag = "1")]
    pub height: i64,
    #[prost(int32, tag = "2")]
    pub round: i32,
    /// 1 propose, 2 prevote, 3 precommit.
    #[prost(uint32, tag = "3")]
    pub step: u32,
    /// The start time, in Unix milliseconds on the recording cosigner's clock.
    #[prost(uint64, tag = "4")]
    pub at: u64,
    #[prost(oneof = "EventKind", tags = "5, 6, 7")]
    #[serde(flatten)]
    pub what: Option<EventKind>,
}

#[derive(Clone, PartialEq, prost::Oneof, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum EventKind {
    /// This cosigner replied to a request from its node.
    #[prost(message, tag = "5")]
    Answered(ReplyEvent),
    /// This cosigner coordinated a request, from its own node or a peer's.
    #[prost(message, tag = "6")]
    Coordinated(CoordinationEvent),
    /// This cosigner wrote its watermark.
    #[prost(message, tag = "7")]
    Written(WriteEvent),
}

code_enum! {
    /// How a node's request ended.
    pub enum Outcome {
        Signed,
        Repeated,
        Denied,
        Failed,
        /// The request failed, and the node continued without the signature.
        GivenUp,
    }
}

#[derive(Clone, PartialEq, Eq, prost::Message, Serialize, Deserialize)]
pub struct ReplyEvent {
    /// The name of an [`Outcome`].
    #[prost(string, tag = "1")]
    pub outcome: String,
    /// The reason code of a denial or a failure, as in the metrics.
    #[prost(string, tag = "2")]
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub reason: String,
    /// The explanation of a denial or a failure.
    #[prost(string, tag = "3")]
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub why: String,
    /// The time from the request to the reply, in microseconds.
    #[prost(uint32, tag = "4")]
    pub took_us: u32,
    #[prost(uint32, tag = "5")]
    pub coordinator: u32,
    /// Whether this is a nil vote.
    #[prost(bool, tag = "6")]
    pub nil: bool,
    /// Whether this is a nil precommit at a height for which no prevote was requested. That means
    /// the node was not following the chain at that height.
    #[prost(bool, tag = "7")]
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub no_prevote: bool,
}

#[derive(Clone, PartialEq, Eq, prost::Message, Serialize, Deserialize)]
pub struct CoordinationEvent {
    /// Microseconds from the request to the first message to a signer. Absent if none was sent.
    #[prost(uint32, optional, tag = "1")]
    pub asked_after_us: Option<u32>,
    /// Microseconds from that message to the signature. Absent if there was no signature.
    #[prost(uint32, optional, tag = "2")]
    pub signed_after_us: Option<u32>,
    /// Members whose shares are in the signature.
    #[prost(uint32, repeated, tag = "3")]
    pub signers: Vec<u32>,
    /// Each contacted member's response, in order of arrival. Members that did not respond are
    /// last.
    #[prost(message, repeated, tag = "4")]
    pub answers: Vec<MemberAnswer>,
}

#[derive(Clone, PartialEq, Eq, prost::Message, Serialize, Deserialize)]
pub struct MemberAnswer {
    #[prost(uint32, tag = "1")]
    pub member: u32,
    /// Microseconds since the session's first message. Absent if the member did not respond.
    #[prost(uint32, optional, tag = "2")]
    pub after_us: Option<u32>,
    /// The reason code if the member refused to give a share or approval, and otherwise empty.
    #[prost(string, tag = "3")]
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub refused: String,
}

/// A synchronous write of the watermark.
#[derive(Clone, PartialEq, Eq, prost::Message, Serialize, Deserialize)]
pub struct WriteEvent {
    #[prost(uint32, tag = "1")]
    pub took_us: u32,
}

impl HistoryEvent {
    pub(super) const fn answered(&self) -> Option<&ReplyEvent> {
        match &self.what {
            Some(EventKind::Answered(answered)) => Some(answered),
            _ => None,
        }
    }

    /// Whether this is a reply to a precommit, or any request that was not signed. A signed prevote
    /// says nothing about the precommit.
    pub(super) fn decides_a_vote(&self) -> bool {
        self.answered().is_some_and(|answered| self.step == 3 || !answered.is_signed())
    }

    /// Whether this event belongs to the *summary*, the few events that decide whether a vote was
    /// missed. They are the events of [`Self::decides_a_vote`], and the watermark writes for
    /// precommits. A write at the maximum round is excluded, because a command made it and the node
    /// was never at its height.
    pub(super) fn is_in_summary(&self) -> bool {
        let is_written = matches!(self.what, Some(EventKind::Written(_)));
        self.decides_a_vote() || (is_written && self.step == 3 && self.round != Round::MAX.get())
    }

    /// Returns a copy with [`ReplyEvent::no_prevote`] set, if this is a nil precommit.
    pub(super) fn without_prevote(&self) -> Option<Self> {
        let answered = self.answered().filter(|answered| self.step == 3 && answered.nil)?;
        let what = Some(EventKind::Answered(ReplyEvent { no_prevote: true, ..answered.clone() }));
        Some(Self { what, ..self.clone() })
    }

    /// Removes terminal control characters, because text from peers is printed to a terminal.
    pub fn sanitize(&mut self) {
        let texts: Vec<&mut String> = match &mut self.what {
            Some(EventKind::Answered(reply)) => {
                vec![&mut reply.outcome, &mut reply.reason, &mut reply.why]
            }
            Some(EventKind::Coordinated(coordination)) => {
                coordination.answers.iter_mut().map(|answer| &mut answer.refused).collect()
            }
            Some(EventKind::Written(_)) | None => Vec::new(),
        };

        for text in texts {
            *text = printable(text, MAX_TEXT_BYTES);
        }
    }
}

impl ReplyEvent {
    pub(super) fn outcome(&self) -> Outcome {
        self.outcome.as_str().into()
    }

    pub(super) fn is_signed(&self) -> bool {
        matches!(self.outcome(), Outcome::Signed | Outcome::Repeated)
    }

    /// Why the request failed, unless it merely timed out. The verdicts share their names with the
    /// reason codes of failures.
    pub(super) fn cause(&self) -> Option<VoteVerdict> {
        let has_failed = matches!(self.outcome(), Outcome::Failed | Outcome::GivenUp);
        let cause = has_failed.then(|| self.reason.as_str().into());
        cause.filter(|cause: &VoteVerdict| cause.is_failure() && *cause != VoteVerdict::Late)
    }

    /// When the reply was sent. `request` is the event that holds it.
    pub(super) fn ended_at(&self, request: &HistoryEvent) -> u64 {
        request.at.saturating_add((self.took_us / 1000).into())
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    /// Heights are one second apart.
    fn event(height: i64, step: u32, what: EventKind) -> HistoryEvent {
        let at = u64::try_from(height).unwrap() * 1000;
        HistoryEvent { height, round: 0, step, at, what: Some(what) }
    }

    pub(in crate::history) fn answered(height: i64, step: u32, outcome: &str) -> HistoryEvent {
        let answered = ReplyEvent {
            outcome: outcome.to_owned(),
            took_us: 2000,
            coordinator: 1,
            ..ReplyEvent::default()
        };
        event(height, step, EventKind::Answered(answered))
    }

    pub(in crate::history) fn written(height: i64, step: u32) -> HistoryEvent {
        event(height, step, EventKind::Written(WriteEvent { took_us: 500 }))
    }

    #[test]
    fn event_json_is_flat_and_omits_empty_fields() {
        let json = serde_json::to_value(answered(5, 3, "signed")).unwrap();
        let answered = serde_json::json!({
            "outcome": "signed", "took_us": 2000, "coordinator": 1, "nil": false
        });
        let expected = serde_json::json!({
            "height": 5, "round": 0, "step": 3, "at": 5000, "answered": answered
        });
        assert_eq!(json, expected);
    }
}
