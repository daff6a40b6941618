//! Constructors and helpers for [`Finding`].

use super::ready::NotReady;
use super::{Code, Finding, Level};
use crate::types::printable;

/// Limits the text and remedy of a finding, because parts of them come from peers.
const MAX_TEXT_BYTES: usize = 1000;

impl Finding {
    pub(in crate::ops) fn warning(
        code: Code,
        text: impl AsRef<str>,
        remedy: impl AsRef<str>,
    ) -> Self {
        let [text, remedy] =
            [text.as_ref(), remedy.as_ref()].map(|part| printable(part, MAX_TEXT_BYTES));
        Self {
            code,
            level: Level::Warning,
            chain_id: None,
            member: None,
            text,
            remedy,
            since: 0,
            missed_votes: 0,
        }
    }

    pub(in crate::ops) fn problem_if(self, stops_votes: bool) -> Self {
        Self { level: if stops_votes { Level::Problem } else { Level::Warning }, ..self }
    }

    pub(in crate::ops) fn with_member(self, member: u16) -> Self {
        Self { member: Some(member), ..self }
    }

    pub(in crate::ops) fn with_chain(self, chain: &str) -> Self {
        Self { chain_id: Some(chain.to_owned()), ..self }
    }

    /// Whether this finding is a reason why `member` is not ready.
    pub fn is_not_ready_reason_for(&self, member: u16) -> bool {
        NotReady::from_code(&self.code).is_some()
            && self.member.is_none_or(|affected| affected == member)
    }

    /// Whether this finding says that a peer is offline or cannot be connected to.
    pub fn is_connection_issue(&self) -> bool {
        matches!(self.code, Code::MemberAway | Code::LinkRefused | Code::WrongAddress)
    }

    /// Describes how long the finding has lasted and how many votes were missed meanwhile. `now` is
    /// in seconds since the Unix epoch.
    pub fn age(&self, now: u64) -> String {
        let age = match now.saturating_sub(self.since) {
            seconds @ ..120 => format!("for {seconds} s"),
            seconds => format!("for {} min", seconds / 60),
        };

        match self.missed_votes {
            0 => age,
            1 => format!("{age}, 1 vote missed in that time"),
            missed => format!("{age}, {missed} votes missed in that time"),
        }
    }
}
