//! The events: what a member did for one vote or proposal.
//!
//! In memory and between members they are protocol buffers, for operators JSON.

pub mod record;

use serde::{Deserialize, Serialize};

use crate::types::printable;

/// Longest explanation that is kept, in bytes.
const LONGEST_TEXT: usize = 400;

/// One event. Numbers of fields never change: a member may run another release than the one that asks.
#[derive(Clone, PartialEq, prost::Message, Serialize, Deserialize)]
pub struct Event {
    #[prost(int64, tag = "1")]
    pub height: i64,
    #[prost(int32, tag = "2")]
    pub round: i32,
    /// 1 propose, 2 prevote, 3 precommit.
    #[prost(uint32, tag = "3")]
    pub step: u32,
    /// When it began, by the clock of this member: milliseconds since the Unix epoch.
    #[prost(uint64, tag = "4")]
    pub at: u64,
    #[prost(oneof = "What", tags = "5, 6, 7")]
    #[serde(flatten)]
    pub what: Option<What>,
}

#[derive(Clone, PartialEq, prost::Oneof, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum What {
    /// A validator of this member asked, and was answered.
    #[prost(message, tag = "5")]
    Answered(Answered),
    /// This member coordinated a request, of its own validator or of another member's.
    #[prost(message, tag = "6")]
    Coordinated(Coordinated),
    /// This member wrote its watermark.
    #[prost(message, tag = "7")]
    Written(Written),
}

#[derive(Clone, PartialEq, Eq, prost::Message, Serialize, Deserialize)]
pub struct Answered {
    /// `signed`, `repeated`, `denied`, `failed`, or `given_up`: failed, and the validator goes on without.
    #[prost(string, tag = "1")]
    pub outcome: String,
    /// One word for a denial or a failure, as in the metrics.
    #[prost(string, tag = "2")]
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub reason: String,
    /// The explanation of a denial or a failure.
    #[prost(string, tag = "3")]
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub why: String,
    /// From the request to the answer, in microseconds.
    #[prost(uint32, tag = "4")]
    pub took_us: u32,
    #[prost(uint32, tag = "5")]
    pub coordinator: u32,
    /// The vote is for no block.
    #[prost(bool, tag = "6")]
    pub nil: bool,
    /// A precommit for no block, for whose height no prevote was asked for: the node had not followed the chain there.
    #[prost(bool, tag = "7")]
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub no_prevote: bool,
}

#[derive(Clone, PartialEq, Eq, prost::Message, Serialize, Deserialize)]
pub struct Coordinated {
    /// From the request to the first message to a member, in microseconds; absent if none was asked.
    #[prost(uint32, optional, tag = "1")]
    pub asked_after_us: Option<u32>,
    /// From there to the signature, in microseconds; absent without a signature.
    #[prost(uint32, optional, tag = "2")]
    pub signed_after_us: Option<u32>,
    /// Members whose shares are in the signature.
    #[prost(uint32, repeated, tag = "3")]
    pub signers: Vec<u32>,
    /// What each asked member answered, in the order of arrival; those without an answer last.
    #[prost(message, repeated, tag = "4")]
    pub answers: Vec<MemberAnswer>,
}

#[derive(Clone, PartialEq, Eq, prost::Message, Serialize, Deserialize)]
pub struct MemberAnswer {
    #[prost(uint32, tag = "1")]
    pub member: u32,
    /// How long after the first message of the session, in microseconds; absent without an answer.
    #[prost(uint32, optional, tag = "2")]
    pub after_us: Option<u32>,
    /// Why it gave no share or approval, in a word; empty if it did.
    #[prost(string, tag = "3")]
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub refused: String,
}

/// A synchronous write of the watermark.
#[derive(Clone, PartialEq, Eq, prost::Message, Serialize, Deserialize)]
pub struct Written {
    #[prost(uint32, tag = "1")]
    pub took_us: u32,
}

impl Event {
    pub(super) const fn answered(&self) -> Option<&Answered> {
        match &self.what {
            Some(What::Answered(answered)) => Some(answered),
            _ => None,
        }
    }

    /// An answer to a precommit, or a request that was not signed. A signed prevote says nothing about the precommit.
    pub(super) fn decides_a_vote(&self) -> bool {
        self.answered().is_some_and(|answered| self.step == 3 || !answered.is_signed())
    }

    /// This member took part in a precommit.
    pub(super) const fn is_written_precommit(&self) -> bool {
        self.step == 3 && matches!(self.what, Some(What::Written(_)))
    }

    /// The same with [`Answered::no_prevote`], if it is a precommit for no block.
    pub(super) fn without_prevote(&self) -> Option<Self> {
        let answered = self.answered().filter(|answered| self.step == 3 && answered.nil)?;
        let what = Some(What::Answered(Answered { no_prevote: true, ..answered.clone() }));
        Some(Self { what, ..self.clone() })
    }

    /// Takes out what could control a terminal. The texts of other members are shown there.
    pub fn clean(&mut self) {
        let texts: Vec<&mut String> = match &mut self.what {
            Some(What::Answered(it)) => vec![&mut it.outcome, &mut it.reason, &mut it.why],
            Some(What::Coordinated(it)) => {
                it.answers.iter_mut().map(|answer| &mut answer.refused).collect()
            }
            Some(What::Written(_)) | None => Vec::new(),
        };
        for text in texts {
            *text = printable(text, LONGEST_TEXT);
        }
    }
}

impl Answered {
    pub(super) fn is_signed(&self) -> bool {
        matches!(self.outcome.as_str(), "signed" | "repeated")
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    /// Heights are one second apart.
    fn event(height: i64, step: u32, what: What) -> Event {
        let at = u64::try_from(height).unwrap() * 1000;
        Event { height, round: 0, step, at, what: Some(what) }
    }

    pub(in crate::history) fn answered(height: i64, step: u32, outcome: &str) -> Event {
        let answered = Answered {
            outcome: outcome.to_owned(),
            took_us: 2000,
            coordinator: 1,
            ..Answered::default()
        };
        event(height, step, What::Answered(answered))
    }

    pub(in crate::history) fn written(height: i64, step: u32) -> Event {
        event(height, step, What::Written(Written { took_us: 500 }))
    }

    #[test]
    fn is_flat_in_json_and_leaves_out_what_is_empty() {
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
